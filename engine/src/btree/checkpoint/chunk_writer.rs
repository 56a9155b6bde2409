//! Writing pages to the file in chunks.
//!
//! Consecutive pages are collected in a buffer and written as one *chunk*, which is read back while later ones are
//! written (`read_back`). The caller may sleep after each chunk, because the WAL syncs to the same device.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::read_back::{ChunksInFlight, ReadBack};
use crate::btree::Tree;
use crate::btree::locked_file::LockedFile;
use crate::btree::page::span::{self, SPAN_HEADER_BYTES};
use crate::btree::page::{ArenaSpan, Checksum, FileSpan};
use crate::btree::pager::{Pager, new_buffer};
use crate::btree::space::allocator::Preference;
use crate::btree::space::file_space::FileSpace;
use crate::btree::space::freelist::Freelist;
use crate::error::Error;
use crate::file::File;
use crate::limits::{HUGE_PAGE_BYTES, PAGE_BYTES, TRUNCATE_BYTES, WRITE_BYTES};
use crate::mmap::{FilePage, PageBuffer, PageRange};

/// An early write of this size holds compressed values, and so needs only a part of the device's bandwidth. It uses
/// small chunks, because on a device that is limited by bytes each commit waits for the chunk before it.
const LIGHT_WRITE_BYTES: RangeInclusive<usize> = 128 << 10..=1 << 20;
const LIGHT_CHUNK_BYTES: usize = 32 << 10;
/// A device needs long writes to be fast. And a buffered write of a whole huge page is cached as one, which saves random
/// reads most of their TLB misses. Fitted to two cores.
const LONG_CHUNK_BYTES: usize = HUGE_PAGE_BYTES as usize;

/// How the background writes of a tree use the device.
#[derive(Clone, Copy, Debug)]
pub struct WriteSettings {
    /// Whether written pages are read back. A meta page always is.
    pub reads_back: bool,
    /// Chunks have up to 2 MiB instead of 256 KiB. A write of the WAL may have to wait for one.
    pub has_long_chunks: bool,
    /// Whether a light, buffered early write syncs each chunk. On FUSE and network file systems, only a sync passes a
    /// chunk to the device, so small chunks would otherwise reach it together.
    pub syncs_light_chunks: bool,
}

impl Default for WriteSettings {
    fn default() -> WriteSettings {
        WriteSettings { reads_back: true, has_long_chunks: false, syncs_light_chunks: true }
    }
}

/// Called after each chunk with its size in bytes. It sleeps to limit the write rate.
pub(crate) type PaceFn<'p> = &'p mut dyn FnMut(u64);

/// What a background write takes to its thread in order to write pages.
pub(in crate::btree) struct WriteContext {
    pub(in crate::btree) file: Arc<dyn File>,
    pub(in crate::btree) pager: Arc<Pager>,
    /// The minimum growth step of the file, in pages.
    pub(in crate::btree) grow_pages: u64,
    preference: Preference,
    settings: WriteSettings,
    /// Even if the file's other writes are buffered.
    pub(super) bypasses_cache: bool,
}

impl WriteContext {
    pub(in crate::btree) fn new(tree: &Tree) -> WriteContext {
        WriteContext {
            file: Arc::clone(&tree.file),
            pager: Arc::clone(&tree.pager),
            grow_pages: tree.grow_pages,
            preference: tree.preference(),
            settings: tree.write_settings,
            bypasses_cache: false,
        }
    }

    pub(in crate::btree) fn file_space<'a>(&'a self, freelist: &'a mut Freelist) -> FileSpace<'a> {
        FileSpace::new(&*self.file, &self.pager, freelist, self.preference, self.grow_pages)
    }
}

pub(in crate::btree) struct ChunkWriter<'a> {
    context: &'a WriteContext,
    pub(super) file: &'a dyn File,
    pub(super) pager: &'a Pager,
    pub(super) pace: PaceFn<'a>,
    /// Consecutive pages that are not yet written, and the first of them.
    pub(super) buffer: PageBuffer,
    buffer_start: FilePage,
    pub(super) read_back: ReadBack,
    pub(super) in_flight: ChunksInFlight,
    /// See [`WriteSettings::syncs_light_chunks`].
    syncs_each_chunk: bool,
}

impl<'a> ChunkWriter<'a> {
    pub(in crate::btree) fn new(
        context: &'a WriteContext,
        pace: PaceFn<'a>,
    ) -> Result<ChunkWriter<'a>, Error> {
        let WriteContext { file, pager, settings, .. } = context;
        pager.compare_meta_pages_if_due()?;
        let read_back = if !settings.reads_back {
            ReadBack::Off
        } else if file.writes_directly() {
            ReadBack::ThroughCache
        } else {
            ReadBack::Direct
        };
        Ok(ChunkWriter {
            context,
            file: &**file,
            pager,
            pace,
            buffer: new_buffer(if settings.has_long_chunks { LONG_CHUNK_BYTES } else { WRITE_BYTES })?,
            buffer_start: FilePage(0),
            read_back,
            in_flight: ChunksInFlight::default(),
            syncs_each_chunk: false,
        })
    }

    /// For a store that does not serve yet. The values of a large received snapshot bypass the page cache, because they
    /// would push its index out.
    pub(super) fn prepare_bulk_write(&mut self) -> Result<(), Error> {
        if self.read_back == ReadBack::ThroughCache && self.pager.reads_directly() {
            self.read_back = ReadBack::Direct;
            self.buffer = new_buffer(LONG_CHUNK_BYTES)?;
        }
        Ok(())
    }

    /// For an early write of `bytes`, beside which commits continue.
    pub(super) fn prepare_write_beside_commits(&mut self, bytes: usize) -> Result<(), Error> {
        if LIGHT_WRITE_BYTES.contains(&bytes) {
            self.buffer = new_buffer(LIGHT_CHUNK_BYTES)?;
            self.syncs_each_chunk = !self.file.writes_directly() && self.context.settings.syncs_light_chunks;
        }
        Ok(())
    }

    pub(super) fn locked_file(&self) -> LockedFile<'a> {
        LockedFile::new(self.file, self.pager)
    }

    /// Adds a copy of a published span that begins at the page `first`.
    pub(super) fn put_span(
        &mut self,
        first: FilePage,
        source: ArenaSpan,
        generation: u64,
    ) -> Result<FileSpan, Error> {
        let bytes = self.pager.arena_span(source);

        // A published span must not change, so the header for the file is built apart from it.
        let mut header = span::new_header(source.len);
        span::set_generation(&mut header, generation);
        let checksum = Checksum::of(&header, first).continued(&bytes[SPAN_HEADER_BYTES..]);
        checksum.store_in(&mut header);

        let mut first_page = [0; PAGE_BYTES];
        first_page[..SPAN_HEADER_BYTES].copy_from_slice(&header);
        first_page[SPAN_HEADER_BYTES..].copy_from_slice(&bytes[SPAN_HEADER_BYTES..PAGE_BYTES]);
        self.put(first, &first_page)?;
        self.put(first + 1, &bytes[PAGE_BYTES..])?;
        Ok(FileSpan { first, len: source.len, checksum })
    }

    /// Adds whole pages to the buffer. It is flushed first if it is full, if they do not continue it, and between two
    /// huge pages.
    pub(super) fn put(&mut self, first: FilePage, mut bytes: &[u8]) -> Result<(), Error> {
        assert!(bytes.len().is_multiple_of(PAGE_BYTES), "only whole pages are written");
        let mut page = first;
        while !bytes.is_empty() {
            let buffer_end = self.buffer_start + pages_in(self.buffer.filled());
            let bytes_to_boundary = (HUGE_PAGE_BYTES - page.offset() % HUGE_PAGE_BYTES) as usize;
            let starts_huge_page = bytes_to_boundary == HUGE_PAGE_BYTES as usize;
            if page != buffer_end || self.buffer.remaining() == 0 || starts_huge_page {
                self.flush()?;
                self.buffer_start = page;
            }

            let (now, later) =
                bytes.split_at(bytes.len().min(self.buffer.remaining()).min(bytes_to_boundary));
            base::threads::pace(now.len());
            self.buffer.push(now);
            // The verifications of the old contents must not count for the new ones.
            for overwritten in PageRange::new(page, pages_in(now)).iter() {
                self.pager.verified.forget(overwritten);
            }
            page = page + pages_in(now);
            bytes = later;
        }
        Ok(())
    }

    /// Writes the buffer as one chunk.
    pub(super) fn flush(&mut self) -> Result<(), Error> {
        let bytes = self.buffer.filled();
        if bytes.is_empty() {
            return Ok(());
        }
        let range = PageRange::new(self.buffer_start, pages_in(bytes));
        assert!(range.end() <= self.pager.file_pages(), "the file grows before it is written");
        self.locked_file().write_at(range.offset(), bytes, self.context.bypasses_cache)?;
        if self.syncs_each_chunk {
            self.locked_file().sync(range.offset())?;
        }
        self.start_read_back(range)?;
        self.buffer.clear();
        (self.pace)(range.bytes() as u64);

        self.continue_read_back()?;
        self.grow_for_later_changes()
    }

    /// Writes the last chunk of a write that no sync of a checkpoint follows at once. A buffered write can still fail
    /// after it has returned, and only a sync reports that.
    pub(super) fn flush_to_device(&mut self) -> Result<(), Error> {
        self.flush()?;
        if !self.file.writes_directly() && !self.syncs_each_chunk {
            self.locked_file().sync(0)?;
        }
        Ok(())
    }

    /// Lengthens the file for the changes that have arrived during this write. A later write adds the new pages to the
    /// freelist, because the size of this checkpoint's free map may already be fixed.
    fn grow_for_later_changes(&self) -> Result<(), Error> {
        let current = self.pager.file_pages();
        let lengthen = |missing| self.locked_file().lengthen(current, missing, self.context.grow_pages);
        self.pager.growth.grow_as_requested(current, lengthen)
    }

    /// Truncates the file to `pages` pages, in steps, because a device can take long to discard gigabytes at once.
    pub(super) fn truncate(&mut self, pages: u64) -> Result<(), Error> {
        const STEP_PAGES: u64 = (TRUNCATE_BYTES / PAGE_BYTES) as u64;
        let mut current = self.pager.file_pages();
        while current > pages {
            let next = pages.max(current.saturating_sub(STEP_PAGES));
            // The truncated pages are free in both meta pages and in memory, so no state or view refers to them.
            self.locked_file().truncate(next)?;
            (self.pace)((current - next) * PAGE_BYTES as u64);
            current = next;
        }
        Ok(())
    }

    /// Durably overwrites spans of free pages. Pages that are zeros already, such as most of the reserve, are only
    /// read.
    pub(in crate::btree) fn write_zeros(&mut self, spans: &[PageRange]) -> Result<(), Error> {
        // Nothing relies on these pages, and they should not fill the page cache.
        self.read_back = ReadBack::Off;
        let mut buffer = new_buffer(WRITE_BYTES)?;
        let zeros = [0; PAGE_BYTES];
        let mut has_written = false;
        for chunk in spans.iter().copied().flat_map(chunks) {
            let found = buffer.fill(chunk.bytes());
            // Nothing needs these pages, so one that cannot be read is no error.
            let is_read = self.pager.read_device(chunk.first, found).is_ok();
            (self.pace)(0);
            for (page, bytes) in chunk.iter().zip(found.chunks(PAGE_BYTES)) {
                if !is_read || bytes != zeros {
                    self.put(page, &zeros)?;
                    has_written = true;
                }
            }
        }

        self.flush()?;
        if has_written {
            self.locked_file().sync(0)?;
        }
        Ok(())
    }
}

fn pages_in(bytes: &[u8]) -> u32 {
    (bytes.len() / PAGE_BYTES) as u32
}

fn chunks(span: PageRange) -> impl Iterator<Item = PageRange> {
    const CHUNK_PAGES: u32 = (WRITE_BYTES / PAGE_BYTES) as u32;
    let starts = (0..span.pages).step_by(CHUNK_PAGES as usize);
    starts.map(move |start| PageRange::new(span.first + start, CHUNK_PAGES.min(span.pages - start)))
}

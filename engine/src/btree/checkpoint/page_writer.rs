//! Allocating file pages and writing them, for one background write.
//!
//! Consecutive pages are collected in a buffer and written as one *chunk*. The caller may sleep after each chunk,
//! because the WAL syncs to the same device. The file is extended, with preallocated space, before it is written.
//!
//! It also overwrites free pages with zeros, for `space::erasure`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use base::mutants::fault;
use rustix::io::Errno;

use super::invariants;
use super::meta::{FIRST_DATA_PAGE, Meta};
use super::read_back::{ChunksInFlight, ReadBack};
use super::state::BorrowedFreelist;
use crate::btree::Tree;
use crate::btree::locked_file::LockedFile;
use crate::btree::page::span::{self, SPAN_HEADER_BYTES};
use crate::btree::page::{
    ArenaSpan, Checksum, FileSpan, NEWEST_EPOCH, PageRef, Roots, SpanRef, edit, header,
};
use crate::btree::pager::{Pager, new_buffer};
use crate::btree::space::allocator::{Allocator, LONG_SPAN_PAGES, Preference};
use crate::btree::space::freelist::Freelist;
use crate::error::Error;
use crate::file::File;
use crate::limits::{HUGE_PAGE_BYTES, PAGE_BYTES, TRUNCATE_BYTES, WRITE_BYTES};
use crate::mmap::{FilePage, PageBuffer, PageRange, SlotRange};
use crate::schema::BUCKETS;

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
pub(super) struct WriteContext {
    file: Arc<dyn File>,
    freelist: BorrowedFreelist,
    /// The generation that the written pages get.
    generation: u64,
    /// The minimum growth step of the file, in pages.
    grow_pages: u64,
    preference: Preference,
    settings: WriteSettings,
    is_exclusive: bool,
    /// Even if the file's other writes are buffered.
    pub(super) bypasses_cache: bool,
}

impl WriteContext {
    pub(super) fn new(tree: &Tree, freelist: BorrowedFreelist, generation: u64) -> WriteContext {
        WriteContext {
            file: Arc::clone(&tree.file),
            freelist,
            generation,
            grow_pages: tree.grow_pages,
            preference: tree.preference(),
            settings: tree.write_settings,
            is_exclusive: tree.pages.is_exclusive(),
            bypasses_cache: false,
        }
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    pub(super) fn page_writer<'a>(
        &'a mut self,
        pager: &'a Pager,
        pace: PaceFn<'a>,
    ) -> Result<PageWriter<'a>, Error> {
        pager.compare_meta_pages_if_due()?;
        let buffer = new_buffer(if self.settings.has_long_chunks { LONG_CHUNK_BYTES } else { WRITE_BYTES })?;
        let read_back = if !self.settings.reads_back {
            ReadBack::Off
        } else if self.file.writes_directly() {
            ReadBack::ThroughCache
        } else {
            ReadBack::Direct
        };
        let available_bytes = pager.available_bytes();
        pager.growth.set_disk_bytes(available_bytes);
        let freelist = self.freelist.get_mut();
        Ok(PageWriter {
            file: &*self.file,
            pager,
            pace,
            allocator: Allocator::new(self.preference, freelist, available_bytes),
            freelist,
            generation: self.generation,
            grow_pages: self.grow_pages,
            buffer,
            buffer_start: FilePage(0),
            allocated: Vec::new(),
            written: WrittenPages::default(),
            read_back,
            in_flight: ChunksInFlight::default(),
            delays_commits: !self.is_exclusive,
            syncs_light_chunks: self.settings.syncs_light_chunks,
            syncs_each_chunk: false,
            bypasses_cache: self.bypasses_cache,
        })
    }

    /// Ends a write that has succeeded.
    pub(super) fn into_freelist(self) -> Freelist {
        self.freelist.into_inner()
    }
}

/// Where an arena page or span was written in the file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placement {
    pub(super) slots: SlotRange,
    pub(super) page: FilePage,
    pub(super) checksum: Checksum,
}

impl Placement {
    pub(super) fn range(&self) -> PageRange {
        PageRange::new(self.page, self.slots.pages)
    }
}

/// The arena pages and spans that a [`PageWriter`] has written.
#[derive(Default)]
pub(super) struct WrittenPages {
    /// In the order in which they were written.
    pub(super) placements: Vec<Placement>,
    /// By bucket: whether a large value of one of its leaves was written.
    pub(super) has_spans: [bool; BUCKETS],
}

/// Allocates file pages and writes them through a buffer.
pub(in crate::btree) struct PageWriter<'a> {
    pub(super) file: &'a dyn File,
    pub(super) pager: &'a Pager,
    pub(super) pace: PaceFn<'a>,
    freelist: &'a mut Freelist,
    allocator: Allocator,
    generation: u64,
    grow_pages: u64,
    /// Consecutive pages that are not yet written, and the first of them.
    pub(super) buffer: PageBuffer,
    buffer_start: FilePage,
    /// The pages allocated so far, which an abort frees.
    allocated: Vec<PageRange>,
    written: WrittenPages,
    pub(super) read_back: ReadBack,
    pub(super) in_flight: ChunksInFlight,
    /// False for an exclusive write, and for a store that does not serve yet.
    delays_commits: bool,
    /// See [`WriteSettings::syncs_light_chunks`].
    syncs_light_chunks: bool,
    /// Whether that setting applies to this write.
    syncs_each_chunk: bool,
    bypasses_cache: bool,
}

/// Writing pages from the arena.
impl PageWriter<'_> {
    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// For a store that does not serve yet. The values of a large received snapshot bypass the page cache, because they
    /// would push its index out.
    pub(super) fn prepare_bulk_write(&mut self) -> Result<(), Error> {
        self.delays_commits = false;
        if self.read_back == ReadBack::ThroughCache && self.pager.reads_directly() {
            self.read_back = ReadBack::Direct;
            self.buffer = new_buffer(LONG_CHUNK_BYTES)?;
        }
        Ok(())
    }

    /// Completes the read-back, and returns what was written. The buffer must be flushed.
    pub(super) fn finish(&mut self) -> Result<WrittenPages, Error> {
        self.finish_read_back()?;
        for placement in &self.written.placements {
            self.pager.note_written(placement.range());
        }
        Ok(std::mem::take(&mut self.written))
    }

    /// Writes the dirty pages of all buckets, and returns their roots in the file.
    pub(super) fn write_trees(&mut self, mut roots: Roots) -> Result<Roots, Error> {
        for root in &mut roots {
            if let Some(page) = root.page {
                root.page = Some(self.write_subtree(page)?);
            }
        }
        Ok(roots)
    }

    /// Writes the dirty pages of a subtree, and returns the reference to it in the file. The recursion is as deep as
    /// the tree.
    fn write_subtree(&mut self, subtree: PageRef) -> Result<PageRef, Error> {
        // A page in the file refers only to the file.
        let PageRef::Arena { slot, header } = subtree else { return Ok(subtree) };
        let source = self.pager.arena_page(slot, header, NEWEST_EPOCH);
        let mut bytes = [0; PAGE_BYTES];
        edit::copy(source, &mut bytes);

        // The children and spans are written first, because the page stores their places and checksums.
        for index in 0..source.len() {
            if source.is_leaf() {
                if let Some(SpanRef::Arena(span)) = source.span(index) {
                    self.written.has_spans[usize::from(source.bucket().0)] = true;
                    edit::set_span(&mut bytes, index, SpanRef::File(self.write_span(span)?));
                }
            } else if let child @ PageRef::Arena { .. } = source.child_page(index) {
                edit::set_child_page(&mut bytes, index, self.write_subtree(child)?);
            }
        }

        let page = self.alloc(1)?;
        invariants::check_page(&bytes, page, self.generation, self.freelist)?;
        let checksum = header::set_generation_and_checksum(&mut bytes, page, self.generation);
        self.put(page, &bytes)?;
        self.written.placements.push(Placement { slots: SlotRange::single(slot), page, checksum });
        Ok(PageRef::File { page, checksum })
    }

    fn write_span(&mut self, source: ArenaSpan) -> Result<FileSpan, Error> {
        let slots = source.slots();
        let first = self.alloc(slots.pages)?;
        let bytes = self.pager.arena_span(source);

        // A published span must not change, so the header for the file is built apart from it.
        let mut header = span::new_header(source.len);
        span::set_generation(&mut header, self.generation);
        let checksum = Checksum::of(&header, first).continued(&bytes[SPAN_HEADER_BYTES..]);
        checksum.store_in(&mut header);

        let mut first_page = [0; PAGE_BYTES];
        first_page[..SPAN_HEADER_BYTES].copy_from_slice(&header);
        first_page[SPAN_HEADER_BYTES..].copy_from_slice(&bytes[SPAN_HEADER_BYTES..PAGE_BYTES]);
        self.put(first, &first_page)?;
        self.put(first + 1, &bytes[PAGE_BYTES..])?;
        self.written.placements.push(Placement { slots, page: first, checksum });
        Ok(FileSpan { first, len: source.len, checksum })
    }

    /// Writes large values and reads them back. Returns their placements in the order of `spans`. A failed write frees
    /// their pages again.
    pub(super) fn write_spans(mut self, spans: &[ArenaSpan]) -> Result<Vec<Placement>, Error> {
        // A buffered write can still fail after it has returned, and only a sync reports that.
        let needs_sync = !self.file.writes_directly() && !spans.is_empty();
        let bytes: usize = spans.iter().map(|span| span.slots().bytes()).sum();
        if LIGHT_WRITE_BYTES.contains(&bytes) && self.delays_commits {
            self.buffer = new_buffer(LIGHT_CHUNK_BYTES)?;
            self.syncs_each_chunk = needs_sync && self.syncs_light_chunks;
        }

        if let Err(error) = self.write_and_flush(spans) {
            self.free_allocated();
            return Err(error);
        }
        if needs_sync && !self.syncs_each_chunk {
            self.locked_file().sync(0)?;
        }
        Ok(self.finish()?.placements)
    }

    fn write_and_flush(&mut self, spans: &[ArenaSpan]) -> Result<(), Error> {
        for span in spans {
            self.write_span(*span)?;
        }
        self.flush()
    }
}

/// The syncs of a checkpoint, and its meta page.
impl PageWriter<'_> {
    pub(super) fn sync_pages(&self) -> Result<(), Error> {
        assert!(self.buffer.filled().is_empty(), "all pages are written before the sync");
        fault!(EngineFault::MetaBeforeData, return Ok(()));
        self.locked_file().sync(0)
    }

    pub(super) fn write_meta(&mut self, meta: &Meta) -> Result<(), Error> {
        // It is read back after its sync.
        self.read_back = ReadBack::Off;
        let bytes = meta.encode();
        invariants::check_meta(meta, &bytes, self.pager.file_pages())?;
        self.put(meta.page(), &bytes)?;
        match self.flush() {
            Err(error @ Error::NoSpace { .. }) => Err(self.on_no_space_for_meta(meta, error)),
            result => result,
        }
    }

    /// A copy-on-write file system can run out of space even for the meta page. Returns the error to report.
    fn on_no_space_for_meta(&mut self, meta: &Meta, no_space: Error) -> Error {
        match self.read_back_meta(meta) {
            // The new meta page did not reach the device, so nothing refers to the new pages.
            Err(Error::Damaged { .. }) => {
                self.free_allocated();
                no_space
            }
            Err(unreadable) => unreadable,
            // A restart could open the new state, so its pages must not be reused. This error poisons the tree.
            Ok(()) => Error::io("write", meta.page().offset(), Errno::NOSPC.into()),
        }
    }

    pub(super) fn sync_meta(&self, meta: &Meta) -> Result<(), Error> {
        fault!(EngineFault::NoMetaSync, return Ok(()));
        self.locked_file().sync(meta.page().offset())
    }
}

/// Allocation, and the length of the file.
impl<'a> PageWriter<'a> {
    pub(super) fn freelist(&self) -> &Freelist {
        self.freelist
    }

    pub(super) fn freelist_mut(&mut self) -> &mut Freelist {
        self.freelist
    }

    pub(super) fn locked_file(&self) -> LockedFile<'a> {
        LockedFile::new(self.file, self.pager)
    }

    /// Allocates consecutive pages, and grows the file if needed.
    pub(super) fn alloc(&mut self, pages: u32) -> Result<FilePage, Error> {
        // This growth only saves writes, so a full disk is no error here.
        if self.allocator.wants_growth(self.freelist, pages)
            && let Err(error) = self.grow(pages.max(LONG_SPAN_PAGES))
            && !error.is_lack_of_space()
        {
            return Err(error);
        }

        let first = match self.allocator.allocate(self.freelist, pages) {
            Some(first) => first,
            None => {
                self.grow(pages).inspect_err(|_| self.pager.growth.allocation_failed())?;
                self.allocator.allocate(self.freelist, pages).expect("the file has just grown by enough")
            }
        };
        assert!(first >= FIRST_DATA_PAGE, "the meta pages are never free");
        self.allocated.push(PageRange::new(first, pages));
        Ok(first)
    }

    /// The first page of each allocation so far.
    pub(super) fn allocated_pages(&self) -> impl Iterator<Item = FilePage> {
        self.allocated.iter().map(|range| range.first)
    }

    /// Frees the allocated pages after an abort. Nothing may refer to them.
    pub(super) fn free_allocated(&mut self) {
        for range in std::mem::take(&mut self.allocated) {
            self.freelist.free(range);
        }
    }

    /// Ensures that at least `pages` pages are free, and grows the file if needed.
    pub(in crate::btree) fn ensure_free(&mut self, pages: u64) -> Result<(), Error> {
        let missing = pages.saturating_sub(self.freelist.free_pages());
        self.grow_by_missing(missing)
    }

    /// Ensures that spans of `span_pages` pages find at least `pages` free pages, and grows the file if needed.
    pub(in crate::btree) fn ensure_consecutive(&mut self, pages: u64, span_pages: u32) -> Result<(), Error> {
        let missing = self.freelist.missing_in_spans(pages, span_pages);
        self.grow_by_missing(missing.next_multiple_of(span_pages.into()))
    }

    /// Like [`Tree::make_span`].
    pub(in crate::btree) fn ensure_span(&mut self, pages: u64) -> Result<(), Error> {
        let missing = (self.freelist.used_end() + pages).saturating_sub(self.freelist.pages());
        let has_span = |freelist: &Freelist| freelist.spans().any(|span| u64::from(span.pages) >= pages);
        match self.grow_by_missing(missing) {
            Err(error) if error.is_lack_of_space() && has_span(self.freelist) => Ok(()),
            grown => grown,
        }
    }

    fn grow_by_missing(&mut self, missing: u64) -> Result<(), Error> {
        if missing == 0 {
            return Ok(());
        }
        self.grow(u32::try_from(missing).unwrap_or(u32::MAX))
    }

    /// Adds at least `pages` free pages at the end.
    fn grow(&mut self, pages: u32) -> Result<(), Error> {
        let end = self.locked_file().lengthen(self.freelist.pages(), pages.into(), self.grow_pages)?;
        self.freelist.extend_free(end);
        Ok(())
    }

    /// Lengthens the file for the changes that have arrived during this write. A later write adds the new pages to the
    /// freelist, because the size of this checkpoint's free map may already be fixed.
    pub(super) fn grow_for_later_changes(&self) -> Result<(), Error> {
        let current = self.pager.file_pages();
        let lengthen = |missing| self.locked_file().lengthen(current, missing, self.grow_pages);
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
}

/// The buffer.
impl PageWriter<'_> {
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
        self.locked_file().write_at(range.offset(), bytes, self.bypasses_cache)?;
        if self.syncs_each_chunk {
            self.locked_file().sync(range.offset())?;
        }
        self.start_read_back(range)?;
        self.buffer.clear();
        (self.pace)(range.bytes() as u64);

        self.continue_read_back()?;
        self.grow_for_later_changes()
    }
}

fn pages_in(bytes: &[u8]) -> u32 {
    (bytes.len() / PAGE_BYTES) as u32
}

const CHUNK_PAGES: u32 = (WRITE_BYTES / PAGE_BYTES) as u32;

impl PageWriter<'_> {
    /// Durably overwrites spans of free pages. Pages that are zeros already, such as most of the reserve, are only
    /// read.
    pub(super) fn write_zeros(&mut self, spans: &[PageRange]) -> Result<(), Error> {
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

fn chunks(span: PageRange) -> impl Iterator<Item = PageRange> {
    let starts = (0..span.pages).step_by(CHUNK_PAGES as usize);
    starts.map(move |start| PageRange::new(span.first + start, CHUNK_PAGES.min(span.pages - start)))
}

//! Checkpoints: writing a published state to disk while the writer continues.
//!
//! Pages are written in chunks of at most [`WRITE_BYTES`]. The caller may sleep after each chunk, because the WAL syncs
//! to the same device. The file is extended, with preallocated space, before it is written. If the file system is full,
//! the checkpoint is aborted and has no effect.

pub(super) mod early_values;
pub(super) mod meta;
pub(super) mod publication;
pub(super) mod swap;
mod zeros;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use mutants::fault;
use rustix::io::Errno;

use crate::error::Error;
use crate::file::File;
use crate::limits::{HUGE_PAGE_BYTES, PAGE_BYTES, TRUNCATE_BYTES, WRITE_BYTES};
use crate::mmap::{PageBuffer, PageBytes};
use crate::schema::BUCKETS;

use self::meta::{Meta, Root, Roots};
use super::edit::{self, put_u32, put_u64, seal, set_child, set_run};
use super::locked_file::LockedFile;
use super::page::{Child, RUN_HEADER_BYTES, Ref, RunRef, checksum};
use super::shared::Shared;
use crate::btree::cache::direct_reads::DirectReader;
use crate::btree::cache::page_cache::{PageRange, READ_GAP_PAGES, merge};
use crate::btree::search::read::ReadTxn;
use crate::btree::space::allocator::{Allocator, LONG_RUN_PAGES, Preference};
use crate::btree::space::freelist::{Space, map_pages, write_map};
use crate::btree::space::reserve::missing_in_holes;

/// An early write of this size holds compressed values, and so needs only a part of the device's bandwidth. It uses
/// small chunks, because on a device that is limited by bytes each commit waits for the chunk before it.
const LIGHT_WRITE_BYTES: RangeInclusive<usize> = 128 << 10..=1 << 20;
const LIGHT_CHUNK_BYTES: usize = 32 << 10;
/// No commit waits behind the writes of a store that does not serve yet, and a device needs long writes to be fast.
const BULK_CHUNK_BYTES: usize = 2 << 20;

/// Consecutive pages of at least this length are a long write for [`File::load_written`].
const LONG_WRITE_BYTES: usize = 1 << 20;
/// The reads that the read-back has in flight.
const MAX_READS: usize = 16;

/// Called after each chunk with its size in bytes. It sleeps to limit the write rate.
pub(crate) type PaceFn<'p> = &'p mut dyn FnMut(u64);

/// A published state to be written to disk. Call `run` on a background thread. The checkpoint has no effect if it is
/// dropped before `run`, or if the disk is full.
#[must_use]
pub(crate) struct Checkpoint {
    pub(crate) txn: ReadTxn,
    pub(crate) file: Arc<dyn File>,
    /// Free pages, which no durable state and no view refers to.
    pub(crate) borrowed: BorrowedSpace,
    /// Pages that only an older state or a view refers to. The new free map lists them as free.
    pub(crate) pending_free: Space,
    /// The pages that store the previous free map.
    pub(crate) old_map: Vec<u32>,
    pub(crate) generation: u64,
    pub(crate) grow_pages: u64,
    pub(crate) preference: Preference,
    /// If set, the page count of the previous state. The file is then truncated to the larger of the two states.
    pub(crate) truncate_to_previous: Option<u64>,
}

/// Where a dropped [`BorrowedSpace`] leaves the free pages for the writer.
pub(crate) type ReturnSlot = Arc<Mutex<Option<Space>>>;

/// The free pages, borrowed from the writer. Returned to the writer on drop.
pub(crate) struct BorrowedSpace {
    space: Option<Space>,
    return_slot: ReturnSlot,
}

impl BorrowedSpace {
    pub(crate) fn new(space: Space, return_slot: &ReturnSlot) -> BorrowedSpace {
        BorrowedSpace { space: Some(space), return_slot: Arc::clone(return_slot) }
    }

    pub(super) fn space(&mut self) -> &mut Space {
        self.space.as_mut().expect("the space is present until it is taken")
    }

    pub(super) fn into_space(mut self) -> Space {
        self.space.take().expect("the space is present until it is taken")
    }
}

impl Drop for BorrowedSpace {
    fn drop(&mut self) {
        if let Some(space) = self.space.take() {
            *self.return_slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(space);
        }
    }
}

/// The result of a checkpoint, for [`crate::btree::Tree::swap_begin`].
#[must_use = "no checkpoint can start until the tree receives this"]
pub(crate) struct CheckpointDone {
    pub(crate) txn: ReadTxn,
    pub(crate) space: Space,
    pub(crate) meta: Meta,
    pub(crate) map: Vec<u32>,
    pub(crate) placed: Vec<Placement>,
    /// By arena slot: the file page (0 if not written) and its checksum.
    pub(crate) locations: Vec<(u32, u32)>,
    /// By bucket: whether a large value was written.
    pub(crate) has_runs: [bool; BUCKETS],
}

/// Where an arena page or run was written in the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placement {
    pub(crate) slot: u32,
    pub(crate) pages: u32,
    pub(crate) page: u32,
    pub(crate) checksum: u32,
}

impl Placement {
    fn range(&self) -> PageRange {
        PageRange { first: self.page, pages: self.pages }
    }
}

impl Checkpoint {
    /// Writes the pages in file order, syncs, writes the meta page and syncs again. Any error other than a lack of
    /// space poisons the tree.
    pub(crate) fn run(self, pace: PaceFn<'_>) -> Result<CheckpointDone, Error> {
        let shared = Arc::clone(&self.txn.view.shared);
        run_poisoning(&shared, || self.write(pace))
    }

    fn write(mut self, pace: PaceFn<'_>) -> Result<CheckpointDone, Error> {
        let view = Arc::clone(&self.txn.view);
        let generation = self.generation;
        let grow_pages = self.grow_pages;
        let mut writer = PageWriter::new(
            &*self.file,
            &view.shared,
            self.borrowed.space(),
            generation,
            grow_pages,
            self.preference,
            pace,
        )?;
        let (roots, map) = match writer.write_dirty_pages(&view) {
            Ok(placed) => placed,
            Err(e) => {
                fault!(EngineFault::LeakWithoutSpace, writer.allocated.clear());
                writer.free_allocated();
                return Err(e);
            }
        };
        // After a restart, the pages that only views and the previous state refer to are free too.
        let double_use = |page| Error::corrupt(page, "page is in use, but the free map lists it as free");
        let mut image = writer.space.clone();
        image.try_free_all(&self.pending_free).map_err(double_use)?;
        fault!(EngineFault::FreeMapOmitsPages, image = writer.space.clone());
        for page in &self.old_map {
            image.try_free(*page, 1).map_err(|page| double_use(page.into()))?;
        }
        let mut written = write_map(&image, &map, self.generation, |page, bytes| writer.put(page, bytes));
        if written.is_ok() {
            written = writer.flush().and(written);
        }
        let free_map = match written {
            Ok(free_map) => free_map,
            Err(e) => {
                writer.free_allocated();
                return Err(e);
            }
        };
        let placed = std::mem::take(&mut writer.placed);
        writer.sync_pages()?;
        writer.read_back(placed.clone())?;
        for page in &map {
            view.shared.read_back_page(*page, self.generation)?;
        }
        let generation = self.generation;
        let pages = writer.space.pages();
        let meta = Meta { generation, pages, free_map, roots, user: view.meta };
        let known = &view.shared.metas[meta.slot() as usize];
        known.store(0, Ordering::Release);
        writer.put_pages(meta.slot(), &meta.encode())?;
        writer.flush().map_err(|e| writer.meta_write_failed(&meta, e))?;
        writer.sync_meta(&meta)?;
        writer.read_back_meta(&meta)?;
        known.store(generation + 1, Ordering::Release);
        for page in &self.old_map {
            writer.space.try_free(*page, 1).map_err(|page| double_use(page.into()))?;
        }
        if let Some(before) = self.truncate_to_previous {
            writer.truncate(before.max(meta.pages))?;
        }
        let slots = placed.iter().map(|placed| placed.slot as usize + 1).max().unwrap_or(0);
        let mut locations = vec![(0, 0); slots];
        for placed in &placed {
            locations[placed.slot as usize] = (placed.page, placed.checksum);
        }
        let has_runs = writer.has_runs;
        let space = self.borrowed.into_space();
        Ok(CheckpointDone { txn: self.txn, space, meta, map, placed, locations, has_runs })
    }
}

/// Runs `write` unless the tree is poisoned. Any error other than a lack of space poisons the tree.
pub(super) fn run_poisoning<T>(
    shared: &Shared,
    write: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    shared.check_poison().and_then(|()| write()).map_err(|e| shared.failed(e))
}

/// The reads of one step of the read-back, and the number of the sorted placements that they cover.
fn next_reads(by_page: &[Placement]) -> (usize, Vec<PageRange>) {
    let mut reads: Vec<PageRange> = Vec::new();
    for (count, placed) in by_page.iter().enumerate() {
        if reads.len() == MAX_READS || reads.iter().map(|read| read.bytes()).sum::<usize>() >= WRITE_BYTES {
            return (count, reads);
        }
        match reads.last_mut().filter(|last| placed.page - last.first - last.pages <= READ_GAP_PAGES) {
            Some(last) => last.pages = placed.page + placed.pages - last.first,
            None => reads.push(placed.range()),
        }
    }
    (by_page.len(), reads)
}

/// The offsets of the blocks of 2 MiB that contain these pages, and for each whether it has a part of a long write.
fn written_blocks(placed: &[Placement]) -> BTreeMap<u64, bool> {
    let mut writes = placed.iter().map(Placement::range).collect();
    let mut blocks = BTreeMap::new();
    merge(&mut writes, u32::MAX);
    for write in writes {
        let end = write.offset() + write.bytes() as u64;
        for block in write.offset() / HUGE_PAGE_BYTES..end.div_ceil(HUGE_PAGE_BYTES) {
            *blocks.entry(block * HUGE_PAGE_BYTES).or_default() |= write.bytes() >= LONG_WRITE_BYTES;
        }
    }
    blocks
}

/// Allocates file pages and writes them through a buffer.
pub(super) struct PageWriter<'a> {
    file: &'a dyn File,
    shared: &'a Shared,
    space: &'a mut Space,
    allocator: Allocator,
    generation: u64,
    grow_pages: u64,
    /// Consecutive pages that are not yet written, and the number of the first one.
    buffer: PageBuffer,
    buffer_at: u32,
    /// The pages allocated so far, to be freed on abort.
    allocated: Vec<(u32, u32)>,
    placed: Vec<Placement>,
    /// See [`CheckpointDone::has_runs`].
    has_runs: [bool; BUCKETS],
    pace: PaceFn<'a>,
    /// Start reading each chunk back while later chunks are written.
    pub(super) overlap_read_back: bool,
    /// For buffered I/O, where the chunks would otherwise reach the device together.
    syncs_each_chunk: bool,
}

impl<'a> PageWriter<'a> {
    pub(super) fn new(
        file: &'a dyn File,
        shared: &'a Shared,
        space: &'a mut Space,
        generation: u64,
        grow_pages: u64,
        preference: Preference,
        pace: PaceFn<'a>,
    ) -> Result<PageWriter<'a>, Error> {
        let buffer = PageBuffer::new(WRITE_BYTES).map_err(|e| Error::io("reserve memory", 0, e))?;
        let allocated = Vec::new();
        let placed = Vec::new();
        let available_bytes = shared.available_bytes();
        shared.growth.set_disk_bytes(available_bytes);
        Ok(PageWriter {
            file,
            shared,
            allocator: Allocator::new(preference, space, available_bytes),
            space,
            generation,
            grow_pages,
            buffer,
            buffer_at: 0,
            allocated,
            placed,
            has_runs: [false; BUCKETS],
            pace,
            overlap_read_back: false,
            syncs_each_chunk: false,
        })
    }

    /// Ensures that at least `pages` pages are free, and grows the file if needed.
    pub(super) fn ensure_free(&mut self, pages: u64) -> Result<(), Error> {
        let missing = pages.saturating_sub(self.space.free_pages());
        if missing == 0 { Ok(()) } else { self.grow(u32::try_from(missing).unwrap_or(u32::MAX)) }
    }

    /// Ensures that runs of `hole` pages find at least `pages` free pages, and grows the file if needed.
    pub(super) fn ensure_consecutive(&mut self, pages: u64, hole: u32) -> Result<(), Error> {
        let missing = missing_in_holes(self.space, pages, hole).next_multiple_of(hole.into());
        if missing == 0 { Ok(()) } else { self.grow(u32::try_from(missing).unwrap_or(u32::MAX)) }
    }

    /// Writes large values from the arena and reads them back. Returns their placements in the order of `runs`. A
    /// failed write frees their pages again. Set `sync_first` for buffered I/O, where a write can fail silently later.
    pub(super) fn write_runs(mut self, runs: &[RunRef], sync_first: bool) -> Result<Vec<Placement>, Error> {
        let bytes = runs.iter().map(|run| run.pages() as usize * PAGE_BYTES).sum();
        if LIGHT_WRITE_BYTES.contains(&bytes) && !self.overlap_read_back {
            self.buffer =
                PageBuffer::new(LIGHT_CHUNK_BYTES).map_err(|e| Error::io("reserve memory", 0, e))?;
            self.syncs_each_chunk = sync_first;
        } else if self.reads_back_directly() {
            self.buffer = PageBuffer::new(BULK_CHUNK_BYTES).map_err(|e| Error::io("reserve memory", 0, e))?;
        }
        let written = runs.iter().try_for_each(|run| {
            let slot = run.page.slot().expect("only values of the arena are written");
            self.write_run(slot, *run).map(drop)
        });
        if let Err(e) = written.and_then(|()| self.flush()) {
            self.free_allocated();
            return Err(e);
        }
        if sync_first && !self.syncs_each_chunk {
            self.file().sync(0)?;
        }
        let placed = std::mem::take(&mut self.placed);
        let mut unverified = placed.clone();
        if self.reads_back_directly() {
            let mut direct = DirectReader::default();
            let mut ranges = placed.iter().map(Placement::range);
            unverified.retain(|run| {
                ranges.next();
                direct.read(self.shared, run.range(), run.checksum, ranges.clone()).is_none()
            });
        }
        self.read_back(unverified)?;
        Ok(placed)
    }

    /// The values of a large received snapshot would push its index out of the page cache.
    fn reads_back_directly(&self) -> bool {
        self.overlap_read_back && self.shared.reads_directly()
    }

    /// Frees the allocated pages after an abort. Nothing refers to them yet.
    fn free_allocated(&mut self) {
        for (page, pages) in std::mem::take(&mut self.allocated) {
            self.space.free(page, pages);
        }
    }

    /// Writes all dirty pages and allocates pages for the free map.
    fn write_dirty_pages(
        &mut self,
        view: &crate::btree::search::read::View,
    ) -> Result<(Roots, Vec<u32>), Error> {
        let mut roots = view.roots;
        for root in &mut roots {
            if let Some(slot) = root.page.slot() {
                let (page, checksum) = self.write_subtree(slot, root.checksum)?;
                *root = Root { page, checksum, ..*root };
            }
        }
        Ok((roots, self.alloc_map()?))
    }

    /// Writes the subtree in `slot`, children first. The recursion is as deep as the tree.
    fn write_subtree(&mut self, slot: u32, header: u32) -> Result<(Ref, u32), Error> {
        let shared = self.shared;
        let page = shared.arena_page(slot, header);
        let mut bytes = [0; PAGE_BYTES];
        edit::copy(page, &mut bytes);
        for index in 0..page.len() {
            if page.is_leaf() {
                let Some(run) = page.run(index) else { continue };
                let Some(slot) = run.page.slot() else { continue };
                self.has_runs[usize::from(page.bucket())] = true;
                let (page, checksum) = self.write_run(slot, run)?;
                set_run(&mut bytes, index, RunRef { page, checksum, len: run.len });
            } else {
                let child = page.child(index);
                let Some(slot) = child.page.slot() else { continue };
                let (page, checksum) = self.write_subtree(slot, child.checksum)?;
                set_child(&mut bytes, index, Child { page, checksum, count: child.count });
            }
        }
        let page = self.alloc(1)?;
        let checksum = seal(&mut bytes, page, self.generation);
        self.put(page, &bytes)?;
        self.placed.push(Placement { slot, pages: 1, page, checksum });
        Ok((Ref(page), checksum))
    }

    fn write_run(&mut self, slot: u32, run: RunRef) -> Result<(Ref, u32), Error> {
        let pages = run.pages();
        let page = self.alloc(pages)?;
        let bytes = self.shared.arena().run(slot, pages);
        let mut header = [0; RUN_HEADER_BYTES];
        put_u32(&mut header, 4, run.len);
        put_u64(&mut header, 8, self.generation);
        let body = &bytes[RUN_HEADER_BYTES..];
        // Equal to the checksum over the contiguous run.
        let checksum = {
            let seed = checksum(&header, page);
            let mut hasher = crc32fast::Hasher::new_with_initial(seed);
            hasher.update(body);
            hasher.finalize()
        };
        put_u32(&mut header, 0, checksum);
        let mut first = [0; PAGE_BYTES];
        first[..RUN_HEADER_BYTES].copy_from_slice(&header);
        first[RUN_HEADER_BYTES..].copy_from_slice(&bytes[RUN_HEADER_BYTES..PAGE_BYTES]);
        self.put(page, &first)?;
        self.put_pages(page + 1, &bytes[PAGE_BYTES..])?;
        self.placed.push(Placement { slot, pages, page, checksum });
        Ok((Ref(page), checksum))
    }

    fn alloc_map(&mut self) -> Result<Vec<u32>, Error> {
        let mut map = Vec::new();
        // An allocation may grow the file, and so the map.
        while (map.len() as u64) < map_pages(self.space.pages()) {
            map.push(self.alloc(1)?);
        }
        Ok(map)
    }

    fn alloc(&mut self, pages: u32) -> Result<u32, Error> {
        if self.allocator.wants_growth(self.space, pages) {
            match self.grow(pages.max(LONG_RUN_PAGES)) {
                Err(error) if error.is_lack_of_space() => {}
                result => result?,
            }
        }
        let page = match self.allocator.allocate(self.space, pages) {
            Some(page) => page,
            None => {
                self.grow(pages).inspect_err(|_| self.shared.growth.allocation_failed())?;
                self.allocator.allocate(self.space, pages).expect("the file has just grown by enough")
            }
        };
        self.allocated.push((page, pages));
        Ok(page)
    }

    /// Adds at least `pages` free pages at the end.
    fn grow(&mut self, pages: u32) -> Result<(), Error> {
        let old = self.space.pages();
        let end = self.file().lengthen(old, pages.into(), self.grow_pages)?;
        self.space.extend(end);
        self.space.free(old as u32, (end - old) as u32);
        Ok(())
    }

    /// Lengthens the file for the changes that have arrived during this write. A later write adds the new pages to the
    /// free ones, because the size of this checkpoint's free map may already be fixed.
    fn grow_for_later_changes(&self) -> Result<(), Error> {
        let current = self.shared.file_pages();
        self.shared
            .growth
            .grow_as_requested(current, |missing| self.file().lengthen(current, missing, self.grow_pages))
    }

    fn file(&self) -> LockedFile<'a> {
        LockedFile::new(self.file, self.shared)
    }

    /// Verifies the written pages through the memory map before anything relies on them. This detects a lost or
    /// misdirected write while the pages are still in memory. It also fills the page cache, which direct writes bypass.
    /// Otherwise the writer would wait for the device at its next change to each page.
    fn read_back(&mut self, mut by_page: Vec<Placement>) -> Result<(), Error> {
        by_page.sort_unstable_by_key(|placed| placed.page);
        let mut rest = &by_page[..];
        let mut blocks = written_blocks(&by_page).into_iter().peekable();
        while !rest.is_empty() {
            let (count, reads) = next_reads(rest);
            let end = rest[count - 1].range().end() * PAGE_BYTES as u64;
            while let Some((offset, is_long_write)) = blocks.next_if(|(offset, _)| *offset < end) {
                self.file.load_written(offset, is_long_write);
            }
            if self.shared.exceeds_memory() {
                // The kernel's read-ahead would load other pages too, in folios that cannot be evicted in part.
                reads.iter().for_each(|read| self.shared.map.prefetch_all(read.offset(), read.bytes()));
            }
            reads.iter().for_each(|read| self.shared.populate(read.first, read.pages));
            for placed in &rest[..count] {
                self.shared.read_back(placed.page, placed.pages, placed.checksum)?;
            }
            // Read at the write rate. At four times that rate, commits at half the peak load stalled for 10 ms in every
            // 20.
            (self.pace)(reads.iter().map(|read| read.bytes() as u64).sum());
            self.grow_for_later_changes()?;
            rest = &rest[count..];
        }
        Ok(())
    }

    /// Verifies the meta page on the device, because the WAL is released based on this page.
    fn read_back_meta(&mut self, meta: &Meta) -> Result<(), Error> {
        let mut found = PageBuffer::new(PAGE_BYTES).map_err(|e| Error::io("reserve memory", 0, e))?;
        self.shared.read_device(meta.slot(), found.fill(PAGE_BYTES))?;
        if found.filled() != meta.encode() {
            return Err(self
                .shared
                .corrupt(meta.slot().into(), "meta page read back is not the one written"));
        }
        Ok(())
    }

    /// Handles a failed write of the meta page. A copy-on-write file system can run out of space here. The new pages
    /// are freed only if the new meta page did not reach the device: otherwise a restart could open it.
    fn meta_write_failed(&mut self, meta: &Meta, error: Error) -> Error {
        let Error::NoSpace { .. } = error else { return error };
        match self.read_back_meta(meta) {
            Err(Error::Damaged { .. }) => {
                self.free_allocated();
                error
            }
            Err(unreadable) => unreadable,
            Ok(()) => Error::io("write", u64::from(meta.slot()) * PAGE_BYTES as u64, Errno::NOSPC.into()),
        }
    }

    /// Truncates the file to `pages` pages, in steps, because a device can take long to discard gigabytes at once.
    fn truncate(&mut self, pages: u64) -> Result<(), Error> {
        let mut current = self.shared.file_pages();
        while current > pages {
            let next = pages.max(current.saturating_sub((TRUNCATE_BYTES / PAGE_BYTES) as u64));
            // The truncated pages are free in both meta pages and in memory, so no state or view refers to them.
            self.file().truncate(next)?;
            (self.pace)((current - next) * PAGE_BYTES as u64);
            current = next;
        }
        Ok(())
    }

    fn sync_pages(&self) -> Result<(), Error> {
        fault!(EngineFault::MetaBeforeData, return Ok(()));
        self.file().sync(0)
    }

    fn sync_meta(&self, meta: &Meta) -> Result<(), Error> {
        fault!(EngineFault::NoMetaSync, return Ok(()));
        self.file().sync(u64::from(meta.slot()) * PAGE_BYTES as u64)
    }

    fn put(&mut self, page: u32, bytes: &PageBytes) -> Result<(), Error> {
        self.put_pages(page, bytes)
    }

    fn put_pages(&mut self, first: u32, mut bytes: &[u8]) -> Result<(), Error> {
        let mut page = first;
        while !bytes.is_empty() {
            let next = self.buffer_at as usize + self.buffer.filled().len() / PAGE_BYTES;
            if next != page as usize || self.buffer.remaining() == 0 {
                self.flush()?;
                self.buffer_at = page;
            }
            let (now, later) = bytes.split_at(bytes.len().min(self.buffer.remaining()));
            threads::pace(now.len());
            self.buffer.push(now);
            for _ in 0..now.len() / PAGE_BYTES {
                self.shared.mark_unverified(page);
                page += 1;
            }
            bytes = later;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Error> {
        let bytes = self.buffer.filled();
        if bytes.is_empty() {
            return Ok(());
        }
        let at = u64::from(self.buffer_at) * PAGE_BYTES as u64;
        self.file().write_at(at, bytes)?;
        if self.syncs_each_chunk {
            self.file().sync(at)?;
        }
        if self.overlap_read_back && !self.reads_back_directly() {
            self.shared.prefetch_written(at, bytes.len());
        }
        (self.pace)(bytes.len() as u64);
        self.buffer.clear();
        self.grow_for_later_changes()
    }
}

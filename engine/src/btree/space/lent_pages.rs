//! Free pages that the tree lends to other threads, which write large values to them.
//!
//! This is how a value reaches the file before a checkpoint. The writer of the tree lends the pages, another thread
//! writes the value and reads it back, and the writer then stores only the reference ([`Tree::adopt`]). Pages that get
//! no reference return to the freelist when their [`LentSpan`] is dropped.
//!
//! | the value is | its pages are | it is written by |
//! |---|---|---|
//! | built by that thread, such as a run of the sweep | cut from holes that were lent in advance | a [`ValueWriter`], also beside a checkpoint |
//! | in the arena already, such as a closed extent | lent for it ([`Tree::lend_spans`]) | `checkpoint::early_write` |
//!
//! # Crash safety
//!
//! A lent page was free, so no view and no durable state refers to it, and a torn write of it destroys nothing. Every
//! checkpoint lists it as free until the tree refers to it, so a crash leaks none. The first durable reference is in the
//! meta page of a later checkpoint, which follows a sync of the whole file. A crash before that opens a state without
//! the value: the WAL replays its changes, or the sweep repeats its step.
//!
//! The tree gets a value only after its read-back, so a lost write is found while the data still exists elsewhere.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::threads::Stage;

use crate::btree::cache::page_cache::merge;
use crate::btree::checkpoint::chunk_writer::WriteContext;
use crate::btree::locked_file::LockedFile;
use crate::btree::page::span::{self, SPAN_HEADER_BYTES};
use crate::btree::page::{Checksum, FileSpan, SpanRef, Value, ValueWord};
use crate::btree::pager::{Pager, new_buffer};
use crate::btree::search::descent::Descent;
use crate::btree::space::disk_state::NeededPages;
use crate::btree::{Tree, Weight};
use crate::error::Error;
use crate::limits::{PAGE_BYTES, WRITE_BYTES};
use crate::mmap::{FilePage, PageBuffer, PageRange};
use crate::schema::Bucket;

/// The longest value that a [`ValueWriter`] asks for. A write of the log may have to wait for one.
const MAX_VALUE_PAGES: u32 = (WRITE_BYTES / PAGE_BYTES) as u32;
/// The shortest hole that is lent, and the same in a file of which more than an eighth is free.
const MIN_HOLE_PAGES: u32 = 32;
const MIN_HOLE_PAGES_IF_FRAGMENTED: u32 = 8;
const FRAGMENTED_DIVISOR: u64 = 8;
/// The file grows only if less than this fraction of the wanted pages is free.
const GROWTH_DIVISOR: u64 = 2;
/// A shorter value is cheaper in the arena, because it shares its write with others there.
const MIN_WRITTEN_BYTES: usize = 4 * PAGE_BYTES;

/// What the tree shares with its [`ValueWriter`]s.
#[derive(Default)]
pub(crate) struct LentPages(Mutex<Lent>);

#[derive(Default)]
struct Lent {
    holes: VecDeque<PageRange>,
    /// The pages in `holes`.
    pages: u64,
    /// Pages that the tree takes back.
    returned: Vec<PageRange>,
    /// Retired pages, which only take up the page cache.
    unwanted: Vec<PageRange>,
    /// The search for holes continues here.
    position: FilePage,
}

impl LentPages {
    fn lock(&self) -> MutexGuard<'_, Lent> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// At least `pages` consecutive pages.
    fn take(&self, pages: u32) -> Option<PageRange> {
        let mut lent = self.lock();
        let index = lent.holes.iter().position(|hole| hole.pages >= pages)?;
        let hole = lent.holes.remove(index)?;
        lent.pages -= u64::from(hole.pages);
        Some(hole)
    }

    /// Takes back pages that were not written.
    fn put_back(&self, hole: PageRange) {
        let mut lent = self.lock();
        if hole.pages >= MIN_HOLE_PAGES_IF_FRAGMENTED {
            lent.pages += u64::from(hole.pages);
            lent.holes.push_front(hole);
        } else if hole.pages > 0 {
            lent.returned.push(hole);
        }
    }
}

/// A value for [`Tree::put_new`].
pub(crate) enum NewValue {
    Written(WrittenValue),
    InMemory(Vec<u8>),
}

/// The lent pages for one value. They return to the tree if this is dropped.
pub(in crate::btree) struct LentSpan {
    range: PageRange,
    /// `None` once the tree refers to them.
    lent: Option<Arc<LentPages>>,
}

impl LentSpan {
    pub(in crate::btree) fn range(&self) -> PageRange {
        self.range
    }

    pub(in crate::btree) fn with_value(self, span: FileSpan) -> WrittenValue {
        assert!(span.range() == self.range, "a value fills its lent pages");
        WrittenValue { span, pages: self }
    }
}

impl Drop for LentSpan {
    fn drop(&mut self) {
        if let Some(lent) = &self.lent {
            lent.lock().returned.push(self.range);
        }
    }
}

/// A value in lent pages.
pub(crate) struct WrittenValue {
    span: FileSpan,
    pages: LentSpan,
}

impl WrittenValue {
    pub(in crate::btree) fn range(&self) -> PageRange {
        self.pages.range
    }
}

/// Writes values to lent pages, on any thread. A value for which it has none stays in memory.
pub(crate) struct ValueWriter {
    pager: Arc<Pager>,
    lent: Arc<LentPages>,
    /// The pages for the next values.
    hole: Option<PageRange>,
    generation: u64,
    reads_back: bool,
    /// Whether values are written and read without the page cache.
    pub(crate) bypasses_cache: bool,
    /// The usual length of a value that stays in memory.
    pub(crate) max_pages: u32,
}

impl ValueWriter {
    /// The generation that [`Tree::delete_unread`] needs for these values.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// The length that the next value should not exceed, which is at least `min_bytes`.
    pub(crate) fn next_capacity(&mut self, min_bytes: usize) -> usize {
        let min_pages = span::pages_for(min_bytes);
        if self.hole.is_none_or(|hole| hole.pages < min_pages.max(MIN_HOLE_PAGES_IF_FRAGMENTED)) {
            self.put_back();
            self.hole = self.lent.take(min_pages);
        }
        let pages = self.hole.map_or(self.max_pages, |hole| hole.pages.min(MAX_VALUE_PAGES));
        pages.max(min_pages) as usize * PAGE_BYTES - SPAN_HEADER_BYTES
    }

    fn put_back(&mut self) {
        if let Some(hole) = self.hole.take() {
            self.lent.put_back(hole);
        }
    }

    /// An error poisons the tree. `buffer` is kept between calls.
    pub(crate) fn write(&mut self, value: &[u8], buffer: &mut IoBuffer) -> Result<NewValue, Error> {
        let pages = span::pages_for(value.len());
        let Some(hole) = self.hole.filter(|hole| hole.pages >= pages && value.len() >= MIN_WRITTEN_BYTES)
        else {
            return Ok(NewValue::InMemory(value.to_vec()));
        };
        self.hole = Some(PageRange::new(hole.first + pages, hole.pages - pages));

        let bytes = buffer.pages(pages as usize)?;
        let len = u32::try_from(value.len()).expect("values are below 64 MiB");
        let (header, body) = bytes.split_at_mut(SPAN_HEADER_BYTES);
        header.copy_from_slice(&span::new_header(len));
        span::set_generation(header, self.generation);
        body[..value.len()].copy_from_slice(value);
        body[value.len()..].fill(0);
        let span = FileSpan { first: hole.first, len, checksum: Checksum::of(bytes, hole.first) };
        span.checksum.store_in(bytes);

        let written = LentSpan { range: span.range(), lent: Some(Arc::clone(&self.lent)) }.with_value(span);
        match self.pager.run_write(|| self.write_and_read_back(span, bytes)) {
            Ok(()) => Ok(NewValue::Written(written)),
            // A file system that copies on write is full. The next background write finds that too.
            Err(error) if error.is_lack_of_space() => Ok(NewValue::InMemory(value.to_vec())),
            Err(error) => Err(error),
        }
    }

    fn write_and_read_back(&self, span: FileSpan, bytes: &mut [u8]) -> Result<(), Error> {
        let (pager, range) = (&*self.pager, span.range());
        let file = pager.file().expect("an open tree has a file");
        pager.compare_meta_pages_if_due()?;
        // The verifications of the old contents must not count for the new ones.
        range.iter().for_each(|page| pager.verified.forget(page));

        let written = Stage::call_device(|| {
            if self.bypasses_cache {
                file.write_directly_at(range.offset(), bytes)
            } else {
                file.write_at(range.offset(), bytes)
            }
        });
        written.map_err(|error| Error::writing(pager.name(), range.offset(), bytes.len() as u64, error))?;

        // As in `checkpoint::read_back`, the pages end up in the page cache unless they bypass it.
        let loads_cache = file.writes_directly() && !self.bypasses_cache;
        if !loads_cache && !self.reads_back {
            let started = Stage::call_device(|| file.start_write_back(range.offset(), range.bytes() as u64));
            return started.map_err(|error| Error::io("write", range.offset(), error));
        }
        let _stage = Stage::ReadBack.enter();
        if loads_cache {
            pager.populate(range);
            pager.verify_span(pager.mapped(range)?, span)?;
        } else {
            pager.read_device(range.first, bytes)?;
            pager.verify_span(bytes, span)?;
        }
        Stage::ReadBack.count();
        Ok(())
    }

    /// Copies a value to `pages`, which must be [`pages_of`] it, and returns the verified copy.
    pub(crate) fn read<'b>(&self, value: Value<'_>, pages: &'b mut [u8]) -> Result<&'b [u8], Error> {
        let body = SPAN_HEADER_BYTES..SPAN_HEADER_BYTES + value.len();
        match value {
            Value::Inline(bytes) => pages[body.clone()].copy_from_slice(bytes),
            Value::Span(SpanRef::File(span)) if self.bypasses_cache => {
                self.pager.read_device(span.first, pages)?;
                self.pager.verify_span(pages, span)?;
            }
            Value::Span(span) => self.pager.copy_span(span, pages, self.pager.context())?,
        }
        Ok(&pages[body])
    }

    /// Removes the pages of [`Tree::delete_unread`] from the page cache, where they would push out others.
    pub(crate) fn evict_unwanted(&self) {
        let mut unwanted = std::mem::take(&mut self.lent.lock().unwanted);
        let Some(file) = self.pager.file().filter(|_| self.bypasses_cache) else { return };
        merge(&mut unwanted, u32::MAX / 2);
        for range in unwanted {
            self.pager.map.unmap(range.offset(), range.bytes());
            file.evict(range.offset(), range.bytes() as u64);
        }
    }
}

impl Drop for ValueWriter {
    fn drop(&mut self) {
        self.put_back();
    }
}

/// The pages that [`ValueWriter::read`] needs for a value of `len` bytes.
pub(crate) fn pages_of(len: usize) -> usize {
    span::pages_for(len) as usize
}

/// Memory for direct I/O that grows as needed.
#[derive(Default)]
pub(crate) struct IoBuffer(Option<PageBuffer>);

impl IoBuffer {
    /// Their contents are undefined.
    pub(crate) fn pages(&mut self, pages: usize) -> Result<&mut [u8], Error> {
        let bytes = pages * PAGE_BYTES;
        let buffer = match self.0.take() {
            Some(buffer) if buffer.capacity() >= bytes => buffer,
            _ => new_buffer(bytes.next_power_of_two().max(WRITE_BYTES))?,
        };
        Ok(self.0.insert(buffer).fill(bytes))
    }
}

impl Tree {
    pub(crate) fn value_writer(&self, bypasses_cache: bool) -> ValueWriter {
        ValueWriter {
            pager: Arc::clone(&self.pager),
            lent: Arc::clone(&self.lent),
            hole: None,
            // The last checkpoint's generation suffices, because no older view refers to these pages.
            generation: self.generation(),
            reads_back: self.write_settings.reads_back,
            bypasses_cache,
            max_pages: MAX_VALUE_PAGES,
        }
    }

    /// Whether `writer` is from [`Tree::value_writer`] of this tree.
    pub(crate) fn is_owner_of(&self, writer: &ValueWriter) -> bool {
        Arc::ptr_eq(&self.lent, &writer.lent)
    }

    /// Lends pages until `bytes` are unused, or takes all unused ones back if that is zero. The reserve stays free, and
    /// the file grows if it must and no other thread is using it. Nothing is lent while a background write has the
    /// freelist, or on a full disk.
    pub(crate) fn lend_pages(&mut self, bytes: u64) -> Result<(), Error> {
        let wanted = if self.disk_state().can_grow() { bytes / PAGE_BYTES as u64 } else { 0 };
        let shared = Arc::clone(&self.lent);
        let mut lent = shared.lock();
        if wanted == 0 {
            let Lent { holes, returned, pages, unwanted, .. } = &mut *lent;
            returned.extend(std::mem::take(holes));
            *pages = 0;
            *unwanted = Vec::new();
        }
        drop(lent);
        self.take_back_returned_pages();
        let mut lent = shared.lock();
        // Each refill searches the freelist, so it waits until an eighth is missing.
        if lent.pages >= wanted - wanted / 8 || self.pages.file.freelist().is_none() {
            return Ok(());
        }

        // The zeroing would take a lent page for an overwritten one.
        if self.has_unerased_free_pages() {
            return Ok(());
        }
        self.check_usable()?;
        self.lend_holes(&mut lent, wanted, MIN_HOLE_PAGES);
        let free_and_all = self.pages.file.freelist().map(|list| (list.free_pages(), list.pages()));
        let (free, all) = free_and_all.expect("the freelist is not borrowed");
        if free > all / FRAGMENTED_DIVISOR {
            self.lend_holes(&mut lent, wanted, MIN_HOLE_PAGES_IF_FRAGMENTED);
        }
        if lent.pages < wanted / GROWTH_DIVISOR {
            let missing = wanted / GROWTH_DIVISOR - lent.pages;
            // An early write may be using the file, and its disk may hang.
            let Some(file) = LockedFile::try_new(&*self.file, &self.pager) else { return Ok(()) };
            let grown = file.lengthen(all, missing, self.grow_pages);
            drop(file);
            match grown {
                Ok(end) => self.pages.file.lengthen(end),
                // The values then stay in memory, and the next background write finds the disk full.
                Err(error) if error.is_lack_of_space() => return Ok(()),
                Err(error) => return Err(error),
            }
            self.lend_holes(&mut lent, wanted, MIN_HOLE_PAGES);
        }
        Ok(())
    }

    pub(in crate::btree) fn take_back_returned_pages(&mut self) {
        let returned = std::mem::take(&mut self.lent.lock().returned);
        for range in returned {
            self.pages.file.take_back_lent(range);
        }
    }

    /// Provides the `needed` pages, and lends spans of these `lengths` from them, or none. It grows the file if it must.
    /// No background write may be in progress. Any error other than a lack of space poisons the tree.
    pub(in crate::btree) fn lend_spans(
        &mut self,
        context: &WriteContext,
        needed: NeededPages,
        lengths: &[u32],
    ) -> Result<Vec<LentSpan>, Error> {
        self.list_new_pages();
        let mut space = context.file_space(self.pages.file.freelist_mut());
        let allocated = self.pager.run_write(|| {
            needed.provide(&mut space)?;
            lengths.iter().map(|&pages| Ok(PageRange::new(space.alloc(pages)?, pages))).collect()
        });
        let ranges: Vec<PageRange> = allocated.inspect_err(|_| space.free_allocated())?;
        let lend = |range| {
            self.pages.file.record_lent(range);
            LentSpan { range, lent: Some(Arc::clone(&self.lent)) }
        };
        Ok(ranges.into_iter().map(lend).collect())
    }

    /// The caller must put the result into the working state.
    pub(in crate::btree) fn adopt(&mut self, mut value: WrittenValue) -> FileSpan {
        value.pages.lent = None;
        self.pages.adopt_lent(value.range());
        value.span
    }

    pub(crate) fn has_lent_pages(&self) -> bool {
        self.pages.file.lent_pages() > 0
    }

    /// The lent pages that no [`ValueWriter`] has taken yet, in bytes.
    pub(crate) fn unused_lent_bytes(&self) -> u64 {
        self.lent.lock().pages * PAGE_BYTES as u64
    }

    /// Searches the freelist once for holes of at least `min_pages`.
    fn lend_holes(&mut self, lent: &mut Lent, wanted: u64, min_pages: u32) {
        let kept_free = self.reserve_pages() + self.pages.dirty();
        let mut has_wrapped = false;
        while lent.pages < wanted {
            let max_pages = u32::try_from(wanted - lent.pages).unwrap_or(u32::MAX).max(min_pages);
            match self.pages.file.lend_hole(lent.position, min_pages..=max_pages, kept_free) {
                Some(hole) => {
                    lent.position = hole.first + hole.pages;
                    lent.pages += u64::from(hole.pages);
                    lent.holes.push_back(hole);
                }
                None if has_wrapped => return,
                None => {
                    lent.position = FilePage(0);
                    has_wrapped = true;
                }
            }
        }
    }

    /// Like [`Tree::put`], for a value from a [`ValueWriter`] of this tree.
    pub(crate) fn put_new(&mut self, bucket: Bucket, key: &[u8], value: NewValue) -> Result<(), Error> {
        let written = match value {
            NewValue::InMemory(bytes) => return self.put(bucket, key, &bytes, Weight::Live),
            NewValue::Written(written) => written,
        };
        self.check_usable()?;
        let span = self.adopt(written);
        let word = ValueWord::in_span(Weight::Live);
        self.put_cell(&Descent::unknown(bucket, key), word, &SpanRef::File(span).encode())
    }

    /// Like [`Tree::delete`], but does not read a large value to learn its generation. It was written in `generation`
    /// or later.
    pub(crate) fn delete_unread(&mut self, bucket: Bucket, key: &[u8], generation: u64) -> Result<(), Error> {
        self.delete_with(bucket, key, |tree, span| match span {
            SpanRef::File(span) => {
                tree.pages.retire_file_pages(span.range(), generation);
                Ok(())
            }
            SpanRef::Arena(_) => tree.retire_span(bucket, span),
        })?;
        Ok(())
    }

    /// Notes that a value is about to be deleted, so that it need not stay in the page cache.
    pub(crate) fn evict_later(&self, value: Value<'_>) {
        if let Value::Span(SpanRef::File(span)) = value {
            self.lent.lock().unwanted.push(span.range());
        }
    }
}

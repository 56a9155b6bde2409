//! Loading pages before they are needed: into the CPU cache, or from the device into the page cache.

use std::ptr::NonNull;

use super::Pager;
use crate::btree::cache::read_mode::ReadContext;
use crate::btree::page::{FileSpan, PageRef, SpanRef, Value};
use crate::btree::verified::Trust;
use crate::error::Error;
use crate::mmap::{ArenaSlot, FilePage, LINE_BYTES, PageRange, SharedPage, prefetch};

/// Prefetches into the CPU cache. They ignore an invalid reference.
impl Pager {
    /// Prefetches the first bytes of a value: one cache line, which for a span includes its header.
    pub(crate) fn prefetch_value(&self, value: Value<'_>) {
        let first_page = match value {
            Value::Inline(bytes) => return prefetch(bytes.get(..LINE_BYTES).unwrap_or(bytes)),
            Value::Span(SpanRef::File(span)) => self.unverified_in_file(span.first),
            Value::Span(SpanRef::Arena(span)) => self.unverified_in_arena(span.first),
        };
        if let Some(page) = first_page {
            page.prefetch(0..LINE_BYTES);
        }
    }

    /// Prefetches the first `bytes` bytes of a page.
    #[inline]
    pub(in crate::btree) fn cpu_prefetch(&self, reference: PageRef, bytes: usize) {
        if let Some(page) = self.unverified(reference) {
            page.prefetch(0..bytes);
        }
    }

    /// Prefetches `bytes` bytes from the header of a page on.
    #[inline]
    pub(in crate::btree) fn prefetch_header(&self, reference: PageRef, bytes: usize) {
        let header = reference.header().get();
        if let Some(page) = self.unverified(reference) {
            page.prefetch(header..header + bytes);
        }
    }

    /// The address of the header of a page, only for prefetching.
    #[inline]
    pub(in crate::btree) fn header_address(&self, reference: PageRef) -> Option<NonNull<u8>> {
        self.unverified(reference)?.address(reference.header().get())
    }

    #[inline]
    fn unverified(&self, reference: PageRef) -> Option<SharedPage<'_>> {
        match reference {
            PageRef::File { page, .. } => self.unverified_in_file(page),
            PageRef::Arena { slot, .. } => self.unverified_in_arena(slot),
        }
    }

    #[inline]
    fn unverified_in_file(&self, page: FilePage) -> Option<SharedPage<'_>> {
        if u64::from(page) < self.file_pages() { Some(SharedPage::of(self.map.page(page))) } else { None }
    }

    #[inline]
    fn unverified_in_arena(&self, slot: ArenaSlot) -> Option<SharedPage<'_>> {
        if self.arena.is_mapped(slot) { Some(self.arena.shared_page(slot)) } else { None }
    }
}

/// Reads into the page cache.
impl Pager {
    /// Starts an asynchronous read, unless the pages lie beyond the end of the file.
    pub(in crate::btree) fn start_read(&self, range: PageRange) {
        if range.end() <= self.file_pages() {
            self.map.prefetch(range.offset(), range.bytes());
        }
    }

    /// Loads pages into memory, in one call if the OS supports it.
    pub(in crate::btree) fn populate(&self, range: PageRange) {
        base::threads::Stage::call_device(|| self.map.populate(range.offset(), range.bytes()));
    }

    /// Reads and verifies a span, so that the next access does not wait for the device.
    pub(in crate::btree) fn read_ahead(&self, span: FileSpan, context: ReadContext<'_>) -> Result<(), Error> {
        if self.is_in_file(span.range()) {
            self.populate(span.range());
        }
        self.value(Value::Span(SpanRef::File(span)), Trust::Unexpired, context)?;
        Ok(())
    }
}

//! Following a reference to a page or a span, and copying one.
//!
//! Bytes in the arena need no check. Bytes of the file are verified first, unless the caller's [`Trust`] accepts an
//! earlier verification.
//!
//! # Parts of a large value
//!
//! The checksum in a value's reference covers all its pages. A caller that also keeps a checksum for each page
//! ([`page_checksums`]) can have only those pages read and verified that it needs. These checksums depend on neither the
//! value's place nor its header, so they stay valid when it is moved.
//!
//! The record of verifications does not tell such a first page from its whole value. So [`Pager::value`] must not be used
//! for these values.

use std::ops::Range;

use base::mutants::fault;

use super::Pager;
use super::verify::ExpectedFilePage;
use crate::btree::cache::read_mode::{OnMiss, ReadContext};
use crate::btree::page::span::{self, SPAN_HEADER_BYTES};
use crate::btree::page::{Checksum, ExpectedPage, FileSpan, Page, PageRef, SpanRef, Value, edit, patches};
use crate::btree::verified::Trust;
use crate::error::Error;
use crate::limits::{MAX_VALUE_BYTES, PAGE_BYTES};
use crate::mmap::{FilePage, PageBytes, PageRange};

impl Pager {
    /// Returns a leaf or branch after checking it against its reference.
    pub(in crate::btree) fn page(
        &self,
        expected: ExpectedPage,
        trust: Trust,
        context: ReadContext<'_>,
    ) -> Result<Page<'_>, Error> {
        #[cfg(test)]
        crate::tests::on_page_visit();
        crate::work::on_page();
        let shape = expected.shape;
        match expected.page {
            PageRef::Arena { slot, header } => {
                let page = self.arena_page(slot, header, expected.epoch);
                // Release builds omit this, because every search runs it for each level.
                debug_assert_eq!(page.shape(), shape, "slot {slot}");
                Ok(page)
            }
            PageRef::File { page, checksum } => {
                self.file_page(ExpectedFilePage { page, checksum, shape }, trust, context)
            }
        }
    }

    #[inline(always)]
    fn file_page(
        &self,
        expected: ExpectedFilePage,
        trust: Trust,
        context: ReadContext<'_>,
    ) -> Result<Page<'_>, Error> {
        let range = PageRange::single(expected.page);
        let bytes = self.mapped(range)?;
        let is_verified = self.is_verified(expected.page, trust);
        // Reading the header could wait for the device, so the page cache is checked before that.
        if !is_verified && !self.is_probably_cached_branch(expected, context) {
            self.check_cached(range, context)?;
        }

        let bytes: &PageBytes = bytes.first_chunk().expect("the slice is one page long");
        fault!(EngineFault::IgnoresParentChecksum, let expected = ExpectedFilePage {
            checksum: Checksum::stored_in(bytes),
            ..expected
        });
        // Even a verified page is compared with its reference, because it may be valid and yet not the expected one.
        if !expected.matches(bytes) || !is_verified {
            self.verify_mapped_page(bytes, expected)?;
        }
        Ok(Page::new(bytes))
    }

    /// Branches are few and often used. So a reader that may wait does not check one that was read before.
    fn is_probably_cached_branch(&self, expected: ExpectedFilePage, context: ReadContext<'_>) -> bool {
        let may_wait = context.mode.on_miss != OnMiss::Fail;
        expected.shape.level > 0 && may_wait && self.verified.was_verified(expected.page)
    }

    /// Whether the page or span lies within the file and is already verified.
    #[inline]
    fn is_verified_in_file(&self, range: PageRange, trust: Trust) -> bool {
        self.is_in_file(range) && self.is_verified(range.first, trust)
    }

    /// Copies a leaf or branch. For a file page it verifies the copy, because the file could change after a check.
    pub(in crate::btree) fn copy_page(
        &self,
        expected: ExpectedPage,
        into: &mut PageBytes,
        context: ReadContext<'_>,
    ) -> Result<(), Error> {
        #[cfg(test)]
        crate::tests::on_page_visit();
        match expected.page {
            PageRef::Arena { slot, header } => {
                edit::copy(self.arena_page(slot, header, expected.epoch), into);
                Ok(())
            }
            PageRef::File { page, checksum } => {
                let range = PageRange::single(page);
                self.check_cached(range, context)?;
                into.copy_from_slice(self.mapped(range)?);
                fault!(EngineFault::CopyUnverified, {
                    patches::clear(into);
                    return self.page(expected, Trust::Unexpired, context).map(drop);
                });
                fault!(EngineFault::IgnoresParentChecksum, let checksum = Checksum::stored_in(into));
                let expected = ExpectedFilePage { page, checksum, shape: expected.shape };
                self.verify_mapped_page(into, expected)?;
                patches::clear(into);
                Ok(())
            }
        }
    }

    /// Like [`Pager::copy_page`], for all pages of a span.
    pub(in crate::btree) fn copy_span(
        &self,
        span: SpanRef,
        into: &mut [u8],
        context: ReadContext<'_>,
    ) -> Result<(), Error> {
        match span {
            SpanRef::Arena(span) => {
                into.copy_from_slice(self.arena_span(span));
                Ok(())
            }
            SpanRef::File(span) => {
                self.check_cached(span.range(), context)?;
                into.copy_from_slice(self.mapped(span.range())?);
                fault!(
                    EngineFault::CopyUnverified,
                    return self.file_span(span, Trust::Unexpired, context).map(drop)
                );
                self.verify_mapped_span(into, span)
            }
        }
    }

    pub(crate) fn value<'a>(
        &'a self,
        value: Value<'a>,
        trust: Trust,
        context: ReadContext<'_>,
    ) -> Result<&'a [u8], Error> {
        match value {
            Value::Inline(bytes) => Ok(bytes),
            Value::Span(span) => self.span_value(span, trust, context),
        }
    }

    fn span_value(&self, span: SpanRef, trust: Trust, context: ReadContext<'_>) -> Result<&[u8], Error> {
        self.check_len(span)?;
        let pages = match span {
            SpanRef::Arena(span) => self.arena_span(span),
            SpanRef::File(span) => self.file_span(span, trust, context)?,
        };
        Ok(&pages[SPAN_HEADER_BYTES..SPAN_HEADER_BYTES + span.len()])
    }

    /// All pages of a span in the file.
    #[inline]
    fn file_span(&self, span: FileSpan, trust: Trust, context: ReadContext<'_>) -> Result<&[u8], Error> {
        let bytes = self.mapped(span.range())?;
        // Reading the header could wait for the device, so that is done only for a verified span.
        let is_usable = self.is_verified(span.first, trust)
            && Checksum::stored_in(bytes) == span.checksum
            && span::value_len(bytes) == span.len;
        if !is_usable {
            self.check_cached(span.range(), context)?;
            self.verify_mapped_span(bytes, span)?;
        }
        Ok(bytes)
    }

    /// Part of a span that is already verified, without touching the rest. That is safe, because a page is overwritten
    /// only when nothing refers to it, and must then be verified again. After `None`, call [`Pager::value`].
    #[inline(always)]
    pub(crate) fn verified_part(&self, span: SpanRef, part: Range<usize>, trust: Trust) -> Option<&[u8]> {
        if part.start > part.end || part.end > span.len() || span.len() > MAX_VALUE_BYTES {
            return None;
        }
        let start = SPAN_HEADER_BYTES + part.start;
        let end = SPAN_HEADER_BYTES + part.end;
        match span {
            SpanRef::Arena(span) => self.arena_span(span).get(start..end),
            SpanRef::File(span) if self.is_verified_in_file(span.range(), trust) => {
                Some(self.map.bytes(span.first.offset() + start as u64, end - start))
            }
            SpanRef::File(_) => None,
        }
    }

    /// Rejects a span that is longer than any value can be.
    pub(in crate::btree) fn check_len(&self, span: SpanRef) -> Result<(), Error> {
        if span.len() > MAX_VALUE_BYTES {
            return Err(
                self.corrupt(FilePage(span.stored_number()), format!("value of {} bytes", span.len()))
            );
        }
        Ok(())
    }

    /// The generation in which a span was written. This does not verify the span.
    pub(in crate::btree) fn span_generation(&self, span: FileSpan) -> Result<u64, Error> {
        Ok(span::generation(self.mapped(span.range())?))
    }
}

/// The offset in its first page at which a value begins.
pub(crate) const VALUE_OFFSET: usize = SPAN_HEADER_BYTES;

/// The checksum of one page of a value.
pub(crate) type PageChecksum = [u8; 4];

/// The checksums of the pages that a value takes.
pub(crate) fn page_checksums(value: &[u8]) -> impl Iterator<Item = PageChecksum> {
    (0..(value.len() + VALUE_OFFSET).div_ceil(PAGE_BYTES)).map(|page| checksum_of_page(value, page))
}

fn checksum_of_page(value: &[u8], page: usize) -> PageChecksum {
    let start = (page * PAGE_BYTES).saturating_sub(VALUE_OFFSET);
    let end = value.len().min((page + 1) * PAGE_BYTES - VALUE_OFFSET);
    crc32fast::hash(&value[start..end]).to_le_bytes()
}

/// The pages of a value that have these bytes of it, counted from its first one.
pub(super) fn pages_with(part: &Range<usize>) -> Range<usize> {
    (part.start + VALUE_OFFSET) / PAGE_BYTES..(part.end + VALUE_OFFSET).div_ceil(PAGE_BYTES)
}

impl Pager {
    /// Part of a value whose pages have `checksums`. `None` if the value or the checksums are too short.
    #[inline]
    pub(crate) fn paged_part<'a>(
        &'a self,
        value: Value<'a>,
        part: Range<usize>,
        checksums: &[PageChecksum],
        trust: Trust,
        context: ReadContext<'_>,
    ) -> Result<Option<&'a [u8]>, Error> {
        crate::work::on_page();
        let Value::Span(SpanRef::File(span)) = value else {
            return Ok(self.value(value, trust, context)?.get(part));
        };
        let bytes = &self.mapped(span.range())?[VALUE_OFFSET..VALUE_OFFSET + value.len()];
        let pages = pages_with(&part);
        if part.end > bytes.len() || pages.end > checksums.len() {
            return Ok(None);
        }
        if let Some(first) = pages.clone().find(|page| !self.is_verified(span.first + *page as u32, trust)) {
            self.verify_pages(span, bytes, first..pages.end, checksums, context)?;
        }
        Ok(bytes.get(part))
    }

    /// A value whose bytes the caller verifies by other means. It reads none of them.
    #[inline]
    pub(crate) fn unverified_value<'a>(&'a self, value: Value<'a>) -> Result<&'a [u8], Error> {
        let Value::Span(SpanRef::File(span)) = value else {
            return self.value(value, Trust::Unexpired, self.context());
        };
        Ok(&self.mapped(span.range())?[VALUE_OFFSET..VALUE_OFFSET + value.len()])
    }

    /// Whether a reader may touch this part of an [unverified value](Pager::unverified_value). Otherwise it must use
    /// [`Pager::paged_part`], which finds out whether the pages are cached.
    #[inline]
    pub(crate) fn may_touch(&self, value: Value<'_>, part: Range<usize>, context: ReadContext<'_>) -> bool {
        let Value::Span(SpanRef::File(span)) = value else { return true };
        self.may_touch_any_page(context)
            || pages_with(&part).all(|page| self.verified.accepts(span.first + page as u32, Trust::Unexpired))
    }

    /// Whether a reader may leave all missing pages to page faults.
    #[inline]
    pub(crate) fn may_touch_any_page(&self, context: ReadContext<'_>) -> bool {
        (context.mode.may_wait() && !self.is_cold()) || !self.checks_cache()
    }

    #[inline(never)]
    fn verify_pages(
        &self,
        span: FileSpan,
        value: &[u8],
        pages: Range<usize>,
        checksums: &[PageChecksum],
        context: ReadContext<'_>,
    ) -> Result<(), Error> {
        self.check_cached(PageRange::new(span.first + pages.start as u32, pages.len() as u32), context)?;
        for index in pages {
            let page = span.first + index as u32;
            self.record_verification(page, || {
                #[cfg(any(test, feature = "testing"))]
                crate::page_counts::on_base_page(page.0);
                if checksum_of_page(value, index) == checksums[index] {
                    return Ok(());
                }
                Err(self.corrupt(page, "page of a sorted run does not have the checksum in its index"))
            })?;
        }
        Ok(())
    }

    /// Starts to read these pages of a value. A single one is left to its reader.
    pub(crate) fn read_pages_ahead(&self, value: Value<'_>, pages: Range<usize>, context: ReadContext<'_>) {
        let Value::Span(SpanRef::File(span)) = value else { return };
        if context.mode.may_wait() && pages.len() > 1 {
            let range = PageRange::new(span.first + pages.start as u32, pages.len() as u32);
            self.start_read_if_missing(range, context.mode);
        }
    }
}

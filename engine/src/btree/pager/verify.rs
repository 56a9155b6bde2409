//! Checking bytes of the file against their checksum and their reference. `btree::verified` records the results.

use std::ops::Range;
use std::sync::atomic::Ordering;

use base::mutants::fault;

use super::Pager;
use super::read::{VALUE_OFFSET, pages_with};
use crate::btree::cache::read_mode::{ReadContext, ReadMode};
use crate::btree::page::{Checksum, ExpectedPage, FileSpan, Page, PageRef, Shape, span, validate};
use crate::btree::verified::Trust;
use crate::error::Error;
use crate::mmap::{CacheChecks, FilePage, PageBytes, PageRange, prefetch};

/// A reference to a leaf or branch in the file, with the shape that the page must have.
#[derive(Clone, Copy)]
pub(super) struct ExpectedFilePage {
    pub(super) page: FilePage,
    pub(super) checksum: Checksum,
    pub(super) shape: Shape,
}

impl ExpectedFilePage {
    /// Whether the header agrees with the reference. This reads none of the page's other bytes.
    #[inline]
    pub(super) fn matches(self, bytes: &PageBytes) -> bool {
        let page = Page::new(bytes);
        Checksum::stored_in(bytes) == self.checksum && has_shape(page, self.shape) && page.len() > 0
    }
}

#[inline]
fn has_shape(page: Page<'_>, shape: Shape) -> bool {
    page.has_kind(shape.kind()) && page.shape() == shape
}

impl Pager {
    /// The trust of an operation that starts now and verifies every page that it uses.
    #[inline]
    pub(crate) fn fresh_trust(&self) -> Trust {
        fault!(EngineFault::UsesOldVerification, return Trust::Unexpired);
        self.verified.fresh()
    }

    /// Like `trust`, for the next step of a long operation: expired verifications no longer count.
    #[inline]
    pub(crate) fn unexpired_trust(&self, trust: Trust) -> Trust {
        self.verified.unexpired(trust)
    }

    /// Makes reads verify each page again before they use it.
    pub(in crate::btree) fn expire_verifications(&self) {
        fault!(EngineFault::VerificationNeverExpires, return);
        self.verified.expire();
        self.reads.end_period();
        self.scan_pages.end_period(self.verified.fresh());
    }

    /// Whether a page can be used without verification. In a poisoned tree every visit verifies, because the OS may
    /// have dropped unsynced writes, including extents that views refer to.
    #[inline]
    pub(super) fn is_verified(&self, page: FilePage, trust: Trust) -> bool {
        fault!(EngineFault::TrustsAfterFailure, return self.verified.accepts(page, trust));
        self.verified.accepts(page, trust) && !self.is_poisoned.load(Ordering::Relaxed)
    }

    /// A leaf that is verified anew. That is not recorded, so readers on many cores share no memory that changes.
    #[inline]
    pub(in crate::btree) fn leaf_verified_again(
        &self,
        expected: ExpectedPage,
        context: ReadContext<'_>,
    ) -> Result<Page<'_>, Error> {
        if let PageRef::File { page, .. } = expected.page
            && self.is_verified(page, Trust::Unexpired)
        {
            let bytes = self.mapped(PageRange::single(page))?;
            prefetch(bytes);
            self.verify_checksum(page, bytes)?;
        }
        self.page(expected, Trust::Unexpired, context)
    }

    /// Whether a reader had better verify only the part of a span that it needs, and record nothing. That is so if it
    /// would verify the span again next time, or if the span is probably not cached. A member's loops need the record.
    #[inline]
    pub(crate) fn prefers_part(&self, trust: Trust, mode: ReadMode) -> bool {
        let expires = trust != Trust::Unexpired;
        let is_cheaper = if self.exceeds_memory() {
            !mode.is_scan && (expires || self.is_cold_for_keys())
        } else {
            expires
        };
        is_cheaper && self.map.cache.checks != CacheChecks::Always
    }

    /// Part of a span's value, which the caller verifies by a checksum of its own. It reads no other page of the span.
    #[inline]
    pub(crate) fn unverified_part(
        &self,
        span: FileSpan,
        part: Range<usize>,
        context: ReadContext<'_>,
    ) -> Result<Option<&[u8]>, Error> {
        let pages = self.mapped(span.range())?;
        let value = pages.get(VALUE_OFFSET..VALUE_OFFSET + span.len as usize);
        let Some(bytes) = value.and_then(|value| value.get(part.clone())).filter(|it| !it.is_empty()) else {
            return Ok(None);
        };
        let indexes = pages_with(&part);
        let range = PageRange::new(span.first + indexes.start as u32, indexes.len() as u32);
        if self.checks_cache() {
            self.check_cached(range, context)?;
        }
        #[cfg(any(test, feature = "testing"))]
        crate::page_counts::on_span(range.first.0, self.mapped(range)?);
        Ok(Some(bytes))
    }

    /// Verifies a page in the map or a copy of it, and records the result.
    #[inline(never)]
    pub(super) fn verify_mapped_page(
        &self,
        bytes: &PageBytes,
        expected: ExpectedFilePage,
    ) -> Result<(), Error> {
        let ExpectedFilePage { page: number, checksum, shape } = expected;
        self.record_verification(number, || {
            // If the checksum is the same as in an earlier verification, the structure need not be validated again.
            if expected.matches(bytes) && self.verified.was_verified(number) {
                return self.verify_checksum(number, bytes);
            }
            self.verify_page(bytes, number, checksum, shape)?;
            Ok(())
        })
    }

    /// Verifies a span in the map or a copy of it, and records the result.
    #[inline(never)]
    pub(super) fn verify_mapped_span(&self, bytes: &[u8], span: FileSpan) -> Result<(), Error> {
        #[cfg(any(test, feature = "testing"))]
        crate::page_counts::on_span(span.first.0, bytes);
        self.record_verification(span.first, || self.verify_span(bytes, span))
    }

    pub(super) fn record_verification(
        &self,
        page: FilePage,
        verify: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        #[cfg(test)]
        if !self.verified.was_verified(page) {
            crate::tests::on_first_verification();
        }
        // The number is taken first, so that an operation that starts during the verification does not accept it.
        let verification = self.verified.begin();
        let result = verify();
        match &result {
            Ok(()) => self.verified.passed(page, verification),
            Err(error) => {
                self.verified.forget(page);
                if let Error::Damaged { reason, .. } = error {
                    self.corruption.get_or_init(|| (page, reason.clone()));
                }
            }
        }
        result
    }

    /// Fully verifies the bytes of the leaf or branch `number`, and does not record the result.
    pub(in crate::btree) fn verify_page<'p>(
        &self,
        bytes: &'p PageBytes,
        number: FilePage,
        checksum: Checksum,
        shape: Shape,
    ) -> Result<Page<'p>, Error> {
        self.compare_with_reference(number, bytes, checksum)?;
        self.verify_checksum(number, bytes)?;
        validate(bytes).map_err(|reason| self.corrupt(number, reason))?;

        // A forged reference may point into another bucket or level.
        let page = Page::new(bytes);
        if !has_shape(page, shape) {
            let reason = format!(
                "expected level {} of bucket {}, found kind {}, level {} of bucket {}",
                shape.level,
                shape.bucket.0,
                page.kind_byte(),
                page.level(),
                page.bucket().0
            );
            return Err(self.corrupt(number, reason));
        }
        Ok(page)
    }

    pub(in crate::btree) fn verify_span(&self, bytes: &[u8], span: FileSpan) -> Result<(), Error> {
        self.compare_with_reference(span.first, bytes, span.checksum)?;
        // The checksum covers the whole span, so the corrupt page is unknown.
        self.verify_checksum(span.first, bytes).map_err(|error| match error {
            Error::Damaged { reason, .. } => {
                let pages = span.range().pages;
                self.corrupt(span.first, format!("value in {pages} pages from here on: {reason}"))
            }
            other => other,
        })?;
        let len = span::value_len(bytes);
        if len != span.len {
            let reason = format!("span of {len} bytes where {} were expected", span.len);
            return Err(self.corrupt(span.first, reason));
        }
        Ok(())
    }

    /// Returns a page of the free map. It is verified on every visit.
    pub(in crate::btree) fn free_map_page(
        &self,
        page: FilePage,
        checksum: Checksum,
    ) -> Result<&PageBytes, Error> {
        let bytes = self.mapped(PageRange::single(page))?;
        self.compare_with_reference(page, bytes, checksum)?;
        self.verify_checksum(page, bytes)?;
        Ok(bytes.first_chunk().expect("the slice is one page long"))
    }

    /// Records that this process has just written a leaf, branch or span. Its next reader verifies only its checksum.
    pub(in crate::btree) fn note_written(&self, range: PageRange) {
        self.verified.mark_as_written(range.first);
        self.evict_later_if_moved(range);
    }

    /// Compares the checksum that a page stores with the one in its reference. They differ after a lost or misdirected
    /// write.
    fn compare_with_reference(&self, page: FilePage, bytes: &[u8], expected: Checksum) -> Result<(), Error> {
        let found = Checksum::stored_in(bytes);
        if found != expected {
            let reason = format!("page with checksum {found} where its parent expects {expected}");
            return Err(self.corrupt(page, reason));
        }
        Ok(())
    }

    /// Compares the checksum that a page or span stores with that of its bytes.
    fn verify_checksum(&self, page: FilePage, bytes: &[u8]) -> Result<(), Error> {
        #[cfg(any(test, feature = "testing"))]
        crate::page_counts::on_verification(page.0, bytes);
        base::threads::pace(bytes.len());
        let computed = Checksum::of(bytes, page);
        let stored = Checksum::stored_in(bytes);
        fault!(EngineFault::ChecksumUnchecked, return Ok(()));
        if computed != stored {
            let reason = format!("checksum of its bytes is {computed}, but the page stores {stored}");
            return Err(self.corrupt(page, reason));
        }
        Ok(())
    }
}

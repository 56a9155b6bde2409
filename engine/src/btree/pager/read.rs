//! Following a reference to a page or a run, and copying one.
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
use crate::btree::page::run::{self, RUN_HEADER_BYTES};
use crate::btree::page::{Checksum, ExpectedPage, FileRun, Page, PageRef, RunRef, Value, edit, patches};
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
            self.count_if_repeated(range, context.mode);
            self.verify_mapped_page(bytes, expected)?;
        }
        Ok(Page::new(bytes))
    }

    /// Branches are few and often used. So a reader that may wait does not check one that was read before.
    fn is_probably_cached_branch(&self, expected: ExpectedFilePage, context: ReadContext<'_>) -> bool {
        let may_wait = context.mode.on_miss != OnMiss::Fail;
        expected.shape.level > 0 && may_wait && self.verified.was_verified(expected.page)
    }

    /// Whether the page or run lies within the file and is already verified.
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

    /// Like [`Pager::copy_page`], for all pages of a run.
    pub(in crate::btree) fn copy_run(
        &self,
        run: RunRef,
        into: &mut [u8],
        context: ReadContext<'_>,
    ) -> Result<(), Error> {
        match run {
            RunRef::Arena(run) => {
                into.copy_from_slice(self.arena_run(run));
                Ok(())
            }
            RunRef::File(run) => {
                self.check_cached(run.range(), context)?;
                into.copy_from_slice(self.mapped(run.range())?);
                fault!(
                    EngineFault::CopyUnverified,
                    return self.file_run(run, Trust::Unexpired, context).map(drop)
                );
                self.verify_mapped_run(into, run)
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
            Value::Run(run) => self.run_value(run, trust, context),
        }
    }

    fn run_value(&self, run: RunRef, trust: Trust, context: ReadContext<'_>) -> Result<&[u8], Error> {
        self.check_len(run)?;
        let pages = match run {
            RunRef::Arena(run) => self.arena_run(run),
            RunRef::File(run) => self.file_run(run, trust, context)?,
        };
        Ok(&pages[RUN_HEADER_BYTES..RUN_HEADER_BYTES + run.len()])
    }

    /// All pages of a run in the file.
    #[inline]
    fn file_run(&self, run: FileRun, trust: Trust, context: ReadContext<'_>) -> Result<&[u8], Error> {
        let bytes = self.mapped(run.range())?;
        // Reading the header could wait for the device, so that is done only for a verified run.
        let is_usable = self.is_verified(run.first, trust)
            && Checksum::stored_in(bytes) == run.checksum
            && run::value_len(bytes) == run.len;
        if !is_usable {
            self.check_cached(run.range(), context)?;
            self.count_if_repeated(run.range(), context.mode);
            self.verify_mapped_run(bytes, run)?;
        }
        Ok(bytes)
    }

    /// Part of a run that is already verified, without touching the rest. That is safe, because a page is overwritten
    /// only when nothing refers to it, and must then be verified again. After `None`, call [`Pager::value`].
    #[inline(always)]
    pub(crate) fn verified_part(&self, run: RunRef, part: Range<usize>, trust: Trust) -> Option<&[u8]> {
        if part.start > part.end || part.end > run.len() || run.len() > MAX_VALUE_BYTES {
            return None;
        }
        let start = RUN_HEADER_BYTES + part.start;
        let end = RUN_HEADER_BYTES + part.end;
        match run {
            RunRef::Arena(run) => self.arena_run(run).get(start..end),
            RunRef::File(run) if self.is_verified_in_file(run.range(), trust) => {
                Some(self.map.bytes(run.first.offset() + start as u64, end - start))
            }
            RunRef::File(_) => None,
        }
    }

    /// Rejects a run that is longer than any value can be.
    pub(in crate::btree) fn check_len(&self, run: RunRef) -> Result<(), Error> {
        if run.len() > MAX_VALUE_BYTES {
            return Err(self.corrupt(FilePage(run.stored_number()), format!("value of {} bytes", run.len())));
        }
        Ok(())
    }

    /// The generation in which a run was written. This does not verify the run.
    pub(in crate::btree) fn run_generation(&self, run: FileRun) -> Result<u64, Error> {
        Ok(run::generation(self.mapped(run.range())?))
    }
}

/// The offset in its first page at which a value begins.
pub(crate) const VALUE_OFFSET: usize = RUN_HEADER_BYTES;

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
        let Value::Run(RunRef::File(run)) = value else {
            return Ok(self.value(value, trust, context)?.get(part));
        };
        let bytes = &self.mapped(run.range())?[VALUE_OFFSET..VALUE_OFFSET + value.len()];
        let pages = pages_with(&part);
        if part.end > bytes.len() || pages.end > checksums.len() {
            return Ok(None);
        }
        if let Some(first) = pages.clone().find(|page| !self.is_verified(run.first + *page as u32, trust)) {
            self.verify_pages(run, bytes, first..pages.end, checksums, context)?;
        }
        Ok(bytes.get(part))
    }

    #[inline(never)]
    fn verify_pages(
        &self,
        run: FileRun,
        value: &[u8],
        pages: Range<usize>,
        checksums: &[PageChecksum],
        context: ReadContext<'_>,
    ) -> Result<(), Error> {
        self.check_cached(PageRange::new(run.first + pages.start as u32, pages.len() as u32), context)?;
        for index in pages {
            let page = run.first + index as u32;
            self.count_if_repeated(PageRange::single(page), context.mode);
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
        let Value::Run(RunRef::File(run)) = value else { return };
        if context.mode.may_wait() && pages.len() > 1 {
            let range = PageRange::new(run.first + pages.start as u32, pages.len() as u32);
            self.start_read_if_missing(range, context.mode);
        }
    }
}

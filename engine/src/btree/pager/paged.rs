//! Reads of a few pages of a large value, without the rest of it.
//!
//! The checksum in a value's reference covers all its pages. A caller that also keeps a checksum for each page
//! ([`page_checksums`]) can have only those pages read and verified that it needs. These checksums depend on neither the
//! value's place nor its header, so they stay valid when it is moved.
//!
//! The record of verifications does not tell such a first page from its whole value. So [`Pager::value`] must not be used
//! for these values.

use std::ops::Range;

use super::Pager;
use crate::btree::cache::read_mode::ReadContext;
use crate::btree::page::run::RUN_HEADER_BYTES;
use crate::btree::page::{FileRun, RunRef, Value};
use crate::btree::verified::Trust;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::PageRange;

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

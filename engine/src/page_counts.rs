//! For tests: counts the pages of the file that a thread reads.
//!
//! Every page is verified before it is used, so the count is that of the verified pages. A test must first expire the
//! earlier verifications. Pages that are not yet in the file do not count.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::limits::PAGE_BYTES;

thread_local! {
    /// The pages that were read, by the number of the first; `None` while nothing is counted.
    static READ: RefCell<Option<BTreeMap<u32, PageCounts>>> = const { RefCell::new(None) };
}

/// Numbers of different pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageCounts {
    /// Branches, leaves, and pages that are in no tree.
    pub index: u64,
    /// Pages of large values, above all the extents, and the runs of the base that a step reads whole.
    pub values: u64,
    /// Single pages of the base's runs, which have keys and values together, and the indexes of those runs.
    pub base: u64,
}

/// The pages that this thread reads during `action`, which must not call this function.
pub fn count_pages(action: impl FnOnce()) -> PageCounts {
    READ.set(Some(BTreeMap::new()));
    action();
    let read = READ.take().expect("counts are not nested");
    PageCounts {
        index: read.values().map(|pages| pages.index).sum(),
        values: read.values().map(|pages| pages.values).sum(),
        base: read.values().map(|pages| pages.base).sum(),
    }
}

/// Call this before [`on_verification`] of the same span.
pub(crate) fn on_span(first: u32, bytes: &[u8]) {
    record(first, PageCounts { values: (bytes.len() / PAGE_BYTES) as u64, ..PageCounts::default() });
}

pub(crate) fn on_base_page(page: u32) {
    record(page, PageCounts { base: 1, ..PageCounts::default() });
}

/// Call this after the index of a run was read. If that has counted its pages, they count for the base.
pub(crate) fn on_base_index(first: u32) {
    let _ = READ.try_with(|read| {
        if let Some(pages) = read.borrow_mut().as_mut().and_then(|read| read.get_mut(&first)) {
            pages.base += std::mem::take(&mut pages.values);
        }
    });
}

pub(crate) fn on_verification(first: u32, bytes: &[u8]) {
    if bytes.len() > PAGE_BYTES {
        on_span(first, bytes)
    } else {
        record(first, PageCounts { index: 1, ..PageCounts::default() })
    }
}

fn record(first: u32, pages: PageCounts) {
    // A read in the destructor of another thread-local may come too late.
    let _ = READ.try_with(|read| {
        if let Some(read) = read.borrow_mut().as_mut() {
            let known = read.entry(first).or_insert(pages);
            // A span may be read whole after its first page.
            if pages.values > known.index + known.values + known.base {
                *known = pages;
            }
        }
    });
}

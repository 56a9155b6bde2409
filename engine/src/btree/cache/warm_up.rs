//! Loads a tree into the page cache after a start.
//!
//! A view is needed only to list the pages. They are then loaded by number, without being mapped or verified, so it is
//! harmless if one has been freed meanwhile. A corrupt page is skipped; scrubbing and reads report it.

use super::page_cache::merge;
use crate::btree::page::{ExpectedPage, Page, PageRef};
use crate::btree::pager::Pager;
use crate::btree::search::read::{BucketView, ReadTxn};
use crate::btree::verified::Trust;
use crate::mmap::{CacheChecks, PageRange};
use crate::schema::{self, BUCKETS, Bucket};

/// One step has at most this many reads in flight. Adjacent pages are joined up to `READ_PAGES`.
const STEP_READS: usize = 16;
const READ_PAGES: u32 = 32;
const STEP_BYTES: usize = 512 << 10;

/// Pages to load, in steps that leave most of the device to requests.
#[derive(Debug)]
pub struct WarmUp {
    /// The next one is last.
    ranges: Vec<PageRange>,
}

impl WarmUp {
    /// Takes the first of the `ranges`, up to `max_bytes`.
    pub(in crate::btree) fn new(ranges: impl Iterator<Item = PageRange>, max_bytes: u64) -> WarmUp {
        let mut bytes = 0;
        let fits = |range: &PageRange| {
            bytes += range.bytes() as u64;
            bytes <= max_bytes
        };
        let mut ranges = ranges.take_while(fits).collect();
        merge(&mut ranges, READ_PAGES);
        ranges.reverse();
        WarmUp { ranges }
    }

    /// The bytes that are left.
    pub fn bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.bytes() as u64).sum()
    }

    /// Loads the next missing pages. Returns false if nothing is left.
    pub(crate) fn step(&mut self, pager: &Pager) -> bool {
        let mut missing = Vec::new();
        let mut bytes = 0;
        while missing.len() < STEP_READS
            && bytes < STEP_BYTES
            && let Some(range) = self.ranges.pop()
        {
            if pager.is_missing(range) {
                bytes += range.bytes();
                missing.push(range);
            }
        }

        pager.start_reads(&mut missing, pager.context().mode);
        // Loading the last page of each read waits for it.
        for range in missing {
            pager.populate(PageRange::single(range.first + (range.pages - 1)));
        }
        !self.ranges.is_empty()
    }
}

impl ReadTxn {
    /// The leaves of all buckets, beginning with the keys. This reads the branches.
    pub(crate) fn index_pages(&self, max_bytes: u64) -> WarmUp {
        let others = (0..BUCKETS as u8).map(Bucket).filter(|bucket| *bucket != schema::KEYS);
        let buckets = [schema::KEYS].into_iter().chain(others);
        let leaves = buckets.flat_map(|bucket| leaves_of(self.bucket(bucket)));
        WarmUp::new(leaves.filter_map(in_file), max_bytes)
    }

    /// The dictionaries and the newest extents.
    pub(crate) fn value_pages(&self, max_bytes: u64) -> WarmUp {
        // The newest values are last in their buckets. The iterators are lazy, so only the needed leaves are read.
        let buckets = [schema::DICTIONARIES, schema::REVISIONS].into_iter();
        let references = buckets.flat_map(|bucket| leaves_of(self.bucket(bucket)).into_iter().rev());
        let leaves = references.filter_map(|leaf| read_if_cached(&self.view.pager, leaf));
        let spans =
            leaves.flat_map(|leaf| (0..leaf.len()).rev().filter_map(move |index| leaf.file_range(index)));
        WarmUp::new(spans, max_bytes)
    }
}

/// The leaves of a bucket in key order. It loads and reads the branches level by level.
fn leaves_of(view: BucketView<'_>) -> Vec<ExpectedPage> {
    let pager = view.pager;
    let Some(root) = view.expected_root() else { return Vec::new() };
    if pager.map.cache.checks == CacheChecks::Never {
        return Vec::new();
    }

    let mut level = vec![root];
    for _ in 0..root.shape.level {
        let mut warm_up = WarmUp::new(level.iter().copied().filter_map(in_file), u64::MAX);
        while warm_up.step(pager) {}

        let branches = level.into_iter().filter_map(|branch| read_if_cached(pager, branch));
        let children = branches
            .flat_map(|branch| (0..branch.len()).map(move |index| view.expected_child(branch, index)));
        // Forged branches may share children, so the length of the file must bound the list.
        level = children.take(pager.file_pages() as usize).collect();
    }
    level
}

fn in_file(expected: ExpectedPage) -> Option<PageRange> {
    expected.page.file_page().map(PageRange::single)
}

/// `None` if the page is missing from the page cache, or corrupt.
fn read_if_cached(pager: &Pager, expected: ExpectedPage) -> Option<Page<'_>> {
    let PageRef::File { page, checksum } = expected.page else {
        return pager.page(expected, Trust::Unexpired, pager.context()).ok();
    };
    let range = PageRange::single(page);
    if range.end() > pager.file_pages() || pager.is_missing(range) {
        return None;
    }
    pager.verify_page(pager.map.page(page), page, checksum, expected.shape).ok()
}

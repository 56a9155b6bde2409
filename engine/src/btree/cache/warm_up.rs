//! Loads a tree into the page cache after a start.
//!
//! A view is needed only to list the pages. They are then loaded by number, without being mapped or verified, so it is
//! harmless if one has been freed meanwhile. A corrupt page is skipped; scrubbing and reads report it.

use super::page_cache::{PageRange, merge};
use crate::btree::page::Page;
use crate::btree::search::read::{BucketView, ReadTxn};
use crate::btree::shared::{ExpectedPage, Shared};
use crate::btree::verified::Trust;
use crate::schema::{self, Bucket};

/// One step has at most this many reads in flight. Adjacent pages are joined up to `READ_PAGES`.
const STEP_READS: usize = 16;
const READ_PAGES: u32 = 32;
const STEP_BYTES: usize = 512 << 10;

/// Pages to load, in steps that leave most of the device to requests.
#[doc(hidden)]
#[derive(Debug)]
pub struct WarmUp {
    /// The next one is last.
    ranges: Vec<PageRange>,
}

impl WarmUp {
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

    /// Returns false if nothing is left.
    pub(crate) fn step(&mut self, shared: &Shared) -> bool {
        let mut missing = Vec::new();
        let mut bytes = 0;
        while missing.len() < STEP_READS
            && bytes < STEP_BYTES
            && let Some(range) = self.ranges.pop()
        {
            if shared.is_missing(range) {
                bytes += range.bytes();
                missing.push(range);
            }
        }
        shared.start_reads(&mut missing, shared.context().mode);
        missing.iter().for_each(|range| shared.populate(range.first + range.pages - 1, 1));
        !self.ranges.is_empty()
    }
}

impl ReadTxn {
    /// The leaves of all buckets, beginning with the keys. This reads the branches.
    pub(crate) fn index_pages(&self, max_bytes: u64) -> WarmUp {
        let others = (0..self.view.roots.len() as u8).map(Bucket).filter(|bucket| *bucket != schema::KEYS);
        let leaves = [schema::KEYS].into_iter().chain(others).flat_map(|bucket| leaves(self.bucket(bucket)));
        WarmUp::new(leaves.filter_map(in_file), max_bytes)
    }

    /// The dictionaries and the newest extents.
    pub(crate) fn value_pages(&self, max_bytes: u64) -> WarmUp {
        let runs = [schema::DICTIONARIES, schema::REVISIONS]
            .into_iter()
            .flat_map(|bucket| leaves(self.bucket(bucket)).into_iter().rev())
            .filter_map(|leaf| read(&self.view.shared, leaf))
            .flat_map(|leaf| (0..leaf.len()).rev().filter_map(move |index| PageRange::of_entry(leaf, index)));
        WarmUp::new(runs, max_bytes)
    }
}

/// Reads the branches level by level.
fn leaves(view: BucketView<'_>) -> Vec<ExpectedPage> {
    let BucketView { shared, bucket, root, .. } = view;
    if root.page.is_none() || !shared.map.checks_cache() {
        return Vec::new();
    }
    let mut level =
        vec![ExpectedPage { page: root.page, checksum: root.checksum, bucket: bucket.0, level: root.level }];
    for _ in 0..root.level {
        let mut branches = WarmUp::new(level.iter().copied().filter_map(in_file), u64::MAX);
        while branches.step(shared) {}
        level = level
            .into_iter()
            .filter_map(|branch| read(shared, branch))
            .flat_map(|branch| (0..branch.len()).map(move |index| view.expected_child(branch, index)))
            // Forged branches may share children.
            .take(shared.file_pages() as usize)
            .collect();
    }
    level
}

fn in_file(expect: ExpectedPage) -> Option<PageRange> {
    expect.page.slot().is_none().then_some(PageRange { first: expect.page.0, pages: 1 })
}

fn read(shared: &Shared, expect: ExpectedPage) -> Option<Page<'_>> {
    match in_file(expect) {
        None => shared.page(expect, Trust::Unexpired, shared.context()).ok(),
        Some(range) if range.end() > shared.file_pages() || shared.is_missing(range) => None,
        Some(range) => shared.verify_page(shared.map.page(range.first), expect).ok(),
    }
}

//! A cursor that iterates over a bucket in both directions.
//!
//! A walk over all buckets runs in slices. It resumes at a key ([`WalkPosition`]), so the tree may change between two.

use std::ops::Range;

use super::read::BucketView;
use crate::btree::Weight;
use crate::btree::cache::page_cache::ScanReadAhead;
use crate::btree::page::Page;
use crate::error::Error;
use crate::inline_vec::InlineVec;
use crate::limits::PAGE_BYTES;
use crate::schema::{BUCKETS, Bucket};

/// A position in one bucket. A new cursor is unpositioned until `seek`, `first` or `last` is called. An error makes it
/// unpositioned again.
pub(crate) struct Cursor<'t> {
    bucket: BucketView<'t>,
    /// The path from the root to a leaf; empty if unpositioned.
    frames: InlineVec<Frame<'t>, INLINE_LEVELS>,
    key: Vec<u8>,
    builds_keys: bool,
    /// Set after [`BucketView::search_verifying_leaf`], until the cursor leaves that leaf.
    has_unverified_branches: bool,
    /// Steps taken within the current leaf.
    steps: u32,
    /// The read-ahead for the children of branches, and for the spans of leaves.
    children: ScanReadAhead,
    spans: ScanReadAhead,
}

/// This many levels hold about a hundred million short keys.
const INLINE_LEVELS: usize = 4;
/// Steps within a leaf before the next leaf is prefetched, so that short scans do not pay for it.
const STEPS_BEFORE_PREFETCH: u32 = 8;

/// A page on the path, and the index of the cell that the cursor is in or below.
#[derive(Clone, Copy)]
struct Frame<'t> {
    page: Page<'t>,
    index: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Back,
}

impl Direction {
    /// `Less` if a walk in this direction reaches `one` first.
    #[inline]
    pub(crate) fn order(self, one: &[u8], other: &[u8]) -> std::cmp::Ordering {
        if self == Direction::Forward { one.cmp(other) } else { other.cmp(one) }
    }
}

/// The entries that a step passes over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Skip {
    Nothing,
    /// Entries of weight [`Weight::Dead`].
    Dead,
    /// Those, and entries of weight [`Weight::Hiding`].
    NotLive,
}

impl<'t> Cursor<'t> {
    #[inline]
    pub(crate) fn new(bucket: BucketView<'t>) -> Self {
        Cursor {
            bucket,
            frames: InlineVec::Empty,
            key: Vec::new(),
            builds_keys: true,
            has_unverified_branches: false,
            steps: 0,
            children: ScanReadAhead::default(),
            spans: ScanReadAhead::default(),
        }
    }

    /// A cursor for a caller that reads whole leaves, and uses neither [`Cursor::key`] nor [`Cursor::next`].
    #[inline]
    pub(crate) fn over_leaves(bucket: BucketView<'t>) -> Self {
        Cursor { builds_keys: false, ..Cursor::new(bucket) }
    }

    /// Moves to the first key >= `key`. Returns false, and becomes unpositioned, if there is none.
    pub(crate) fn seek(&mut self, key: &[u8]) -> Result<bool, Error> {
        let found = self.try_seek(key);
        self.finish_move(found)
    }

    /// Moves to the last key < `key`. Returns false, and becomes unpositioned, if there is none.
    pub(crate) fn seek_before(&mut self, key: &[u8]) -> Result<bool, Error> {
        let found = self.descend_to(key).and_then(|()| self.try_step(Direction::Back, Skip::Nothing));
        self.finish_move(found)
    }

    pub(crate) fn first(&mut self) -> Result<bool, Error> {
        let found = self.try_start(Direction::Forward);
        self.finish_move(found)
    }

    pub(crate) fn last(&mut self) -> Result<bool, Error> {
        let found = self.try_start(Direction::Back);
        self.finish_move(found)
    }

    /// Moves to the next key. After the last key the cursor becomes unpositioned and stays so.
    pub(crate) fn next(&mut self) -> Result<bool, Error> {
        self.step(Direction::Forward, Skip::Nothing)
    }

    /// The current leaf and the index in it; `None` if unpositioned.
    pub(crate) fn leaf(&self) -> Option<(Page<'t>, usize)> {
        self.frames.last().map(|leaf| (leaf.page, leaf.index))
    }

    /// Moves to the nearest key beyond the current leaf.
    pub(crate) fn next_leaf(&mut self, direction: Direction, skip: Skip) -> Result<bool, Error> {
        self.frames.pop();
        let found = self.try_step(direction, skip);
        self.finish_move(found)
    }

    /// The current key; empty if unpositioned.
    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// The current value, which lives as long as the transaction; empty if unpositioned.
    pub(crate) fn value(&self) -> Result<&'t [u8], Error> {
        match self.frames.last() {
            Some(leaf) => self.bucket.value(leaf.page.value(leaf.index)),
            None => Ok(&[]),
        }
    }

    /// Like [`Cursor::value`], for a caller that will read the next values too.
    pub(crate) fn value_in_scan(&mut self) -> Result<&'t [u8], Error> {
        if let Some(leaf) = self.frames.last() {
            self.spans.step(&self.bucket, leaf.page, leaf.index, Direction::Forward);
        }
        self.value()
    }

    /// The length of the current value, without reading the value; 0 if unpositioned.
    pub(crate) fn value_len(&self) -> usize {
        self.frames.last().map_or(0, |leaf| leaf.page.value(leaf.index).len())
    }

    /// The weight of the current entry; dead if unpositioned.
    pub(crate) fn weight(&self) -> Weight {
        self.frames.last().map_or(Weight::Dead, |leaf| leaf.page.weight(leaf.index))
    }

    fn try_seek(&mut self, key: &[u8]) -> Result<bool, Error> {
        self.descend_to(key)?;
        if self.frames.last().is_some_and(|leaf| leaf.index < leaf.page.len()) {
            return Ok(true);
        }
        self.try_step(Direction::Forward, Skip::Nothing)
    }

    /// Sets the path to `key` or its insertion point, which may be the end of its leaf.
    fn descend_to(&mut self, key: &[u8]) -> Result<(), Error> {
        self.frames.clear();
        let found =
            self.bucket.search_verifying_leaf(key, |page, index| self.frames.push(Frame { page, index }));
        self.has_unverified_branches = found.is_some();
        if let Some((page, Ok(index) | Err(index))) = found {
            self.frames.push(Frame { page, index });
            return Ok(());
        }

        self.frames.clear();
        let Some(mut page) = self.bucket.root_page()? else { return Ok(()) };
        while !page.is_leaf() {
            let index = page.child_for(key);
            self.frames.push(Frame { page, index });
            page = self.bucket.child(page, index)?;
        }
        self.frames.push(Frame { page, index: page.lower_bound(key) });
        Ok(())
    }

    /// Moves to the entry at which a scan in `direction` starts.
    fn try_start(&mut self, direction: Direction) -> Result<bool, Error> {
        self.frames.clear();
        let Some(root_page) = self.bucket.root_page()? else { return Ok(false) };
        self.descend(root_page, direction, Skip::Nothing)?;
        Ok(true)
    }

    pub(crate) fn step(&mut self, direction: Direction, skip: Skip) -> Result<bool, Error> {
        let address = |leaf: &Frame<'_>| leaf.page.header_and_pointers().as_ptr();
        let leaf_before = self.frames.last().map(address);
        let found = self.try_step(direction, skip);
        // Within a leaf, the key keeps its common prefix.
        if let Ok(true) = found
            && let Some(leaf) = self.frames.last()
            && leaf_before == Some(address(leaf))
        {
            self.key.truncate(leaf.page.common_prefix_len());
            self.key.extend_from_slice(leaf.page.suffix(leaf.index));
            self.steps += 1;
            if self.steps == STEPS_BEFORE_PREFETCH {
                self.prefetch_next_leaf(direction);
            }
            return Ok(true);
        }
        self.steps = 0;
        self.finish_move(found)
    }

    /// Prefetches the next leaf into the CPU cache, for a scan that is likely to reach it.
    pub(crate) fn prefetch_next_leaf(&self, direction: Direction) {
        let [.., branch, _] = &self.frames[..] else { return };
        let next = match direction {
            Direction::Forward => branch.index + 1,
            Direction::Back => branch.index.wrapping_sub(1),
        };
        if next < branch.page.len() {
            self.bucket.pager.cpu_prefetch(branch.page.child_page(next), PAGE_BYTES);
        }
    }

    fn try_step(&mut self, direction: Direction, skip: Skip) -> Result<bool, Error> {
        loop {
            if self.has_unverified_branches && self.frames.last().is_some_and(|frame| !frame.page.is_leaf()) {
                self.verify_branches()?;
            }
            let Some(frame) = self.frames.last_mut() else { return Ok(false) };
            let remaining = match direction {
                Direction::Forward => frame.index + 1..frame.page.len(),
                Direction::Back => 0..frame.index,
            };
            let Some(next) = first_wanted(frame.page, remaining, direction, skip) else {
                self.frames.pop();
                continue;
            };
            frame.index = next;
            if frame.page.is_leaf() {
                return Ok(true);
            }
            self.children.step(&self.bucket, frame.page, next, direction);
            let child = self.bucket.child(frame.page, next)?;
            if self.descend(child, direction, skip)? {
                return Ok(true);
            }
        }
    }

    /// The path has only branches.
    #[inline(never)]
    fn verify_branches(&mut self) -> Result<(), Error> {
        self.has_unverified_branches = false;
        self.bucket.root_page()?;
        let parents = &self.frames[..self.frames.len() - 1];
        parents.iter().try_for_each(|parent| self.bucket.child(parent.page, parent.index).map(drop))
    }

    /// Pushes the path from `page` to its first leaf entry in `direction`. Returns false if the counts claim a live
    /// entry that does not exist; the caller then continues from the partial path.
    fn descend(&mut self, mut page: Page<'t>, direction: Direction, skip: Skip) -> Result<bool, Error> {
        loop {
            let Some(index) = first_wanted(page, 0..page.len(), direction, skip) else { return Ok(false) };
            self.frames.push(Frame { page, index });
            if page.is_leaf() {
                return Ok(true);
            }
            page = self.bucket.child(page, index)?;
        }
    }

    /// Builds the key after a move that has `found` an entry. Otherwise makes the cursor unpositioned.
    fn finish_move(&mut self, found: Result<bool, Error>) -> Result<bool, Error> {
        if let Ok(true) = found
            && let Some(leaf) = self.frames.last()
        {
            if self.builds_keys {
                leaf.page.key(leaf.index, &mut self.key);
            }
        } else {
            self.key.clear();
            self.frames.clear();
        }
        found
    }
}

/// The first of these `indexes`, in `direction`, that a step does not skip.
#[inline(always)]
fn first_wanted(
    page: Page<'_>,
    mut indexes: Range<usize>,
    direction: Direction,
    skip: Skip,
) -> Option<usize> {
    let is_wanted = |index: &usize| match skip {
        Skip::Nothing => true,
        Skip::Dead if page.is_leaf() => page.weight(*index) != Weight::Dead,
        Skip::Dead => page.child_count(*index) > 0,
        Skip::NotLive if page.is_leaf() => matches!(page.weight(*index), Weight::Live | Weight::Replacing),
        Skip::NotLive => Weight::split(page.child_count(*index)).0 > 0,
    };
    match direction {
        Direction::Forward => indexes.find(is_wanted),
        Direction::Back => indexes.rfind(is_wanted),
    }
}

/// Where a walk resumes. Positions are ordered like the walk, and the default is its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::btree) struct WalkPosition {
    /// The number of the bucket, or [`BUCKETS`] at the end.
    bucket: u8,
    key: Vec<u8>,
}

impl WalkPosition {
    pub(in crate::btree) fn is_at_end(&self) -> bool {
        usize::from(self.bucket) == BUCKETS
    }

    pub(in crate::btree) fn bucket(&self) -> Bucket {
        Bucket(self.bucket)
    }

    pub(in crate::btree) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Whether the walk reaches this position only after `key` of `bucket`.
    pub(in crate::btree) fn is_after(&self, bucket: Bucket, key: &[u8]) -> bool {
        (self.bucket(), self.key()) > (bucket, key)
    }

    /// Moves to `key` in the same bucket, or to the start of the next bucket if there is no key.
    pub(in crate::btree) fn resume_at(&mut self, key: Option<Vec<u8>>) {
        match key {
            Some(key) => self.key = key,
            None => {
                self.bucket += 1;
                self.key = Vec::new();
            }
        }
    }
}

impl Page<'_> {
    /// The index of the first cell that a walk visits. `from` is the key at which it resumes, if the page covers that.
    /// So the walk passes `from` on only to the child at this index.
    pub(in crate::btree) fn resume_index(self, from: Option<&[u8]>) -> usize {
        match from {
            None => 0,
            Some(key) if self.is_leaf() => self.lower_bound(key),
            Some(key) => self.child_for(key),
        }
    }
}

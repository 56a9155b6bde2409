//! Point lookups and counts in a state. See `cursor` for iteration.

use std::ops::Bound;
use std::sync::Arc;

use super::span_table::{SpanTables, ValidSpans, ViewSpanTables};
use crate::btree::cache::read_mode::ReadContext;
use crate::btree::page::{ExpectedPage, Page, PageRef, Root, Roots, Shape, SpanRef, Value};
use crate::btree::pager::Pager;
use crate::btree::tail::OpenView;
use crate::btree::verified::Trust;
use crate::btree::view_expiry::ViewExpiry;
use crate::btree::{UserMeta, Weight};
use crate::error::Error;
use crate::schema::Bucket;

/// A published state.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) pager: Arc<Pager>,
    pub(crate) epoch: u64,
    pub(crate) roots: Roots,
    pub(crate) meta: UserMeta,
    pub(crate) open: Option<OpenView>,
    pub(crate) span_tables: ViewSpanTables,
    pub(crate) expiry: ViewExpiry,
}

/// An immutable state of the tree. Cheap to clone. It pins its pages until the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct ReadTxn {
    pub(crate) view: Arc<View>,
}

impl ReadTxn {
    /// The value of `key`, borrowed from this transaction without a copy.
    #[cfg(test)]
    pub(crate) fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<&[u8]>, Error> {
        self.bucket(bucket).get(key)
    }

    #[cfg(test)]
    pub(crate) fn cursor(&self, bucket: Bucket) -> crate::btree::Cursor<'_> {
        crate::btree::Cursor::new(self.bucket(bucket))
    }

    /// Whether both transactions belong to the same tree.
    pub(crate) fn is_of_same_tree(&self, other: &ReadTxn) -> bool {
        Arc::ptr_eq(&self.view.pager, &other.view.pager)
    }

    /// Makes the reads of all views verify each page again before they use it.
    pub(crate) fn expire_verifications(&self) {
        self.view.pager.expire_verifications();
    }

    /// A bucket for reads, which accept any verification that has not expired.
    #[inline]
    pub(crate) fn bucket(&self, bucket: Bucket) -> BucketView<'_> {
        let view = &*self.view;
        BucketView {
            pager: &view.pager,
            bucket,
            root: view.roots[usize::from(bucket.0)],
            epoch: view.epoch,
            trust: Trust::Unexpired,
            context: view.pager.context(),
            span_tables: view.span_tables.of(bucket),
        }
    }
}

/// An entry that a search has found.
#[derive(Clone, Copy)]
pub(crate) struct Floor<'t> {
    pub(in crate::btree) page: Page<'t>,
    pub(in crate::btree) index: usize,
}

impl<'t> Floor<'t> {
    /// The entry's key, if it has 16 bytes.
    #[inline]
    pub(crate) fn number(&self) -> Option<u128> {
        self.page.number(self.index)
    }

    pub(crate) fn key(&self, into: &mut Vec<u8>) {
        self.page.key(self.index, into);
    }

    #[inline]
    pub(crate) fn weight(&self) -> Weight {
        self.page.weight(self.index)
    }

    /// The entry's value, not yet read or verified.
    pub(crate) fn value(&self) -> Value<'t> {
        self.page.value(self.index)
    }
}

/// The bytes at the start of a page that a search probes: the header and most cell pointers.
pub(in crate::btree) const SEARCHED_BYTES: usize = 640;

/// One bucket of a state, and the way in which its pages are read.
#[derive(Clone, Copy)]
pub(crate) struct BucketView<'t> {
    pub(crate) pager: &'t Pager,
    pub(crate) bucket: Bucket,
    pub(crate) root: Root,
    /// See [`ExpectedPage::epoch`].
    pub(crate) epoch: u64,
    pub(crate) trust: Trust,
    pub(crate) context: ReadContext<'t>,
    /// `None` if reads must verify every page that leads to a value.
    pub(crate) span_tables: Option<&'t SpanTables>,
}

impl<'t> BucketView<'t> {
    /// `None` if the bucket is empty.
    #[inline]
    pub(in crate::btree) fn expected_root(&self) -> Option<ExpectedPage> {
        self.root.expected(self.bucket, self.epoch)
    }

    /// `None` if the bucket is empty.
    pub(crate) fn root_page(&self) -> Result<Option<Page<'t>>, Error> {
        match self.root.page {
            Some(root) => self.page(root, self.root.level).map(Some),
            None => Ok(None),
        }
    }

    /// A page of this bucket that must have this level.
    #[inline]
    pub(in crate::btree) fn page(&self, page: PageRef, level: u8) -> Result<Page<'t>, Error> {
        let expected = ExpectedPage { page, shape: Shape::new(self.bucket, level), epoch: self.epoch };
        self.pager.page(expected, self.trust, self.context)
    }

    #[inline]
    pub(crate) fn value(&self, value: Value<'t>) -> Result<&'t [u8], Error> {
        self.pager.value(value, self.trust, self.context)
    }

    /// The child at `index`. Each step lowers the level by one, so every descent ends.
    pub(crate) fn child(&self, branch: Page<'t>, index: usize) -> Result<Page<'t>, Error> {
        self.child_with_prefetch(branch, index, SEARCHED_BYTES)
    }

    /// The child at `index`, with its first `bytes` bytes prefetched into the CPU cache.
    pub(in crate::btree) fn child_with_prefetch(
        &self,
        branch: Page<'t>,
        index: usize,
        bytes: usize,
    ) -> Result<Page<'t>, Error> {
        let child = self.expected_child(branch, index);
        self.pager.prefetch_header(child.page, bytes);
        self.pager.page(child, self.trust, self.context)
    }

    /// The child at `index`, for a caller that reads little of it or has already prefetched it.
    #[inline]
    fn child_without_prefetch(&self, branch: Page<'t>, index: usize) -> Result<Page<'t>, Error> {
        self.pager.page(self.expected_child(branch, index), self.trust, self.context)
    }

    #[inline]
    pub(in crate::btree) fn expected_child(&self, branch: Page<'_>, index: usize) -> ExpectedPage {
        // The level of a mapped branch that has become corrupt may be zero. No page has the level that this gives.
        let level = branch.level().wrapping_sub(1);
        ExpectedPage {
            page: branch.child_page(index),
            shape: Shape::new(self.bucket, level),
            epoch: self.epoch,
        }
    }

    pub(in crate::btree) fn leaf_for(&self, key: &[u8]) -> Result<Option<Page<'t>>, Error> {
        let Some(mut page) = self.root_page()? else { return Ok(None) };
        while !page.is_leaf() {
            page = self.child(page, page.child_for(key))?;
        }
        Ok(Some(page))
    }

    /// See [`Contents::verifying_again`](crate::Contents::verifying_again).
    #[inline]
    pub(crate) fn verifies_again(&self) -> bool {
        self.context.mode.verifies_again && self.trust != Trust::Unexpired
    }

    /// The same bucket, for pages that the caller verifies by other means.
    #[inline]
    pub(crate) fn trusting(&self) -> BucketView<'t> {
        BucketView { trust: Trust::Unexpired, ..*self }
    }

    /// For a reader that [verifies again](BucketView::verifies_again): the leaf of `key`, and its [`Page::search`].
    ///
    /// An intact leaf that has the key, or keys on both sides of it, proves that the way to it was right. So this does not
    /// verify the branches, which it passes to `on_branch`. After `None` the caller searches as usual.
    #[inline]
    pub(in crate::btree) fn search_verifying_leaf(
        &self,
        key: &[u8],
        on_branch: impl FnMut(Page<'t>, usize),
    ) -> Option<(Page<'t>, Result<usize, usize>)> {
        if !self.verifies_again() {
            return None;
        }
        let leaf =
            self.pager.leaf_verified_again(self.unverified_leaf(key, on_branch)?, self.context).ok()?;
        let found = leaf.search(key);
        let is_at_edge = found == Err(0) || found == Err(leaf.len());
        (!is_at_edge || self.root.level == 0).then_some((leaf, found))
    }

    /// The reference to the leaf of `key`, whose start it prefetches. It verifies no branch anew. `None` also after an error.
    #[inline]
    fn unverified_leaf(
        &self,
        key: &[u8],
        mut on_branch: impl FnMut(Page<'t>, usize),
    ) -> Option<ExpectedPage> {
        let mut expected = self.expected_root()?;
        while expected.shape.level > 0 {
            let branch = self.pager.page(expected, Trust::Unexpired, self.context).ok()?;
            let index = branch.child_for(key);
            on_branch(branch, index);
            expected.page = branch.child_page(index);
            expected.shape.level -= 1;
            self.pager.prefetch_header(expected.page, SEARCHED_BYTES);
        }
        Some(expected)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<&'t [u8]>, Error> {
        let (leaf, found) = match self.search_verifying_leaf(key, |_, _| ()) {
            Some(found) => found,
            None => {
                let Some(leaf) = self.leaf_for(key)? else { return Ok(None) };
                (leaf, leaf.search(key))
            }
        };
        match found {
            Ok(index) => self.value(leaf.value(index)).map(Some),
            Err(_) => Ok(None),
        }
    }

    /// The span of `key`, if its value is large.
    pub(crate) fn span(&self, key: &[u8]) -> Result<Option<SpanRef>, Error> {
        let Some(leaf) = self.leaf_for(key)? else { return Ok(None) };
        let Ok(index) = leaf.search(key) else { return Ok(None) };
        Ok(leaf.span(index))
    }

    /// The entry with the greatest key that is not above `key`, in a bucket whose keys are 16-byte numbers.
    #[inline]
    pub(crate) fn floor(&self, key: u128) -> Result<Option<Floor<'t>>, Error> {
        let Some(mut page) = self.root_page()? else { return Ok(None) };
        // The lowest branch in which the descent had a left sibling, and that sibling's index.
        let mut left_sibling = None;
        while !page.is_leaf() {
            let index = page.floor_number(key, 1).unwrap_or(0);
            if index > 0 {
                left_sibling = Some((page, index - 1));
            }
            page = self.child_without_prefetch(page, index)?;
        }
        if let Some(index) = page.floor_number(key, 0) {
            return Ok(Some(Floor { page, index }));
        }

        // A separator can be smaller than the first key of its leaf. The result is then the last entry of the previous
        // leaf.
        let Some((branch, index)) = left_sibling else { return Ok(None) };
        self.last_in(branch, index).map(Some)
    }

    /// The table of the bucket's spans, once readers have built one.
    #[inline]
    pub(crate) fn span_table(&self) -> Option<ValidSpans<'t>> {
        self.span_tables?.valid_spans()
    }

    /// Reports searches that a complete table of spans would have saved.
    pub(crate) fn count_table_misses(&self, misses: usize) {
        self.span_tables.inspect(|tables| tables.count_misses(misses, *self));
    }

    /// The key and the value of [`BucketView::floor`], from the table of spans if that lists them.
    #[inline]
    pub(crate) fn floor_value(&self, key: u128) -> Result<Option<(u128, Value<'t>)>, Error> {
        match self.span_table().and_then(|table| table.floor(key)) {
            Some(listed) => Ok(Some((listed.key, Value::Span(SpanRef::File(listed.span))))),
            None => self.unlisted_floor_value(key),
        }
    }

    #[inline(never)]
    fn unlisted_floor_value(&self, key: u128) -> Result<Option<(u128, Value<'t>)>, Error> {
        let found = self.floor(key)?.and_then(|found| Some((found.number()?, found.value())));
        if let Some((_, Value::Span(SpanRef::File(_)))) = found {
            self.count_table_misses(1);
        }
        Ok(found)
    }

    /// Starts to load the leaf of `key` into the CPU cache. The file must fit into the memory.
    #[inline]
    pub(crate) fn prefetch_leaf(&self, key: &[u8]) {
        self.unverified_leaf(key, |_, _| ());
    }

    /// Like [`BucketView::floor`], for keys of any length.
    pub(crate) fn floor_key(&self, key: &[u8]) -> Result<Option<Floor<'t>>, Error> {
        if let Some((page, found)) = self.search_verifying_leaf(key, |_, _| ()) {
            let index = found.map_or_else(|after| after.checked_sub(1), Some);
            return Ok(index.map(|index| Floor { page, index }));
        }
        let Some(mut page) = self.root_page()? else { return Ok(None) };
        let mut left_sibling = None;
        while !page.is_leaf() {
            let index = page.child_for(key);
            if index > 0 {
                left_sibling = Some((page, index - 1));
            }
            page = self.child(page, index)?;
        }
        match page.search(key).map_or_else(|after| after.checked_sub(1), Some) {
            Some(index) => Ok(Some(Floor { page, index })),
            None => left_sibling.map(|(branch, index)| self.last_in(branch, index)).transpose(),
        }
    }

    /// Binary search among the entries between `from` and `to`, in an order that only the caller knows. `is_below` is
    /// called for few entries, which include both neighbors of the point where it changes from true to false. It may be
    /// called for an entry after `to`, and must then return false.
    pub(crate) fn bisect(
        &self,
        from: &[u8],
        to: &[u8],
        mut is_below: impl FnMut(Floor<'t>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let Some(mut page) = self.root_page()? else { return Ok(()) };
        while !page.is_leaf() {
            // This finds the last child whose first entry is below.
            let mut low = page.child_for(from);
            let mut high = page.child_for(to);
            while low < high {
                let middle = low + (high - low).div_ceil(2);
                if is_below(self.first_in(page, middle)?)? {
                    low = middle;
                } else {
                    high = middle - 1;
                }
            }
            page = self.child(page, low)?;
        }

        let mut low = page.lower_bound(from);
        let mut high = page.lower_bound(to);
        while low < high {
            let index = low.midpoint(high);
            if is_below(Floor { page, index })? {
                low = index + 1;
            } else {
                high = index;
            }
        }
        Ok(())
    }

    /// The first entry below the child `index`.
    fn first_in(&self, branch: Page<'t>, index: usize) -> Result<Floor<'t>, Error> {
        let mut page = self.child(branch, index)?;
        while !page.is_leaf() {
            page = self.child(page, 0)?;
        }
        Ok(Floor { page, index: 0 })
    }

    /// The last entry below the child `index`.
    fn last_in(&self, branch: Page<'t>, index: usize) -> Result<Floor<'t>, Error> {
        let mut page = self.child(branch, index)?;
        while !page.is_leaf() {
            page = self.child(page, page.len() - 1)?;
        }
        Ok(Floor { page, index: page.len() - 1 })
    }

    /// The sum of the [`Weight`]s in a key range, in O(log n).
    pub(crate) fn count(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Result<u64, Error> {
        let below_end = match to {
            Bound::Unbounded => self.root.count,
            Bound::Included(key) => self.rank(key, OwnEntry::Included)?,
            Bound::Excluded(key) => self.rank(key, OwnEntry::Excluded)?,
        };
        let below_start = match from {
            Bound::Unbounded | Bound::Included([]) => 0,
            Bound::Included(key) => self.rank(key, OwnEntry::Excluded)?,
            Bound::Excluded(key) => self.rank(key, OwnEntry::Included)?,
        };
        Ok(below_end.saturating_sub(below_start))
    }

    /// The number of live entries up to `key`.
    fn rank(&self, key: &[u8], own_entry: OwnEntry) -> Result<u64, Error> {
        let Some(mut page) = self.root_page()? else { return Ok(0) };
        let mut rank: u64 = 0;
        while !page.is_leaf() {
            let index = page.child_for(key);
            rank = rank.wrapping_add(page.count_before(index));
            page = self.child(page, index)?;
        }
        let end = match page.search(key) {
            Ok(index) if own_entry == OwnEntry::Included => index + 1,
            Ok(index) | Err(index) => index,
        };
        Ok(rank.wrapping_add(page.count_before(end)))
    }
}

/// Whether the rank of a key counts the entry of that key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnEntry {
    Included,
    Excluded,
}

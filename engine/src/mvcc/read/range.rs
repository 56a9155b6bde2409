//! Range reads.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use base::thresholds::crossed;

use super::contents::{Contents, decode_head};
use super::item::{Item, KeyValueRef};
use super::key_state::{FromHead, KeyState, YoungState};
use super::prefetch::{DISTANCE, KeyPlace, Prefetch, Reading, WantedRevisions};
use crate::btree::{Cursor, Direction, Page, Skip, Weight};
use crate::error::Error;
use crate::mvcc::base::Numbers;
use crate::mvcc::base::cursor::{BaseCursor, Tombstones};
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::{End, Head, KeyRange};
use crate::schema;
use crate::thresholds::{LONG_BATCH_KEYS, MAX_DELETED_IN_A_ROW, SHORT_RANGE_KEYS};

/// The keys of a range at one revision, in ascending order by default. An item borrows its key from the iterator until
/// the next step. Records live as long as the view.
pub struct Range<'v> {
    /// For the items.
    contents: Contents<'v>,
    /// For the batches. They are a scan unless the range is one key, or is still short in a file that exceeds the memory.
    lookups: Contents<'v>,
    cursor: Cursor<'v>,
    /// Converted to tree keys by the first step.
    range: KeyRange,
    at: i64,
    direction: Direction,
    position: Position,
    /// The current leaf, and its unvisited indexes within the range.
    leaf: Option<(Page<'v>, std::ops::Range<usize>)>,
    next_leaf_prefetched: bool,
    ahead: Prefetch<'v>,
    /// The caller has said how many records it reads.
    has_limit: bool,
    /// The most keys in a batch whose records stay in the page cache until they are returned.
    fitting_keys: usize,
    /// The keys in all batches so far.
    found: usize,
    /// The next batch is looked up when this many keys are left, so that the prefetching never pauses.
    refill_at: usize,
    /// A buffer for a tree key.
    key: Vec<u8>,
    /// An error that is returned after the keys before it.
    failed: Option<Error>,
    /// Set by the first step in a store with a base.
    merge: Option<Box<Merge<'v>>>,
    /// The keys that were visited since the last one that existed.
    deleted_in_a_row: usize,
    /// After this many of them, it searches for the next existing key. Each search doubles it, so that a scan over many
    /// short gaps makes few.
    search_after: usize,
}

/// Joins the heads of a range with the entries of the base.
struct Merge<'v> {
    base: BaseCursor<'v>,
    /// The next head. The range's buffer has its full key.
    head: Option<(Page<'v>, usize)>,
}

/// Batches begin with this size and grow by this factor, if the caller has a limit or the device is needed.
const FAST_GROWTH: usize = 4;
/// Batches soon grow to this size. Beyond it they are a quarter of the keys so far, which limits the wasted lookups.
const BATCH: usize = 32;
const MAX_BATCH: usize = 128;
/// A search that has passed deleted keys raises [`Range::search_after`] only up to this. So many cost more than a search.
const MAX_KEYS_BETWEEN_SEARCHES: usize = 256;
/// Like [`SHORT_RANGE_KEYS`], for the bytes that a range has read from the device.
const SHORT_BYTES: u64 = 128 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Before,
    Inside,
    After,
}

impl<'v> Contents<'v> {
    /// The keys of a range at a revision, in order. To resume after a key, start a new range at that key plus a zero
    /// byte.
    #[inline]
    pub fn range(&self, range: &KeyRange, at: i64) -> Range<'v> {
        self.count_read();
        let is_lookup = range.end == End::Single || self.exceeds_memory();
        let lookups = if is_lookup { *self } else { self.for_scan() };
        Range {
            contents: *self,
            lookups,
            cursor: Cursor::over_leaves(lookups.bucket(schema::KEYS)),
            at,
            direction: Direction::Forward,
            position: if range.is_empty() { Position::After } else { Position::Before },
            range: range.clone(),
            leaf: None,
            next_leaf_prefetched: false,
            // Prefetching would verify extents that the caller may never read.
            ahead: Prefetch::new(if self.is_trusting() { Reading::Records } else { Reading::Heads }),
            has_limit: false,
            fitting_keys: usize::MAX,
            found: 0,
            refill_at: 0,
            key: Vec::new(),
            failed: None,
            merge: None,
            deleted_in_a_row: 0,
            search_after: MAX_DELETED_IN_A_ROW.get(),
        }
    }

    /// Loads the history of those entries of a leaf that have changed after `at`.
    #[cold]
    fn fetch_older_records(&self, leaf: Page<'v>, indexes: Vec<usize>, at: i64) {
        self.fetch_each(indexes, |contents, index| {
            let head = contents.value(leaf.value(*index))?;
            if matches!(KeyState::from_head(head, at), FromHead::NeedsHistory) {
                let stored = decode_head(&[], head)?;
                if stored.head.modified > at {
                    contents.record_at(&stored, at)?;
                }
            }
            Ok(())
        });
    }
}

impl<'v> Range<'v> {
    /// Disables the prefetching of records, for callers that do not read them.
    pub fn heads_only(mut self) -> Range<'v> {
        self.ahead.narrow_to(Reading::Heads);
        self
    }

    /// Prefetches only the records of keys whose create and mod revision are in these ranges. The other keys are still
    /// returned. Call it before the first step.
    pub fn with_records_in(
        mut self,
        create: RangeInclusive<i64>,
        modified: RangeInclusive<i64>,
    ) -> Range<'v> {
        self.ahead.wanted.revisions = Some(WantedRevisions { create, modified });
        self
    }

    /// Prefetches at most this many records, for a caller that stops there. Call it before the first step.
    pub fn with_record_limit(mut self, records: usize) -> Range<'v> {
        self.ahead.wanted.left = records;
        self.has_limit = true;
        self
    }

    /// Returns the keys in descending order. Call it before the first step.
    #[inline]
    pub fn descending(mut self) -> Range<'v> {
        assert_eq!(self.ahead.remaining(), 0, "the order is set before the first step");
        if self.range.end != End::Single {
            self.direction = Direction::Back;
        }
        self
    }

    /// The next key that exists at the revision.
    #[inline]
    pub fn try_next(&mut self) -> Result<Option<Item<'_, 'v>>, Error> {
        if self.ahead.remaining() <= self.refill_at {
            self.fill()?;
        }
        self.ahead.take(self.contents)
    }

    /// The head of the next key and the length of its [`Item::record`]. This reads at most the start of the record. The
    /// length is 0 for a key that the caller has excluded from prefetching.
    #[inline]
    pub fn try_next_len(&mut self) -> Result<Option<(Head, usize)>, Error> {
        if self.ahead.remaining() <= self.refill_at {
            self.ahead.narrow_to(Reading::Lengths);
            self.fill()?;
        }
        self.ahead.take_len(self.contents)
    }

    /// The next key with its value.
    #[inline]
    pub(in crate::mvcc) fn next_key_value(&mut self) -> Result<Option<KeyValueRef<'v>>, Error> {
        if self.ahead.remaining() <= self.refill_at {
            self.fill()?;
        }
        self.ahead.take_key_value(&self.contents)
    }

    /// Looks up the next batch of keys and their records. An error is returned after the keys that precede it.
    fn fill(&mut self) -> Result<(), Error> {
        if self.ahead.remaining() > 0 {
            crossed!(LONG_BATCH_KEYS, self.ahead.take_len(self.contents)?);
        }
        let old = self.ahead.begin_batch();
        // At an older revision, even the lookup of a key beyond the caller's limit may read history.
        let mut batch = self.next_batch_size().min(self.ahead.wanted.max_keys());
        if old == 0 {
            // The caller may go on beyond its limit.
            batch = batch.max(1);
        }

        let target = old + batch;
        let base = self.contents.base();
        let merges_layers = base.data_bytes > 0 || base.last_blind_put > 0;
        while self.failed.is_none() && self.ahead.remaining() < target {
            let gathered =
                if merges_layers { self.gather_merged(target) } else { self.gather(target, batch) };
            match gathered {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    self.failed = Some(error);
                    self.position = Position::After;
                    self.leaf = None;
                }
            }
        }
        if self.ahead.remaining() == 0 {
            return match self.failed.take() {
                Some(error) => Err(error),
                None => Ok(()),
            };
        }

        let pager = self.lookups.bucket(schema::KEYS).pager;
        let (_, read_before) = pager.device_reads();
        self.ahead.find_records(&self.lookups, old);
        let (_, read_after) = pager.device_reads();

        // The records of a batch must not be evicted before they are returned, also beside other scans.
        let bytes_per_key = (read_after - read_before) / batch.max(1) as u64 + 1;
        self.fitting_keys = match pager.max_scan_bytes() {
            Some(max_bytes) => ((max_bytes / 4 / bytes_per_key) as usize).max(FAST_GROWTH),
            None => usize::MAX,
        };
        let continues = self.ahead.remaining() == target && batch >= LONG_BATCH_KEYS.get();
        self.refill_at = if continues { DISTANCE } else { 0 };
        self.found += self.ahead.remaining() - old;
        if self.found >= SHORT_RANGE_KEYS.get() || self.found as u64 * bytes_per_key >= SHORT_BYTES {
            crossed!(SHORT_RANGE_KEYS);
            self.lookups = self.lookups.for_scan();
        }
        Ok(())
    }

    /// Most callers give no limit. So a batch has about as many keys as the caller has taken: 1, 3, 6, 12 and so on.
    fn next_batch_size(&self) -> usize {
        // The device is idle between two batches, so they grow faster if it is needed.
        let is_cold = self.lookups.is_cold();
        let grows_fast = is_cold || self.has_limit;
        let size = match self.found {
            0 if grows_fast => FAST_GROWTH,
            // The first batch may have been smaller, because only that has shown that the device is needed.
            found if grows_fast => FAST_GROWTH * found.max(FAST_GROWTH),
            0 => 1,
            found => found + 2,
        };
        let max_size = if is_cold { self.found } else { self.found / 4 };
        size.min(max_size.clamp(BATCH, MAX_BATCH)).min(self.fitting_keys)
    }

    /// Adds keys from the current leaf until `target` keys are waiting, or moves to the next leaf. Returns false at the
    /// end of the range.
    fn gather(&mut self, target: usize, batch: usize) -> Result<bool, Error> {
        let latest = self.lookups.is_latest(self.at);
        let Some((leaf, indexes)) = &mut self.leaf else { return self.next_leaf(latest) };

        if !self.next_leaf_prefetched && batch >= LONG_BATCH_KEYS.get() && self.position == Position::Inside {
            self.cursor.prefetch_next_leaf(self.direction);
            self.next_leaf_prefetched = true;
        }
        if !latest && self.lookups.is_cold() {
            let count = target - self.ahead.remaining();
            let next = match self.direction {
                Direction::Forward => indexes.clone().take(count).collect(),
                Direction::Back => indexes.clone().rev().take(count).collect(),
            };
            self.lookups.fetch_older_records(*leaf, next, self.at);
        }

        for _ in self.ahead.remaining()..target {
            let index = match self.direction {
                Direction::Forward => indexes.next(),
                Direction::Back => indexes.next_back(),
            };
            let Some(index) = index else { break };
            if latest && leaf.weight(index) == Weight::Dead {
                continue;
            }
            let bytes = self.lookups.value(leaf.value(index))?;
            let found = match KeyState::from_head(bytes, self.at) {
                FromHead::Exists(found) => Some(found),
                FromHead::Absent => None,
                FromHead::NeedsHistory => {
                    leaf.key(index, &mut self.key);
                    let key = self.lookups.full_key(&self.key, bytes)?;
                    match self.lookups.young_state(key, bytes, self.at)? {
                        YoungState::Exists(found) | YoungState::Blind(found) => Some(found),
                        YoungState::Absent | YoungState::NoRecord => None,
                    }
                }
            };
            if let Some(found) = found {
                self.ahead.push(KeyPlace::Leaf(*leaf, index), found);
                self.deleted_in_a_row = 0;
            } else if self.deleted_in_a_row < self.search_after {
                self.deleted_in_a_row += 1;
            } else {
                leaf.key(index, &mut self.key);
                return self.skip_deleted(None).map(|_| true);
            }
        }
        if indexes.start == indexes.end {
            self.leaf = None;
        }
        Ok(true)
    }

    /// Like [`Range::gather`], through both layers. It ends a batch rather than read a page of the base for it.
    fn gather_merged(&mut self, target: usize) -> Result<bool, Error> {
        let mut merge = match self.merge.take() {
            Some(merge) => merge,
            None if self.position == Position::After => return Ok(false),
            None if self.range.end == End::Single => {
                self.position = Position::After;
                if let Some(found) = self.lookups.state_of(&self.range.start, self.at, Numbers::Exact)? {
                    self.ahead.push_single(&self.range.start, found);
                }
                return Ok(false);
            }
            None => {
                let mut merge = Box::new(self.new_merge());
                merge.base.open(&self.lookups)?;
                merge
            }
        };
        let mut has_more = true;
        while has_more && self.ahead.remaining() < target {
            let would_read_early = self.ahead.remaining() > 0 && merge.base.needs_page();
            has_more = !would_read_early && self.merge_next_keys(&mut merge, target)?;
        }
        self.merge = Some(merge);
        Ok(has_more)
    }

    #[inline]
    fn new_merge(&self) -> Merge<'v> {
        Merge { base: BaseCursor::new(self.range.clone(), self.direction, Tombstones::Optional), head: None }
    }

    /// Passes at least one key, until at most `target` keys are waiting. Returns false at the end.
    #[inline]
    fn merge_next_keys(&mut self, merge: &mut Merge<'v>, target: usize) -> Result<bool, Error> {
        if merge.head.is_none() && (self.leaf.is_some() || self.position != Position::After) {
            merge.head = self.next_head()?;
        }
        merge.base.take_listed(
            &self.lookups,
            merge.head.map(|_| &self.key[..]),
            target - self.ahead.remaining(),
            |key, found| {
                self.ahead.push(KeyPlace::Base(key), found);
                self.deleted_in_a_row = 0;
            },
        )?;
        Ok(self.ahead.remaining() == target || self.merge_next_key(merge)?)
    }

    /// Passes the next key of either layer, and adds it to the batch if it exists. Returns false at the end.
    #[inline(never)]
    fn merge_next_key(&mut self, merge: &mut Merge<'v>) -> Result<bool, Error> {
        let entry = merge.base.peek(&self.lookups)?;
        let order = match (merge.head, &entry) {
            (None, None) => return Ok(false),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(_), Some(entry)) => self.direction.order(&self.key, entry.key),
        };
        let entry = entry.filter(|_| order.is_ge());
        if entry.is_some() {
            merge.base.advance();
        }

        let from_base = || match entry {
            Some(entry) => Ok::<_, Error>(entry.state()?.map(|found| (KeyPlace::Base(entry.key), found))),
            None => Ok(None),
        };
        let found = match merge.head.take_if(|_| order.is_le()) {
            None => from_base()?,
            Some((leaf, index)) => {
                let place = KeyPlace::Leaf(leaf, index);
                match self.lookups.young_state(&self.key, self.lookups.value(leaf.value(index))?, self.at)? {
                    YoungState::Exists(found) => Some((place, found)),
                    YoungState::Blind(found) => {
                        Some((place, self.lookups.blind_over(&self.key, found, entry)?))
                    }
                    YoungState::Absent => None,
                    YoungState::NoRecord => from_base()?,
                }
            }
        };

        if let Some((place, found)) = found {
            self.ahead.push(place, found);
            self.deleted_in_a_row = 0;
        } else if self.deleted_in_a_row < self.search_after {
            self.deleted_in_a_row += 1;
        } else if self.skip_deleted(entry.map(|entry| entry.key))? {
            *merge = self.new_merge();
        }
        Ok(true)
    }

    /// Starts again after the deleted keys that follow `key`, or the key in the buffer. Returns false if it finds none.
    #[cold]
    fn skip_deleted(&mut self, key: Option<&[u8]>) -> Result<bool, Error> {
        let (key, passed) = (key.unwrap_or(&self.key), std::mem::take(&mut self.deleted_in_a_row));
        self.search_after = passed.saturating_mul(2);
        let Some(rest) = self.lookups.skip_deleted(&self.range, key, self.direction, (self.at, passed))?
        else {
            return Ok(false);
        };
        self.search_after = self.search_after.min(passed.max(MAX_KEYS_BETWEEN_SEARCHES));
        crossed!(MAX_DELETED_IN_A_ROW, let rest = KeyRange::between(key, Some(key)));
        self.position = if rest.is_empty() { Position::After } else { Position::Before };
        self.range = rest;
        self.leaf = None;
        Ok(true)
    }

    /// The next head that can matter. Its full key is then in the buffer.
    fn next_head(&mut self) -> Result<Option<(Page<'v>, usize)>, Error> {
        let latest = self.lookups.is_latest(self.at);
        while self.leaf.is_some() || self.next_leaf(latest)? {
            let Some((leaf, indexes)) = &mut self.leaf else { break };
            let is_wanted = |index: &usize| !latest || leaf.weight(*index) != Weight::Dead;
            let next = match self.direction {
                Direction::Forward => indexes.find(is_wanted),
                Direction::Back => indexes.rfind(is_wanted),
            };
            let Some(index) = next else {
                self.leaf = None;
                continue;
            };
            leaf.key(index, &mut self.key);
            if is_long(&self.key) {
                self.key = self.lookups.long_key(&self.key, self.lookups.value(leaf.value(index))?)?.to_vec();
            }
            return Ok(Some((*leaf, index)));
        }
        Ok(None)
    }

    /// Moves to the next leaf. At the current revision it skips leaves without live keys.
    fn next_leaf(&mut self, latest: bool) -> Result<bool, Error> {
        if self.position == Position::Before && self.range.is_long() {
            self.range = self.lookups.tree_range_of(&self.range)?;
        }
        let skip = if latest { Skip::Dead } else { Skip::Nothing };
        let found = match (self.position, self.direction, &self.range.end) {
            (Position::Before, Direction::Forward, _) => self.cursor.seek(&self.range.start)?,
            (Position::Before, Direction::Back, End::Before(end)) => self.cursor.seek_before(end)?,
            (Position::Before, Direction::Back, _) => self.cursor.last()?,
            (Position::Inside, ..) => self.cursor.next_leaf(self.direction, skip)?,
            (Position::After, ..) => false,
        };
        self.position = Position::After;
        if !found {
            return Ok(false);
        }

        let Some((leaf, index)) = self.cursor.leaf() else { return Ok(false) };
        let first_not_below = |key: &[u8]| leaf.lower_bound(key);
        let indexes = match (self.direction, &self.range.end) {
            (Direction::Back, _) => first_not_below(&self.range.start)..index + 1,
            (_, End::Single) => index..leaf.search(&self.range.start).map_or(index, |found| found + 1),
            (_, End::Before(end)) => index..first_not_below(end),
            (_, End::Unbounded) => index..leaf.len(),
        };
        // The range can continue in another leaf only if it includes the last entry in its direction.
        let reaches_edge = match self.direction {
            Direction::Forward => indexes.end == leaf.len(),
            Direction::Back => indexes.start == 0,
        };
        if reaches_edge {
            self.position = Position::Inside;
        }
        self.leaf = (!indexes.is_empty()).then_some((leaf, indexes));
        self.next_leaf_prefetched = false;
        Ok(self.leaf.is_some())
    }
}

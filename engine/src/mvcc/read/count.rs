//! The number of keys in a range.
//!
//! At the current revision the branches of the bucket `keys` and the partitions of the base have the count. For an older
//! one there are two methods:
//!
//! - *By changes*: correct the current count by the later creations and deletions. This reads all later history, with
//!   the values of all keys.
//! - *By heads*: visit the leaves of the range. A head decides unless its key was deleted after the revision. Only the
//!   records of such keys are read.
//!
//! The leaves of the bucket `revisions` tell the size of the later history without reading it. A count goes by heads,
//! and switches as soon as the later history is no larger than the leaves that it has read or is sure to read.

use base::thresholds::crossed;

use super::contents::{Contents, decode_head};
use crate::btree::{Cursor, Direction, Skip, Weight};
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::base::Numbers;
use crate::mvcc::inconsistencies::malformed_head;
use crate::mvcc::layout::head::Newest;
use crate::mvcc::layout::record::{KeyValue, Record};
use crate::mvcc::{End, KeyRange, Revision};
use crate::schema;
use crate::thresholds::{LEAF_BYTES_PER_KEY, PARALLEL_HEADS, SORTED_HEADS};

/// An encoded head that does not tell whether its key existed, and the revision of its newest record.
type Undecided<'v> = (Revision, &'v [u8]);

impl<'v> Contents<'v> {
    /// The number of keys in a range at a revision. It takes O(log n) at the current revision. At an older one it reads
    /// the later history or the index of the range, whichever is smaller.
    pub fn count(&self, range: &KeyRange, at: i64) -> Result<u64, Error> {
        if range.is_empty() {
            return Ok(0);
        }
        if range.end == End::Single {
            return Ok(self.state_of(&range.start, at, Numbers::Unused)?.is_some().into());
        }
        let labeled;
        let entries = if range.is_long() {
            labeled = self.tree_range_of(range)?;
            &labeled
        } else {
            range
        };

        let (from, to) = entries.bounds();
        let (live_heads, shadowing) = Weight::split(self.bucket(schema::KEYS).count(from, to)?);
        let of_base = self.count_base(range)?;
        // The record of a later blind put does not tell whether it has created its key.
        if !of_base.is_exact() && !self.is_latest(at) && self.base().last_blind_put > at {
            return self.count_one_by_one(range, at);
        }
        let in_base = of_base.weight - self.counted_twice(range, &of_base)?;
        let now = live_heads.wrapping_sub(shadowing).wrapping_add_signed(in_base);
        if self.is_latest(at) {
            return Ok(now);
        }

        let mut later = LaterHistory::new(self, at)?;
        let min_leaf_bytes = live_heads.saturating_mul(LEAF_BYTES_PER_KEY.get());
        if !later.is_within(min_leaf_bytes)?
            && let Some(count) = self.for_scan().count_by_heads(entries, at, &mut later)?
        {
            return Ok(count.wrapping_add_signed(in_base));
        }
        crossed!(LEAF_BYTES_PER_KEY, let at = at + 1);
        self.count_by_changes(range, at, now)
    }

    /// At least the number of keys in a range at the current revision. Unlike [`Contents::count`], it never reads them.
    pub fn count_at_most(&self, range: &KeyRange) -> Result<u64, Error> {
        if range.is_empty() || range.end == End::Single {
            return self.count(range, 0);
        }
        Ok(self.max_count(range)?.max(0).cast_unsigned())
    }

    /// Whether the history after `at` has at most about `max_bytes`. It reads none of it.
    pub(in crate::mvcc) fn is_history_within(&self, at: i64, max_bytes: u64) -> Result<bool, Error> {
        LaterHistory::new(self, at)?.is_within(max_bytes)
    }

    /// Starts with the current count `now`, and undoes the creations and deletions after `at`.
    fn count_by_changes(&self, range: &KeyRange, at: i64, now: u64) -> Result<u64, Error> {
        let mut count = now;
        let mut records = self.records(Revision::new(at + 1, 0));
        while let Some(record) = records.try_next()? {
            let changes_count = record.creates() || record.is_tombstone();
            if changes_count && record.key().is_some_and(|key| range.contains(key)) {
                // The count may fall below zero in between, if a key was created and then deleted.
                count = if record.is_tombstone() { count.wrapping_add(1) } else { count.wrapping_sub(1) };
            }
        }
        Ok(count)
    }

    /// What the heads in a range of tree keys add to the count of the base. `None` if counting by changes turns out to be cheaper.
    fn count_by_heads(
        &self,
        entries: &KeyRange,
        at: i64,
        later: &mut LaterHistory<'v>,
    ) -> Result<Option<u64>, Error> {
        let mut count: u64 = 0;
        let mut shadowing = 0;
        let mut leaf_bytes = 0;
        let mut undecided = Vec::new();
        let mut cursor = self.cursor(schema::KEYS);
        cursor.seek(&entries.start)?;
        while let Some((leaf, first)) = cursor.leaf() {
            let end = match &entries.end {
                End::Before(end) => leaf.lower_bound(end),
                End::Single | End::Unbounded => leaf.len(),
            };
            for index in first..end {
                let head = self.value(leaf.value(index))?;
                let Some((newest, rest)) = Newest::decode(head) else {
                    let mut key = Vec::new();
                    leaf.key(index, &mut key);
                    return Err(malformed_head(&key));
                };
                shadowing += u64::from(newest.link.is_in_base);
                match newest.existed_at(rest, at) {
                    Some(true) => count += 1,
                    Some(false) => {}
                    None => undecided.push((newest.head.revision(), head)),
                }
            }
            if end < leaf.len() {
                break;
            }

            leaf_bytes += PAGE_BYTES as u64;
            if later.is_within(leaf_bytes)? {
                return Ok(None);
            }
            if undecided.len() >= SORTED_HEADS.get() {
                crossed!(SORTED_HEADS, undecided.clear());
                count += self.count_undecided(std::mem::take(&mut undecided), at)?;
            }
            cursor.next_leaf(Direction::Forward, Skip::Nothing)?;
        }
        Ok(Some((count + self.count_undecided(undecided, at)?).wrapping_sub(shadowing)))
    }

    fn count_undecided(&self, mut heads: Vec<Undecided<'v>>, at: i64) -> Result<u64, Error> {
        heads.sort_unstable_by_key(|(revision, _)| *revision);
        let mut count = 0;
        if heads.len() > PARALLEL_HEADS.get() {
            crossed!(PARALLEL_HEADS, heads.truncate(PARALLEL_HEADS.get()));
        }
        for group in heads.chunks(PARALLEL_HEADS.get()) {
            let mut left = group.to_vec();
            self.in_parallel(|contents| {
                left.retain(|(_, head)| {
                    // A head stays in the list while its lookup fails, for example on a page that is not cached.
                    let Ok(existed) = contents.existed(head, at) else { return true };
                    if existed {
                        count += 1;
                    }
                    false
                });
            });
            for (_, head) in left {
                if self.existed(head, at)? {
                    count += 1;
                }
            }
        }
        Ok(count)
    }

    /// Whether a key that has changed after `at` existed then. This reads only later records.
    fn existed(&self, head: &[u8], at: i64) -> Result<bool, Error> {
        let is_of_older_generation = |record: &Record<'_>| {
            !record.is_tombstone() && KeyValue::parse(record.event()).is_some_and(|kv| kv.create <= at)
        };
        let stored = decode_head(&[], head)?;
        let record = self.walk_back(&stored, at, is_of_older_generation)?;
        Ok(record.map_or(stored.link.is_in_base, |record| !record.creates()))
    }
}

/// The size of the history after a revision. It is added up only as far as a comparison needs it.
struct LaterHistory<'v> {
    /// At the first extent that is not yet added; unpositioned after the last.
    extents: Cursor<'v>,
    bytes: u64,
}

impl<'v> LaterHistory<'v> {
    fn new(contents: &Contents<'v>, at: i64) -> Result<LaterHistory<'v>, Error> {
        let from = Revision::new(at + 1, 0);
        let open = contents.open_extent();
        let mut extents = contents.cursor(schema::REVISIONS);
        if open.is_none_or(|open| from < open.first) {
            contents.seek_extent(&mut extents, from)?;
        }
        let mut bytes = 0;
        if let Some(open) = open {
            // This assumes that its records have the same size.
            let later_records = open.len() - open.at_or_after(from);
            bytes = open.bytes() * later_records / open.len();
        }
        Ok(LaterHistory { extents, bytes: bytes as u64 })
    }

    fn is_within(&mut self, max_bytes: u64) -> Result<bool, Error> {
        while self.bytes <= max_bytes && self.extents.leaf().is_some() {
            self.bytes += self.extents.value_len() as u64;
            self.extents.next()?;
        }
        Ok(self.bytes <= max_bytes)
    }
}

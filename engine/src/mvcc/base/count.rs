//! The number of keys in a range of a store with a base.
//!
//! The weights of the runs and of the heads add up to it, unless a blind put has replaced a key without knowing that. The
//! sum is then an upper bound, and the keys of such a partition are counted one by one.

use super::partition::{Partition, bounds};
use crate::btree::{Direction, Weight};
use crate::error::Error;
use crate::limits::MAX_KEY_BYTES;
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::{Contents, KeyRange};
use crate::schema;

/// Counting a key costs about as much as folding this many bytes, after which its count needs no read.
const COUNTED_KEY_BYTES: u64 = 64;
const ABOVE_TREE_KEYS: &[u8] = &[u8::MAX; MAX_KEY_BYTES + 1];

/// The keys from `start` to before `end`.
#[derive(Clone, Copy)]
struct KeyBounds<'k> {
    start: &'k [u8],
    end: Option<&'k [u8]>,
}

impl<'k> KeyBounds<'k> {
    /// The range is not [`End::Single`].
    fn of(range: &'k KeyRange) -> KeyBounds<'k> {
        KeyBounds { start: &range.start, end: range.end_key() }
    }

    fn inside(self, partition: &Partition<'k>) -> KeyBounds<'k> {
        KeyBounds {
            start: self.start.max(partition.start),
            end: self.end.into_iter().chain(partition.end).min(),
        }
    }

    /// The keys that a walk in this direction passes before it reaches `bound`, and the others.
    fn split(self, bound: &'k [u8], direction: Direction) -> (KeyBounds<'k>, KeyBounds<'k>) {
        let (low, high) = (KeyBounds { end: Some(bound), ..self }, KeyBounds { start: bound, ..self });
        if direction == Direction::Forward { (low, high) } else { (high, low) }
    }

    fn to_range(self) -> KeyRange {
        KeyRange::between(self.start, self.end)
    }
}

/// What the base adds to a count.
pub(in crate::mvcc) struct BaseCount {
    /// The sum of the weights of its entries.
    pub(in crate::mvcc) weight: i64,
    /// The parts of the range that blind puts may have changed.
    pub(in crate::mvcc) inexact: Vec<KeyRange>,
}

impl<'v> Contents<'v> {
    /// The range is not [`End::Single`].
    pub(in crate::mvcc) fn count_base(&self, range: &KeyRange) -> Result<BaseCount, Error> {
        let last_blind_put = self.base().last_blind_put;
        let within = KeyBounds::of(range);
        let mut count = BaseCount { weight: 0, inexact: Vec::new() };
        self.visit_partitions(within.start, within.end, |partition| {
            count.weight += self.weight_in(&partition, within)?;
            let may_have_blind_heads =
                last_blind_put >= partition.swept.main.max(1) && partition.runs().len() > 0;
            if may_have_blind_heads || partition.runs().any(|run| run.unknown > 0) {
                count.inexact.push(within.inside(&partition).to_range());
            }
            Ok(())
        })?;
        Ok(count)
    }

    /// The sum of the weights of a partition's entries in `within`.
    fn weight_in(&self, partition: &Partition<'_>, within: KeyBounds<'_>) -> Result<i64, Error> {
        let start = Some(within.start).filter(|start| *start > partition.start);
        let end = within.end.filter(|end| partition.end.is_none_or(|own| *end < own));
        if start.is_none() && end.is_none() {
            return Ok(partition.runs().map(|run| i64::from(run.weight)).sum());
        }
        let bucket = self.bucket(schema::RUNS);
        let mut weight = 0;
        for info in partition.runs() {
            let mut run = self.run(info.id)?;
            let mut rank = |key| run.seek(&bucket, key).map(|found| found.rank);
            weight +=
                i64::from(end.map_or(Ok(info.weight), &mut rank)?) - i64::from(start.map_or(Ok(0), rank)?);
        }
        Ok(weight)
    }

    /// What the heads in a range of tree keys add to the count of the base.
    pub(in crate::mvcc) fn young_weight(&self, entries: &KeyRange) -> Result<i64, Error> {
        let (from, to) = entries.bounds();
        let (live, shadowing) = Weight::split(self.bucket(schema::KEYS).count(from, to)?);
        Ok(live.cast_signed() - shadowing.cast_signed())
    }

    /// The count at the current revision if it is cheap, and else an upper bound. It is not [`End::Single`].
    pub(in crate::mvcc) fn max_count(&self, range: &KeyRange) -> Result<i64, Error> {
        Ok(self.count_base(range)?.weight + self.young_weight(&self.tree_range_of(range)?)?)
    }

    pub(in crate::mvcc) fn count_one_by_one(&self, range: &KeyRange, at: i64) -> Result<u64, Error> {
        let mut keys = self.range(range, at).heads_only();
        let mut count = 0;
        while keys.try_next()?.is_some() {
            count += 1;
        }
        self.note_scattered_read(count * COUNTED_KEY_BYTES);
        Ok(count)
    }

    /// Narrows a range by keys that are all deleted at the current revision, from the deleted `key` on in this
    /// direction. It goes at most to the end of the key's partition. `None` if it finds none.
    ///
    /// Without this, each read of a queue's first key would visit all that were deleted since the last rotation.
    pub(in crate::mvcc) fn skip_deleted(
        &self,
        range: &KeyRange,
        key: &[u8],
        direction: Direction,
    ) -> Result<Option<KeyRange>, Error> {
        if is_long(key) || range.is_long() {
            return Ok(None);
        }
        let partition = self.partition_of(key)?;
        if is_long(partition.start) || partition.end.is_some_and(is_long) {
            return Ok(None);
        }
        let whole = KeyBounds::of(range);
        let own = whole.inside(&partition);
        let is_empty = |within: KeyBounds<'_>| {
            let (from, to) = bounds(within.start, within.end);
            let (live, shadowing) = Weight::split(self.bucket(schema::KEYS).count(from, to)?);
            Ok::<_, Error>(
                self.weight_in(&partition, within)? + live.cast_signed() <= shadowing.cast_signed(),
            )
        };
        let (_, ahead) = own.split(key, direction);
        let edge = if direction == Direction::Forward { own.end } else { Some(own.start) };
        if is_empty(ahead)? {
            let nothing = KeyBounds { start: key, end: Some(key) };
            return Ok(Some(edge.map_or(nothing, |edge| whole.split(edge, direction).1).to_range()));
        }

        // Each deleted key has a head, so the heads are the candidates for the new bound.
        let mut bound = key.to_vec();
        let mut probe = Vec::new();
        self.bucket(schema::KEYS).bisect(ahead.start, ahead.end.unwrap_or(ABOVE_TREE_KEYS), |head| {
            head.key(&mut probe);
            let is_before = probe[..] < *ahead.start;
            if is_before || ahead.end.is_some_and(|end| probe[..] >= *end) {
                return Ok(is_before);
            }
            let is_skipped = !is_long(&probe) && is_empty(ahead.split(&probe, direction).0)?;
            if is_skipped && direction.order(&bound, &probe).is_lt() {
                bound.clone_from(&probe);
            }
            Ok(is_skipped == (direction == Direction::Forward))
        })?;
        Ok((bound != key).then(|| whole.split(&bound, direction).1.to_range()))
    }
}

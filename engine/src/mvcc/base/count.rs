//! The number of keys in a range of a store with a base.
//!
//! The weights of the runs and of the heads add up to it, unless a blind put has replaced a key without knowing that. The
//! sum is then an upper bound. So a count looks up the key of each *unresolved* put: a blind head, or an entry of a delta
//! that does not know what lies below it. A fold resolves them all.

use std::borrow::Cow;

use base::thresholds::crossed;

use super::Numbers;
use super::cursor::RunCursor;
use super::entry::Older;
use super::partition::Partition;
use super::run::KeyHash;
use crate::btree::{Direction, Skip, Weight};
use crate::error::Error;
use crate::mvcc::inconsistencies::malformed_head;
use crate::mvcc::layout::head::Newest;
use crate::mvcc::{Contents, KeyRange};
use crate::schema;
use crate::thresholds::KEYS_PER_BLIND_LOOKUP;

/// Counting a key costs about as much as folding this many bytes, after which its count needs no read.
const COUNTED_KEY_BYTES: u64 = 64;

/// The keys from `start` to before `end`.
#[derive(Clone, Copy)]
pub(super) struct KeyBounds<'k> {
    pub(super) start: &'k [u8],
    pub(super) end: Option<&'k [u8]>,
}

impl<'k> KeyBounds<'k> {
    /// The range is not [`End::Single`](crate::End::Single).
    pub(super) fn of(range: &'k KeyRange) -> KeyBounds<'k> {
        KeyBounds { start: &range.start, end: range.end_key() }
    }

    fn inside(self, partition: &Partition<'k>) -> KeyBounds<'k> {
        KeyBounds {
            start: self.start.max(partition.start),
            end: self.end.into_iter().chain(partition.end).min(),
        }
    }

    pub(super) fn to_range(self) -> KeyRange {
        KeyRange::between(self.start, self.end)
    }
}

/// What the base adds to a count.
pub(in crate::mvcc) struct BaseCount<'v> {
    /// The sum of the weights of its entries.
    pub(in crate::mvcc) weight: i64,
    /// The partitions that may have unresolved puts.
    inexact: Vec<Partition<'v>>,
}

impl BaseCount<'_> {
    pub(in crate::mvcc) fn is_exact(&self) -> bool {
        self.inexact.is_empty()
    }
}

/// The key of an unresolved put, and the number of runs below it.
type Unresolved<'v> = (Cow<'v, [u8]>, usize);

impl<'v> Contents<'v> {
    /// The range is not [`End::Single`](crate::End::Single).
    pub(in crate::mvcc) fn count_base(&self, range: &KeyRange) -> Result<BaseCount<'v>, Error> {
        let within = KeyBounds::of(range);
        let mut count = BaseCount { weight: 0, inexact: Vec::new() };
        self.visit_partitions(within.start, within.end, |partition| {
            count.weight += self.weight_in(&partition, within)?;
            if self.may_have_blind_heads(&partition) || partition.runs().any(|run| run.unknown > 0) {
                count.inexact.push(partition);
            }
            Ok(())
        })?;
        Ok(count)
    }

    fn may_have_blind_heads(&self, partition: &Partition<'_>) -> bool {
        self.base().last_blind_put >= partition.swept.main.max(1) && partition.runs().len() > 0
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

    /// The count at the current revision if it is cheap, and else an upper bound. The range is not of a single key.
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

    /// By how much the sum of the weights in `range` is too high. `count` is of that range.
    pub(in crate::mvcc) fn counted_twice(
        &self,
        range: &KeyRange,
        count: &BaseCount<'v>,
    ) -> Result<i64, Error> {
        let mut twice = 0;
        for partition in &count.inexact {
            let part = KeyBounds::of(range).inside(partition).to_range();
            let at_most = self.max_count(&part)?;
            twice += match self.unresolved_puts(
                partition,
                &part,
                at_most as usize / KEYS_PER_BLIND_LOOKUP.get(),
            )? {
                Some(puts) => self.count_replacing(partition, puts)?,
                None => at_most - self.count_one_by_one(&part, 0)?.cast_signed(),
            };
        }
        Ok(twice)
    }

    /// Whether no key lies within these bounds at the current revision. It ends with the first partition that has one.
    pub(super) fn is_empty_now(&self, within: KeyBounds<'_>) -> Result<bool, Error> {
        let mut partition = self.partition_of(within.start)?;
        while self.is_part_empty(&partition, within.inside(&partition))? {
            let Some(next) = partition.end.filter(|next| within.end.is_none_or(|end| *next < end)) else {
                return Ok(true);
            };
            partition = self.partition_of(next)?;
        }
        Ok(false)
    }

    fn is_part_empty(&self, partition: &Partition<'v>, part: KeyBounds<'_>) -> Result<bool, Error> {
        let heads = self.heads_between(part.start, part.end)?;
        let (from, to) = heads.bounds();
        let (live_heads, shadowing) = Weight::split(self.bucket(schema::KEYS).count(from, to)?);
        if live_heads > 0 {
            return Ok(false);
        }
        let at_most = self.weight_in(partition, part)? - shadowing.cast_signed();
        if at_most <= 0 || at_most > partition.runs().map(|run| i64::from(run.unknown)).sum() {
            return Ok(at_most <= 0);
        }
        // Usually these puts are of keys that exist, and the first lookup ends the search.
        let mut puts = Vec::new();
        let are_deleted = self.visit_unresolved_entries(partition, &part.to_range(), |key, below| {
            puts.push((key.into(), below));
            Ok(self.state_of(key, 0, Numbers::Unused)?.is_none())
        })?;
        Ok(are_deleted && self.count_replacing(partition, puts)? >= at_most)
    }

    /// The unresolved puts in a part of a partition. `None` if there are more than `max_puts`.
    fn unresolved_puts(
        &self,
        partition: &Partition<'v>,
        part: &KeyRange,
        max_puts: usize,
    ) -> Result<Option<Vec<Unresolved<'v>>>, Error> {
        let mut puts = Vec::new();
        let tree_range = self.tree_range_of(part)?;
        let mut heads = self.cursor(schema::KEYS);
        let mut found = self.may_have_blind_heads(partition) && heads.seek(&tree_range.start)?;
        while found && tree_range.ends_after(heads.key()) {
            // Any other head knows that the base has its key, or adds nothing to the count.
            if heads.weight() == Weight::Live {
                let head = heads.value()?;
                if Newest::decode(head).ok_or_else(|| malformed_head(heads.key()))?.0.link.is_blind {
                    if puts.len() == max_puts {
                        return Ok(None);
                    }
                    puts.push((self.full_key(heads.key(), head)?.to_vec().into(), partition.runs().len()));
                }
            }
            found = heads.step(Direction::Forward, Skip::NotLive)?;
        }
        let are_few = self.visit_unresolved_entries(partition, part, |key, below| {
            puts.push((key.into(), below));
            Ok(puts.len() <= max_puts)
        })?;
        Ok(are_few.then_some(puts))
    }

    /// Passes the unresolved puts of the deltas to `visit`, while that returns true. Returns whether it has passed all.
    fn visit_unresolved_entries(
        &self,
        partition: &Partition<'v>,
        part: &KeyRange,
        mut visit: impl FnMut(&'v [u8], usize) -> Result<bool, Error>,
    ) -> Result<bool, Error> {
        let mut cost = 0;
        for (below, info) in partition.runs().enumerate().filter(|(_, info)| info.unknown > 0) {
            let mut cursor = RunCursor::at(self, info, info.entries, Some(&part.start), Direction::Forward)?;
            while let Some(entry) = cursor.next(self)?.filter(|entry| part.ends_after(entry.key)) {
                cost += 1;
                if entry.older() == Older::Unknown {
                    if !visit(entry.key, below)? {
                        return Ok(false);
                    }
                    cost += KEYS_PER_BLIND_LOOKUP.real() as u64;
                }
            }
        }
        self.note_scattered_read(cost * COUNTED_KEY_BYTES);
        Ok(true)
    }

    /// How many of these puts have replaced a key.
    fn count_replacing(&self, partition: &Partition<'v>, puts: Vec<Unresolved<'v>>) -> Result<i64, Error> {
        let has_replaced = |contents: Contents<'v>, (key, below): &Unresolved<'v>| {
            for info in partition.runs().take(*below).rev() {
                if let Some(entry) = contents.entry_in_run(info.id, key, KeyHash::of(key))? {
                    return Ok(!entry.is_tombstone());
                }
            }
            Ok(false)
        };
        if self.is_cold() {
            self.fetch_each(puts.iter().collect(), |contents, put| has_replaced(contents, put).map(drop));
        }
        let mut count = 0;
        for put in &puts {
            crossed!(KEYS_PER_BLIND_LOOKUP, continue);
            count += i64::from(has_replaced(*self, put)?);
        }
        Ok(count)
    }
}

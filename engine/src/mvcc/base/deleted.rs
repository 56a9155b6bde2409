//! Passing many deleted keys at once. Without this, each read of a queue's first key would visit all that were deleted
//! since the last fold.
//!
//! The weights of both layers tell whether any key lies between two others (`count.rs`). So a range that has met some
//! deleted keys in a row tries *candidates* for the end of that stretch:
//!
//! 1. The last head before the next live one. If keys are deleted in order, that is the end.
//! 2. Otherwise the edges of the partitions, and then the rows of the last one's runs, by bisection.
//!
//! That stretch has no key at the current revision. At an older one it ends at the first key that was deleted later.

use base::thresholds::crossed;

use super::count::KeyBounds;
use super::partition::RunInfo;
use super::run::malformed_run;
use crate::btree::{Direction, Skip, Weight};
use crate::error::Error;
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::{Contents, KeyRange, Revision};
use crate::schema;
use crate::thresholds::HISTORY_BYTES_PER_DELETED;

/// The search among the rows of a run begins nearby, and goes this many times as far with each success.
const GALLOP_FACTOR: usize = 8;

/// A stretch of keys that do not exist at the current revision.
struct Stretch<'r, 'v> {
    contents: &'r Contents<'v>,
    range: KeyBounds<'r>,
    direction: Direction,
    /// It ends before this key if it goes forward, and otherwise with it.
    bound: Vec<u8>,
}

impl<'v> Contents<'v> {
    /// The rest of a range after the keys that do not exist at `at`, from the deleted `key` on in this direction. `None`
    /// if it finds none. The caller has passed `deleted` such keys, which limits the later history that this reads.
    pub(in crate::mvcc) fn skip_deleted(
        &self,
        range: &KeyRange,
        key: &[u8],
        direction: Direction,
        (at, deleted): (i64, usize),
    ) -> Result<Option<KeyRange>, Error> {
        let max_history_bytes = deleted as u64 * HISTORY_BYTES_PER_DELETED.get();
        let is_old = !self.is_latest(at);
        if is_long(key) || range.is_long() || (is_old && !self.is_history_within(at, max_history_bytes)?) {
            return Ok(None);
        }

        let range = KeyBounds::of(range);
        let mut stretch = Stretch { contents: self, range, direction, bound: key.to_vec() };
        if !stretch.pass_heads()? {
            stretch.pass_entries()?;
        }
        let mut bound = stretch.bound;
        if is_old && bound != key {
            self.stop_at_later_deletion(at, key, &mut bound, direction)?;
        }
        let rest = match direction {
            Direction::Forward => KeyBounds { start: &bound, ..range },
            Direction::Back => KeyBounds { end: Some(&bound), ..range },
        };
        Ok((direction.order(key, &bound).is_lt() && !is_long(&bound)).then(|| rest.to_range()))
    }

    /// Shortens the stretch from `key` to `bound`, so that it has no key that was deleted after `at`.
    fn stop_at_later_deletion(
        &self,
        at: i64,
        key: &[u8],
        bound: &mut Vec<u8>,
        direction: Direction,
    ) -> Result<(), Error> {
        crossed!(HISTORY_BYTES_PER_DELETED, return Ok(()));
        let mut records = self.records(Revision::new(at + 1, 0));
        while let Some(record) = records.try_next()? {
            let Some(deleted) = record.key().filter(|_| record.is_tombstone()) else { continue };
            match direction {
                Direction::Forward if (key..bound).contains(&deleted) => *bound = deleted.to_vec(),
                Direction::Back if (&bound[..]..key).contains(&deleted) => *bound = [deleted, &[0]].concat(),
                _ => {}
            }
        }
        Ok(())
    }
}

impl Stretch<'_, '_> {
    /// Extends the stretch to `candidate`, or to the end of the range if that comes first. Returns whether no key lies
    /// before that.
    fn extend_to(&mut self, candidate: &[u8]) -> Result<bool, Error> {
        let within = candidate.max(self.range.start);
        let within = self.range.end.map_or(within, |end| within.min(end));
        if self.direction.order(&self.bound, within).is_ge() {
            return Ok(within == candidate);
        }
        let between = KeyBounds { start: within.min(&self.bound), end: Some(within.max(&self.bound)) };
        if is_long(within) || !self.contents.is_empty_now(between)? {
            return Ok(false);
        }
        self.bound = within.to_vec();
        Ok(within == candidate)
    }

    /// Returns whether the stretch has grown.
    fn pass_heads(&mut self) -> Result<bool, Error> {
        let is_forward = self.direction == Direction::Forward;
        let mut heads = self.contents.cursor(schema::KEYS);
        let mut found = if is_forward { heads.seek(&self.bound)? } else { heads.seek_before(&self.bound)? };
        if found && matches!(heads.weight(), Weight::Dead | Weight::Hiding) {
            found = heads.step(self.direction, Skip::NotLive)?;
        }

        let KeyBounds { start, end } = self.range;
        let is_inside = found && start <= heads.key() && end.is_none_or(|end| heads.key() < end);
        let has_candidate = match (is_inside, is_forward, end) {
            (true, true, _) => heads.step(Direction::Back, Skip::Nothing)?,
            (true, false, _) => heads.next()?,
            (false, true, Some(end)) => heads.seek_before(end)?,
            (false, true, None) => heads.last()?,
            (false, false, _) => heads.seek(start)?,
        };
        let is_ahead = has_candidate && self.direction.order(&self.bound, heads.key()).is_lt();
        Ok(is_ahead && self.extend_to(heads.key())?)
    }

    fn pass_entries(&mut self) -> Result<(), Error> {
        loop {
            let (partition, edge) = if self.direction == Direction::Forward {
                let partition = self.contents.partition_of(&self.bound)?;
                (partition, partition.end)
            } else {
                let Some(partition) = self.contents.partition_before(Some(&self.bound))? else {
                    return Ok(());
                };
                (partition, Some(partition.start))
            };
            // The edge of a corrupt partition may not lie ahead.
            let edge = edge.filter(|edge| self.direction.order(&self.bound, edge).is_lt());
            if !edge.map_or(Ok(false), |edge| self.extend_to(edge))? {
                return partition.runs().try_for_each(|info| self.pass_rows(info));
            }
        }
    }

    fn pass_rows(&mut self, info: RunInfo) -> Result<(), Error> {
        let bucket = self.contents.bucket(schema::RUNS);
        let mut run = self.contents.run(info.id)?;
        let own = run.row_of(&self.bound);
        let is_forward = self.direction == Direction::Forward;
        // The stretch reaches the row at the distance `passed`, but not the one at `blocked`.
        let (mut passed, mut blocked) = (0, if is_forward { run.rows() - own } else { own + 1 });
        while passed + 1 < blocked {
            let distance = (GALLOP_FACTOR * passed).clamp(1, passed.midpoint(blocked));
            let place = run.start_of(if is_forward { own + distance } else { own - distance });
            let rest = run.rest_of_page(&bucket, place)?;
            let (first, _) = run.entry(&bucket, place, rest)?.ok_or_else(|| malformed_run(info.id))?;
            *if self.extend_to(first.key)? { &mut passed } else { &mut blocked } = distance;
        }
        Ok(())
    }
}

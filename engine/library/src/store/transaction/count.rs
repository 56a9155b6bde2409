//! Counts the keys of a range in a transaction, without reading them.

use base::thresholds::crossed;
use bytes::Bytes;
use engine::{End, KeyRange};

use super::range_set::{half_open, intersection};
use super::sorted_files::{Change, Kind, SortedFiles};
use super::{State, Transaction, count_step};
use crate::key_range::{bounds, successor};
use crate::thresholds::MAX_CACHED_COUNTS;
use crate::view::owned_iter::Side;
use crate::{Result, reserved};

impl Transaction {
    /// The number of keys in a range. The time is that of [`View::count`](crate::View::count), and grows with the
    /// transaction's own writes in the range.
    ///
    /// The commit has a conflict if the number has changed, and not for a new value in the range.
    pub fn count(&self, range: impl Into<crate::KeyRange>) -> Result<u64> {
        let crate::KeyRange(range) = range.into().validated()?;
        match reserved::around(&range) {
            Some([below, above]) => Ok(self.count_part(below.0)? + self.count_part(above.0)?),
            None => self.count_part(range),
        }
    }

    fn count_part(&self, range: KeyRange) -> Result<u64> {
        let range = half_open(range);
        let mut state = self.state_for_read()?;
        let Some(range) = range else { return Ok(0) };
        if let Some((_, count)) = state.counts.iter().find(|(counted, _)| *counted == range) {
            return Ok(*count);
        }

        let count = self.count_after_writes(&mut state, &range)?;
        if state.counts.len() == MAX_CACHED_COUNTS.get() {
            crossed!(MAX_CACHED_COUNTS, return Ok(state.counts[0].1));
            state.counts.pop();
        }
        state.counts.insert(0, (range, count));
        Ok(count)
    }

    /// Call it before a write after which the half-open range `written` has `keys` keys.
    pub(super) fn update_counts(&self, state: &mut State, written: &KeyRange, keys: u64) -> Result<()> {
        for index in 0..state.counts.len() {
            if let Some(part) = intersection(&state.counts[index].0, written) {
                let replaced_keys = self.count_after_writes(state, &part)?;
                let (_, count) = &mut state.counts[index];
                *count = *count + keys - replaced_keys;
            }
        }
        Ok(())
    }

    /// Records each count from which the result follows, also that of a single written key.
    fn count_after_writes(&self, state: &mut State, range: &KeyRange) -> Result<u64> {
        let State { sorted_files, writes, reads, .. } = state;
        let mut count = self.count_before_writes(sorted_files, range)?;
        reads.add_count(range, count);
        for deleted in writes.deleted.within(range) {
            let deleted_keys = self.count_before_writes(sorted_files, &deleted)?;
            reads.add_count(&deleted, deleted_keys);
            count -= deleted_keys;
        }
        for (key, write) in writes.in_range(range) {
            let mut existed = false;
            if !writes.deleted.contains(key) {
                existed = self.exists_before_writes(sorted_files, key)?;
                if !reads.is_incomplete() {
                    let single =
                        KeyRange { start: Bytes::copy_from_slice(key), end: End::Before(successor(key)) };
                    reads.add_count(&single, existed.into());
                }
            }
            count = count_after_write(count, existed, write.value.is_some());
        }
        Ok(count)
    }

    /// The count in the view with the pending writes and the sorted files.
    fn count_before_writes(&self, sorted_files: &SortedFiles, range: &KeyRange) -> Result<u64> {
        count_step();
        let mut count = self.view().count(crate::KeyRange(range.clone()))?;
        if let Some(pending) = &self.pending {
            for (key, write) in pending.range::<[u8], _>(bounds(range)) {
                let existed = self.is_stored(key)?;
                count = count_after_write(count, existed, write.value.is_some());
            }
        }
        sorted_files.range(range, Side::Front)?.for_each_change(|change| {
            count = match change {
                Change::Key(key, written) => {
                    count_after_write(count, self.is_stored(key)?, written.kind() == Some(Kind::Put))
                }
                Change::DeletedRange(deleted) => count - self.view().count(crate::KeyRange(deleted))?,
            };
            Ok(())
        })?;
        Ok(count)
    }

    fn exists_before_writes(&self, sorted_files: &SortedFiles, key: &[u8]) -> Result<bool> {
        if let Some(write) = sorted_files.get(key)? {
            return Ok(write.value.is_some());
        }
        match self.pending_value(key) {
            Some(value) => Ok(value.is_some()),
            None => self.is_stored(key),
        }
    }

    fn is_stored(&self, key: &[u8]) -> Result<bool> {
        count_step();
        self.view().contains(key)
    }
}

/// The count of a range after a write of one of its keys.
fn count_after_write(count: u64, existed: bool, exists: bool) -> u64 {
    count + u64::from(exists) - u64::from(existed)
}

//! What a transaction has read, and whether it has changed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::KeyRange;
use mutants::fault;

use super::pending::PendingValues;
use crate::key_range::bounds;
use crate::{Condition, LeaseId};

#[derive(Default)]
pub(super) struct Reads {
    keys: BTreeSet<Bytes>,
    ranges: Vec<KeyRange>,
    /// One key for each lease. The end of a lease deletes all its keys at once.
    leases: BTreeMap<LeaseId, Bytes>,
}

impl Reads {
    pub(super) fn add_key(&mut self, key: &[u8]) {
        if !key.is_empty() && !self.keys.contains(key) {
            self.keys.insert(Bytes::copy_from_slice(key));
        }
    }

    /// Adds a range that is not empty, or replaces the one that an earlier call has put into `slot`.
    pub(super) fn set_range(&mut self, slot: &mut Option<usize>, range: KeyRange) {
        match *slot {
            Some(index) => self.ranges[index] = range,
            None => {
                *slot = Some(self.ranges.len());
                self.ranges.push(range);
            }
        }
    }

    /// Call it for each key that is read from the view.
    pub(super) fn add_lease(&mut self, key: &[u8], lease: Option<LeaseId>) {
        if let Some(lease) = lease {
            self.leases.entry(lease).or_insert_with(|| Bytes::copy_from_slice(key));
        }
    }

    /// Whether `new` has the same keys and values as `old` in all that was read.
    pub(super) fn are_unchanged(
        &self,
        old: &engine::View,
        new: &engine::View,
    ) -> Result<bool, engine::Error> {
        if new.revision() == old.revision() {
            return Ok(true);
        }
        for key in &self.keys {
            let modified =
                |view: &engine::View| view.get(key, 0).map(|item| item.map(|item| item.head.modified));
            let before = modified(old)?;
            fault!(
                TransactionFault::IgnoresCreatedKey,
                if before.is_none() {
                    continue;
                }
            );
            if modified(new)? != before {
                return Ok(false);
            }
        }
        for range in &self.ranges {
            // Without a newer key, the range has a subset of its old keys. The count then shows a deletion.
            let (mut keys, mut count) = (new.range(range, 0).heads_only(), 0);
            while let Some(item) = keys.try_next()? {
                let is_newer = item.head.modified > old.revision();
                fault!(TransactionFault::IgnoresPutInRange, let is_newer = false);
                if is_newer {
                    return Ok(false);
                }
                count += 1;
            }
            fault!(TransactionFault::IgnoresDeletionInRange, continue);
            if count != old.count(range, 0)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The pending values of the keys that were read, alone or in a range.
    pub(super) fn among<'p>(&self, pending: &'p PendingValues) -> BTreeMap<&'p [u8], Option<&'p [u8]>> {
        let alone = self.keys.iter().filter_map(|key| pending.get_key_value(key));
        let in_ranges = self.ranges.iter().flat_map(|range| pending.range::<[u8], _>(bounds(range)));
        alone.chain(in_ranges).map(|(key, pending)| (&key[..], pending.value.as_deref())).collect()
    }

    /// These are true unless a lease of a key that was read has ended.
    pub(super) fn lease_conditions(&self) -> impl Iterator<Item = Condition> {
        self.leases.iter().map(|(lease, key)| Condition::lease(key, *lease))
    }
}

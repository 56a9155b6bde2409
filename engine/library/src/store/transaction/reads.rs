//! What a transaction has read, and whether it has changed.
//!
//! Of a counted range it knows only the count, so the check needs no visit of its keys.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base::mutants::fault;
use base::thresholds::crossed;
use bytes::Bytes;
use engine::KeyRange;

use super::cursor::up_to;
use super::pending::PendingValues;
use super::range_set::{RangeSet, range_memory_bytes};
use super::{ENTRY_OVERHEAD_BYTES, count_step};
use crate::key_range::bounds;
use crate::thresholds::MAX_SCAN_BYTES;
use crate::view::owned_iter::Side;
use crate::{Condition, LeaseId, Result, Revision, View, reserved};

/// The number of keys of a scan that has found its end.
pub(super) const WHOLE_RANGE: u64 = u64::MAX;

#[derive(Default)]
pub(super) struct Reads {
    keys: BTreeSet<Bytes>,
    ranges: RangeSet,
    /// They become ranges only if a check needs that.
    scans: Vec<Scan>,
    scan_bytes: usize,
    /// The counted ranges, without the own writes. The leases of their keys are unknown.
    pub(super) counts: HashMap<KeyRange, u64>,
    /// One key for each lease. The end of a lease deletes all its keys at once.
    leases: BTreeMap<LeaseId, Bytes>,
    /// The keys whose leases the caller has seen or kept.
    leases_of_keys: BTreeMap<Bytes, Option<LeaseId>>,
    /// The memory of all but `ranges` and `scans`.
    memory_bytes: usize,
    max_memory_bytes: Option<usize>,
    /// Nothing is recorded, so any write may have changed what was read.
    is_incomplete: bool,
}

/// The first keys of a range in the view, seen from one side.
struct Scan {
    range: KeyRange,
    side: Side,
    /// Their number, or [`WHOLE_RANGE`]. The iterator raises it without a lock.
    keys: Arc<AtomicU64>,
}

impl Reads {
    /// Forgets all reads once they need more memory than this.
    pub(super) fn up_to(max_memory_bytes: usize) -> Reads {
        Reads { max_memory_bytes: Some(max_memory_bytes), ..Reads::default() }
    }

    pub(super) fn unrecorded() -> Reads {
        Reads { is_incomplete: true, ..Reads::default() }
    }

    /// If so, only [`Reads::are_unchanged`] has a valid result.
    pub(super) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    pub(super) fn add_key(&mut self, key: &[u8]) {
        if !self.is_incomplete && !key.is_empty() && !self.keys.contains(key) {
            self.keys.insert(Bytes::copy_from_slice(key));
            self.count_memory(key.len() + ENTRY_OVERHEAD_BYTES);
        }
    }

    /// The range must be half-open.
    pub(super) fn add_range(&mut self, range: KeyRange) {
        if !self.is_incomplete {
            self.ranges.insert(range);
            self.count_memory(0);
        }
    }

    /// Begins a scan of a half-open range. The caller sets the result to the number of keys that it has visited in `view`.
    pub(super) fn add_scan(
        &mut self,
        range: &KeyRange,
        side: Side,
        view: &View,
    ) -> Result<Option<Arc<AtomicU64>>> {
        if self.is_incomplete {
            return Ok(None);
        }
        if self.scan_bytes > self.max_memory_bytes.map_or(MAX_SCAN_BYTES.get(), |bytes| bytes / 2) {
            crossed!(MAX_SCAN_BYTES);
            self.convert_scans(view, |scan| Arc::get_mut(&mut scan.keys).is_some())?;
        }
        let keys = Arc::<AtomicU64>::default();
        self.scans.push(Scan { range: range.clone(), side, keys: Arc::clone(&keys) });
        self.scan_bytes += range_memory_bytes(range);
        self.count_memory(0);
        Ok(Some(keys))
    }

    /// Converts all scans of `view` to ranges. Their further keys are not recorded.
    pub(super) fn end_scans(&mut self, view: &View) -> Result<()> {
        self.convert_scans(view, |_| true)
    }

    fn convert_scans(&mut self, view: &View, has_ended: impl Fn(&mut Scan) -> bool) -> Result<()> {
        for mut scan in std::mem::take(&mut self.scans) {
            if !has_ended(&mut scan) {
                self.scans.push(scan);
                continue;
            }
            self.scan_bytes -= range_memory_bytes(&scan.range);
            fault!(
                TransactionFault::ForgetsBackwardRange,
                if scan.side == Side::Back {
                    continue;
                }
            );
            // An error poisons the store, so the transaction cannot commit without the remaining scans.
            if let Some(range) = scan.into_range(view).map_err(|error| view.read_failed(error))? {
                self.ranges.insert(range);
            }
        }
        Ok(())
    }

    pub(super) fn add_count(&mut self, range: &KeyRange, count: u64) {
        if !self.is_incomplete && self.counts.insert(range.clone(), count).is_none() {
            self.count_memory(range_memory_bytes(range));
        }
    }

    /// Call it for each key that is read from the view.
    pub(super) fn add_lease(&mut self, key: &[u8], lease: Option<LeaseId>) {
        if let Some(lease) = lease
            && !self.is_incomplete
            && !self.leases.contains_key(&lease)
        {
            self.leases.insert(lease, Bytes::copy_from_slice(key));
            self.count_memory(key.len() + ENTRY_OVERHEAD_BYTES);
        }
    }

    fn count_memory(&mut self, added_bytes: usize) {
        self.memory_bytes += added_bytes;
        let total_bytes = self.memory_bytes + self.scan_bytes + self.ranges.memory_bytes();
        if self.max_memory_bytes.is_some_and(|max_bytes| total_bytes > max_bytes) {
            *self = Reads::unrecorded();
        }
    }

    pub(super) fn add_lease_of_key(&mut self, key: &[u8], lease: Option<LeaseId>) {
        if !self.is_incomplete && self.leases_of_keys.insert(Bytes::copy_from_slice(key), lease).is_none() {
            self.count_memory(key.len() + ENTRY_OVERHEAD_BYTES);
        }
    }

    /// Whether `new` has the same keys, values and counts as `old` in all that was read. This may end the scans.
    pub(super) fn are_unchanged(&mut self, old: &View, new: &View) -> Result<bool> {
        if new.is_same(old) {
            return Ok(true);
        }
        if self.is_incomplete {
            return Ok(false);
        }
        for (range, count) in &self.counts {
            if new.count(crate::KeyRange(range.clone()))? != *count {
                return Ok(false);
            }
        }
        self.end_scans(old)?;
        Ok(self.are_keys_unchanged(old, new)? && self.are_ranges_unchanged(old, new)?)
    }

    fn are_keys_unchanged(&self, old: &View, new: &View) -> Result<bool> {
        for key in &self.keys {
            let before = mod_revision(old, key)?;
            fault!(
                TransactionFault::IgnoresCreatedKey,
                if before.is_none() {
                    continue;
                }
            );
            if mod_revision(new, key)? != before {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn are_ranges_unchanged(&self, old: &View, new: &View) -> Result<bool> {
        let failed = |error| new.read_failed(error);
        for range in self.ranges.iter() {
            // Without a newer key, the range has a subset of its old keys. The count then shows a deletion.
            let mut keys = new.stored().range(&range, 0).heads_only();
            let mut count = 0;
            while let Some(item) = keys.try_next().map_err(failed)? {
                count_step();
                if reserved::contains(item.key) || new.hides(item.head.lease).map_err(failed)? {
                    continue;
                }
                let is_newer = item.head.modified > old.revision();
                fault!(TransactionFault::IgnoresPutInRange, let is_newer = false);
                if is_newer {
                    return Ok(false);
                }
                count += 1;
            }
            fault!(TransactionFault::IgnoresDeletionInRange, continue);
            if count != old.count(crate::KeyRange(range))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The pending values of the keys that were read, alone or in a range. The scans must have ended.
    pub(super) fn among<'p>(&self, pending: &'p PendingValues) -> BTreeMap<&'p [u8], Option<&'p [u8]>> {
        let alone = self.keys.iter().filter_map(|key| pending.get_key_value(key));
        let in_ranges = self.ranges.iter().flat_map(|range| pending.range::<[u8], _>(bounds(&range)));
        alone
            .chain(in_ranges)
            .inspect(|_| count_step())
            .map(|(key, pending)| (&key[..], pending.value.as_deref()))
            .collect()
    }

    /// The pending keys in the counted ranges, and whether each will exist.
    pub(super) fn counted_among<'p>(
        &self,
        pending: &'p PendingValues,
    ) -> impl Iterator<Item = (&'p [u8], bool)> {
        let in_ranges = self.counts.keys().flat_map(|range| pending.range::<[u8], _>(bounds(range)));
        in_ranges.map(|(key, pending)| (&key[..], pending.value.is_some()))
    }

    /// True only if the leases of all keys that were read still exist in `view`.
    pub(super) fn have_all_leases(&self, view: &View) -> Result<bool> {
        for lease in self.leases.keys() {
            if !view.has_lease(*lease)? {
                return Ok(false);
            }
        }
        // The leases of counted keys are unknown.
        Ok(self.counts.is_empty())
    }

    /// A pending write can change the lease of a key and not its value. These are true if the leases are as they were
    /// read.
    pub(super) fn pending_lease_conditions(
        &self,
        pending: &PendingValues,
    ) -> impl Iterator<Item = Condition> {
        let written = self.leases_of_keys.iter().filter(|(key, _)| pending.contains_key(*key));
        written.map(|(key, lease)| Condition::lease_or_none(key, *lease))
    }

    /// These are true unless a lease of a key that was read has ended.
    pub(super) fn lease_conditions(&self) -> impl Iterator<Item = Condition> {
        self.leases.iter().map(|(lease, key)| Condition::lease(key, *lease))
    }
}

impl Scan {
    /// The part of the range up to the last visited key, unless there is none.
    fn into_range(self, view: &View) -> Result<Option<KeyRange>, engine::Error> {
        let visited = match self.keys.load(Ordering::Relaxed) {
            0 => return Ok(None),
            WHOLE_RANGE => return Ok(Some(self.range)),
            visited => visited,
        };
        let keys = view.stored().range(&self.range, view.revision()).heads_only();
        let mut keys = if self.side == Side::Back { keys.descending() } else { keys };
        for _ in 1..visited {
            keys.try_next()?;
        }
        Ok(Some(match keys.try_next()? {
            Some(last) => up_to(self.range, last.key, self.side),
            None => self.range,
        }))
    }
}

/// `None` if the key does not exist.
fn mod_revision(view: &View, key: &[u8]) -> Result<Option<Revision>> {
    Ok(view.head(key)?.map(|head| head.modified))
}

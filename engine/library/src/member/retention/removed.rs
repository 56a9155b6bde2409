//! Counts removed values as history. A deletion writes few bytes, and so may a put that replaces a large value. But the
//! old values stay on disk until that write is compacted.

use std::collections::BTreeMap;
use std::sync::Mutex;

use base::threads::lock;
use base::thresholds::crossed;
use engine::ChangeKind;

use super::oldest_revision;
use crate::Revision;
use crate::thresholds::{MAX_MISSES, MIN_REPLACED_BYTES};

/// What a deleted key counts besides its value.
#[derive(Clone, Copy)]
pub(super) struct KeyCost {
    copies: u64,
    overhead_bytes: u64,
}

impl KeyCost {
    /// The records of its put and of its deletion, and its entry in a leaf of the index, which is often half empty.
    pub(super) const ON_DISK: KeyCost = KeyCost { copies: 3, overhead_bytes: 112 };
    /// As the releases that stored no options have counted it.
    pub(super) const EARLIER: KeyCost = KeyCost { copies: 1, overhead_bytes: 16 };
}

/// The values that were removed since the last compaction.
pub(super) struct RemovedValues(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    /// The deletions are counted up to this revision.
    deletions_up_to: Revision,
    /// The same for puts.
    puts_up_to: Revision,
    /// The bytes of consecutive removals, which are compacted together, by their last revision.
    groups: BTreeMap<Revision, u64>,
}

impl RemovedValues {
    pub(super) fn new(opened_at: Revision) -> RemovedValues {
        RemovedValues(Mutex::new(Counts { puts_up_to: opened_at, ..Counts::default() }))
    }

    /// The first revision after which at most `keep` bytes were removed, unless that is the oldest one. It counts all
    /// deletions in the history, which include those of expired leases and of earlier runs.
    pub(super) fn find_target(
        &self,
        view: &engine::View,
        cost: KeyCost,
        keep: u64,
        max_group_bytes: u64,
    ) -> Result<Option<Revision>, engine::Error> {
        let mut counts = lock(&self.0);
        let oldest = oldest_revision(view);
        counts.groups.retain(|last_revision, _| *last_revision > oldest);

        // Count the deletions since the last call, each revision once.
        let mut counted = counts.deletions_up_to.max(oldest);
        let mut changes = view.changes(counted + 1);
        while let Some(change) = changes.try_next()? {
            if change.kind == ChangeKind::Delete && change.revision.main > counted {
                counted = change.revision.main;
                // A revision that exceeds `keep` is compacted whatever its size is.
                counts.add(
                    counted,
                    deleted_bytes(view, counted, cost, keep.saturating_add(1))?,
                    max_group_bytes,
                );
            }
        }
        counts.deletions_up_to = counted.max(view.revision());

        let mut total: u64 = counts.groups.values().sum();
        let mut target = None;
        while total > keep
            && let Some((last_revision, bytes)) = counts.groups.pop_first()
        {
            total -= bytes;
            target = Some(last_revision);
        }
        // Another thread may have counted a newer view.
        Ok(target.map(|target| target.min(view.revision())))
    }

    /// Looks for puts since the last call that have replaced far larger values, and returns the difference.
    pub(super) fn count_replaced(
        &self,
        view: &engine::View,
        max_group_bytes: u64,
    ) -> Result<u64, engine::Error> {
        let mut counts = lock(&self.0);
        if counts.puts_up_to >= view.revision() {
            return Ok(0);
        }
        let mut changes = view.changes(counts.puts_up_to.max(oldest_revision(view)) + 1);
        counts.puts_up_to = view.revision();
        let (mut total, mut misses) = (0, 0);
        while let Some(change) = changes.try_next()? {
            let is_cheap_put = change.kind == ChangeKind::Put && !change.is_blind();
            let replaced = if is_cheap_put { changes.previous_value_len(&change)? } else { None };
            let bytes = replaced.unwrap_or(0).saturating_sub(change.record.plain_len()?) as u64;
            if bytes < MIN_REPLACED_BYTES.get() {
                misses += 1;
                if misses == MAX_MISSES.get() {
                    crossed!(MAX_MISSES);
                    break;
                }
                continue;
            }
            crossed!(MIN_REPLACED_BYTES);
            misses = 0;
            total += bytes;
            counts.add(change.revision.main, bytes, max_group_bytes);
        }
        Ok(total)
    }
}

impl Counts {
    /// Small removals share a group of less than `max_group_bytes`, which keeps the groups few.
    fn add(&mut self, revision: Revision, mut bytes: u64, max_group_bytes: u64) {
        if let Some((&earlier, &earlier_bytes)) = self.groups.range(..revision).next_back()
            && earlier_bytes + bytes < max_group_bytes
        {
            self.groups.remove(&earlier);
            bytes += earlier_bytes;
        }
        *self.groups.entry(revision).or_default() += bytes;
    }
}

/// What the keys that a revision has deleted take on disk. It stops counting at `enough`.
pub(super) fn deleted_bytes(
    view: &engine::View,
    revision: Revision,
    cost: KeyCost,
    enough: u64,
) -> Result<u64, engine::Error> {
    let mut changes = view.changes(revision);
    let mut bytes = 0;
    while bytes < enough
        && let Some(change) = changes.try_next()?
        && change.revision.main == revision
    {
        if change.kind == ChangeKind::Delete
            && let Some(value_len) = changes.previous_value_len(&change)?
        {
            bytes += cost.copies * change.key.len() as u64 + value_len as u64 + cost.overhead_bytes;
        }
    }
    Ok(bytes)
}

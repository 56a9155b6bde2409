//! What keeps a compaction from falling behind the writes.
//!
//! When all requested compactions have ended, no extent is more than half dropped. So the extents have at most twice
//! the bytes of their remaining records. Until the next such moment they may grow by half, and at least by
//! [`MIN_GROWTH_BYTES`]. New keys do not count, because no compaction removes them.
//!
//! 1. Halfway there, or after as many new revisions as it covers, the compaction is *overdue*. Each step then gives it
//!    time in proportion to the new records.
//! 2. That may not be enough: it also waits for hashes, reads and checkpoints, and each new request restarts its
//!    repacking. So at the limit it is *behind*, and the owner stops the writes that add data. They continue as soon as
//!    the compaction has freed an extent, or has ended.
//! 3. A compaction can be slow or stuck for reasons that stopping writes does not cure. So the limit itself rises by
//!    [`MIN_RATE`] once it is near. A slower load is never stopped, and no stop lasts longer than half a second.
//! 4. The limit rises by at most the allowed growth once more. At this *hard limit*, writes stop for as long as the
//!    compaction needs to free an extent. Only the writes that are in flight come on top.

use std::time::{Duration, Instant};

use crate::mvcc::Store;
use crate::schema;

/// No compaction is overdue after fewer new revisions.
pub(super) const MIN_OVERDUE_REVISIONS: i64 = 100_000;

/// The extents may always grow by this much during a compaction.
const MIN_GROWTH_BYTES: u64 = 1 << 30;

/// The growth in bytes per second that is always allowed, also as a burst. A compaction without load is much faster.
const MIN_RATE: u64 = 4 << 20;
/// Writes that were accepted earlier may exceed the limit by more than this. The limit then follows them.
const MAX_EXCESS_BYTES: u64 = MIN_RATE / 2;

/// The time of an overdue compaction for each byte of new records. Applying a small put takes about as long.
/// Measured on one machine.
const NANOS_PER_BYTE: u64 = 10;
const MAX_BUDGET: Duration = Duration::from_millis(20);

/// How far a pending compaction is behind the writes.
#[derive(Debug)]
pub struct CompactionLag {
    /// [`MIN_GROWTH_BYTES`]. Tests lower this field and the next two.
    pub(super) min_growth_bytes: u64,
    /// How far the limit may rise in a small store.
    pub(super) min_rise_bytes: u64,
    pub(super) min_rate: u64,
    /// Whether the last step has stopped writes only for the compaction.
    pub stops_writes: bool,
    last_step: Instant,
    /// Set while a compaction is pending.
    limits: Option<Limits>,
    /// The bytes of all new records at the last step.
    appended_bytes: u64,
    /// The part of them that was added since the step before it.
    new_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Limits {
    /// The limits do not apply to a snapshot that is installed later.
    installs: u64,
    /// The state of the store when the limits were set.
    revision: i64,
    keys: u64,
    appended_bytes: u64,
    /// The compaction is overdue at this revision, or at these [`Limits::counted_bytes`].
    overdue_revision: i64,
    overdue_bytes: u64,
    /// The compaction is behind at these bytes. They rise up to the hard limit.
    max_bytes: u64,
    hard_max_bytes: u64,
}

impl Limits {
    /// The bytes of the extents, less those of an average stored revision for each key that was added since.
    fn counted_bytes(&self, store: &Store) -> u64 {
        let revisions = (store.revision() - self.revision).max(1).cast_unsigned();
        let revision_bytes = store.appended_bytes().saturating_sub(self.appended_bytes) / revisions;
        let new_keys = count_keys(store).saturating_sub(self.keys).min(revisions);
        // Compression shrinks the records of new keys like all others.
        let stored_share = 1.0 - store.saved_bytes() as f64 / store.data_bytes().max(1) as f64;
        let new_key_bytes = ((new_keys * revision_bytes) as f64 * stored_share) as u64;
        store.extent_bytes().saturating_sub(new_key_bytes)
    }

    /// Raises the limit by `rise` bytes, but keeps it near the counted `bytes`. It never falls.
    fn raise(&mut self, rise: u64, bytes: u64) {
        let lowest = bytes.saturating_sub(MAX_EXCESS_BYTES);
        let highest = bytes.saturating_add(MIN_RATE);
        let raised = self.max_bytes.saturating_add(rise).clamp(lowest, highest);
        self.max_bytes = self.max_bytes.max(raised).min(self.hard_max_bytes);
    }
}

fn count_keys(store: &Store) -> u64 {
    store.tree.bucket(schema::KEYS).root.count
}

impl CompactionLag {
    pub(super) fn new(now: Instant) -> CompactionLag {
        CompactionLag {
            min_growth_bytes: MIN_GROWTH_BYTES,
            min_rise_bytes: MIN_GROWTH_BYTES,
            min_rate: MIN_RATE,
            stops_writes: false,
            last_step: now,
            limits: None,
            appended_bytes: 0,
            new_bytes: 0,
        }
    }

    /// For a store whose files must follow its data: `bytes` take the place of `MIN_GROWTH_BYTES`.
    pub fn set_min_growth_bytes(&mut self, bytes: u64) {
        self.min_growth_bytes = bytes;
        self.min_rise_bytes = bytes;
    }

    /// Call it before the slices of each step.
    pub(super) fn observe(&mut self, store: &Store, now: Instant) {
        self.new_bytes = store.appended_bytes().saturating_sub(self.appended_bytes);
        self.appended_bytes = store.appended_bytes();
        let elapsed = now.saturating_duration_since(self.last_step);
        self.last_step = now;

        self.limits = self.limits(store);
        if self.limits.is_none() && store.compaction_pending() && !store.has_base() {
            self.limits = Some(self.new_limits(store));
        }
        if let Some(limits) = &mut self.limits {
            let rise = (elapsed.as_secs_f64() * self.min_rate as f64) as u64;
            let bytes = limits.counted_bytes(store);
            limits.raise(rise, bytes);
        }
    }

    /// Call it when a compaction has ended, because the next one may start before the next step.
    pub(super) fn reset(&mut self) {
        self.limits = None;
    }

    /// The limits, unless their compaction has ended or a snapshot has replaced their store.
    fn limits(&self, store: &Store) -> Option<Limits> {
        self.limits.filter(|limits| limits.installs == store.installs() && store.compaction_pending())
    }

    fn new_limits(&self, store: &Store) -> Limits {
        let bytes = store.extent_bytes();
        let growth = (bytes / 2).max(self.min_growth_bytes);
        let max_bytes = bytes.saturating_add(growth);
        let max_rise = (bytes / 2).max(self.min_rise_bytes);
        let overdue_after = store.revisions_to_compact().max(MIN_OVERDUE_REVISIONS);
        Limits {
            installs: store.installs(),
            revision: store.revision(),
            keys: count_keys(store),
            appended_bytes: store.appended_bytes(),
            overdue_revision: store.revision().saturating_add(overdue_after),
            overdue_bytes: bytes.saturating_add(growth / 2),
            max_bytes,
            hard_max_bytes: max_bytes.saturating_add(max_rise),
        }
    }

    /// Whether history grows faster than compaction removes it. Compaction then gets more time than its share.
    pub fn is_overdue(&self, store: &Store) -> bool {
        let Some(limits) = self.limits(store) else { return false };
        store.revision() >= limits.overdue_revision || limits.counted_bytes(store) >= limits.overdue_bytes
    }

    /// Whether writes that add data must wait for the compaction.
    pub fn is_behind(&self, store: &Store) -> bool {
        self.has_reached(store, |limits| limits.max_bytes)
    }

    /// Whether they may have to wait for more than half a second.
    pub fn is_at_hard_limit(&self, store: &Store) -> bool {
        self.has_reached(store, |limits| limits.hard_max_bytes)
    }

    fn has_reached(&self, store: &Store, limit: fn(&Limits) -> u64) -> bool {
        let Some(limits) = self.limits(store) else { return false };
        // A full disk has its own rules for writes.
        limits.counted_bytes(store) >= limit(&limits) && store.tree.disk_state().can_grow()
    }

    /// The time that this step may give to an overdue compaction.
    pub(super) fn budget(&self) -> Duration {
        Duration::from_nanos(self.new_bytes.saturating_mul(NANOS_PER_BYTE)).min(MAX_BUDGET)
    }
}

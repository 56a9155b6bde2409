//! When the library stores the exact deadline of each lease, so that it never has to scan the leases.
//!
//! A lease is either *waiting* for a checkpoint, or *stored*. It waits from its grant, and again from a renewal. A
//! stored lease needs no further checkpoint of its own: the readings of the lease clock make it age (`exact.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::checkpoint::max_drift_seconds;

#[derive(Debug)]
pub(super) struct CheckpointSchedule {
    /// The times are whole seconds after this one, so that the leases of one second share an entry of the log.
    origin: Instant,
    /// The time of each waiting lease.
    waiting: BTreeMap<i64, u32>,
    /// The same, by time.
    queue: BTreeSet<(u32, i64)>,
    /// The number of stored leases for each maximum drift in seconds.
    stored_by_drift: BTreeMap<i64, usize>,
}

impl CheckpointSchedule {
    pub(super) fn new(origin: Instant) -> CheckpointSchedule {
        CheckpointSchedule {
            origin,
            waiting: BTreeMap::new(),
            queue: BTreeSet::new(),
            stored_by_drift: BTreeMap::new(),
        }
    }

    pub(super) fn is_waiting(&self, id: i64) -> bool {
        self.waiting.contains_key(&id)
    }

    pub(super) fn waiting(&self) -> Vec<i64> {
        self.waiting.keys().copied().collect()
    }

    /// Adds a waiting lease, or changes its time. The time is rounded down.
    pub(super) fn wait_until(&mut self, id: i64, at: Instant) {
        let second = at.saturating_duration_since(self.origin).as_secs();
        let second = u32::try_from(second).unwrap_or(u32::MAX);
        if let Some(old) = self.waiting.insert(id, second) {
            self.queue.remove(&(old, id));
        }
        self.queue.insert((second, id));
    }

    pub(super) fn add_stored(&mut self, ttl: i64) {
        *self.stored_by_drift.entry(max_drift_seconds(ttl)).or_default() += 1;
    }

    /// Removes a lease that is waiting or stored.
    pub(super) fn remove(&mut self, id: i64, ttl: i64) {
        if let Some(second) = self.waiting.remove(&id) {
            self.queue.remove(&(second, id));
            return;
        }
        let drift = max_drift_seconds(ttl);
        let count = self.stored_by_drift.get_mut(&drift).expect("a lease that does not wait is stored");
        *count -= 1;
        if *count == 0 {
            self.stored_by_drift.remove(&drift);
        }
    }

    /// The time and the id of the first waiting lease.
    pub(super) fn first(&self) -> Option<(Instant, i64)> {
        let &(second, id) = self.queue.first()?;
        Some((self.origin + Duration::from_secs(second.into()), id))
    }

    /// The time between two readings of the lease clock. `None` if no lease is stored.
    pub(super) fn reading_interval(&self) -> Option<Duration> {
        let (drift, _) = self.stored_by_drift.first_key_value()?;
        Some(Duration::from_secs(drift.unsigned_abs()))
    }
}

//! The exact deadlines that the library stores, in fields that etcd and earlier releases ignore, and when it does.
//!
//! The *lease clock* of a store counts the time for which its leases have aged. A lease checkpoint of the library has a
//! reading of that clock, and each lease's deadline on it. So one later reading updates the remaining time of all
//! leases. `member/leases/clock.rs` decides whether a stored reading can be trusted.
//!
//! A deadline is stored only together with a remaining TTL, and the next checkpoint of its lease replaces both. Every
//! release clears the remaining TTL before it acknowledges a renewal, so no deadline outlives a renewal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::leasepb;
use engine::{Contents, SystemBucket};
use prost::Message as _;

use super::checkpoint::max_drift_seconds;

/// The key of the last `ClockReading` in the bucket `meta`.
pub const CLOCK_KEY: &[u8] = b"lease_clock";

/// The lease clock, the wall clock and the boot clock at one moment. 0.5.0 has only the first four fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// Identifies the lease clock: the term in which it was started. It is never 0.
    pub clock_id: u64,
    pub elapsed_micros: u64,
    /// The latest of the wall times, since the Unix epoch.
    pub wall_micros: u64,
    /// The term of the entry. Apply sets it.
    pub term: u64,
    /// Identifies the boot clock. It is 0 if that is unknown.
    pub boot_id: u64,
    pub boot_micros: u64,
    /// See `member/leases/wall_times.rs`.
    pub exact_wall_micros: Vec<u64>,
    pub min_wall_micros: Vec<u64>,
    /// The lease clock continues after this reading: the store is open, or its leases age while it is closed.
    pub is_running: bool,
}

api::message!(ClockReading {
    1 => clock_id: uint64,
    2 => elapsed_micros: uint64,
    3 => wall_micros: uint64,
    4 => term: uint64,
    5 => boot_id: uint64,
    6 => boot_micros: uint64,
    7 => exact_wall_micros: packed uint64,
    8 => min_wall_micros: packed uint64,
    9 => is_running: bool,
});

/// Further fields of a `LeaseCheckpointRequest`.
#[derive(Clone, Debug, Default)]
pub struct ExactTimes {
    pub reading: Option<ClockReading>,
    /// One for each checkpoint of the request, on the lease clock.
    pub deadlines_micros: Vec<u64>,
}

api::message!(ExactTimes { 20001 => reading: optional message, 20002 => deadlines_micros: packed uint64 });

/// Further fields of a lease's record. A record without them has the clock id 0.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExactDeadline {
    pub clock_id: u64,
    pub micros: u64,
}

api::message!(ExactDeadline { 20001 => clock_id: uint64, 20002 => micros: uint64 });

impl ExactTimes {
    /// The deadline of the request's checkpoint at `index`.
    pub fn deadline(&self, index: usize) -> Option<ExactDeadline> {
        let clock_id = self.reading.as_ref()?.clock_id;
        let micros = *self.deadlines_micros.get(index)?;
        Some(ExactDeadline { clock_id, micros })
    }
}

impl ClockReading {
    /// The last one that was applied.
    pub fn stored(contents: Contents<'_>) -> Result<Option<ClockReading>, engine::Error> {
        let stored = contents.system_get(SystemBucket::Meta, CLOCK_KEY)?;
        let reading = stored.and_then(|stored| ClockReading::decode(stored).ok());
        Ok(reading.filter(|reading| reading.clock_id != 0))
    }

    /// The time from this reading until a deadline on its clock.
    pub fn time_until(&self, deadline_micros: u64) -> Duration {
        Duration::from_micros(deadline_micros.saturating_sub(self.elapsed_micros))
    }
}

impl ExactDeadline {
    /// The deadline in a lease's record, if it has one on this clock.
    pub fn micros_in(record: &[u8], clock_id: u64) -> Option<u64> {
        let deadline = ExactDeadline::decode(record).ok()?;
        (deadline.clock_id == clock_id).then_some(deadline.micros)
    }

    /// The record of a lease with this deadline.
    pub fn record_of(self, lease: leasepb::Lease) -> Vec<u8> {
        // Two encoded messages in a row are one message with the fields of both.
        let mut record = lease.encode_to_vec();
        self.encode_raw(&mut record);
        record
    }
}

/// When the library stores the exact deadline of each lease, so that it never has to scan the leases.
///
/// A lease is either *waiting* for a checkpoint, or *stored*. It waits from its grant, and again from a renewal. A
/// stored lease needs no further checkpoint of its own: the readings of the lease clock make it age (`exact.rs`).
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

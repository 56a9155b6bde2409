//! The exact deadlines that the library stores, in fields that etcd and earlier releases skip.
//!
//! The *lease clock* of a store counts the time for which its leases have aged. A lease checkpoint of the library has a
//! reading of that clock, and each lease's deadline on it. So one later reading updates the remaining time of all
//! leases. `local/leases/clock.rs` decides whether a stored reading can be trusted.
//!
//! A deadline is stored only together with a remaining TTL, and the next checkpoint of its lease replaces both. Every
//! release clears the remaining TTL before it acknowledges a renewal, so no deadline outlives a renewal.

/// The key of the last [`ClockReading`] in the bucket `meta`.
pub(crate) const CLOCK_KEY: &[u8] = b"lease_clock";

/// The lease clock and the wall clock at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClockReading {
    /// Identifies the lease clock: the term in which it was started. It is never 0.
    pub(crate) clock_id: u64,
    pub(crate) elapsed_micros: u64,
    /// Since the Unix epoch.
    pub(crate) wall_micros: u64,
    /// The term of the entry. Apply sets it.
    pub(crate) term: u64,
}

api::message!(ClockReading {
    1 => clock_id: uint64,
    2 => elapsed_micros: uint64,
    3 => wall_micros: uint64,
    4 => term: uint64,
});

/// Further fields of a `LeaseCheckpointRequest`.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExactTimes {
    pub(crate) reading: Option<ClockReading>,
    /// One for each checkpoint of the request, on the lease clock.
    pub(crate) deadlines_micros: Vec<u64>,
}

api::message!(ExactTimes { 20001 => reading: optional message, 20002 => deadlines_micros: packed uint64 });

/// Further fields of a lease's record. A record without them has the clock id 0.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExactDeadline {
    pub(crate) clock_id: u64,
    pub(crate) micros: u64,
}

api::message!(ExactDeadline { 20001 => clock_id: uint64, 20002 => micros: uint64 });

impl ExactTimes {
    /// The deadline of the request's checkpoint at `index`.
    pub(crate) fn deadline(&self, index: usize) -> Option<ExactDeadline> {
        let clock_id = self.reading?.clock_id;
        let micros = *self.deadlines_micros.get(index)?;
        Some(ExactDeadline { clock_id, micros })
    }
}

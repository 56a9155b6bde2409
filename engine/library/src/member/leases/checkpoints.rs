//! Stores the deadlines of leases and the readings of their clock, so that the next opening continues from them.
//!
//! A lease gets its exact deadline when its checkpoint is due (`lease/exact.rs`), or when the member closes. A crash
//! before that gives it its full TTL again. A key lease gets it with its grant instead. So does every lease, and
//! again with each renewal, if leases age while the member is closed, or if other processes read it.

use std::time::Instant;

use api::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest};
use base::threads::lock;
use entries::SpaceEffect;
use prost::Message as _;
use state::kv::Operation;
use state::lease::{ClockReading, ExactCheckpoint, ExactTimes};

use super::{LeaseClock, Leases, MAX_CHECKPOINTS};
use crate::member::request::{Origin, Request};
use crate::member::{Error, Pending};

impl Leases {
    /// Writes the first entry of an opening that has found exact deadlines. That also commits the replayed entries.
    pub(in crate::member) fn continue_clock(&self) -> Result<(), Error> {
        unless_full(self.store_clock(Origin::Task))?;
        self.proposals.sync()
    }

    /// Stores the deadlines of any number of leases. It must not run on `graven-store`.
    pub(super) fn store_deadlines(&self, ids: &[i64]) -> Result<(), Error> {
        let shared = &self.proposals.shared;
        let store = |ids| {
            // The store's thread runs maintenance and takes the lock of the checkpoints, so this wait comes first.
            shared.wait_until(|_| shared.has_memory(SpaceEffect::Needs))?;
            self.store_in_one_entry(ids, Origin::Task)
        };
        unless_full(ids.chunks(MAX_CHECKPOINTS).try_for_each(store))
    }

    /// When [`Leases::checkpoint`] is due after its call at `last`. A jump of the wall clock makes it due at once,
    /// because an opening after a power cut would count the jump as time that has passed.
    pub(in crate::member) fn next_checkpoint(&self, last: Instant) -> Option<Instant> {
        let scheduled = self.lessor.next_checkpoint(last)?;
        let has_jumped = self.ages_while_closed && self.clock.has_jumped(&self.lessor);
        Some(if has_jumped { last } else { scheduled })
    }

    /// Writes one entry with a reading of the clock, and with as many of the checkpoints that are due as fit.
    pub(in crate::member) fn checkpoint(&self) -> Result<(), Error> {
        let ids = self.lessor.due_checkpoints(MAX_CHECKPOINTS);
        self.store_in_one_entry(&ids, Origin::Task)
    }

    /// Stores a last reading of the clock, and the deadlines that are not stored yet.
    pub(in crate::member) fn checkpoint_before_close(&self) -> Result<(), Error> {
        if self.lessor.count() == 0 {
            return Ok(());
        }
        let ids = self.lessor.without_exact_deadline();
        let mut entries = ids.chunks(MAX_CHECKPOINTS);
        let stored = entries.try_for_each(|ids| self.store_in_one_entry(ids, Origin::Close));
        if ids.is_empty() || stored.is_err() {
            self.store_clock(Origin::Close)?;
        }
        stored
    }

    /// Stores the deadline of a lease that was just renewed.
    pub(super) fn store_renewal(&self, id: i64) -> Result<(), Error> {
        let checkpointing = lock(&self.checkpointing);
        let checkpoints = self.lessor.begin_exact_checkpoints(&[id]);
        let pending = self.submit_exact(&checkpoints, SpaceEffect::Frees, Origin::Task);
        // The entry has its place in the log, so the next renewals may share its sync.
        drop(checkpointing);

        let stored = pending.and_then(Pending::wait);
        self.lessor.end_checkpoints(&[id]);
        stored.map(drop)
    }

    /// Removes the remaining TTL and the deadline of a lease that was just renewed.
    pub(super) fn clear_checkpoint(&self, id: i64) -> Result<(), Error> {
        let _checkpointing = lock(&self.checkpointing);
        let checkpoints = vec![LeaseCheckpoint { id, remaining_ttl: 0 }];
        let body = LeaseCheckpointRequest { checkpoints }.encode_to_vec();
        let request = Request::encoded(Operation::LeaseCheckpoint, &body).with_origin(Origin::Task);
        self.proposals.propose(request).map(drop)
    }

    /// Queues checkpoints with a reading of the clock. Only renewals and readings may use the reserve of a full disk.
    pub(super) fn submit_exact(
        &self,
        exact: &[ExactCheckpoint],
        space_effect: SpaceEffect,
        origin: Origin,
    ) -> Result<Pending<'_>, Error> {
        let is_running = origin != Origin::Close || self.ages_while_closed;
        let reading = ClockReading { is_running, ..self.clock.record(&self.lessor) };
        let body = &encode_checkpoints(exact, reading, &self.clock);
        let request =
            Request::encoded(Operation::LeaseCheckpoint, body).with_effect(space_effect).with_origin(origin);
        self.proposals.submit(request)
    }

    fn store_clock(&self, origin: Origin) -> Result<(), Error> {
        self.submit_exact(&[], SpaceEffect::Frees, origin)?.wait().map(drop)
    }

    fn store_in_one_entry(&self, ids: &[i64], origin: Origin) -> Result<(), Error> {
        let _checkpointing = lock(&self.checkpointing);
        let checkpoints = self.lessor.begin_exact_checkpoints(ids);
        let stored = self.submit_exact(&checkpoints, SpaceEffect::Needs, origin).and_then(Pending::wait);
        self.lessor.end_checkpoints(ids);
        stored.map(drop)
    }
}

/// The body of an entry with these checkpoints.
pub(in crate::member) fn encode_checkpoints(
    exact: &[ExactCheckpoint],
    reading: ClockReading,
    clock: &LeaseClock,
) -> Vec<u8> {
    let mut request = LeaseCheckpointRequest::default();
    let mut times = ExactTimes { reading: Some(reading), deadlines_micros: Vec::new() };
    for &ExactCheckpoint { id, remaining_ttl, deadline } in exact {
        request.checkpoints.push(LeaseCheckpoint { id, remaining_ttl });
        times.deadlines_micros.push(clock.deadline_at(deadline).micros);
    }
    // Two encoded messages in a row are one message with the fields of both.
    [request.encode_to_vec(), times.encode_to_vec()].concat()
}

/// A store must open on a full disk. Its leases then keep their older times, which are never too short.
fn unless_full(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(Error::NoSpace { .. }) => Ok(()),
        result => result,
    }
}

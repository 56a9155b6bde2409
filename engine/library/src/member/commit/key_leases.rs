//! Grants a key lease for each put with a TTL, and ends it when it has no key. `lease/mod.rs` has their ids.
//!
//! | the put's route | its lease |
//! |---|---|
//! | the log | a grant and a checkpoint with its deadline, as ordinary entries ahead of the put's entry |
//! | exclusive | its record is a part of the same write, and the lessor learns of it at the commit |
//!
//! The engine reports each key lease that loses a key. A later round revokes it if it is empty, together with the
//! requests of that round. Callers cannot use it meanwhile ([`Expired::is_live`]). If a crash comes first, or between a
//! grant and its put, the next opening finds the empty lease.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::leasepb;
use engine::{Contents, SystemBucket};
use entries::SpaceEffect;
use prost::Message as _;
use state::kv::{Header, Operation, RequestIds};
use state::lease::{CLOCK_KEY, ClockReading, ExactCheckpoint, Grant, lease_exists, provisional_ttl};

use super::Committer;
use crate::member::leases::{
    LeaseClock, LeaseIds, MAX_CHECKPOINTS, MAX_WAKE_DELAY, Resumed, encode_checkpoints,
};
use crate::member::request::{NewEntry, Request};
use crate::member::ticket::Ticket;
use crate::member::{Error, Expired};

/// A round examines this many leases, and one more for each that it has granted. That takes a few milliseconds.
const LEASES_PER_ROUND: usize = 1000;

/// Puts can be faster than the paced expiry. Once that is this far behind, each also revokes two expired leases.
const MAX_EXPIRY_DELAY: Duration = Duration::from_secs(1);
const EXPIRED_PER_GRANT: usize = 2;

/// The committer's state for key leases, and for its own entries.
pub(in crate::member) struct KeyLeases {
    clock: Arc<LeaseClock>,
    ids: Arc<LeaseIds>,
    request_ids: RequestIds,
    user: Header<'static>,
    maybe_empty: BTreeSet<i64>,
    /// How many leases this round has granted through the log.
    granted: usize,
    /// The leases of the open exclusive write.
    exclusive: Vec<ExactCheckpoint>,
}

impl KeyLeases {
    pub(in crate::member) fn new(
        resumed: &mut Resumed,
        request_ids: RequestIds,
        user: Header<'static>,
    ) -> KeyLeases {
        KeyLeases {
            clock: Arc::clone(&resumed.clock),
            ids: Arc::clone(&resumed.ids),
            request_ids,
            user,
            maybe_empty: BTreeSet::from_iter(mem::take(&mut resumed.maybe_empty)),
            granted: 0,
            exclusive: Vec::new(),
        }
    }

    pub(super) fn next_header(&self) -> Header<'static> {
        Header { id: self.request_ids.next(), ..self.user }
    }
}

/// Grants.
impl Committer {
    /// Whether callers may still use the existing leases of the entry's puts.
    pub(super) fn has_live_leases(&mut self, entry: &NewEntry, expired: &Expired) -> Result<bool, Error> {
        let mut checked = 0;
        for lease in entry.spans.iter().map(|span| span.lease()) {
            if lease == 0 || lease == checked || provisional_ttl(lease).is_some() {
                continue;
            }
            self.apply_group()?;
            if !self.read(|contents| expired.is_live(contents, lease))? {
                return Ok(false);
            }
            checked = lease;
        }
        Ok(true)
    }

    /// Adds the entries that grant the entry's provisional leases, and puts their ids in their place. Returns the
    /// refusal, if any.
    pub(super) fn grant_key_leases(&mut self, entry: &mut NewEntry) -> Result<Option<Error>, Error> {
        let ttls = entry.spans.iter().filter_map(|span| provisional_ttl(span.lease()));
        let leases: Vec<_> = ttls.map(|ttl| self.new_key_lease(ttl)).collect();
        if leases.is_empty() {
            return Ok(None);
        }
        self.key_leases.granted += leases.len();
        if let Some(refusal) = self.add_grants_before(entry, &leases)? {
            self.key_leases.maybe_empty.extend(leases.iter().map(|lease| lease.id));
            return Ok(Some(refusal));
        }
        self.shared.timer.set_within(MAX_WAKE_DELAY);

        let mut data = Vec::from(mem::take(&mut entry.data));
        let provisional = entry.spans.iter_mut().filter(|span| provisional_ttl(span.lease()).is_some());
        for (span, lease) in provisional.zip(&leases) {
            span.replace_lease(&mut data, lease.id);
        }
        entry.data = data.into();
        Ok(None)
    }

    /// Also returns a refusal if the log has no room for the entry afterward.
    fn add_grants_before(
        &mut self,
        entry: &NewEntry,
        leases: &[ExactCheckpoint],
    ) -> Result<Option<Error>, Error> {
        for leases in leases.chunks(MAX_CHECKPOINTS) {
            if let Some(refusal) = self.add_grants(leases)? {
                return Ok(Some(refusal));
            }
        }
        self.make_room_in_group(entry)?;
        let has_room = self.find_room_in_log(entry)?;
        Ok((!has_room).then(|| self.log.rejection(&self.shared.paths.log)))
    }

    fn add_grants(&mut self, leases: &[ExactCheckpoint]) -> Result<Option<Error>, Error> {
        for &ExactCheckpoint { id, remaining_ttl: ttl, .. } in leases {
            let body = Grant { ttl, id, is_final: true }.encode_to_vec();
            let request = Request::encoded(Operation::LeaseGrant, &body);
            if let Some(refusal) = self.add_own_entry(request, Ticket::none())? {
                return Ok(Some(refusal));
            }
        }
        let clock = &self.key_leases.clock;
        let body = encode_checkpoints(leases, clock.record(self.machine.state().lessor()), clock);
        let request = Request::encoded(Operation::LeaseCheckpoint, &body);
        self.add_own_entry(request.with_effect(SpaceEffect::Needs), Ticket::none())
    }

    fn new_key_lease(&self, ttl_seconds: i64) -> ExactCheckpoint {
        let lessor = self.machine.state().lessor();
        let ttl = ttl_seconds.max(lessor.min_ttl());
        let deadline = lessor.now() + Duration::from_secs(ttl.unsigned_abs());
        ExactCheckpoint { id: self.key_leases.ids.next_for_key(), remaining_ttl: ttl, deadline }
    }

    /// Adds a lease to the open exclusive write, and returns its id.
    pub(super) fn grant_exclusive_lease(&mut self, ttl_seconds: i64) -> Result<i64, Error> {
        let lease = self.new_key_lease(ttl_seconds);
        let ExactCheckpoint { id, remaining_ttl, deadline } = lease;
        let record = leasepb::Lease { id, ttl: remaining_ttl, remaining_ttl };
        let record = self.key_leases.clock.deadline_at(deadline).record_of(record);
        self.with_store(|store| store.system_put(SystemBucket::Lease, &id.to_be_bytes(), &record))?;
        self.key_leases.exclusive.push(lease);
        Ok(id)
    }

    /// Adds the reading of the clock that the deadlines of the open exclusive write need.
    pub(super) fn store_exclusive_reading(&mut self) -> Result<(), Error> {
        if self.key_leases.exclusive.is_empty() {
            return Ok(());
        }
        let reading = self.key_leases.clock.record(self.machine.state().lessor());
        let reading = ClockReading { term: self.log.term(), ..reading }.encode_to_vec();
        self.with_store(|store| store.system_put(SystemBucket::Meta, CLOCK_KEY, &reading))
    }

    /// Call it once the exclusive write is durable.
    pub(super) fn start_exclusive_leases(&mut self) {
        let lessor = self.machine.state().lessor();
        for ExactCheckpoint { id, remaining_ttl, deadline } in mem::take(&mut self.key_leases.exclusive) {
            lessor.granted(id, remaining_ttl);
            lessor.checkpointed(id, remaining_ttl);
            lessor.shorten(id, deadline);
        }
        self.shared.timer.set_within(MAX_WAKE_DELAY);
    }

    pub(super) fn discard_exclusive_leases(&mut self) {
        self.key_leases.exclusive = Vec::new();
    }
}

/// Revocations.
impl Committer {
    /// Adds revocations after the requests of a round. A few empty leases get no sync of their own while callers write.
    #[inline]
    pub(super) fn end_unneeded_leases(&mut self, now: Instant) -> Result<(), Error> {
        if self.key_leases.granted == 0 && self.key_leases.maybe_empty.is_empty() {
            return Ok(());
        }
        let granted = mem::take(&mut self.key_leases.granted);
        let lessor = self.machine.state().lessor();
        if granted > 0 && lessor.is_behind(MAX_EXPIRY_DELAY) {
            for id in lessor.take_expired(EXPIRED_PER_GRANT * granted) {
                self.add_revocation(id, self.expiry_ticket())?;
            }
        }

        let is_due = self.group.entry_bytes() > 0
            || self.key_leases.maybe_empty.len() >= LEASES_PER_ROUND
            || now >= self.last_request + self.tick;
        if is_due && self.shared.has_memory(SpaceEffect::Frees) {
            self.end_empty_leases(LEASES_PER_ROUND + granted)?;
        }
        Ok(())
    }

    /// Call it at the end of a round.
    #[inline]
    pub(super) fn time_to_unneeded_leases(&mut self) -> Option<Duration> {
        self.take_detached_leases();
        let leases = self.key_leases.maybe_empty.len();
        let is_due = leases >= LEASES_PER_ROUND && self.shared.has_memory(SpaceEffect::Frees);
        (leases > 0).then_some(if is_due { Duration::ZERO } else { self.tick })
    }

    /// For closing.
    pub(super) fn end_all_empty_leases(&mut self) -> Result<(), Error> {
        self.take_detached_leases();
        while !self.key_leases.maybe_empty.is_empty() {
            self.end_empty_leases(LEASES_PER_ROUND)?;
            self.commit_own_entries()?;
        }
        Ok(())
    }

    #[inline]
    fn take_detached_leases(&mut self) {
        for id in self.machine.state_mut().store_mut().take_detached_leases() {
            self.key_leases.maybe_empty.insert(id);
        }
    }

    /// Examines at most `limit` leases. All earlier entries are applied first, so this never deletes a key.
    fn end_empty_leases(&mut self, limit: usize) -> Result<(), Error> {
        if !self.key_leases.maybe_empty.is_empty() {
            self.apply_group()?;
        }
        for _ in 0..limit {
            let Some(id) = self.key_leases.maybe_empty.pop_first() else { break };
            if self.read(|contents| is_empty(contents, id))? {
                self.add_revocation(id, Ticket::none())?;
            }
        }
        Ok(())
    }
}

/// Whether the lease exists, and has no key.
fn is_empty(contents: Contents<'_>, id: i64) -> Result<bool, engine::Error> {
    Ok(lease_exists(contents, id)? && contents.count_lease_keys(id)? == 0)
}

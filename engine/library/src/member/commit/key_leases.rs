//! Grants a key lease for each TTL of a write, and stores the lease clock. `lease/key_leases.rs` has the ids of those leases.
//!
//! | the write's route | its leases |
//! |---|---|
//! | the log | a grant each, as ordinary entries ahead of the write's entry |
//! | exclusive | their records are a part of the same write |
//!
//! A deadline is stored only after a reading of the clock, from which the next opening continues. A later reading
//! matters only if the wall clock is wrong after a restart of the machine: the time between the two is then lost.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use entries::SpaceEffect;
use prost::Message as _;
use state::kv::{Header, Operation, RequestIds};
use state::lease::{CheckpointTimes, ClockReading, StoredLease, micros, provisional_ttl};
use state::library_records::LibraryRecord;

use super::Committer;
use super::expired_keys::Expiry;
use crate::member::leases::{Deadlines, encode_deadlines, encode_grant};
use crate::member::request::{NewEntry, Request};
use crate::member::ticket::Ticket;
use crate::member::{Error, Expired};

/// The maximum number of deadlines in one entry, as for etcd's checkpoints.
const DEADLINES_PER_ENTRY: usize = 1000;

/// The age of the stored reading at which a new deadline, or one that has passed, gets another.
pub(super) const RECENT_READING: Duration = Duration::from_millis(100);
/// The same for a store in which nothing happens to the leases.
pub(super) const OLDEST_READING: Duration = Duration::from_secs(300);

/// The committer's state for leases, and for its own entries.
pub(in crate::member) struct KeyLeases {
    pub(super) deadlines: Arc<Deadlines>,
    request_ids: RequestIds,
    user: Header<'static>,
    /// The last reading that was stored.
    pub(super) reading: ClockReading,
    /// The leases of the open exclusive write, by their TTL.
    pub(super) exclusive: BTreeMap<Duration, i64>,
    /// The leases that have lost a key.
    pub(super) maybe_empty: BTreeSet<i64>,
    pub(super) expiry: Expiry,
}

impl KeyLeases {
    pub(in crate::member) fn new(
        deadlines: Arc<Deadlines>,
        request_ids: RequestIds,
        user: Header<'static>,
        tick: Duration,
    ) -> KeyLeases {
        KeyLeases {
            deadlines,
            request_ids,
            user,
            reading: ClockReading::default(),
            exclusive: BTreeMap::new(),
            maybe_empty: BTreeSet::new(),
            expiry: Expiry::new(Instant::now(), tick),
        }
    }

    pub(super) fn next_header(&self) -> Header<'static> {
        Header { id: self.request_ids.next(), ..self.user }
    }

    fn read_clock(&self) -> ClockReading {
        let has_all_deadlines = self.deadlines.now().unindexed().is_empty();
        ClockReading { has_all_deadlines, ..self.deadlines.clock.read() }
    }
}

/// The clock.
impl Committer {
    /// The last step of opening. It stores a clock that has not just run on, and the deadlines that the index lacks. It
    /// stops at the first refusal, and deletes no key.
    pub(in crate::member) fn continue_leases(&mut self) -> Result<(), Error> {
        self.key_leases.reading = self.read(ClockReading::stored)?.unwrap_or_default();
        let deadlines = Arc::clone(&self.key_leases.deadlines);
        if deadlines.first_micros().is_none() || self.store_clock(Duration::MAX)?.is_some() {
            return Ok(());
        }
        let now = deadlines.now();
        for part in now.unindexed().chunks(DEADLINES_PER_ENTRY) {
            let mut leases = Vec::new();
            for due in part {
                let lease = self.read(|contents| StoredLease::read(contents, due.id()))?;
                leases.extend(lease.map(|lease| lease.until(due.deadline_micros)));
            }
            let body = encode_deadlines(&leases);
            let request = Request::encoded(Operation::LeaseCheckpoint, &body).with_effect(SpaceEffect::Needs);
            if self.add_own_entry(request, Ticket::none())?.is_some() {
                break;
            }
            self.commit_own_entries()?;
        }
        self.commit_partial_group()?;
        self.read(|contents| deadlines.update_first(contents))?;
        self.store_clock(Duration::MAX)?;
        self.commit_partial_group()
    }

    /// Adds a reading of the clock, unless the stored one says the same and is younger than `max_age`. Returns the
    /// refusal, if any.
    pub(super) fn store_clock(&mut self, max_age: Duration) -> Result<Option<Error>, Error> {
        let reading = self.key_leases.read_clock();
        if reading.follows_from(&self.key_leases.reading, max_age) {
            return Ok(None);
        }
        let body =
            CheckpointTimes { reading: Some(reading.clone()), ..CheckpointTimes::default() }.encode_to_vec();
        let request = Request::encoded(Operation::LeaseCheckpoint, &body).with_effect(SpaceEffect::Frees);
        let refusal = self.add_own_entry(request, Ticket::none())?;
        if refusal.is_none() {
            self.key_leases.reading = reading;
        }
        Ok(refusal)
    }

    /// Prepares for a caller's grant or renewal. Returns its refusal, if any.
    pub(super) fn prepare_deadline(&mut self, entry: &NewEntry) -> Result<Option<Error>, Error> {
        match entry.operation {
            // The end of the round finds the first deadline.
            Operation::LeaseGrant => self.key_leases.deadlines.expect(0),
            Operation::LeaseCheckpoint if LibraryRecord::of_entry(&entry.data).is_none() => {}
            _ => return Ok(None),
        }
        let refusal = self.store_clock(RECENT_READING)?;
        self.make_room_in_group(entry)?;
        Ok(refusal)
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
        let mut leases = BTreeMap::new();
        for ttl in entry.spans.iter().filter_map(|span| provisional_ttl(span.lease())) {
            leases.entry(ttl).or_insert_with(|| self.key_leases.deadlines.ids.next_for_key());
        }
        if leases.is_empty() {
            return Ok(None);
        }
        if let Some(refusal) = self.add_grants_before(entry, &leases)? {
            self.key_leases.maybe_empty.extend(leases.values());
            return Ok(Some(refusal));
        }

        let mut data = Vec::from(mem::take(&mut entry.data));
        for span in &mut entry.spans {
            if let Some(ttl) = provisional_ttl(span.lease()) {
                span.replace_lease(&mut data, leases[&ttl]);
            }
        }
        entry.data = data.into();
        Ok(None)
    }

    /// Also returns a refusal if the log has no room for the entry afterward.
    fn add_grants_before(
        &mut self,
        entry: &NewEntry,
        leases: &BTreeMap<Duration, i64>,
    ) -> Result<Option<Error>, Error> {
        if let Some(refusal) = self.store_clock(RECENT_READING)? {
            return Ok(Some(refusal));
        }
        let now = self.key_leases.deadlines.clock.now_micros();
        for (&ttl, &id) in leases {
            let body = encode_grant(&self.new_key_lease(id, ttl, now));
            let request = Request::encoded(Operation::LeaseGrant, &body);
            if let Some(refusal) = self.add_own_entry(request, Ticket::none())? {
                return Ok(Some(refusal));
            }
        }
        self.make_room_in_group(entry)?;
        let has_room = self.find_room_in_log(entry)?;
        Ok((!has_room).then(|| self.log_rejection()))
    }

    fn new_key_lease(&mut self, id: i64, ttl: Duration, now_micros: u64) -> StoredLease {
        let lease = StoredLease::new(id, ttl, now_micros + micros(ttl));
        self.key_leases.deadlines.expect(lease.deadline_micros);
        self.key_leases.expiry.granted += 1;
        lease
    }

    /// The id of the open exclusive write's lease with this TTL. The commit stores that lease.
    pub(super) fn exclusive_lease(&mut self, ttl: Duration) -> i64 {
        let KeyLeases { exclusive, deadlines, .. } = &mut self.key_leases;
        *exclusive.entry(ttl).or_insert_with(|| deadlines.ids.next_for_key())
    }

    /// Adds the leases of the open exclusive write to it, with a reading of the clock. Their TTLs begin here.
    pub(super) fn store_exclusive_leases(&mut self) -> Result<(), Error> {
        if self.key_leases.exclusive.is_empty() {
            return Ok(());
        }
        let reading = self.key_leases.read_clock();
        self.with_store(|store| reading.store(store))?;
        for (ttl, id) in mem::take(&mut self.key_leases.exclusive) {
            let lease = self.new_key_lease(id, ttl, reading.elapsed_micros);
            self.with_store(|store| lease.replace(&StoredLease::default(), store))?;
            if self.changed_bytes() >= self.max_exclusive_bytes() as u64 {
                self.write_database(engine::Store::spill)?;
            }
        }
        Ok(())
    }
}

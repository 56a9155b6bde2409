//! One round: commits a group of requests, runs a step of maintenance, and says when the next step is needed.
//!
//! ```text
//!   for each request   its check, after the earlier requests are applied; room (`space`); its entry
//!   write              one durable write. Writes of keys are applied meanwhile, because no reader sees them yet.
//!                      Compaction uses the rest of the wait
//!   publish            apply the rest, publish the view and the changes, respond
//! ```
//!
//! A request whose check fails has no entry. It may have seen its group, so its response waits for that too.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use entries::{Position, SpaceEffect};

use super::failures::io_error;
use super::log::Log;
use super::machine::Machine;
use super::shared::Shared;
use super::ticket::{Outcome, Slot, Ticket};
use super::{Check, Error, Options, Response};
use crate::apply::Caller;
use crate::data_dir::DataDir;
use crate::space::{Decision, ScatteredDeletions};

/// About a dozen puts. Fewer are applied faster than an asynchronous write can be started and awaited.
const MIN_EARLY_APPLY_BYTES: u64 = 4096;
/// The leaves of this many puts stay in the CPU's cache until they are applied.
const PREPARED_ENTRIES: usize = 128;
/// After this long without a request, the log shrinks as soon as a checkpoint has all its entries.
const SHRINK_AFTER: Duration = Duration::from_secs(3);

/// A request in the queue.
pub(super) struct Queued {
    /// `None` only waits until all earlier requests are durable.
    pub(super) entry: Option<NewEntry>,
    pub(super) ticket: Ticket,
    /// No thread will wait for it.
    pub(super) is_detached: bool,
}

pub(super) struct NewEntry {
    pub(super) data: Bytes,
    pub(super) space_effect: SpaceEffect,
    /// It changes nothing but the store, so it may be applied before it is durable.
    pub(super) writes_keys: bool,
    pub(super) caller: Caller,
    pub(super) check: Option<Check>,
}

impl Queued {
    pub(super) fn sync() -> (Queued, Arc<Slot>) {
        let (ticket, slot) = Ticket::with_slot();
        (Queued { entry: None, ticket, is_detached: false }, slot)
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.entry.as_ref().map_or(0, |entry| entry.data.len())
    }
}

/// The requests of the current round.
#[derive(Default)]
struct Group {
    unapplied: VecDeque<(Position, NewEntry, Ticket)>,
    finished: Vec<(Ticket, Outcome)>,
    bytes: u64,
    must_write: bool,
    /// An entry must not be applied before it is durable.
    has_late_entry: bool,
}

/// The log and the state machine. One thread at a time has them.
pub(super) struct Committer {
    machine: Machine,
    log: Log,
    shared: Arc<Shared>,
    data_dir: Arc<DataDir>,
    group: Group,
    /// An empty queue, kept for its memory.
    pub(super) spare_queue: VecDeque<Queued>,
    syncs_writes: bool,
    tick: Duration,
    last_request: Instant,
    last_directory_check: Instant,
    last_stats: Instant,
    /// The database's applied index at the opening. A state that this process has only read may not be durable.
    opened_at: u64,
    /// Scrubbing has found corruption in the log, and there was no space to replace it.
    is_log_corrupt: bool,
}

impl Committer {
    /// If the log has entries that the database lacks, this commits them with an empty entry, as a new leader does.
    pub(super) fn new(
        machine: Machine,
        log: Log,
        shared: Arc<Shared>,
        data_dir: Arc<DataDir>,
        options: &Options,
    ) -> Result<Box<Committer>, Error> {
        let now = Instant::now();
        let mut committer = Box::new(Committer {
            opened_at: machine.state().store().durable_applied().index,
            machine,
            log,
            shared,
            data_dir,
            group: Group::default(),
            spare_queue: VecDeque::new(),
            syncs_writes: options.syncs_writes,
            tick: options.tick,
            last_request: now,
            last_directory_check: now,
            last_stats: now,
            is_log_corrupt: false,
        });
        if committer.log.durable_index() > committer.opened_at
            && committer.has_space(0, SpaceEffect::Frees)?
        {
            let at = committer.log.push(Bytes::new(), now);
            committer.log.write(&committer.shared, None)?;
            committer.machine.state_mut().advance(at);
            committer.machine.publish()?;
        }
        committer.shared.set_log_stats(committer.log.stats());
        Ok(committer)
    }

    /// Takes a group from the front of `requests`. Returns the time until the next round is needed without a request.
    pub(super) fn run_round(&mut self, requests: &mut VecDeque<Queued>) -> Option<Duration> {
        let now = Instant::now();
        let round = match self.shared.failure() {
            Some(error) => Err(error.clone()),
            None => self.commit(requests, now).and_then(|()| self.maintain(now)),
        };
        round.unwrap_or_else(|error| {
            self.shared.poison(error);
            self.drop_group();
            None
        })
    }

    /// Call it once the member is poisoned.
    pub(super) fn drop_group(&mut self) {
        self.group = Group::default();
    }

    fn commit(&mut self, requests: &mut VecDeque<Queued>, now: Instant) -> Result<(), Error> {
        if now >= self.last_directory_check + self.tick {
            self.last_directory_check = now;
            self.data_dir.check().map_err(io_error(&self.shared.paths.dir))?;
        }
        let is_overdue = self.log.unwritten_since().is_some_and(|since| now >= since + self.tick);
        self.group.must_write = self.syncs_writes || is_overdue || self.machine.holds_checkpoint();
        while let Some(next) = requests.front() {
            let has_check = next.entry.as_ref().is_some_and(|entry| entry.check.is_some());
            if self.log.is_group_full(next.size_bytes()) || (has_check && self.group.has_late_entry) {
                self.group.must_write = true;
                break;
            }
            self.admit(requests, now)?;
        }
        let Committer { log, machine, group, shared, .. } = self;
        // If the kernel does not take the entries, such as on a full disk, the log has reserved space for them.
        if group.must_write || log.write_unsynced().is_err() {
            let applies_early = log.unwritten_bytes() >= MIN_EARLY_APPLY_BYTES
                && !group.unapplied.is_empty()
                && !group.has_late_entry
                && shared.applies_early.load(Ordering::Relaxed);
            let mut has_more = Ok(false);
            let mut work = || {
                has_more = match group.unapplied.is_empty() {
                    false => group.apply(machine).map(|()| true),
                    true => machine.compact_while_waiting(),
                };
                matches!(has_more, Ok(true))
            };
            log.write(shared, applies_early.then_some(&mut work))?;
            has_more?;
        }
        self.publish_group(now)
    }

    /// Applies the rest of the group, publishes it and responds.
    fn publish_group(&mut self, now: Instant) -> Result<(), Error> {
        let Committer { machine, group, .. } = self;
        group.apply(machine)?;
        if std::mem::take(&mut group.bytes) > 0 {
            machine.publish()?;
            self.last_request = now;
        }
        group.has_late_entry = false;
        group.finished.drain(..).for_each(|(ticket, outcome)| ticket.complete(outcome));
        Ok(())
    }

    /// Adds the first request to the group. After an error it is still queued, and fails once the member is poisoned.
    fn admit(&mut self, requests: &mut VecDeque<Queued>, now: Instant) -> Result<(), Error> {
        let request = requests.front_mut().expect("the caller has seen a request");
        let outcome = match &mut request.entry {
            Some(entry) => self.examine(entry)?,
            None => {
                self.group.must_write = true;
                Some(Outcome::Applied(Ok(Response::default())))
            }
        };
        let request = requests.pop_front().expect("it is still there");
        self.shared.remove_queued(request.size_bytes());
        match (outcome, request.entry) {
            (Some(outcome), _) => self.group.finished.push((request.ticket, outcome)),
            (None, entry) => {
                let entry = entry.expect("a request without an entry has an outcome");
                let at = self.log.push(entry.data.clone(), now);
                self.group.bytes += entry.data.len() as u64;
                self.group.has_late_entry |= !entry.writes_keys;
                self.group.must_write |= !entry.writes_keys;
                self.group.unapplied.push_back((at, entry, request.ticket));
            }
        }
        Ok(())
    }

    /// The outcome of an entry that is not written.
    fn examine(&mut self, entry: &mut NewEntry) -> Result<Option<Outcome>, Error> {
        if let Some(check) = entry.check.take() {
            self.group.apply(&mut self.machine)?;
            let passed = check(self.machine.state().store().contents());
            if !passed.map_err(|error| self.shared.paths.of_engine(error))? {
                return Ok(Some(Outcome::Skipped));
            }
        }
        let bytes = entry.data.len();
        self.with_reserve(engine::Store::restore_reserve)?;
        let rejection = match entry.space_effect {
            SpaceEffect::Needs => {
                self.machine.check_room(wal::append_cost(self.group.bytes + bytes as u64)).err()
            }
            SpaceEffect::Frees if entry.writes_keys => self.make_room_to_delete(&entry.data)?,
            SpaceEffect::Frees => None,
        };
        if let Some(error) = rejection {
            return Ok(Some(Outcome::Rejected(error)));
        }
        let mut has_space = !self.is_log_corrupt && self.has_space(bytes, entry.space_effect)?;
        if !has_space && !self.is_log_corrupt && entry.space_effect == SpaceEffect::Frees {
            self.recycle_log()?;
            has_space = self.has_space(bytes, entry.space_effect)?;
        }
        Ok((!has_space).then(|| Outcome::Rejected(Error::NoSpace { path: self.shared.paths.log.clone() })))
    }

    /// Writes checkpoints until the database has room for this entry, or returns its rejection.
    fn make_room_to_delete(&mut self, entry: &Bytes) -> Result<Option<Error>, Error> {
        if ScatteredDeletions::always_fit(self.machine.state().store(), self.group.bytes + entry.len() as u64)
        {
            return Ok(None);
        }
        if !self.group.unapplied.is_empty() {
            self.log.write(&self.shared, None)?;
            self.publish_group(Instant::now())?;
        }
        let mut deletions = ScatteredDeletions::of(entry.clone());
        loop {
            match self.with_reserve(|store| deletions.decide(store))? {
                Decision::Accept => return Ok(None),
                Decision::Checkpoint => self.recycle_log()?,
                Decision::Reject(advice) => return Ok(Some(Error::Rejected(advice))),
                Decision::NoSpace => {
                    return Ok(Some(Error::NoSpace { path: self.shared.paths.database.clone() }));
                }
            }
        }
    }

    fn with_reserve<T>(
        &mut self,
        call: impl FnOnce(&mut engine::Store) -> Result<T, engine::Error>,
    ) -> Result<T, Error> {
        call(self.machine.state_mut().store_for_reserve()).map_err(|error| self.shared.paths.of_engine(error))
    }

    /// Commits the group so far and writes a checkpoint, so that the log can reuse its older segments.
    fn recycle_log(&mut self) -> Result<(), Error> {
        self.log.write(&self.shared, None)?;
        self.publish_group(Instant::now())?;
        self.store_everything()?;
        let stored = self.machine.state().store().durable_applied().index;
        if stored > self.opened_at {
            self.with_log(|log| log.recycle_before(stored + 1))?;
        }
        Ok(())
    }

    fn has_space(&mut self, bytes: usize, effect: SpaceEffect) -> Result<bool, Error> {
        self.log.has_space(bytes, effect).map_err(|error| self.shared.paths.of_log(error.into()))
    }

    fn with_log<T>(&mut self, call: impl FnOnce(&mut Log) -> Result<T, wal::Error>) -> Result<T, Error> {
        call(&mut self.log).map_err(|error| self.shared.paths.of_log(error.into()))
    }

    /// Whether a checkpoint of this process has every entry.
    fn is_log_obsolete(&self) -> bool {
        let stored = self.machine.state().store().durable_applied().index;
        stored > self.opened_at && stored == self.log.durable_index() && self.log.unwritten_since().is_none()
    }

    fn maintain(&mut self, now: Instant) -> Result<Option<Duration>, Error> {
        if self.shared.is_closing() {
            return Ok(None);
        }
        self.machine.state_mut().maintainer_mut().log_durable(self.log.durable_index());
        let step = self.machine.step()?;
        if step.short_of_space {
            self.log.release_spares();
        }
        if step.log_damaged {
            self.replace_corrupt_log()?;
        } else if let Some(index) = step.release_before {
            self.with_log(|log| log.release_before(index))?;
        }
        if self.machine.state_mut().maintainer_mut().take_log_erasure_request() {
            // The next step tells the caller.
            return self.erase_log().map(|()| Some(Duration::ZERO));
        }
        let idle = now.saturating_duration_since(self.last_request);
        if idle >= SHRINK_AFTER && self.may_shrink_log() {
            self.with_log(Log::shrink)?;
        } else if idle >= self.tick && self.log.needs_seal() {
            self.with_log(Log::seal)?;
        }
        if idle >= self.tick {
            self.log.close_idle_descriptors();
        }
        if now >= self.last_stats + self.tick || idle >= self.tick {
            self.last_stats = now;
            self.shared.set_log_stats(self.log.stats());
        }
        Ok(self.time_to_next_round(now))
    }

    /// The first of the times at which the engine or the log has work.
    fn time_to_next_round(&self, now: Instant) -> Option<Duration> {
        let step = self.machine.state().maintainer().time_to_next_step(self.tick);
        let write = self.log.unwritten_since().map(|since| since + self.tick);
        let seal = self.log.needs_seal().then(|| self.last_request + self.tick);
        let shrink = self.may_shrink_log().then(|| self.last_request + SHRINK_AFTER);
        let repair = self.is_log_corrupt.then(|| now + self.tick);
        let log = [write, seal, shrink, repair].into_iter().flatten();
        log.map(|at| at.saturating_duration_since(now)).chain(step).min()
    }

    fn may_shrink_log(&self) -> bool {
        !self.log.is_small() && self.is_log_obsolete()
    }

    /// Stores the state while memory still has it, and starts a new log. See `maintenance/scrub.rs`.
    fn replace_corrupt_log(&mut self) -> Result<(), Error> {
        self.store_everything()?;
        let stored = self.machine.state().store().durable_applied().index;
        self.is_log_corrupt = !(stored == self.log.durable_index() && self.with_log(Log::restart)?);
        if !self.is_log_corrupt {
            self.machine.state_mut().maintainer_mut().log_restarted();
        }
        Ok(())
    }

    /// The last part of a requested defragmentation.
    fn erase_log(&mut self) -> Result<(), Error> {
        self.store_everything()?;
        let result = if self.machine.state().store().durable_applied().index == self.log.durable_index() {
            self.with_log(Log::erase)?
        } else {
            Err("no space for a checkpoint".to_owned())
        };
        self.log.close_idle_descriptors();
        self.machine.state_mut().maintainer_mut().log_erased(result);
        Ok(())
    }

    /// Writes the log, and a checkpoint at full speed unless the disk is full.
    fn store_everything(&mut self) -> Result<(), Error> {
        self.log.write(&self.shared, None)?;
        let state = self.machine.state_mut();
        state.maintainer_mut().log_durable(self.log.durable_index());
        state.checkpoint_before_stop().map_err(|error| self.shared.paths.of_maintenance(error))
    }

    /// Writes a last checkpoint, so that the next opening has no log to read. A poisoned member writes nothing more.
    pub(super) fn close(mut self: Box<Self>) -> Result<(), Error> {
        if self.shared.failure().is_some() {
            return Ok(());
        }
        self.store_everything()?;
        let stored = self.machine.state().store().durable_applied().index;
        if self.is_log_obsolete() {
            self.with_log(Log::shrink)?;
            self.machine.state_mut().shrink_database().map_err(|error| self.shared.paths.of_engine(error))?;
        } else if stored > self.opened_at {
            self.with_log(|log| log.release_before(stored + 1))?;
        }
        self.shared.set_log_stats(self.log.stats());
        self.log.close().map_err(|error| self.shared.paths.of_log(error.into()))
    }
}

impl Group {
    fn apply(&mut self, machine: &mut Machine) -> Result<(), Error> {
        let mut applied = 0_usize;
        while let Some((at, entry, _)) = self.unapplied.front() {
            if applied.is_multiple_of(PREPARED_ENTRIES) {
                let entries = self.unapplied.iter().take(PREPARED_ENTRIES);
                machine.state_mut().prepare_writes(entries.map(|(_, entry, _)| &entry.data[..]));
            }
            applied += 1;
            let result = machine.apply(*at, &entry.data, entry.caller)?;
            let (_, _, ticket) = self.unapplied.pop_front().expect("it is still there");
            self.finished.push((ticket, Outcome::Applied(result)));
        }
        Ok(())
    }
}

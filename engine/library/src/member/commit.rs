//! The steps of a write, from the queue to the response: see [`Committer::commit`].
//!
//! One call of that function is a *round*, and the requests that it takes are a *group*. `queue.rs` decides which
//! thread runs the round. The details of the steps are in `commit/`: `admission.rs` checks a request, `group.rs`
//! applies and answers the requests, and `maintenance.rs` has the work between two groups. `log.rs` passes a group to
//! the write-ahead log as one batch. A *tick* is [`Settings::tick`], 100 ms by default.
//! `route.rs` decides which writes bypass the log, and `without_log.rs` and `key_writer.rs` write those.
//! `key_leases.rs` and `expired_keys.rs` add the entries that deadlines need.
//!
//! Closing writes a last checkpoint, so that the next opening has no log to read. Processes that take turns at a store
//! ([`Settings::lock_timeout`]) hold its lock meanwhile, and that checkpoint takes
//! longer than the replay of a few entries. So they leave those in the log, as a crash would.

mod admission;
mod expired_keys;
mod group;
mod key_leases;
mod key_writer;
mod maintenance;
mod route;
mod without_log;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use entries::{MIN_EARLY_APPLY_BYTES, SpaceEffect};
use state::apply::StateMachine;
use state::lease::KEY_LEASE_IDS;

use super::failures::io_error;
use super::log::{self, Log};
use super::machine::Machine;
use super::member_state::MemberState;
use super::queue::Queued;
use super::request::NewEntry;
use super::settings::WriteMode;
use super::ticket::Outcome;
use super::{Error, Settings};
use crate::reserved;
use crate::thresholds::{MAX_GROUP_BYTES, MAX_LEFT_BYTES, MAX_LEFT_ENTRIES, SHORT_RUN_BYTES};
use base::thresholds::crossed;
use group::Group;

pub(super) use key_leases::KeyLeases;
pub(crate) use key_writer::KeyWriter;
pub(super) use route::{Route, Routes, Write};

/// The log and the state machine. One thread at a time has them.
pub(super) struct Committer {
    machine: Machine,
    log: Log,
    shared: Arc<MemberState>,
    group: Group,
    key_leases: KeyLeases,
    /// See [`Committer::with_feed_changes`].
    feed_changes: Vec<state::feeds::FeedChange>,
    /// An empty queue, kept for its memory.
    pub(super) spare_queue: VecDeque<Queued>,
    /// An exclusive transaction is open, so the round must change no key. The queue sets it.
    pub(super) is_held_back: bool,
    write_mode: WriteMode,
    /// See [`Settings::tick`].
    tick: Duration,
    last_request: Instant,
    last_directory_check: Instant,
    /// The database's applied index at the opening. A state that this process has only read may not be durable.
    opened_at: u64,
    /// Whether the opening could wait for the lock, so that other processes probably wait now.
    takes_turns: bool,
    /// Since a write last found room. A long view must not delay the other writers at each refusal.
    pauses_for_views: u32,
    /// See [`Settings::unkept_write_bytes`].
    unkept_write_bytes: Option<u64>,
    /// Scrubbing has found corruption in the log, and there was no space to replace it.
    is_log_corrupt: bool,
    /// See [`new_epoch`].
    types_epoch: u64,
}

impl Committer {
    /// Commits a group from the front of `requests`. Returns the time until the next round is needed without a request.
    ///
    /// | [`WriteMode`] | a put is durable | it is visible | until it is durable, it is lost by |
    /// |---|---|---|---|
    /// | `Synced` | in step 5 of its own round | in step 7 | any crash, but no reader or caller has seen it |
    /// | `Unsynced` | in step 5 of the next round that syncs | in step 7 | a crash of the machine |
    /// | `Buffered` | in step 5 of the next round that syncs | in step 7 | any end of the process without `close` |
    fn commit(&mut self, requests: &mut VecDeque<Queued>, now: Instant) -> Result<Option<Duration>, Error> {
        // The writes to a directory that was moved or deleted would be missing at the next opening.
        self.check_directory(now)?;

        // By default every round with an entry syncs. In the other modes a round syncs about once a tick, or if a request needs it.
        // A compaction by the retention does not need a sync of its own in any mode.
        let is_lazy = requests.len() == 1 && requests[0].entry.as_ref().is_some_and(|entry| entry.is_lazy);
        let syncs_entries = self.write_mode == WriteMode::Synced && !is_lazy;
        self.group.must_sync = (syncs_entries && !requests.is_empty()) || self.is_sync_due(now);

        // 1. Take the requests that have arrived since the last round, so that they share one sync.
        while let Some(request) = self.next_request_of_group(requests) {
            // 2. Check the request's condition and the space for it. An entry in the log cannot be taken back. A write
            //    that is too large for the memory goes directly to the database here.
            let early_outcome = self.admit(request)?;

            // 3. Give its entry the next index of the log, unless step 2 has decided it. The entry is only in memory.
            self.move_to_group(requests, early_outcome, now);
        }
        // The revocations of the leases that have expired or lost their keys share that sync too.
        self.end_unneeded_leases(now)?;
        self.group.must_sync |= syncs_entries && self.group.entry_bytes() > 0;

        // 4. `sync_writes(false)`: copy the entries to a file without a sync. They now survive the end of the process,
        //    but not a crash of the machine. `buffer_writes(true)` skips this step too.
        if self.write_mode == WriteMode::Unsynced && !self.group.must_sync {
            let copied = self.log.copy_to_unsynced_file();
            // The copy can fail on a full disk. The log has reserved space for the entries, so it takes them now.
            self.group.must_sync = copied.is_err();
        }

        // 5. Append the entries to the log and sync it, together with those of earlier rounds that did not sync.
        //    A put is DURABLE when this call returns.
        if self.group.must_sync {
            self.append_and_sync()?;
        }

        // 6. Apply the entries to the tree in memory, unless step 2 or 5 has done so already. Readers do not see that.
        self.group.apply(&mut self.machine)?;

        // 7. Publish a new view to the readers, and then the changes to the watchers. A put is VISIBLE from here on.
        self.publish(now)?;

        // 8. Answer the callers only now, so that each finds its own write. A request whose condition was false has
        //    waited too, because that condition may have read the earlier writes of the group.
        self.group.respond();

        // 9. Run a step of maintenance. It starts a checkpoint when one is due, which writes the tree to its file in
        //    the background, and it releases the part of the log that a finished checkpoint contains.
        let time_to_maintenance = self.maintain(now)?;
        Ok([time_to_maintenance, self.time_to_unneeded_leases(now)?].into_iter().flatten().min())
    }

    /// Calls [`Committer::commit`] unless the member is poisoned. Any error poisons it.
    pub(super) fn run_round(&mut self, requests: &mut VecDeque<Queued>) -> Option<Duration> {
        let now = Instant::now();
        let round = match self.shared.failure() {
            Some(error) => Err(error.clone()),
            None if self.has_exclusive_write() => self.commit_beside_exclusive(requests, now),
            None => self.commit(requests, now),
        };
        round.unwrap_or_else(|error| {
            self.shared.poison(error);
            self.drop_group();
            None
        })
    }

    /// A round does nothing while an exclusive write is open, but closing discards that write.
    #[cold]
    fn commit_beside_exclusive(
        &mut self,
        requests: &mut VecDeque<Queued>,
        now: Instant,
    ) -> Result<Option<Duration>, Error> {
        if !self.shared.is_closing() {
            return Ok(None);
        }
        self.abort_exclusive()?;
        self.commit(requests, now)
    }

    /// Fails the requests of the group. Poison the member first, because their callers get its error.
    pub(super) fn drop_group(&mut self) {
        self.group = Group::default();
    }

    /// The check makes system calls, so it runs once a tick.
    fn check_directory(&mut self, now: Instant) -> Result<(), Error> {
        if now >= self.last_directory_check + self.tick {
            self.last_directory_check = now;
            self.shared.data_dir.check().map_err(io_error(&self.shared.paths.dir))?;
        }
        Ok(())
    }

    /// Whether the entries of earlier rounds have waited for a tick, or a checkpoint waits for them to be durable.
    fn is_sync_due(&self, now: Instant) -> bool {
        let is_overdue = self.log.unwritten_since.is_some_and(|since| now >= since + self.tick);
        is_overdue || self.machine.holds_checkpoint()
    }

    /// The first request, if it may join the group. Otherwise the group is synced, so that the next round can take it.
    ///
    /// The request stays queued while it is checked. So after an error it fails only once the member is poisoned.
    fn next_request_of_group<'q>(&mut self, requests: &'q mut VecDeque<Queued>) -> Option<&'q mut Queued> {
        let request = requests.front_mut()?;
        let is_full = self.log.is_group_full(request.size_bytes);
        if is_full {
            crossed!(MAX_GROUP_BYTES, request.entry = None);
        }
        // A check of conditions applies all earlier entries before they are durable.
        let must_wait = request.has_conditions() && self.group.forbids_early_apply();
        if is_full || must_wait {
            self.group.must_sync = true;
            return None;
        }
        Some(request)
    }

    /// Moves the first request to the group. It gets an entry in the log unless it has an outcome already.
    fn move_to_group(&mut self, requests: &mut VecDeque<Queued>, outcome: Option<Outcome>, now: Instant) {
        let request = requests.pop_front().expect("the request has just been checked");
        self.shared.queued_bytes.fetch_sub(request.size_bytes, Ordering::Relaxed);
        if let Some(outcome) = outcome {
            self.group.add_finished(request.ticket, outcome);
            return;
        }
        let entry = request.entry.expect("a request without an entry has an outcome");
        let at = self.log.push(entry.data.clone(), now);
        self.group.add_entry(at, entry, request.ticket);
    }

    /// Makes all entries durable. While the device writes a large group, this thread applies the group. That is safe,
    /// because readers and checkpoints see only what is published.
    fn append_and_sync(&mut self) -> Result<(), Error> {
        let Committer { log, machine, group, shared, .. } = self;
        let applies_early = log.unwritten_bytes >= MIN_EARLY_APPLY_BYTES as u64
            && group.has_unapplied()
            && !group.forbids_early_apply();
        if !applies_early {
            return log.append_and_sync(shared, None);
        }

        let mut applied = Ok(());
        log.append_and_sync(shared, Some(&mut || applied = group.apply(machine)))?;
        applied
    }

    /// Publishes the applied entries, if the group has any.
    fn publish(&mut self, now: Instant) -> Result<(), Error> {
        if self.group.entry_bytes() > 0 {
            self.machine.publish()?;
            self.last_request = now;
            base::threads::record_request();
            base::threads::Stage::Apply.count();
        }
        Ok(())
    }

    /// Runs steps 5 to 8 for the requests so far. The next request needs that before a checkpoint can make room for it,
    /// and before the room that is left can be measured.
    fn commit_partial_group(&mut self) -> Result<(), Error> {
        self.log.append_and_sync(&self.shared, None)?;
        let now = Instant::now();
        self.group.apply(&mut self.machine)?;
        self.publish(now)?;
        self.group.respond();
        Ok(())
    }

    /// Applies the entries of the group so far, so that the committer can read their effects.
    fn apply_group(&mut self) -> Result<(), Error> {
        if self.group.forbids_early_apply() {
            self.commit_partial_group()
        } else {
            self.group.apply(&mut self.machine)
        }
    }

    pub(super) fn new(
        mut machine: Machine,
        log: Log,
        key_leases: KeyLeases,
        shared: Arc<MemberState>,
        options: &Settings,
    ) -> Box<Committer> {
        machine.state.store_mut().record_detached_leases(KEY_LEASE_IDS);
        let now = Instant::now();
        Box::new(Committer {
            opened_at: machine.checkpointed_index(),
            machine,
            log,
            shared,
            group: Group::default(),
            key_leases,
            feed_changes: Vec::new(),
            spare_queue: VecDeque::new(),
            is_held_back: false,
            write_mode: options.write_mode(),
            tick: options.tick,
            last_request: now,
            last_directory_check: now,
            takes_turns: options.takes_turns(),
            pauses_for_views: 0,
            unkept_write_bytes: options.unkept_write_bytes(),
            is_log_corrupt: false,
            types_epoch: new_epoch(),
        })
    }

    /// If the log has entries that the database lacks, this commits them with an empty entry, as a new leader does.
    pub(super) fn commit_replayed(&mut self) -> Result<(), Error> {
        let has_replayed = self.log.durable_index() > self.opened_at;
        let is_committed = self.machine.state.last_applied().term == self.log.term;
        if has_replayed && !is_committed && self.log_has_space(0, SpaceEffect::Frees)? {
            let at = self.log.push(Bytes::new(), Instant::now());
            self.log.append_and_sync(&self.shared, None)?;
            self.apply_empty_entry(at)?;
        }
        Ok(())
    }

    #[inline]
    pub(super) fn store(&self) -> &engine::Store {
        self.machine.state.store()
    }

    #[cfg(test)]
    pub(super) fn tracked_leases(&self) -> usize {
        self.machine.state.lessor().count()
    }

    #[cfg(test)]
    pub(super) fn durable_index(&self) -> u64 {
        self.log.durable_index()
    }

    /// Runs a call of the log that may wait for the device, and converts its error.
    fn with_log<T>(&mut self, call: impl FnOnce(&mut Log) -> Result<T, wal::Error>) -> Result<T, Error> {
        log::call_device(|| call(&mut self.log)).map_err(|error| self.shared.paths.of_wal(error))
    }
}

impl Committer {
    /// A poisoned member writes nothing more.
    pub(in crate::member) fn close(mut self: Box<Self>) -> Result<(), Error> {
        if self.shared.failure().is_some() {
            return Ok(());
        }
        self.abort_exclusive()?;
        self.end_leases_before_close()?;
        self.log.append_and_sync(&self.shared, None)?;
        if self.may_leave_entries_in_log() {
            // That write usually only grows the file. But it may be a checkpoint, or find the disk full.
            self.machine.with_state(StateMachine::finish_background_write)?;
        }
        if self.may_leave_entries_in_log() {
            crossed!(MAX_LEFT_ENTRIES, self.with_log(Log::restart)?);
            crossed!(MAX_LEFT_BYTES);
        } else {
            self.checkpoint_now()?;
            self.shrink_files()?;
        }

        self.log.close().map_err(|error| self.shared.paths.of_wal(error))
    }

    fn may_leave_entries_in_log(&self) -> bool {
        let state = &self.machine.state;
        let has_only_earlier_checkpoint =
            self.opened_at > 0 && self.machine.checkpointed_index() == self.opened_at;
        self.takes_turns
            && has_only_earlier_checkpoint
            && self.log.durable_index() - self.opened_at <= MAX_LEFT_ENTRIES.get()
            && self.changed_bytes() <= MAX_LEFT_BYTES.get()
            && self.log.stats().segments == 1
            && !self.log.needs_next_segment_soon()
            && !self.is_log_corrupt
            && !state.store().compaction_pending()
            && !state.maintainer().holds_checkpoint()
            && !state.maintainer().is_out_of_space()
    }

    fn shrink_files(&mut self) -> Result<(), Error> {
        let checkpointed = self.machine.checkpointed_index();
        if self.is_log_obsolete() {
            // Otherwise each later process would have to make the next segment ready for its reserve.
            if self.takes_turns && self.log.needs_next_segment_soon() {
                crossed!(SHORT_RUN_BYTES);
                self.with_log(Log::restart)?;
            }
            self.with_log(Log::shrink)?;
            self.with_store(engine::Store::shrink_file)?;
        } else if checkpointed > self.opened_at {
            self.with_log(|log| log.release_before(checkpointed + 1))?;
        }
        Ok(())
    }
}

/// An *epoch* ends with each write that may change the record of a table. A table is looked up once in each.
///
/// No two epochs in a process are equal, because a batch may outlive its store.
fn new_epoch() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl Committer {
    /// Checks the types of the tables that a request writes, in the order of the writes. So a write that has waited for a
    /// migration fails, and of two first puts with different types only one succeeds. Returns the refusal, if any.
    #[inline]
    fn check_table_types(&mut self, entry: &NewEntry) -> Result<Option<Error>, Error> {
        for table in &entry.tables {
            let record = &table.record;
            if record.epoch.load(Ordering::Relaxed) == self.types_epoch {
                continue;
            }
            self.apply_group()?;
            match record.is_stored(self.read(|contents| record.read(contents, 0))?.as_deref()) {
                Ok(true) => record.epoch.store(self.types_epoch, Ordering::Relaxed),
                Ok(false) if table.must_exist => return Ok(Some(Error::Conflict)),
                Ok(false) => record.epoch.store(0, Ordering::Relaxed),
                Err(wrong_type) => return Ok(Some(wrong_type)),
            }
        }
        if entry.spans.iter().any(|span| reserved::may_change(span.read(&entry.data))) {
            self.types_epoch = new_epoch();
        }
        Ok(None)
    }
}

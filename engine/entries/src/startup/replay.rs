//! Applies the entries of a verified log to a state.
//!
//! The `Log` keeps the newest entries in memory, in a window of limited size. A log that does not fit is read a second
//! time. An entry that leaves the window is then applied, unless the state has it, and the state is stored as in a
//! running member. The window exceeds its size only for uncommitted entries, or if the disk is too full to store the
//! state.
//!
//! The committed entries in the window are applied without storing anything, up to the first membership change or until
//! the state's memory is full. The later ones are left to `sole_member.rs` or to the raft driver.

use std::collections::VecDeque;
use std::iter;
use std::time::Duration;

use base::mutants::fault;
use base::thresholds::crossed;

use super::Log;
use super::logged_changes::decode_change_in;
use crate::config::Config;
use crate::entry::{Entry, EntryKind, Position, from_wal};
use crate::error::Error;
use crate::format_v1::BatchV1;
use crate::membership::{Membership, MembershipChange, after_change};
use crate::state_machine::{Progress, ReplayedState};
use crate::thresholds::{MAX_FAILED_WRITES, MIN_LAG_BYTES, REPLAY_PREFETCH_ENTRIES};

/// The most entries in one call of [`prefetch`].
pub const PREFETCH_ENTRIES: usize = REPLAY_PREFETCH_ENTRIES.real();

/// The memory of an entry besides its data.
const ENTRY_BYTES: u64 = 128;

/// How often maintenance runs while the state's memory is full.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Applies entries in order, and publishes them in batches.
pub(super) struct Replay<'a, S> {
    state: &'a mut S,
    config: &'a Config,
    commit: u64,
    /// The state's index when the replay began.
    initial: u64,
    proposals: u64,
    unpublished_bytes: u64,
    /// False once the disk is too full to store the state.
    can_store: bool,
    /// The stored state has the entries before this index.
    release_before: Option<u64>,
}

/// The newest entries that have been read.
struct Window {
    /// The position before the first entry.
    before: Position,
    entries: VecDeque<Entry>,
    bytes: u64,
}

impl Log {
    /// See [`LogOpener::replay`](super::LogOpener::replay).
    pub(super) fn replay<S: ReplayedState>(mut self, config: &Config, state: &mut S) -> Result<Log, Error> {
        self.check_state(state.last_applied())?;
        let mut replay = Replay::new(state, config, self.hard_state.commit);
        self.read_entries(&mut replay)?;
        replay.apply_in_memory(&self.entries)?;
        if replay.unpublished_bytes > 0 {
            replay.publish();
        }
        Ok(Log { replayed: replay.proposals, ..self })
    }

    /// Reads the entries through a window, if the log was opened without them.
    fn read_entries<S: ReplayedState>(&mut self, replay: &mut Replay<'_, S>) -> Result<(), Error> {
        let Some(summary) = self.unread.take() else { return Ok(()) };
        let config = replay.config;

        // Followers may still need some applied entries.
        let index = replay.initial.saturating_sub(config.limits.catch_up_entries).max(self.before.index);
        let before = Position { index, term: summary.term_at(index).expect("the log reaches the state") };
        let mut window = Window { before, entries: VecDeque::new(), bytes: 0 };

        // The reading cannot be stopped, so the entries after an error are ignored.
        let mut result = Ok(());
        self.wal.read_entries(&config.wal_dir, &summary, index, &mut |entry| {
            if result.is_ok() {
                result = from_wal(entry).and_then(|entry| window.push(entry, replay));
            }
        })?;
        result?;

        // The first checkpoint after the start may need the space of these segments.
        if let Some(index) = replay.release_before {
            self.wal.release_before(index.min(window.before.index + 1))?;
        }
        self.before = window.before;
        self.entries = window.entries.into();
        Ok(())
    }
}

impl Window {
    /// Adds the next entry of the log, and passes the oldest ones to `replay` while the window is too large.
    fn push<S: ReplayedState>(&mut self, entry: Entry, replay: &mut Replay<'_, S>) -> Result<(), Error> {
        self.bytes += memory_of(&entry);
        self.entries.push_back(entry);

        // The state has only committed entries, even if the stored commit index is lower.
        let last_committed = replay.commit.max(replay.initial);
        while self.bytes > replay.config.limits.lag_bytes / 2
            && replay.can_store
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= last_committed)
        {
            self.bytes -= memory_of(&entry);
            self.before = entry.position();
            if entry.index <= replay.initial {
                continue;
            }
            if entry.index.is_multiple_of(REPLAY_PREFETCH_ENTRIES.get() as u64) {
                prefetch_without_tickets(replay.state, iter::once(&entry).chain(&self.entries));
            }
            crossed!(MIN_LAG_BYTES, continue);
            replay.apply_and_store(entry)?;
        }
        Ok(())
    }
}

fn memory_of(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_BYTES
}

impl<'a, S: ReplayedState> Replay<'a, S> {
    /// Begins after the last entry that `state` has applied.
    pub(super) fn new(state: &'a mut S, config: &'a Config, commit: u64) -> Self {
        Replay {
            initial: state.last_applied().index,
            state,
            config,
            commit,
            proposals: 0,
            unpublished_bytes: 0,
            can_store: true,
            release_before: None,
        }
    }

    /// Applies and publishes the entries that the state lacks, and returns the number of their proposals and membership
    /// changes. The state is stored whenever its memory is full.
    pub(super) fn apply_all(
        mut self,
        entries: impl Iterator<Item = Result<Entry, Error>>,
    ) -> Result<u64, Error> {
        let mut changes = 0;
        for entry in entries {
            let entry = entry?;
            if entry.index <= self.initial {
                continue;
            }
            if entry.is_membership_change() {
                changes += 1;
            }
            self.apply_and_store(entry)?;
        }
        self.publish();
        Ok(self.proposals + changes)
    }

    /// Applies the committed entries that the state lacks, up to a membership change or until its memory is full.
    fn apply_in_memory(&mut self, entries: &[Entry]) -> Result<(), Error> {
        let applied = self.state.last_applied().index;
        let commit = self.commit;
        fault!(ReplayFault::AppliesPastCommit, let commit = commit + 1);
        let committed = &entries[..entries.partition_point(|entry| entry.index <= commit)];
        let unapplied = &committed[committed.partition_point(|entry| entry.index <= applied)..];

        for chunk in unapplied.chunks(REPLAY_PREFETCH_ENTRIES.get()) {
            if chunk[0].index > applied + 1 {
                crossed!(REPLAY_PREFETCH_ENTRIES, continue);
            }
            prefetch_without_tickets(self.state, chunk.iter());
            for entry in chunk {
                let is_memory_full = self.state.is_memory_full();
                fault!(ReplayFault::IgnoresFullMemory, let is_memory_full = false);
                if is_memory_full {
                    return Ok(());
                }
                if entry.is_membership_change() {
                    fault!(ReplayFault::SkipsConfChange, continue);
                    return Ok(());
                }
                fault!(
                    ReplayFault::SkipsEntry,
                    if entry.index.is_multiple_of(7) {
                        continue;
                    }
                );
                fault!(CommitFault::RepeatsEntries, self.apply_requests(entry.clone())?);
                self.apply_requests(entry.clone())?;
                if self.is_batch_full() {
                    self.publish();
                }
            }
        }
        Ok(())
    }

    /// Runs maintenance after each batch, and while the state's memory is full.
    fn apply_and_store(&mut self, entry: Entry) -> Result<(), Error> {
        if let Some(change) = decode_change_in(&entry)? {
            return self.apply_change(entry.position(), change);
        }
        self.apply_requests(entry)?;
        if self.is_batch_full() || (self.can_store && self.state.is_memory_full()) {
            self.publish();
            self.can_store = self.wait_for_memory();
        }
        Ok(())
    }

    fn apply_requests(&mut self, entry: Entry) -> Result<(), Error> {
        self.unpublished_bytes += memory_of(&entry);
        self.proposals += apply_proposals(self.state, entry)?;
        Ok(())
    }

    fn apply_change(&mut self, at: Position, change: MembershipChange) -> Result<(), Error> {
        // As in a running member, each change begins a new batch.
        self.publish();
        let mut membership = Membership::decode(&self.state.stored_conf_state())?;
        if self.state.is_valid_conf_change(&change) {
            membership = after_change(membership, &change);
        }
        self.state.apply_conf_change(at, change, membership.encode(), None);
        self.publish();
        Ok(())
    }

    fn is_batch_full(&self) -> bool {
        fault!(ReplayFault::NeverPublishes, return false);
        self.unpublished_bytes >= self.config.limits.committed_bytes_per_turn
    }

    fn publish(&mut self) {
        self.unpublished_bytes = 0;
        let Position { index, term } = self.state.last_applied();
        self.state.publish_batch(Progress { commit: self.commit, applied: index, term });
    }

    /// Runs maintenance until the state has memory again. Returns false if the disk is too full for that.
    fn wait_for_memory(&mut self) -> bool {
        self.state.log_durable(self.commit);
        let mut failures = 0;
        while failures < MAX_FAILED_WRITES.get() {
            let maintenance = self.state.run_maintenance();
            // The segments are released later, because they are still being read.
            self.release_before = self.release_before.max(maintenance.release_before);
            if !self.state.is_memory_full() {
                return true;
            }
            if maintenance.short_of_space {
                failures += 1;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        crossed!(MAX_FAILED_WRITES, return true);
        false
    }
}

/// Lets the state prefetch the data for the first [`PREFETCH_ENTRIES`] entries. Each comes with whether it has a ticket.
pub fn prefetch<'e, S: ReplayedState>(state: &mut S, entries: impl Iterator<Item = (&'e Entry, bool)>) {
    let proposals = entries.take(PREFETCH_ENTRIES).filter(|(entry, _)| entry.kind == EntryKind::Proposal);
    state.prefetch(&mut proposals.map(|(entry, has_ticket)| (&entry.data, has_ticket)));
}

/// No caller waits for an entry that an earlier process has written.
fn prefetch_without_tickets<'e, S: ReplayedState>(state: &mut S, entries: impl Iterator<Item = &'e Entry>) {
    prefetch(state, entries.map(|entry| (entry, false)));
}

/// Applies an entry that is no membership change, and returns the number of its proposals. A malformed entry has no
/// effect.
fn apply_proposals<S: ReplayedState>(state: &mut S, entry: Entry) -> Result<u64, Error> {
    let at = entry.position();
    if entry.kind == EntryKind::FormerProposals {
        let batch = BatchV1::decode(entry.data)?;
        let count = batch.len() as u64;
        for proposal in batch {
            state.apply_proposal(at, proposal, None);
        }
        Ok(count)
    } else if entry.data.is_empty() {
        state.apply_empty(at);
        Ok(0)
    } else {
        state.apply_proposal(at, entry.data, None);
        Ok(1)
    }
}

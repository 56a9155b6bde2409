//! Reads a verified log that may not fit into memory.
//!
//! The entries pass through a window of limited size. An entry that leaves the window is applied first, unless the
//! state has it, and the state is stored as in a running member. The `Log` keeps the entries that are in the window at
//! the end. The window exceeds its size only for uncommitted entries, or if the disk is too full to store the state.
//!
//! A caller that must know the members before it applies the log reads the membership changes that the state lacks:
//! see [`LoggedChange`].

use std::collections::VecDeque;
use std::iter;
use std::time::Duration;

use super::replay::{PREFETCH_ENTRIES, apply_proposals, prefetch_without_tickets};
use super::{Log, LogOpener};
use crate::config::Config;
use crate::entry::{Entry, EntryKind, Position, from_wal};
use crate::error::Error;
use crate::format_v1;
use crate::membership::{Membership, MembershipChange, after_change};
use crate::state_machine::{Progress, ReplayedState};

/// The memory of an entry besides its data.
const ENTRY_BYTES: u64 = 128;

/// How often maintenance runs while the state's memory is full.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A checkpoint may still fit when the database cannot grow, so one or two writes without space prove nothing.
const MAX_FAILED_WRITES: u32 = 4;

/// The entries that are in memory, and the state to which they are applied when they leave.
pub(super) struct Window<'a, S> {
    state: &'a mut S,
    config: &'a Config,
    commit: u64,
    /// The position before the first entry.
    before: Position,
    entries: VecDeque<Entry>,
    bytes: u64,
    /// The state's position when the log was opened.
    initial: Position,
    proposals: u64,
    unpublished_bytes: u64,
    /// False once the disk is too full to store the state.
    can_apply: bool,
    /// The stored state has the entries before this index.
    release_before: Option<u64>,
}

impl Log {
    /// Reads the entries, if the log was opened without them.
    pub(super) fn read_entries<S: ReplayedState>(
        mut self,
        config: &Config,
        state: &mut S,
    ) -> Result<Log, Error> {
        if self.unread.is_none() {
            return Ok(self);
        }
        let initial = state.last_applied();
        self.check_state(initial)?;

        // Followers may still need some applied entries.
        let index = initial.index.saturating_sub(config.limits.catch_up_entries).max(self.before.index);
        let before = Position { index, term: self.term_at(index).expect("the log reaches the state") };
        let mut window = Window::new(state, config, self.hard_state.commit, before);
        let summary = self.unread.take().expect("it was checked above");

        // The reading cannot be stopped, so the entries after an error are ignored.
        let mut result = Ok(());
        self.wal.read_entries(&config.wal_dir, &summary, index, &mut |entry| {
            if result.is_ok() {
                result = from_wal(entry).and_then(|entry| window.push(entry));
            }
        })?;
        result?;
        if window.unpublished_bytes > 0 {
            window.publish();
        }

        // The first checkpoint after the start may need the space of these segments.
        if let Some(index) = window.release_before {
            self.wal.release_before(index.min(window.before.index + 1))?;
        }
        Ok(Log { before: window.before, entries: window.entries.into(), replayed: window.proposals, ..self })
    }
}

fn memory_of(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_BYTES
}

impl<'a, S: ReplayedState> Window<'a, S> {
    pub(super) fn new(state: &'a mut S, config: &'a Config, commit: u64, before: Position) -> Self {
        Window {
            initial: state.last_applied(),
            state,
            config,
            commit,
            before,
            entries: VecDeque::new(),
            bytes: 0,
            proposals: 0,
            unpublished_bytes: 0,
            can_apply: true,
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
            if entry.index <= self.initial.index {
                continue;
            }
            self.before = entry.position();
            if entry.is_membership_change() {
                changes += 1;
            }
            self.apply(entry)?;
        }
        self.publish();
        Ok(self.proposals + changes)
    }

    /// Adds the next entry of the log, and removes the oldest ones while the window is too large.
    fn push(&mut self, entry: Entry) -> Result<(), Error> {
        self.bytes += memory_of(&entry);
        self.entries.push_back(entry);

        // The state has only committed entries, even if the stored commit index is lower.
        let last_committed = self.commit.max(self.initial.index);
        while self.bytes > self.config.limits.lag_bytes / 2
            && self.can_apply
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= last_committed)
        {
            self.bytes -= memory_of(&entry);
            self.before = entry.position();
            if entry.index <= self.initial.index {
                continue;
            }
            if entry.index.is_multiple_of(PREFETCH_ENTRIES as u64) {
                prefetch_without_tickets(self.state, iter::once(&entry).chain(&self.entries));
            }
            self.apply(entry)?;
        }
        Ok(())
    }

    fn apply(&mut self, entry: Entry) -> Result<(), Error> {
        self.unpublished_bytes += memory_of(&entry);
        if let Some(change) = decode_change_in(&entry)? {
            return self.apply_change(entry.position(), change);
        }

        self.proposals += apply_proposals(self.state, entry)?;
        let is_batch_full = self.unpublished_bytes >= self.config.limits.committed_bytes_per_turn;
        if is_batch_full || (self.can_apply && self.state.is_memory_full()) {
            self.publish();
            self.can_apply = self.wait_for_memory();
        }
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

    fn publish(&mut self) {
        self.unpublished_bytes = 0;
        let Position { index, term } = self.state.last_applied();
        self.state.publish_batch(Progress { commit: self.commit, applied: index, term });
    }

    /// Runs maintenance until the state has memory again. Returns false if the disk is too full for that.
    fn wait_for_memory(&mut self) -> bool {
        self.state.log_durable(self.commit);
        let mut failures = 0;
        while failures < MAX_FAILED_WRITES {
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
        false
    }
}

/// A membership change in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedChange {
    /// The change, which may be invalid.
    pub change: MembershipChange,
    /// Whether the log's commit index covers it. That is true for every change that this member has applied.
    pub is_committed: bool,
}

impl LogOpener {
    /// The changes after the applied position, in order. Reads and verifies the whole log, and changes no file.
    pub fn read_membership_changes(&self) -> Result<Vec<LoggedChange>, Error> {
        if let Some(log) = &self.open
            && log.unread.is_none()
        {
            return log.membership_changes(self.applied.index);
        }

        let dir = &self.config.wal_dir;
        let summary = wal::Summary::read(dir, &self.io)?;
        let mut found = Vec::new();
        for entry in summary.entries(dir, &self.io, self.applied.index) {
            // The replay reports an entry of an unknown kind.
            found.extend(from_wal(entry?).ok().filter(Entry::is_membership_change));
        }
        let commit = summary.hard_state.map_or(0, |hard_state| hard_state.commit);
        changes_after(found.iter(), self.applied.index, commit)
    }
}

impl Log {
    /// The changes after the index `applied`, in order.
    pub fn membership_changes(&self, applied: u64) -> Result<Vec<LoggedChange>, Error> {
        changes_after(self.entries.iter(), applied, self.hard_state.commit)
    }
}

fn changes_after<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    applied: u64,
    commit: u64,
) -> Result<Vec<LoggedChange>, Error> {
    let mut changes = Vec::new();
    for entry in entries.filter(|entry| entry.index > applied) {
        if let Some(change) = decode_change_in(entry)? {
            changes.push(LoggedChange { change, is_committed: entry.index <= commit });
        }
    }
    Ok(changes)
}

/// The membership change in an entry of either format, if it has one.
pub fn decode_change_in(entry: &Entry) -> Result<Option<MembershipChange>, Error> {
    match entry.kind {
        EntryKind::Membership => MembershipChange::decode(&entry.data).map(Some),
        EntryKind::FormerMembership => format_v1::decode_change(&entry.data).map(Some),
        EntryKind::Proposal | EntryKind::FormerProposals => Ok(None),
    }
}

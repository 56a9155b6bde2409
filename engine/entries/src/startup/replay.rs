//! Applies entries while the log is still being read.
//!
//! An entry is applied once a commit index in the log covers it, because it can no longer be replaced. Replay changes
//! only memory, and free pages of the database for a very large entry. It never calls `run_maintenance`, so a log that
//! is later rejected leaves the stored state and the entries untouched.
//!
//! The replay stops at the first membership change, or when the state's memory is full. The later entries and the
//! uncommitted ones stay in the `Log`, and are applied by `sole_member.rs` or by the raft driver.

use std::collections::VecDeque;
use std::{iter, mem};

use base::mutants::fault;

use crate::entry::{Entry, EntryKind, Position, from_wal};
use crate::error::Error;
use crate::format_v1::BatchV1;
use crate::state_machine::{Progress, ReplayedState};

/// Bytes of entries between two published views. Each view causes pages to be copied when they change again.
const PUBLISH_INTERVAL_BYTES: usize = 32 << 20;

/// Entries between two calls of [`prefetch`].
pub const PREFETCH_ENTRIES: usize = 64;
/// Appends wait for further ones only up to this size.
const MAX_WAITING_BYTES: usize = 4 << 20;

/// Applies committed entries to a state while the log is still being read.
pub struct Replay<'a, S> {
    state: &'a mut S,
    /// The applied position when the log was opened.
    initial: Position,
    applied: Position,
    /// A light load writes one or two entries at a time. Such appends wait here, to be prefetched together.
    waiting: Waiting,
    /// Entries after `applied` that no commit index covers yet.
    uncommitted: VecDeque<Entry>,
    commit: u64,
    /// The last entry that the state was asked to prefetch.
    prefetched: u64,
    proposals: u64,
    unpublished_bytes: usize,
    publish_interval_bytes: usize,
    phase: Phase,
}

#[derive(Default)]
struct Waiting {
    batches: Vec<wal::RecoveredBatch>,
    entries: usize,
    bytes: usize,
}

enum Phase {
    Running,
    /// The remaining entries are applied after the replay.
    Stopped,
    /// The log replaces an entry that was already applied.
    Contradicted {
        index: u64,
    },
}

impl<'a, S: ReplayedState> Replay<'a, S> {
    /// Begins after the last entry that `state` has applied.
    pub fn new(state: &'a mut S) -> Self {
        let initial = state.last_applied();
        Self {
            state,
            initial,
            applied: initial,
            waiting: Waiting::default(),
            uncommitted: VecDeque::new(),
            commit: 0,
            prefetched: 0,
            proposals: 0,
            unpublished_bytes: 0,
            publish_interval_bytes: PUBLISH_INTERVAL_BYTES,
            phase: Phase::Running,
        }
    }

    /// Publishes after this many bytes, so that a test needs no long log.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn with_publish_interval(self, bytes: usize) -> Self {
        Self { publish_interval_bytes: bytes, ..self }
    }

    /// Takes the next append of the log.
    pub fn on_batch(&mut self, batch: wal::RecoveredBatch) {
        self.waiting.entries += batch.entries.len().max(1);
        self.waiting.bytes += batch.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.waiting.batches.push(batch);
        if self.waiting.entries >= PREFETCH_ENTRIES || self.waiting.bytes >= MAX_WAITING_BYTES {
            self.replay_waiting();
        }
    }

    fn replay_waiting(&mut self) {
        let batches = mem::take(&mut self.waiting).batches;
        if matches!(self.phase, Phase::Running) {
            self.prefetch_batches(&batches);
        }
        for batch in batches {
            self.replay(batch);
        }
    }

    /// Prefetches the first entries of these appends that the state lacks.
    fn prefetch_batches(&mut self, batches: &[wal::RecoveredBatch]) {
        let entries = batches.iter().flat_map(|batch| &batch.entries);
        let unapplied = entries.filter(|entry| entry.index > self.applied.index);
        let next: Vec<Entry> =
            unapplied.take(PREFETCH_ENTRIES).map_while(|entry| from_wal(entry.clone()).ok()).collect();
        let Some(last) = next.last() else { return };

        // After a gap, `prefetched` stays, so that `apply_committed` still prefetches the entries in the gap.
        let has_gap = next[0].index > self.prefetched.max(self.applied.index) + 1;
        if !has_gap {
            self.prefetched = last.index;
        }
        prefetch_without_tickets(self.state, next.iter());
    }

    fn replay(&mut self, batch: wal::RecoveredBatch) {
        if !matches!(self.phase, Phase::Running) {
            return;
        }
        if !batch.entries.is_empty() {
            self.append(batch.before, batch.entries);
        }
        if let Some(hard_state) = batch.hard_state {
            self.commit = self.commit.max(hard_state.commit);
        }
        self.apply_committed();
        fault!(ReplayFault::IgnoresFullMemory, return);
        if self.state.is_memory_full() {
            self.stop();
        }
    }

    /// Takes the entries of one append. As in the log, they replace all entries after `before`.
    fn append(&mut self, before: Position, entries: Vec<wal::Entry>) {
        // The first appends may be older than the stored state. But once the replay has applied an entry, no later append
        // may replace it.
        let has_replayed = self.applied != self.initial;
        if has_replayed && before.index < self.applied.index {
            self.phase = Phase::Contradicted { index: before.index + 1 };
            return;
        }

        let kept = before.index.saturating_sub(self.applied.index) as usize;
        fault!(ReplayFault::KeepsTruncatedEntries, let kept = usize::MAX);
        self.uncommitted.truncate(kept);
        if self.conflicts_with_state(before.index, before.term) {
            return self.stop();
        }
        for entry in entries {
            if self.conflicts_with_state(entry.index, entry.term) {
                return self.stop();
            }
            if entry.index <= self.applied.index {
                continue;
            }
            match from_wal(entry) {
                Ok(entry) if entry.index == self.next_index() => self.uncommitted.push_back(entry),
                _ => return self.stop(),
            }
        }
    }

    /// Whether this entry is at the state's initial index but has a different term.
    fn conflicts_with_state(&self, index: u64, term: u64) -> bool {
        fault!(ReplayFault::IgnoresTermMismatch, return false);
        index == self.initial.index && term != self.initial.term
    }

    fn next_index(&self) -> u64 {
        self.uncommitted.back().map_or(self.applied.index, |entry| entry.index) + 1
    }

    /// Reports no error: later checks find the same problem and report it.
    fn stop(&mut self) {
        self.phase = Phase::Stopped;
        self.uncommitted.clear();
    }

    fn apply_committed(&mut self) {
        let commit = self.commit;
        fault!(ReplayFault::AppliesPastCommit, let commit = commit + 1);
        while let Some(entry) = self.uncommitted.pop_front_if(|entry| entry.index <= commit) {
            let at = entry.position();
            if at.index > self.prefetched {
                prefetch_without_tickets(self.state, iter::once(&entry).chain(&self.uncommitted));
                self.prefetched = at.index + self.uncommitted.len().min(PREFETCH_ENTRIES - 1) as u64;
            }

            let bytes = entry.data.len();
            if !self.try_apply(at, entry) {
                return self.stop();
            }
            self.applied = at;
            self.unpublished_bytes += bytes;
            fault!(ReplayFault::NeverPublishes, continue);
            if self.unpublished_bytes >= self.publish_interval_bytes {
                self.publish();
            }
        }
    }

    /// Returns false for a membership change or a malformed entry. Both end the replay.
    fn try_apply(&mut self, at: Position, entry: Entry) -> bool {
        if entry.is_membership_change() {
            fault!(ReplayFault::SkipsConfChange, return true);
            return false;
        }
        fault!(
            ReplayFault::SkipsEntry,
            if at.index.is_multiple_of(7) {
                return true;
            }
        );
        fault!(CommitFault::RepeatsEntries, _ = apply_proposals(self.state, entry.clone()));
        let Ok(count) = apply_proposals(self.state, entry) else { return false };
        self.proposals += count;
        true
    }

    fn publish(&mut self) {
        self.unpublished_bytes = 0;
        let Position { index, term } = self.applied;
        self.state.publish_batch(Progress { commit: self.commit, applied: index, term });
    }

    /// Returns the number of proposals applied, or an error if the log replaced a committed entry. `term_at` reads the
    /// complete log, whose last append was not replayed and may also replace entries.
    pub fn finish(mut self, term_at: impl FnOnce(u64) -> Option<u64>) -> Result<u64, Error> {
        self.replay_waiting();
        let replayed = self.applied != self.initial;
        let contradicted = match self.phase {
            Phase::Contradicted { index } => Some(index),
            _ if replayed && term_at(self.applied.index) != Some(self.applied.term) => {
                Some(self.applied.index)
            }
            _ => None,
        };
        if let Some(index) = contradicted {
            let why = format!("entry {index} was committed, but is replaced later in the log");
            return Err(Error::Malformed { what: "log", why });
        }
        if replayed {
            self.publish();
        }
        Ok(self.proposals)
    }
}

/// Lets the state prefetch the data for the first [`PREFETCH_ENTRIES`] entries. Each comes with whether it has a ticket.
pub fn prefetch<'e, S: ReplayedState>(state: &mut S, entries: impl Iterator<Item = (&'e Entry, bool)>) {
    let proposals = entries.take(PREFETCH_ENTRIES).filter(|(entry, _)| entry.kind == EntryKind::Proposal);
    state.prefetch(&mut proposals.map(|(entry, has_ticket)| (&entry.data, has_ticket)));
}

/// No caller waits for an entry that an earlier process has written.
pub(super) fn prefetch_without_tickets<'e, S: ReplayedState>(
    state: &mut S,
    entries: impl Iterator<Item = &'e Entry>,
) {
    prefetch(state, entries.map(|entry| (entry, false)));
}

/// Applies an entry that is no membership change, and returns the number of its proposals. A malformed entry has no
/// effect.
pub(super) fn apply_proposals<S: ReplayedState>(state: &mut S, entry: Entry) -> Result<u64, Error> {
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

//! Applies entries while the log is still being read.
//!
//! An entry is applied once a commit index in the log covers it, because it can no longer be replaced. Replay changes
//! only memory and never calls `run_maintenance`, so a log that is later rejected leaves the stored state and the
//! entries untouched.
//!
//! The driver applies the rest: uncommitted entries, and all from the first membership change or full memory on.

use std::collections::VecDeque;

use mutants::fault;

use crate::entry::{Entry, EntryKind, Position, from_wal};
use crate::error::Error;
use crate::format_v1::BatchV1;
use crate::state_machine::{Progress, ReplicatedState};

/// Bytes of entries between two published views. Each view causes pages to be copied when they change again.
pub const PUBLISH_INTERVAL_BYTES: usize = if cfg!(test) { 1 << 10 } else { 32 << 20 };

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
    /// A light load writes one or two entries at a time. Such appends wait here, to be announced together.
    waiting: Waiting,
    /// Entries after `applied` that no commit index covers yet.
    uncommitted: VecDeque<Entry>,
    commit: u64,
    /// The last entry that was announced to the state.
    prefetched: u64,
    proposals: u64,
    unpublished_bytes: usize,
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
    /// The remaining entries are left to the driver.
    Stopped,
    /// The log replaces an entry that was already applied.
    Contradicted {
        index: u64,
    },
}

impl<'a, S: ReplicatedState> Replay<'a, S> {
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
            phase: Phase::Running,
        }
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
        let batches = std::mem::take(&mut self.waiting).batches;
        let new =
            batches.iter().flat_map(|batch| &batch.entries).filter(|entry| entry.index > self.applied.index);
        let next: Vec<Entry> =
            new.take(PREFETCH_ENTRIES).map_while(|entry| from_wal(entry.clone()).ok()).collect();
        if let (Phase::Running, Some(last)) = (&self.phase, next.last()) {
            // Earlier entries that were not announced still need their turn.
            if self.prefetched.max(self.applied.index) + 1 >= next[0].index {
                self.prefetched = last.index;
            }
            prefetch(self.state, next.iter().map(|entry| (entry, false)));
        }
        batches.into_iter().for_each(|batch| self.replay(batch));
    }

    fn replay(&mut self, passage: wal::RecoveredBatch) {
        if !matches!(self.phase, Phase::Running) {
            return;
        }
        if !passage.entries.is_empty() {
            self.append(passage.before, passage.entries);
        }
        if let Some(hard_state) = passage.hard_state {
            self.commit = self.commit.max(hard_state.commit);
        }
        self.apply_committed();
        fault!(ReplayFault::IgnoresFullMemory, return);
        if self.state.is_memory_full() {
            self.stop();
        }
    }

    fn append(&mut self, before: wal::Position, entries: Vec<wal::Entry>) {
        if before.index < self.applied.index && self.applied != self.initial {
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
            let at = Position { index: entry.index, term: entry.term };
            if at.index > self.prefetched {
                prefetch(
                    self.state,
                    [&entry].into_iter().chain(&self.uncommitted).map(|entry| (entry, false)),
                );
                self.prefetched = at.index + self.uncommitted.len().min(PREFETCH_ENTRIES - 1) as u64;
            }
            let bytes = entry.data.len();
            if !self.try_apply(at, entry) {
                return self.stop();
            }
            self.applied = at;
            self.unpublished_bytes += bytes;
            fault!(ReplayFault::NeverPublishes, continue);
            if self.unpublished_bytes >= PUBLISH_INTERVAL_BYTES {
                self.publish();
            }
        }
    }

    /// Returns false for a membership change or a malformed entry. Both are left to the driver.
    fn try_apply(&mut self, at: Position, entry: Entry) -> bool {
        if matches!(entry.kind, EntryKind::Membership | EntryKind::FormerMembership) {
            fault!(ReplayFault::SkipsConfChange, return true);
            return false;
        }
        fault!(
            ReplayFault::SkipsEntry,
            if at.index.is_multiple_of(7) {
                return true;
            }
        );
        apply_proposals(self.state, entry).map(|count| self.proposals += count).is_ok()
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

/// Announces the first of `entries`, each with whether it has a ticket.
pub fn prefetch<'e, S: ReplicatedState>(state: &mut S, entries: impl Iterator<Item = (&'e Entry, bool)>) {
    let proposals = entries.take(PREFETCH_ENTRIES).filter(|(entry, _)| entry.kind == EntryKind::Proposal);
    state.prefetch(&mut proposals.map(|(entry, has_ticket)| (&entry.data, has_ticket)));
}

/// Applies an entry that is no membership change, and returns the number of its proposals. A malformed entry has no
/// effect.
pub(super) fn apply_proposals<S: ReplicatedState>(state: &mut S, entry: Entry) -> Result<u64, Error> {
    let at = Position { index: entry.index, term: entry.term };
    if entry.kind == EntryKind::FormerProposals {
        let batch = BatchV1::decode(entry.data)?;
        let count = batch.len() as u64;
        batch.for_each(|proposal| state.apply_proposal(at, proposal, None));
        Ok(count)
    } else if entry.data.is_empty() {
        state.apply_empty(at);
        Ok(0)
    } else {
        state.apply_proposal(at, entry.data, None);
        Ok(1)
    }
}

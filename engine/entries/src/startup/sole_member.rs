//! The log of a member without peers, which needs no raft: such a member is its own quorum, so it wins every election,
//! and an entry is committed as soon as it is durable.

use super::replay::Replay;
use super::{Log, LogOpener};
use crate::config::Config;
use crate::consistency::LogRange;
use crate::entry::from_wal;
use crate::error::Error;
use crate::state_machine::ReplayedState;

/// A log whose entries are all applied.
pub struct SoleLog {
    /// The caller appends to it.
    pub wal: wal::Wal,
    /// A term in which no entry and no vote exists yet.
    pub term: u64,
    /// The proposals and membership changes that were applied from the log.
    pub replayed: u64,
    /// Whether the log records that all its entries are committed.
    pub is_committed: bool,
}

impl Log {
    /// Applies the rest of the log, committed or not. The caller has checked that the member is alone after that.
    pub fn apply_as_sole_member<S: ReplayedState>(
        mut self,
        config: &Config,
        state: &mut S,
    ) -> Result<SoleLog, Error> {
        self.markers.check_diverged(config)?;
        self.check_state(state.last_applied())?;
        self.markers.end_installing()?;

        let last = self.last_index();
        let last_term = self.term_at(last).unwrap_or(0);
        let term = self.hard_state.term.max(last_term) + 1;
        let is_committed = self.hard_state.commit >= last;
        let replayed = Replay::new(state, config, last).apply_all(self.entries.into_iter().map(Ok))?;
        Ok(SoleLog { wal: self.wal, term, replayed: self.replayed + replayed, is_committed })
    }
}

/// Applies entries that a [`wal::Follower`] has read, unless the state has them. Returns the number of proposals and
/// membership changes.
pub fn apply_followed<S: ReplayedState>(
    config: &Config,
    entries: Vec<wal::Entry>,
    state: &mut S,
) -> Result<u64, Error> {
    let last = entries.last().map_or(0, |entry| entry.index).max(state.last_applied().index);
    Replay::new(state, config, last).apply_all(entries.into_iter().map(from_wal))
}

impl LogOpener {
    /// Like [`Log::apply_as_sole_member`], but only reads the log. Returns the number of proposals and membership changes.
    pub fn apply_without_writing<S: ReplayedState>(self, state: &mut S) -> Result<u64, Error> {
        let applied = state.last_applied();
        let summary = wal::Summary::read(&self.config.wal_dir, &self.io)?;

        let before = summary.start;
        let commit = summary.hard_state.map_or(0, |hard_state| hard_state.commit);
        let range = LogRange { before, last: summary.last_index, commit };
        range.check_state(applied, |index| summary.term_at(index).expect("the index is within the log"))?;

        let entries =
            summary.entries(&self.config.wal_dir, &self.io, applied.index).map(|entry| from_wal(entry?));
        Replay::new(state, &self.config, range.last).apply_all(entries)
    }
}

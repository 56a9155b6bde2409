//! The log of a member without peers, which needs no raft: such a member is its own quorum, so it wins every election,
//! and an entry is committed as soon as it is durable.

use std::sync::Arc;

use super::long_log::Window;
use super::{Log, LogOpener};
use crate::config::Config;
use crate::consistency::LogRange;
use crate::entry::{Entry, Position, from_wal};
use crate::error::Error;
use crate::state_machine::ReplicatedState;

/// A log whose entries are all applied.
#[non_exhaustive]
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
    pub fn apply_as_sole_member<S: ReplicatedState>(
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
        let replayed = Window::new(state, config, last, self.before).apply_all(self.entries)?;
        Ok(SoleLog { wal: self.wal, term, replayed: self.replayed + replayed, is_committed })
    }
}

/// Applies entries that a [`wal::Follower`] has read, unless the state has them. Returns the number of proposals and
/// membership changes.
pub fn apply_followed<S: ReplicatedState>(
    config: &Config,
    entries: Vec<wal::Entry>,
    state: &mut S,
) -> Result<u64, Error> {
    let applied = state.last_applied();
    let last = entries.last().map_or(0, |entry| entry.index).max(applied.index);
    let entries = entries.into_iter().map(from_wal).collect::<Result<Vec<Entry>, Error>>()?;
    Window::new(state, config, last, applied).apply_all(entries)
}

impl LogOpener {
    /// Like [`Log::apply_as_sole_member`], but only reads the log. Returns the number of proposals and membership changes.
    pub fn apply_without_writing<S: ReplicatedState>(self, state: &mut S) -> Result<u64, Error> {
        let applied = state.last_applied();
        let mut entries: Vec<wal::Entry> = Vec::new();
        let walked = wal::walk(&self.config.wal_dir, Arc::clone(&self.io), &mut |segment| {
            let wal::SegmentContent::Frames { frames, .. } = segment.content else { return };
            for frame in frames.into_iter().filter(|frame| !frame.entries.is_empty()) {
                // A frame replaces the entries from its first index on.
                let kept = entries.partition_point(|entry| entry.index <= frame.before.index);
                entries.truncate(kept);
                entries.extend(frame.entries.into_iter().filter(|entry| entry.index > applied.index));
            }
        })?;
        let summary = walked.verdict?;

        let before = Position { index: summary.start.index, term: summary.start.term };
        let commit = summary.hard_state.map_or(0, |hard_state| hard_state.commit);
        let range = LogRange { before, last: summary.last_index, commit };
        range.check_state(applied, |index| summary.term_at(index).expect("the index is within the log"))?;

        entries.retain(|entry| summary.term_at(entry.index) == Some(entry.term));
        let is_complete = entries.iter().map(|entry| entry.index).eq(applied.index + 1..=range.last);
        if !is_complete {
            return Err(Error::Malformed { what: "log", why: "its entries are not consecutive".to_owned() });
        }
        let entries = entries.into_iter().map(from_wal).collect::<Result<Vec<Entry>, Error>>()?;
        Window::new(state, &self.config, range.last, before).apply_all(entries)
    }
}

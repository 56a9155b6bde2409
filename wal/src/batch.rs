//! The data that the log stores, and what recovery returns of it.

use std::path::PathBuf;

use bytes::Bytes;

/// Opaque bytes (at most 256) that identify the log's owner. They are fixed at creation and repeated in every segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata(pub Bytes);

/// An entry's index and term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// Index of the entry; 0 is before the first.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
}

/// One entry. The log does not interpret its kind or data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Index in the log; indexes are consecutive.
    pub index: u64,
    /// The term in which it was proposed.
    pub term: u64,
    /// The entry type, defined by the caller.
    pub kind: u8,
    /// Content.
    pub data: Bytes,
}

impl Entry {
    pub(crate) fn position(&self) -> Position {
        Position { index: self.index, term: self.term }
    }
}

/// Raft's persistent state. The newest one applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// Current term.
    pub term: u64,
    /// The candidate voted for in this term, or 0.
    pub vote: u64,
    /// Highest index known to be committed.
    pub commit: u64,
}

/// The data that one append makes durable atomically.
///
/// Entries are consecutive. If the first does not follow the log's last entry, it replaces the entries from its index
/// on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Batch<'a> {
    /// Entries, in order; may be empty.
    pub entries: &'a [Entry],
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
}

impl Batch<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.hard_state.is_none()
    }
}

/// An upper bound of a frame's fixed overhead.
const FRAME_OVERHEAD_BYTES: u64 = 512;
/// The stamps of the sectors add 1/63 to the bytes, which is less than one part in this many.
const STAMP_OVERHEAD_DIVISOR: u64 = 32;

/// The most space that an append takes whose encoded entries have this many bytes.
#[inline]
pub fn append_cost(bytes: u64) -> u64 {
    bytes + bytes / STAMP_OVERHEAD_DIVISOR + FRAME_OVERHEAD_BYTES
}

// The result of recovery.

/// The contents of a log when it was opened.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// As given when the log was created.
    pub metadata: Metadata,
    /// The newest hard state.
    pub hard_state: Option<HardState>,
    /// All entries that are still in the log, consecutive, the first right after `start`.
    pub entries: Vec<Entry>,
    /// The index of an entry that a hard state called committed, and that a later batch replaced. The log accepts that,
    /// but raft never does it.
    pub replaced_commit: Option<u64>,
    /// The last write, if it was torn.
    pub torn_tail: Option<TornTail>,
    /// The position before the first entry.
    pub start: Position,
}

/// An incomplete write at the end, with any later ones. They were never acknowledged and are not part of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment.
    pub file: PathBuf,
    /// File offset at which it begins.
    pub offset: u64,
    /// Its length, as far as it is known.
    pub bytes: u64,
}

/// The first entry of each run of equal terms.
pub(crate) fn runs(entries: &[Entry]) -> impl Iterator<Item = Position> {
    let runs = entries.chunk_by(|a, b| a.term == b.term);
    runs.map(|run| run[0].position())
}

/// The term of each index, stored as runs of equal terms, oldest first. The first run begins at the log's start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Terms(Vec<Position>);

impl Terms {
    pub(crate) fn new(start: Position) -> Self {
        Self(vec![start])
    }

    /// The term at an index, which must not be before the first run.
    pub(crate) fn at(&self, index: u64) -> u64 {
        self.0[self.run_of(index)].term
    }

    /// The place of the run that contains an index, or of the first run.
    fn run_of(&self, index: u64) -> usize {
        self.0.partition_point(|run| run.index <= index).saturating_sub(1)
    }

    pub(crate) fn append(&mut self, runs: impl IntoIterator<Item = Position>) {
        for run in runs {
            if self.0.last().is_none_or(|last| last.term != run.term) {
                self.0.push(run);
            }
        }
    }

    /// Removes the runs that begin after an index, but never the first.
    pub(crate) fn truncate(&mut self, index: u64) {
        self.0.truncate(self.run_of(index) + 1);
    }

    /// Removes the runs that end before an index.
    pub(crate) fn forget_before(&mut self, index: u64) {
        self.0.drain(..self.run_of(index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_follow_appends_and_truncations() {
        let entry = |index, term| Entry { index, term, kind: 0, data: Bytes::new() };
        let mut terms = Terms::new(Position { index: 4, term: 1 });
        terms.append(runs(&[entry(5, 1), entry(6, 2), entry(7, 2), entry(8, 5)]));
        assert_eq!([4, 5, 6, 7, 8].map(|index| terms.at(index)), [1, 1, 2, 2, 5]);
        terms.truncate(6);
        terms.append(runs(&[entry(7, 6)]));
        assert_eq!([4, 5, 6, 7].map(|index| terms.at(index)), [1, 1, 2, 6]);
        terms.forget_before(6);
        assert_eq!([6, 7].map(|index| terms.at(index)), [2, 6]);
    }
}

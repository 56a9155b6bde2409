//! The result of recovery.

use std::path::PathBuf;

use crate::batch::{Entry, HardState, Metadata, Position};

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

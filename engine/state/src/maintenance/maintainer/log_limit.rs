//! Keeps the files of a library's store in proportion to its data.
//!
//! Only a checkpoint releases the log, and frees the pages that overwrites have replaced. So the log grows by the bytes
//! of the entries that the last checkpoint lacks, and the database by two or three times as many, because the sweep copies
//! them. They may have a sixth of the data, or [`MIN_LOG_BYTES`]. The entries of new keys come on top, so
//! that a load needs few checkpoints.
//!
//! | entries after the last checkpoint | effect |
//! |---|---|
//! | half of the limit | a checkpoint starts |
//! | three quarters | it makes no pauses |
//! | the limit | writes that add data wait |

use std::collections::VecDeque;

use base::thresholds::crossed;
use engine::{KeyRange, Store};

use crate::thresholds::MIN_LOG_BYTES;

/// The entries may have this fraction of the data.
const DATA_DIVISOR: u64 = 6;
/// The entries of new keys may have this fraction of the data. The log keeps its files for a while after a load.
const NEW_KEYS_DIVISOR: u64 = 4;
/// The distance between two marks is this fraction of the least limit.
const MARK_DIVISOR: u64 = 48;
/// About what the log adds to an entry that is written alone.
const ENTRY_OVERHEAD_BYTES: u64 = 128;

/// How near the log is to its limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LogLevel {
    Short,
    NeedsCheckpoint,
    Urgent,
    AtLimit,
}

/// The state after an entry.
#[derive(Clone, Copy)]
struct Mark {
    index: u64,
    total_bytes: u64,
    keys: u64,
    /// The part of `total_bytes` that may have added keys.
    adding_bytes: u64,
}

pub(super) struct LogLimit {
    /// The bytes of all entries so far.
    total_bytes: u64,
    /// The newest mark that the last checkpoint contains, and the later ones.
    checkpointed: Mark,
    later: VecDeque<Mark>,
    /// The bytes of the keys that were added between the first and the last of those marks.
    new_key_bytes: u64,
    limit_bytes: u64,
}

impl LogLimit {
    pub(super) fn new(store: &Store) -> Result<LogLimit, engine::Error> {
        Ok(LogLimit {
            total_bytes: 0,
            checkpointed: Mark::of(store, 0)?,
            later: VecDeque::new(),
            new_key_bytes: 0,
            limit_bytes: MIN_LOG_BYTES.get(),
        })
    }

    #[inline]
    pub(super) fn add_entry(&mut self, bytes: usize) {
        self.total_bytes += bytes as u64 + ENTRY_OVERHEAD_BYTES;
    }

    /// Call it in each step, before a checkpoint may start.
    pub(super) fn observe(&mut self, store: &Store) -> Result<(), engine::Error> {
        let mut newest = *self.later.back().unwrap_or(&self.checkpointed);
        let data_bytes = store.data_bytes();
        // The data has the history too, so this is too much for a store with many overwrites.
        let new_key_bytes =
            |from: Mark, to: Mark| to.keys.saturating_sub(from.keys) * (data_bytes / to.keys.max(1));
        if self.total_bytes >= newest.total_bytes + MIN_LOG_BYTES.get() / MARK_DIVISOR {
            let mark = Mark::of(store, self.total_bytes)?;
            let added_bytes = new_key_bytes(newest, mark).min(mark.total_bytes - newest.total_bytes);
            newest = Mark { adding_bytes: newest.adding_bytes + added_bytes, ..mark };
            self.later.push_back(newest);
        }
        while let Some(mark) = self.later.front()
            && mark.index <= store.durable_applied().index
        {
            self.checkpointed = *mark;
            self.later.pop_front();
        }

        self.new_key_bytes = new_key_bytes(self.checkpointed, newest)
            .min(newest.adding_bytes - self.checkpointed.adding_bytes)
            .min(data_bytes / NEW_KEYS_DIVISOR);
        self.limit_bytes =
            MIN_LOG_BYTES.get().max(data_bytes.saturating_sub(store.unswept_bytes()) / DATA_DIVISOR);
        Ok(())
    }

    #[inline]
    pub(super) fn level(&self) -> LogLevel {
        let bytes = (self.total_bytes - self.checkpointed.total_bytes).saturating_sub(self.new_key_bytes);
        if bytes < self.limit_bytes / 2 {
            return LogLevel::Short;
        }
        crossed!(MIN_LOG_BYTES);
        if bytes < self.limit_bytes / 4 * 3 {
            LogLevel::NeedsCheckpoint
        } else if bytes < self.limit_bytes {
            LogLevel::Urgent
        } else {
            LogLevel::AtLimit
        }
    }
}

impl Mark {
    fn of(store: &Store, total_bytes: u64) -> Result<Mark, engine::Error> {
        let keys = store.contents().count_at_most(&KeyRange::all())?;
        Ok(Mark { index: store.applied().index, total_bytes, keys, adding_bytes: 0 })
    }
}

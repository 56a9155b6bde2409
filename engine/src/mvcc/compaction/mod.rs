//! Compaction: immediate for readers, incremental on disk.
//!
//! Compaction at C keeps each key's newest record at or below C, unless that is a tombstone older than C. All other
//! records at or below C are *obsolete*. It only raises the limit of the sweep, which removes them (`base/mod.rs`).

pub(super) mod defragment;
mod freed_bytes;

use super::{Store, StoreEvent};

/// Why a compaction is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// The revision is at or below the compact revision.
    #[error("required revision has been compacted")]
    Compacted,
    /// The revision is above the current revision.
    #[error("required revision is a future revision")]
    Future,
}

/// The result of one slice of compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slice {
    /// No work remains.
    pub done: bool,
}

impl Store {
    /// Makes `revision` the oldest readable revision. The sweep removes the obsolete records.
    pub fn compact(&mut self, revision: i64) -> Result<(), CompactError> {
        if revision <= self.working.state.compact {
            return Err(CompactError::Compacted);
        }
        if revision > self.working.state.revision {
            return Err(CompactError::Future);
        }
        self.working.state.base.history_from = revision;
        self.working.state.compact = revision;
        self.reporter.notify(StoreEvent::Compaction(revision));
        Ok(())
    }

    /// Whether the sweep has yet to pass the last compaction.
    pub fn compaction_pending(&self) -> bool {
        self.working.compaction_pending()
    }
}

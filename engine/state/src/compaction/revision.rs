//! Revision mode: keeps a fixed number of revisions.

use std::time::Duration;

#[derive(Debug)]
pub(super) struct ByRevision {
    pub(super) retention: i64,
}

impl ByRevision {
    pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(300);

    /// The revision to compact at, if a compaction is due.
    pub(super) fn check(&self, revision: i64, last_compacted: i64) -> Option<i64> {
        let oldest_kept = revision - self.retention;
        if oldest_kept <= 0 || oldest_kept == last_compacted {
            return None;
        }
        Some(oldest_kept)
    }
}

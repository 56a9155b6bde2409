//! Revision mode: keeps a fixed number of revisions.

use std::time::Duration;

#[derive(Debug)]
pub(super) struct ByRevision {
    pub(super) retention: i64,
}

impl ByRevision {
    pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(300);

    pub(super) fn check(&self, revision: i64, last: i64) -> Option<i64> {
        Some(revision - self.retention).filter(|&at| at > 0 && at != last)
    }
}

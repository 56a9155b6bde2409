//! How many snapshots are on their way to clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits::MAX_SNAPSHOTS;

/// How many there are.
#[derive(Clone, Debug, Default)]
pub struct SnapshotSlots(Arc<AtomicUsize>);

/// One of them, until it is dropped.
pub(crate) struct SnapshotPermit(SnapshotSlots);

impl SnapshotSlots {
    /// None while there are as many as there may be.
    pub(crate) fn begin(&self) -> Option<SnapshotPermit> {
        let one_more = |running| (running < MAX_SNAPSHOTS).then_some(running + 1);
        let started = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more);
        started.is_ok().then(|| SnapshotPermit(self.clone()))
    }
}

impl Drop for SnapshotPermit {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

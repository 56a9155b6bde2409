//! Limits the number of snapshots that clients download concurrently.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use base::threads::{Kind, Pool};

use crate::limits::MAX_SNAPSHOTS;

/// Counts the client snapshots in progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotSlots(Arc<AtomicUsize>);

/// Counts as one snapshot in progress until it is dropped.
pub(crate) struct SnapshotPermit(SnapshotSlots);

impl SnapshotSlots {
    /// A client sets the pace of its download, so no other work may have to wait for these threads. The permits bound them.
    pub(crate) fn pool() -> &'static Pool {
        static POOL: LazyLock<Pool> = LazyLock::new(|| Pool::new(Kind::Job, usize::MAX));
        &POOL
    }

    /// `None` if all permits are in use.
    pub(crate) fn begin(&self) -> Option<SnapshotPermit> {
        let one_more = |running| (running < MAX_SNAPSHOTS).then_some(running + 1);
        let started = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more);
        started.is_ok().then(|| SnapshotPermit(self.clone()))
    }

    /// Whether a further snapshot would be rejected, or one waits for a thread.
    pub(crate) fn is_full(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= MAX_SNAPSHOTS || SnapshotSlots::pool().has_waiting_jobs()
    }
}

impl Drop for SnapshotPermit {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

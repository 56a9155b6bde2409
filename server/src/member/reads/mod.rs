//! The read path of a member. `key_reads.rs` shows where a range runs, and `read_index.rs` what makes it linearizable.
//!
//! A read of keys sees one view of the published state and changes nothing, so it can be discarded and started again.
//! That is how it leaves its event loop when it needs the device, much time (`read_threads.rs`), or its turn under a
//! limit (`limited_reads.rs`).

mod key_reads;
mod limited_reads;
mod read_index;
mod read_threads;

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use base::threads::{Kind, Pool};
use features::usage::SpaceWorker;
pub(crate) use key_reads::{AdmittedRead, Consistency};
use limited_reads::WaitingCalls;
pub(crate) use limited_reads::{LimitedCall, ReadLimits};
use net::front::grpc::CallId;
pub(crate) use read_index::{ReadCaller, read_rejection};
use read_threads::ReadThreads;
pub(crate) use read_threads::Start;
use replication::{ReadGate, Reads};

use crate::call_queue::CallQueue;
use crate::limits::{MAX_HASHES, MAX_SNAPSHOTS};

/// The reads that wait, and those that run outside of the event loops.
pub(crate) struct ReadState {
    /// For a thread that makes ReadIndex requests without holding the member.
    pub(crate) raft_reads: Reads,
    waiting_calls: WaitingCalls,
    threads: ReadThreads,
    /// Reads keys for `du`.
    pub(crate) space: SpaceWorker,
    /// The hashes that clients have asked for.
    pub(crate) hash_jobs: CallQueue,
    /// The snapshots that clients download.
    pub(crate) snapshots: SnapshotSlots,
}

impl ReadState {
    pub(crate) fn new(raft_reads: Reads, snapshots: SnapshotSlots, read_threads: usize) -> ReadState {
        ReadState {
            raft_reads,
            waiting_calls: WaitingCalls::default(),
            threads: ReadThreads::new(read_threads),
            space: SpaceWorker::default(),
            hash_jobs: CallQueue::new(base::threads::jobs(), MAX_HASHES),
            snapshots,
        }
    }

    /// Makes a ReadIndex request, unless the member may read now.
    #[inline]
    pub(crate) fn read_index(&self) -> ReadGate {
        self.raft_reads.read_index()
    }

    /// The call was canceled, so it gives back its places in the queues.
    pub(super) fn remove(&self, id: CallId) {
        self.threads.finish(id);
        self.waiting_calls.remove(id);
        self.hash_jobs.cancel(id);
    }

    /// Starts the one read thread that a member requires.
    pub(crate) fn start_thread(&self) -> io::Result<()> {
        self.threads.start_required()
    }

    pub(super) fn join_threads(&self) {
        self.threads.join();
        self.hash_jobs.close();
        self.space.join();
    }
}

// Limits the number of snapshots that clients download concurrently.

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

//! The read path of a member. `key_reads.rs` shows where a range runs, and `read_index.rs` what makes it linearizable.
//!
//! A read of keys sees one view of the published state and changes nothing, so it can be discarded and started again.
//! That is how it leaves its event loop when it needs the device, much time (`read_threads.rs`), or its turn under a
//! limit (`limited_reads.rs`).

mod key_reads;
mod limited_reads;
mod read_index;
mod read_threads;
mod snapshot_slots;

use std::io;

use features::usage::SpaceWorker;
pub(crate) use key_reads::{AdmittedRead, Consistency};
use limited_reads::WaitingCalls;
pub(crate) use limited_reads::{LimitedCall, ReadLimits};
use net::front::grpc::CallId;
pub(crate) use read_index::{ReadCaller, read_rejection};
use read_threads::ReadThreads;
pub(crate) use read_threads::Start;
use replication::{ReadGate, Reads};
pub(crate) use snapshot_slots::SnapshotSlots;

use crate::call_queue::CallQueue;
use crate::limits::MAX_HASHES;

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

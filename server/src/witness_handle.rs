//! What raft and the state machine share with the witness's task (`tasks/witness_requests.rs`).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use base::threads::lock;
use features::witness::Problem;
use replication::PeerInbox;
use replication::witness::{Operation, Request, Response};
use state::apply::Received;
use tokio::sync::Notify;

/// A slower store leaves too little margin below the timeout of a request.
pub(crate) const MAX_LATENCY: Duration = Duration::from_millis(2500);

#[derive(Default)]
pub(crate) struct WitnessHandle {
    /// The newest request that has not started.
    next: Mutex<Option<Request>>,
    changed: Notify,
    /// Tells the probe that the store has served a periodic read.
    pub(crate) served: Notify,
    /// Ends a running probe, whose write would delay that of a failover.
    pub(crate) failover: Notify,
    raft: OnceLock<PeerInbox<Received>>,
    /// The index that a checkpoint must reach; 0 once one has.
    wanted_checkpoint: AtomicU64,
    report: Mutex<WitnessReport>,
    /// Held while this member adds or removes a witness.
    pub(crate) admin: tokio::sync::Mutex<()>,
}

/// What the task knows.
#[derive(Clone, Default)]
pub(crate) struct WitnessReport {
    pub(crate) health: features::witness::Health,
    /// The confirmed writes since the start.
    pub(crate) writes: u64,
    /// Why the member's files for the witness are not up to date.
    pub(crate) disk_error: Option<String>,
    /// Whether older releases reject the data directory.
    pub(crate) has_format: bool,
    pub(crate) access: StoreAccess,
}

/// Whether the store would serve a failover, and how fast.
#[derive(Clone, Default)]
pub(crate) struct StoreAccess {
    /// How long the write of the last probe took. `None` before the first one ends.
    pub(crate) probe: Option<Result<Duration, Problem>>,
    /// How long the last read took.
    pub(crate) read_time: Duration,
    pub(crate) reading_since: Option<Instant>,
    /// Raft's last write has failed, and no probe has begun since.
    pub(crate) has_failed_write: bool,
    /// A read has failed, and no probe has begun since.
    pub(crate) has_failed_read: bool,
}

impl StoreAccess {
    pub(crate) fn problem(&self, now: Instant) -> Option<Problem> {
        let is_slow = self.read_time.max(now - self.reading_since.unwrap_or(now)) > MAX_LATENCY;
        self.probe.clone().and_then(Result::err).or(is_slow.then_some(Problem::TooSlow(MAX_LATENCY)))
    }
}

impl WitnessHandle {
    /// Call this once raft runs, before the member's tasks start.
    pub(crate) fn connect(&self, raft: PeerInbox<Received>) {
        self.raft.get_or_init(|| raft);
    }

    /// Queues a request of raft, in place of one that has not started. Does not block.
    pub(crate) fn ask(&self, request: Request) {
        *lock(&self.next) = Some(request);
        self.wake();
    }

    pub(crate) fn respond(&self, response: Response) {
        if let Some(raft) = self.raft.get() {
            raft.witness_responded(response);
        }
    }

    pub(crate) fn take_request(&self) -> Option<Request> {
        lock(&self.next).take()
    }

    pub(crate) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Waits for [`WitnessHandle::wake`], unless that was called since the last wait. Only the task may wait.
    pub(crate) async fn woken(&self) {
        self.changed.notified().await;
    }

    /// Like [`WitnessHandle::woken`], until the condition holds.
    pub(crate) async fn wait_until(&self, condition: impl Fn() -> bool) {
        while !condition() {
            self.woken().await;
        }
    }

    /// Whether an election or a commit depends on the next request.
    pub(crate) fn has_urgent_request(&self) -> bool {
        lock(&self.next).is_some_and(|request| request.operation != Operation::Read)
    }

    pub(crate) fn request_checkpoint(&self, index: u64) {
        self.wanted_checkpoint.store(index, Ordering::Release);
    }

    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.wanted_checkpoint.load(Ordering::Acquire) != 0
    }

    /// The last checkpoint has applied `index`.
    pub(crate) fn checkpoint_reached(&self, index: u64) {
        let wanted = self.wanted_checkpoint.load(Ordering::Acquire);
        // The exchange fails if a later checkpoint was requested meanwhile.
        if (1..=index).contains(&wanted)
            && self.wanted_checkpoint.compare_exchange(wanted, 0, Ordering::AcqRel, Ordering::Acquire).is_ok()
        {
            self.wake();
        }
    }

    pub(crate) fn report(&self) -> MutexGuard<'_, WitnessReport> {
        lock(&self.report)
    }
}

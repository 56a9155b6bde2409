//! The transport's side of the queue: messages and snapshots from peers, and reports about failed sends.

use std::sync::{Arc, Mutex, Weak};

use entries::Snapshot;

use crate::queue::handoff::Wake;
use crate::transport::{Message, SnapshotDelivery};
use crate::witness::Response;

/// Maximum memory of the messages that wait for the driver.
pub(crate) const MAX_INBOX_BYTES: usize = 64 << 20;

/// Delivers peer input to the driver. `R` is `Snapshots::Received`. Cheap to clone, thread-safe, non-blocking.
pub struct PeerInbox<R> {
    sink: Arc<dyn InboxSink>,
    snapshot: Weak<SnapshotCell<R>>,
}

impl<R: Send + 'static> PeerInbox<R> {
    pub(crate) fn new(sink: Arc<dyn InboxSink>, snapshot: Weak<SnapshotCell<R>>) -> PeerInbox<R> {
        PeerInbox { sink, snapshot }
    }

    /// Queues messages, which are validated before raft sees them. Returns how many were dropped because the inbox is
    /// full or the driver has stopped.
    ///
    /// If no other thread is stepping raft, this one does, so it may call the [`Transport`](crate::Transport).
    pub fn deliver(&self, messages: Vec<Message>) -> usize {
        let mut messages = messages.into_iter();
        self.sink.fill(Wake::Caller, &mut |inbox| {
            while inbox.bytes < MAX_INBOX_BYTES
                && let Some(message) = messages.next()
            {
                inbox.bytes += message.memory_bytes();
                inbox.messages.push(message);
            }
        });
        messages.len()
    }

    /// Reports that messages to `member` were lost. A leader then probes it instead of streaming. A follower holds back
    /// proposals until it receives a message from a leader.
    pub fn unreachable(&self, member: u64) {
        self.sink.fill(Wake::Worker, &mut |inbox| {
            if !inbox.unreachable.contains(&member) {
                inbox.unreachable.push(member);
            }
        });
    }

    /// Reports that the process of `member` seems to have ended. If it is the leader, the voters that all get this
    /// report elect another one at once. A wrong report can cause an election, but nothing worse.
    pub fn gone(&self, member: u64) {
        self.sink.fill(Wake::Worker, &mut |inbox| {
            if !inbox.gone.contains(&member) {
                inbox.gone.push(member);
            }
        });
    }

    /// Reports the result of [`ask_witness`](crate::Transport::ask_witness).
    pub fn witness_responded(&self, response: Response) {
        self.sink.fill(Wake::Worker, &mut |inbox| inbox.witness_responses.push(response));
    }

    /// Reports the result of [`send_snapshot`](crate::Transport::send_snapshot), with the same `to` and `term`.
    pub fn snapshot_ended(&self, to: u64, term: u64, delivery: SnapshotDelivery) {
        self.sink
            .fill(Wake::Worker, &mut |inbox| inbox.deliveries.push(EndedSnapshot { to, term, delivery }));
    }

    /// Queues a snapshot from the leader of `term`. It is installed if this member needs it, and dropped otherwise.
    pub fn snapshot_received(&self, from: u64, term: u64, snapshot: Snapshot<R>) {
        let Some(cell) = self.snapshot.upgrade() else { return };
        let mut received = Some(ReceivedSnapshot { from, term, snapshot });
        // A snapshot that was still waiting is dropped after the locks are released.
        self.sink.fill(Wake::Worker, &mut |inbox| {
            received = cell.replace(received.take());
            inbox.has_snapshot = true;
        });
    }

    /// Reports that a snapshot from the leader of `term` contradicts this member's state at `index`. The member stops,
    /// unless raft would drop that snapshot as invalid or stale.
    pub fn snapshot_diverged(&self, from: u64, term: u64, snapshot: Snapshot<R>, index: u64) {
        let Snapshot { at, conf_state, .. } = snapshot;
        let mut divergence =
            Some(ReceivedSnapshot { from, term, snapshot: Snapshot { at, conf_state, state: index } });
        self.sink.fill(Wake::Worker, &mut |inbox| inbox.divergence = divergence.take());
    }
}

impl<R> Clone for PeerInbox<R> {
    fn clone(&self) -> Self {
        PeerInbox { sink: Arc::clone(&self.sink), snapshot: Weak::clone(&self.snapshot) }
    }
}

/// The driver's queue, without its ticket type.
pub(crate) trait InboxSink: Send + Sync {
    /// Calls `insert` once, unless the driver has stopped.
    fn fill(&self, wake: Wake, insert: &mut dyn FnMut(&mut Inbox));
}

/// Input from peers since the last iteration.
#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) messages: Vec<Message>,
    pub(crate) bytes: usize,
    pub(crate) unreachable: Vec<u64>,
    pub(crate) gone: Vec<u64>,
    pub(crate) witness_responses: Vec<Response>,
    pub(crate) deliveries: Vec<EndedSnapshot>,
    /// A snapshot was put into the [`SnapshotCell`].
    pub(crate) has_snapshot: bool,
    /// From [`PeerInbox::snapshot_diverged`]. The index of the difference takes the place of the state.
    pub(crate) divergence: Option<ReceivedSnapshot<u64>>,
}

impl Inbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.unreachable.is_empty()
            && self.gone.is_empty()
            && self.witness_responses.is_empty()
            && self.deliveries.is_empty()
            && !self.has_snapshot
            && self.divergence.is_none()
    }
}

/// The result of a snapshot that this member has sent as the leader of `term`.
pub(crate) struct EndedSnapshot {
    pub(crate) to: u64,
    pub(crate) term: u64,
    pub(crate) delivery: SnapshotDelivery,
}

pub(crate) struct ReceivedSnapshot<R> {
    pub(crate) from: u64,
    pub(crate) term: u64,
    pub(crate) snapshot: Snapshot<R>,
}

/// Holds the newest received snapshot. It is separate from the queue because `Proposer<T>` cannot name `R`.
pub(crate) struct SnapshotCell<R>(pub(crate) Mutex<Option<ReceivedSnapshot<R>>>);

impl<R> SnapshotCell<R> {
    pub(crate) fn replace(&self, new: Option<ReceivedSnapshot<R>>) -> Option<ReceivedSnapshot<R>> {
        std::mem::replace(&mut self.0.lock().expect("no thread panics under this lock"), new)
    }
}

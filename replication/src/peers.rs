//! The transport's side of the driver's queue: what other members sent, and what became of what was sent to them.

use std::any::Any;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use crate::state_machine::Snapshot;
use crate::transport::{Entry, Message};

/// Memory of the messages that may wait for the driver, in bytes.
const INBOX_BYTES: usize = 64 << 20;

/// How the sending of a snapshot ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The peer has all of it.
    Arrived,
    /// It may not. Another one is sent after a pause.
    Failed,
}

/// Hands the driver what comes from peers; `R` is the state machine's `Received`. Cheap to clone, usable from every
/// thread, never waits.
pub struct Peers<R> {
    slot: Arc<dyn Slot>,
    received: PhantomData<fn(R)>,
}

impl<R: Send + 'static> Peers<R> {
    pub(crate) fn new(slot: Arc<dyn Slot>) -> Peers<R> {
        Peers { slot, received: PhantomData }
    }

    /// Messages of peers; each is validated before raft sees it. Returns how many were dropped, as a network would drop
    /// them, because too much is waiting or the driver has stopped.
    pub fn deliver(&self, messages: Vec<Message>) -> usize {
        let mut messages = messages.into_iter();
        self.slot.fill(&mut |inbox| {
            while inbox.bytes < INBOX_BYTES
                && let Some(message) = messages.next()
            {
                let fields = size_of::<Message>() + message.entries.len() * size_of::<Entry>();
                inbox.bytes += fields + message.entry_bytes() + message.context.len();
                inbox.messages.push(message);
            }
        });
        messages.len()
    }

    /// Messages to this member got lost. A leader probes it instead of streaming to it; a follower keeps proposals back
    /// until it hears from a leader again.
    pub fn unreachable(&self, member: u64) {
        self.slot.fill(&mut |inbox| {
            if !inbox.unreachable.contains(&member) {
                inbox.unreachable.push(member);
            }
        });
    }

    /// The end of what [`Transport::send_snapshot`](crate::Transport::send_snapshot) began, with its `to` and `term`.
    pub fn snapshot_ended(&self, to: u64, term: u64, delivery: Delivery) {
        self.slot.fill(&mut |inbox| inbox.deliveries.push((to, term, delivery)));
    }

    /// A state that the leader of `term` has sent. It is installed if this member needs it, and dropped otherwise.
    pub fn snapshot_received(&self, from: u64, term: u64, snapshot: Snapshot<R>) {
        let mut offer = Some(Offer { from, term, snapshot: Box::new(snapshot) });
        // One that still waits is dropped here, outside the lock.
        self.slot.fill(&mut |inbox| std::mem::swap(&mut inbox.offer, &mut offer));
    }
}

impl<R> Clone for Peers<R> {
    fn clone(&self) -> Self {
        Peers { slot: Arc::clone(&self.slot), received: PhantomData }
    }
}

impl<R> fmt::Debug for Peers<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Peers")
    }
}

/// The queue, whatever its tickets are.
pub(crate) trait Slot: Send + Sync {
    /// Calls `insert` once, unless the driver has stopped.
    fn fill(&self, insert: &mut dyn FnMut(&mut Inbox));
}

/// What has come since the last turn.
#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) messages: Vec<Message>,
    pub(crate) bytes: usize,
    pub(crate) unreachable: Vec<u64>,
    /// Receiver, term and outcome of snapshots.
    pub(crate) deliveries: Vec<(u64, u64, Delivery)>,
    pub(crate) offer: Option<Offer>,
}

impl Inbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.unreachable.is_empty()
            && self.deliveries.is_empty()
            && self.offer.is_none()
    }
}

/// A state that was received.
pub(crate) struct Offer {
    pub(crate) from: u64,
    pub(crate) term: u64,
    /// A `Snapshot` of the state machine's `Received`.
    pub(crate) snapshot: Box<dyn Any + Send>,
}

//! The messages that this member has yet to send, and its transport.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::deferred::DeferredMessages;
use super::distance::Distances;
use crate::node::Node;
use crate::transport::{Flush, Message, Transport};
use crate::witness::is_witness;

/// More messages than this do not wait for a stalled disk. Raft repeats them.
const MAX_WAITING_MESSAGES: usize = 4096;

/// `V` is the view of a snapshot.
pub(crate) struct Outgoing<V> {
    pub(super) transport: Box<dyn Transport<V>>,
    pub(crate) flusher: Option<Arc<dyn Flush>>,
    /// The transport has queued messages. The thread that holds raft's lock flushes them when it has unlocked.
    pub(crate) needs_flush: bool,
    /// Messages that wait until the output with this number is durable.
    pub(super) after_write: VecDeque<(u64, Message)>,
    pub(super) deferred: DeferredMessages,
    pub(super) distances: Distances,
    /// Sent together at the end of the step.
    pub(super) messages: Vec<Message>,
    /// Receiver and term of the snapshots to send after the state is published.
    pub(super) snapshots: Vec<(u64, u64)>,
}

impl<V: 'static> Outgoing<V> {
    pub(super) fn new(mut transport: Box<dyn Transport<V>>) -> Outgoing<V> {
        Outgoing {
            flusher: transport.flusher(),
            transport,
            needs_flush: false,
            after_write: VecDeque::new(),
            deferred: DeferredMessages::default(),
            distances: Distances::default(),
            messages: Vec::new(),
            snapshots: Vec::new(),
        }
    }

    /// `quorum` is set on a leader, which may defer messages.
    pub(super) fn queue(&mut self, messages: Vec<Message>, quorum: Option<usize>, now: Duration) {
        let Some(quorum) = quorum else { return self.messages.extend(messages) };
        for message in messages {
            self.deferred.route(message, now, quorum, &mut self.messages);
        }
    }

    pub(super) fn queue_after_write(&mut self, output: u64, messages: Vec<Message>) {
        let space = MAX_WAITING_MESSAGES.saturating_sub(self.after_write.len());
        self.after_write.extend(messages.into_iter().take(space).map(|message| (output, message)));
    }

    /// The messages that have waited for the outputs up to `durable`.
    pub(super) fn take_durable(&mut self, durable: u64) -> Vec<Message> {
        let mut messages = Vec::new();
        while let Some((_, message)) = self.after_write.pop_front_if(|(output, _)| *output <= durable) {
            messages.pop_if(|last| is_included_ack(last, &message));
            messages.push(message);
        }
        messages
    }

    pub(super) fn release_deferred(&mut self) {
        self.deferred.reset(&mut self.messages);
    }

    /// The messages to send at the end of a step.
    pub(super) fn take_due(&mut self, now: Duration) -> Vec<Message> {
        self.deferred.flush(now, &mut self.messages);
        self.distances.on_sent(&self.messages, now);
        mem::take(&mut self.messages)
    }

    pub(super) fn send(&mut self, messages: Vec<Message>) {
        self.transport.send(messages);
        self.needs_flush = self.flusher.is_some();
    }

    /// For a thread that will not unlock raft soon.
    pub(crate) fn flush_now(&mut self) {
        if mem::take(&mut self.needs_flush)
            && let Some(flusher) = &self.flusher
        {
            flusher.flush();
        }
    }

    pub(super) fn report_members(&mut self, node: &Node) {
        let mut members = node.membership().members();
        members.retain(|id| !is_witness(*id));
        self.transport.members(&members);
    }

    pub(crate) fn take_merged_appends(&mut self) -> u64 {
        mem::take(&mut self.deferred.merged_appends)
    }
}

/// Whether both messages are acknowledgments, and the later one makes the earlier one needless.
fn is_included_ack(earlier: &Message, later: &Message) -> bool {
    let is_same_leader = earlier.to == later.to && earlier.term == later.term;
    earlier.is_ack() && later.is_ack() && is_same_leader && earlier.index <= later.index
}

//! The messages that this member has yet to send, and its transport.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::deferred::DeferredMessages;
use crate::node::Node;
use crate::transport::{Flush, Message, MessageKind, Transport};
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
}

/// Whether both messages are acknowledgments, and the later one makes the earlier one needless.
fn is_included_ack(earlier: &Message, later: &Message) -> bool {
    let is_same_leader = earlier.to == later.to && earlier.term == later.term;
    earlier.is_ack() && later.is_ack() && is_same_leader && earlier.index <= later.index
}

const MIN_DISTANT_ROUND_TRIP: Duration = Duration::from_millis(1);
/// The long round trips in a row that make a follower distant: a new one, and one that has been near.
const FIRST_SAMPLES: u32 = 3;
const LATER_SAMPLES: u32 = 100;

/// Tells near followers from distant ones, for the rule announce-if-distant of `node/announce.rs`.
///
/// An announcement saves a follower one round trip and costs one message. The leader times the heartbeats of its ticks,
/// whose responses wait for no disk. Load only adds to a round trip, so one short round trip shows that a follower is
/// near. A wrong result costs time, and nothing else.
#[derive(Default)]
pub(super) struct Distances {
    followers: BTreeMap<u64, Follower>,
    is_tick: bool,
    /// A tick repeats the context of a ReadIndex request in flight, and the responses to the two heartbeats are equal. So
    /// this has the time at which its context was first sent.
    last_heartbeat: Heartbeat,
}

#[derive(Clone, Default)]
struct Heartbeat {
    context: Bytes,
    sent: Duration,
}

struct Follower {
    /// The heartbeat that is being timed.
    heartbeat: Option<Heartbeat>,
    /// It is distant at 0.
    missing_samples: u32,
}

impl Distances {
    pub(super) fn tick(&mut self, is_voter: impl Fn(u64) -> bool) {
        self.is_tick = true;
        self.followers.retain(|id, _| is_voter(*id));
    }

    /// For all messages of a step.
    pub(super) fn on_sent(&mut self, messages: &[Message], now: Duration) {
        let is_tick = mem::take(&mut self.is_tick);
        for message in messages.iter().filter(|message| message.kind == MessageKind::Heartbeat) {
            if message.context.is_empty() || message.context != self.last_heartbeat.context {
                self.last_heartbeat = Heartbeat { context: message.context.clone(), sent: now };
            }
            if is_tick {
                let new = Follower { heartbeat: None, missing_samples: FIRST_SAMPLES };
                self.followers.entry(message.to).or_insert(new).heartbeat = Some(self.last_heartbeat.clone());
            }
        }
    }

    pub(super) fn on_received(&mut self, message: &Message, now: Duration) {
        if message.kind == MessageKind::HeartbeatResponse
            && let Some(follower) = self.followers.get_mut(&message.from)
            && let Some(heartbeat) =
                follower.heartbeat.take_if(|heartbeat| heartbeat.context == message.context)
        {
            let is_near = now < heartbeat.sent + MIN_DISTANT_ROUND_TRIP;
            follower.missing_samples =
                if is_near { LATER_SAMPLES } else { follower.missing_samples.saturating_sub(1) };
        }
    }

    pub(super) fn is_distant(&self, member: u64) -> bool {
        self.followers.get(&member).is_some_and(|follower| follower.missing_samples == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_to_a_read_just_after_a_tick_is_no_short_round_trip() {
        let mut distances = Distances::default();
        for tick in 0..FIRST_SAMPLES {
            let at = |micros| Duration::from_millis(100) * tick + Duration::from_micros(micros);
            let message =
                |kind| Message { from: 2, to: 2, context: tick.to_string().into(), ..Message::empty(kind) };
            distances.on_sent(&[message(MessageKind::Heartbeat)], at(0));
            distances.tick(|_| true);
            distances.on_sent(&[message(MessageKind::Heartbeat)], at(9_500));
            distances.on_received(&message(MessageKind::HeartbeatResponse), at(10_000));
        }
        assert!(distances.is_distant(2));
    }

    #[test]
    fn one_short_round_trip_outweighs_many_long_ones() {
        let mut distances = Distances::default();
        let mut is_distant_after = |count: u32, micros| {
            for _ in 0..count {
                distances.tick(|_| true);
                distances
                    .on_sent(&[Message { to: 2, ..Message::empty(MessageKind::Heartbeat) }], Duration::ZERO);
                let response = Message { from: 2, ..Message::empty(MessageKind::HeartbeatResponse) };
                distances.on_received(
                    &Message { context: "of a read".into(), ..response.clone() },
                    Duration::ZERO,
                );
                distances.on_received(&response, Duration::from_micros(micros));
            }
            distances.is_distant(2)
        };
        let results = [(2, 1000), (1, 1000), (1, 999), (99, 5000), (1, 5000)];
        assert_eq!(
            results.map(|(count, micros)| is_distant_after(count, micros)),
            [false, true, false, false, true]
        );
    }
}

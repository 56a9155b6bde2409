//! Tracks ReadIndex requests in flight, and their contexts.
//!
//! Raft matches heartbeat responses to requests by a caller-chosen context, and allows stale reads if a context is ever
//! reused. So each context is a unique (incarnation, member, counter). A leader gives raft one context of its own for
//! all waiting requests, never a follower's. A follower also uses each context once, because an etcd leader passes it
//! to raft unchanged.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use base::mutants::fault;
use bytes::{Buf, BufMut, Bytes};
use entries::{Entry, EntryKind, Leadership, RejectReason};

use crate::extension::Extension;
use crate::read_index::ReadIndexResult;
use crate::transport::{Message, MessageKind};

/// Limits a leader's confirmations in flight, and the requests in each. Peers retry dropped requests.
const MAX_PEER_REQUESTS: usize = 256;
/// A follower's retry interval. It equals etcd's at the default heartbeat.
const RETRY_TICKS: u64 = 5;
/// The incarnation, the member and the counter.
const CONTEXT_BYTES: usize = 3 * 8;

#[derive(Clone, Debug)]
enum Requester {
    Local(u64),
    Peer { member: u64, context: Bytes },
}

/// A follower's request. The response to its first attempt, or to any later context, completes it.
struct SentRequest {
    round: u64,
    first_counter: u64,
    /// This member's commit index before the first attempt.
    commit: u64,
}

#[derive(Default)]
pub(crate) struct ReadIndexTracker {
    id: u64,
    incarnation: u64,
    counter: u64,
    leadership: Leadership,
    /// A leader's requests for the next confirmation. Raft would drop them before a commit in the current term.
    queued: Vec<Requester>,
    /// Requests passed to raft, by counter, with the lowest index that they may get.
    in_raft: BTreeMap<u64, (u64, Vec<Requester>)>,
    /// Confirmed requests that wait until their index is committed.
    confirmed: VecDeque<(u64, Vec<Requester>)>,
    sent_to_leader: Vec<SentRequest>,
    ticks_since_request: u64,
    results: Vec<ReadIndexResult>,
    messages: Vec<Message>,
}

/// A ReadIndex request or response as etcd encodes it: the context is the data of the only entry.
pub(crate) fn read_message(kind: MessageKind, from: u64, to: u64, context: Bytes) -> Message {
    let entries = vec![Entry { index: 0, term: 0, kind: EntryKind::Proposal, data: context }];
    Message { from, to, entries, ..Message::empty(kind) }
}

impl ReadIndexTracker {
    pub(crate) fn new(id: u64, incarnation: u64) -> ReadIndexTracker {
        ReadIndexTracker { id, incarnation, ..ReadIndexTracker::default() }
    }

    pub(crate) fn fresh_context(&mut self) -> (u64, Bytes) {
        self.counter += 1;
        let mut context = Vec::with_capacity(CONTEXT_BYTES);
        context.put_u64_le(self.incarnation);
        context.put_u64_le(self.id);
        context.put_u64_le(self.counter);
        (self.counter, context.into())
    }

    /// Extracts the counter from a context that this incarnation created.
    fn counter_of(&self, mut context: &[u8]) -> Option<u64> {
        if context.len() != CONTEXT_BYTES {
            return None;
        }
        let incarnation = context.get_u64_le();
        let member = context.get_u64_le();
        let counter = context.get_u64_le();
        (incarnation == self.incarnation && member == self.id).then_some(counter)
    }

    /// What this member had committed before it sent `context`, as far as waiting requests show. `None` unless this
    /// incarnation created the context.
    pub(crate) fn commit_before(&self, context: &[u8]) -> Option<u64> {
        let counter = self.counter_of(context)?;
        let earlier = self.sent_to_leader.iter().filter(|sent| sent.first_counter <= counter);
        Some(earlier.map(|sent| sent.commit).max().unwrap_or(0))
    }

    pub(crate) fn begin(&mut self, round: u64, commit: u64) {
        if self.leadership.is_leader {
            self.queued.push(Requester::Local(round));
        } else if self.leadership.leader != 0 {
            let first_counter = self.send_to_leader();
            self.sent_to_leader.push(SentRequest { round, first_counter, commit });
        } else {
            self.results.push(ReadIndexResult { round, index: Err(RejectReason::NoLeader) });
        }
    }

    fn send_to_leader(&mut self) -> u64 {
        let (counter, context) = self.fresh_context();
        self.ticks_since_request = 0;
        let request = read_message(MessageKind::ReadRequest, self.id, self.leadership.leader, context);
        let extension =
            Extension::ReadRequest { reader_term: self.leadership.term, accepts_announced_index: true };
        self.messages.push(request.with_extension(extension));
        counter
    }

    /// Retries overdue requests with a new context. The old context stays valid.
    pub(crate) fn tick(&mut self) {
        self.ticks_since_request += 1;
        if self.ticks_since_request >= RETRY_TICKS && !self.sent_to_leader.is_empty() {
            self.send_to_leader();
        }
    }

    pub(crate) fn on_peer_request(&mut self, member: u64, context: &[u8]) {
        let in_flight = self.in_raft.len() + self.confirmed.len();
        if self.queued.len() < MAX_PEER_REQUESTS && in_flight < MAX_PEER_REQUESTS {
            self.queued.push(Requester::Peer { member, context: Bytes::copy_from_slice(context) });
        }
    }

    /// Responds to a peer whose request needs no round of heartbeats.
    pub(crate) fn respond(&mut self, member: u64, context: Bytes, index: u64) {
        let response = read_message(MessageKind::ReadResponse, self.id, member, context);
        self.messages.push(Message { index, term: self.leadership.term, ..response });
    }

    /// Whether a round of heartbeats is in flight.
    pub(crate) fn awaits_heartbeats(&self) -> bool {
        !self.in_raft.is_empty()
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Starts one confirmation for all queued requests, and returns its context.
    pub(crate) fn start_queued(&mut self, min_index: u64) -> Vec<u8> {
        let (counter, context) = self.fresh_context();
        self.in_raft.insert(counter, (min_index, mem::take(&mut self.queued)));
        context.into()
    }

    pub(crate) fn on_read_state(&mut self, context: &[u8], index: u64) {
        let Some(counter) = self.counter_of(context) else { return };
        let Some((min_index, requesters)) = self.in_raft.remove(&counter) else { return };
        self.confirmed.push_back((index.max(min_index), requesters));
    }

    /// Completes the confirmed requests whose index is committed.
    pub(crate) fn respond_up_to(&mut self, commit: u64) {
        while let Some((index, requesters)) = self.confirmed.pop_front_if(|(index, _)| *index <= commit) {
            for requester in requesters {
                match requester {
                    Requester::Local(round) => self.results.push(ReadIndexResult { round, index: Ok(index) }),
                    Requester::Peer { member, context } => self.respond(member, context, index),
                }
            }
        }
    }

    pub(crate) fn on_leader_response(&mut self, context: &[u8], index: u64) {
        let Some(counter) = self.counter_of(context) else { return };
        fault!(Mutant::ReadContextReused, let counter = u64::MAX);
        let completed = self.sent_to_leader.extract_if(.., |sent| sent.first_counter <= counter);
        self.results.extend(completed.map(|sent| ReadIndexResult { round: sent.round, index: Ok(index) }));
    }

    /// Fails all local requests in flight. Peers retry their own.
    pub(crate) fn leadership_changed(&mut self, leadership: Leadership) {
        self.leadership = leadership;
        let failed = |round| ReadIndexResult { round, index: Err(RejectReason::LeaderChanged) };
        let started = mem::take(&mut self.in_raft).into_values().chain(self.confirmed.drain(..));
        let started = started.flat_map(|(_, requesters)| requesters);
        for requester in self.queued.drain(..).chain(started) {
            if let Requester::Local(round) = requester {
                self.results.push(failed(round));
            }
        }
        for sent in self.sent_to_leader.drain(..) {
            self.results.push(failed(sent.round));
        }
        self.messages.clear();
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.results.is_empty() || !self.messages.is_empty()
    }

    pub(crate) fn take_results(&mut self) -> Vec<ReadIndexResult> {
        mem::take(&mut self.results)
    }

    pub(crate) fn take_messages(&mut self) -> Vec<Message> {
        mem::take(&mut self.messages)
    }
}

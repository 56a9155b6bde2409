//! Read rounds under way: who asked, and under which context.
//!
//! raft matches acknowledgments to rounds by bytes that the caller chooses, and releases stale reads if it ever sees
//! the same bytes twice. So a context is (incarnation, member, counter), made here and used once. A leader gives raft
//! one context of its own for all who wait, never a follower's. A follower uses each context once too, for an etcd
//! leader does hand it to its raft.

use std::collections::BTreeMap;
use std::mem;

use bytes::{Buf, BufMut, Bytes};
use mutants::{Mutant, mutated};

use crate::ready::ReadOutcome;
use crate::state_machine::{Leadership, Refused};
use crate::transport::{Entry, EntryKind, Message, MessageKind};

/// Rounds under way at a leader, and questions in one; what is beyond is dropped, and asked again by the peer.
const FROM_PEERS: usize = 256;
/// Ticks after which a follower asks again, as often as etcd at its default heartbeat.
const ASK_AGAIN: u64 = 5;

#[derive(Clone, Debug)]
enum Asker {
    Local(u64),
    Peer { member: u64, context: Bytes },
}

/// A round of a follower. The answer to any question from its first one on will do.
struct Asked {
    round: u64,
    first: u64,
}

#[derive(Default)]
pub(crate) struct ReadRounds {
    id: u64,
    incarnation: u64,
    counter: u64,
    leadership: Leadership,
    /// At a leader, for the next round. None begins before something is committed in its term: raft would drop it.
    held: Vec<Asker>,
    /// Given to raft, by counter.
    in_raft: BTreeMap<u64, Vec<Asker>>,
    at_leader: Vec<Asked>,
    ticks_since_asking: u64,
    outcomes: Vec<ReadOutcome>,
    messages: Vec<Message>,
}

/// A question or an answer as etcd has it: the context is the data of the only entry.
pub(crate) fn read_message(kind: MessageKind, from: u64, to: u64, context: Bytes) -> Message {
    let entries = vec![Entry { index: 0, term: 0, kind: EntryKind::Proposal, data: context }];
    Message { from, to, entries, ..Message::empty(kind) }
}

impl ReadRounds {
    pub(crate) fn new(id: u64, incarnation: u64) -> ReadRounds {
        ReadRounds { id, incarnation, ..ReadRounds::default() }
    }

    /// With its counter.
    pub(crate) fn fresh_context(&mut self) -> (u64, Bytes) {
        self.counter += 1;
        let mut context = Vec::with_capacity(24);
        context.put_u64_le(self.incarnation);
        context.put_u64_le(self.id);
        context.put_u64_le(self.counter);
        (self.counter, context.into())
    }

    /// The counter in a context, if this start of this member made it.
    fn counter_of(&self, mut context: &[u8]) -> Option<u64> {
        let ours = context.len() == 24
            && context.get_u64_le() == self.incarnation
            && context.get_u64_le() == self.id;
        ours.then(|| context.get_u64_le())
    }

    /// Begins a round of this member.
    pub(crate) fn begin(&mut self, round: u64) {
        if self.leadership.is_leader {
            self.held.push(Asker::Local(round));
        } else if self.leadership.leader != 0 {
            let first = self.ask_leader();
            self.at_leader.push(Asked { round, first });
        } else {
            self.outcomes.push(ReadOutcome { round, index: Err(Refused::NoLeader) });
        }
    }

    fn ask_leader(&mut self) -> u64 {
        let (counter, context) = self.fresh_context();
        self.ticks_since_asking = 0;
        self.messages.push(read_message(MessageKind::ReadRequest, self.id, self.leadership.leader, context));
        counter
    }

    /// Asks again what has had no answer for a while, under a new context; the old one stays good.
    pub(crate) fn tick(&mut self) {
        self.ticks_since_asking += 1;
        if self.ticks_since_asking >= ASK_AGAIN && !self.at_leader.is_empty() {
            self.ask_leader();
        }
    }

    pub(crate) fn asked_by_peer(&mut self, member: u64, context: &[u8]) {
        if self.held.len().max(self.in_raft.len()) < FROM_PEERS {
            self.held.push(Asker::Peer { member, context: Bytes::copy_from_slice(context) });
        }
    }

    pub(crate) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// The context of one round for all questions held so far.
    pub(crate) fn release_held(&mut self) -> Vec<u8> {
        let (counter, context) = self.fresh_context();
        self.in_raft.insert(counter, mem::take(&mut self.held));
        context.into()
    }

    pub(crate) fn answered_by_raft(&mut self, context: &[u8], index: u64) {
        let askers = self.counter_of(context).and_then(|counter| self.in_raft.remove(&counter));
        for asker in askers.into_iter().flatten() {
            match asker {
                Asker::Local(round) => self.outcomes.push(ReadOutcome { round, index: Ok(index) }),
                Asker::Peer { member, context } => self.messages.push(Message {
                    index,
                    term: self.leadership.term,
                    ..read_message(MessageKind::ReadResponse, self.id, member, context)
                }),
            }
        }
    }

    pub(crate) fn answered_by_leader(&mut self, context: &[u8], index: u64) {
        let Some(counter) = self.counter_of(context) else { return };
        let answered = self
            .at_leader
            .extract_if(.., |asked| asked.first <= counter || mutated(Mutant::ReadContextReused));
        self.outcomes.extend(answered.map(|asked| ReadOutcome { round: asked.round, index: Ok(index) }));
    }

    /// Nothing under way can be trusted to be answered. Peers ask again by themselves.
    pub(crate) fn leadership_changed(&mut self, leadership: Leadership) {
        self.leadership = leadership;
        let local = |asker: Asker| match asker {
            Asker::Local(round) => Some(round),
            Asker::Peer { .. } => None,
        };
        let askers = self.held.drain(..).chain(mem::take(&mut self.in_raft).into_values().flatten());
        let rounds = askers.filter_map(local).chain(self.at_leader.drain(..).map(|asked| asked.round));
        self.outcomes.extend(rounds.map(|round| ReadOutcome { round, index: Err(Refused::LeaderChanged) }));
        self.messages.clear();
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.outcomes.is_empty() || !self.messages.is_empty()
    }

    pub(crate) fn take_outcomes(&mut self) -> Vec<ReadOutcome> {
        mem::take(&mut self.outcomes)
    }

    pub(crate) fn take_messages(&mut self) -> Vec<Message> {
        mem::take(&mut self.messages)
    }
}

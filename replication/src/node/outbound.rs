//! Builds outputs from raft's `Ready`, and decides which messages must wait for the disk.

use std::mem;

use entries::{Entry, Position};
use mutants::fault;

use super::Node;
use super::raft_rs::MessageType;
use crate::hints::Hints;
use crate::node::log::from_raft;
use crate::node::ready::{Output, Persist, hard_state, message_from_raft};
use crate::preparation::position;
use crate::transport::{Message, MessageKind};
use crate::witness::is_witness;

impl Node {
    /// Whether `ready` would return an output.
    pub fn has_ready(&self) -> bool {
        !self.leadership_reported
            || self.reads.has_output()
            || !self.messages.is_empty()
            || self.can_start_read_index()
            || self.recovery.as_ref().is_some_and(|recovery| !recovery.messages.is_empty())
            || !self.raft.store().unwritten().is_empty()
            || self.raft.has_ready()
    }

    /// Rule read-after-own-commit: until then, the commit index may be behind that of an earlier leader.
    fn can_start_read_index(&self) -> bool {
        self.reads.has_queued() && self.is_leader() && self.raft.has_committed_in_term()
    }

    /// The next output, if there is one.
    pub fn ready(&mut self) -> Option<Output> {
        self.ready_from(0)
    }

    /// Like `ready`, for a caller that has the committed entries before the index `first_wanted` already.
    pub(crate) fn ready_from(&mut self, first_wanted: u64) -> Option<Output> {
        if self.can_start_read_index() {
            let context = self.reads.start_queued(self.min_read_index());
            self.raft.read_index(context);
        }
        if !self.has_ready() {
            return None;
        }
        let mut ready = self.raft.ready();
        let mut messages = ready.take_messages();
        messages.append(&mut ready.take_persisted_messages());
        let to_witness: Vec<_> = messages.extract_if(.., |message| is_witness(message.to)).collect();
        let snapshots = messages.iter().filter(|message| message.msg_type == MessageType::MsgSnapshot);
        for state in ready.take_read_states() {
            self.reads.on_read_state(&state.request_ctx, state.index);
        }
        self.reads.respond_up_to(self.commit());
        let received = ready.snapshot().metadata.as_ref();
        let install = received.map(|at| Position { index: at.index, term: at.term });
        let log = self.raft.mut_store();
        if let Some(at) = install {
            log.reset_to(at);
            self.writes.clear();
        }
        log.append(ready.take_entries().into_iter().map(from_raft));
        let unwritten = log.take_unwritten();
        let entries = log.read(unwritten);
        let first_committed = self.next_committed.max(first_wanted).max(log.first_kept());
        if let Some(last) = ready.committed_entries().last() {
            self.next_committed = last.index + 1;
        }
        self.writes.extend(entries.last().map(|last| (ready.number(), position(last))));
        let mut output = Output {
            number: ready.number(),
            leadership: (!self.leadership_reported).then_some(self.leadership),
            install,
            persist: Persist {
                hard_state: ready.hs().map(hard_state),
                can_wait: !ready.must_sync() && entries.is_empty(),
                entries,
            },
            committed: log.read(first_committed..self.next_committed),
            reads: self.reads.take_results(),
            snapshots: snapshots.map(|message| (message.to, message.term)).collect(),
            ..Output::default()
        };
        self.leadership_reported = true;
        self.raft.advance_append_async(ready);
        let log = self.raft.store();
        let mut messages =
            self.outbox.coalesce(messages.into_iter().filter_map(|message| message_from_raft(message, log)));
        self.record_probes(&messages);
        for response in messages.iter_mut().filter(|message| message.is_positive_response()) {
            response.encode_hints(Hints::Response { room: None, notice_state: Some(self.notice_state()) });
        }
        self.split_by_durability(messages, &mut output);
        for message in to_witness {
            self.on_message_to_witness(message, output.number);
        }
        Some(output)
    }

    /// Splits messages into those sent before the write and those sent after it.
    fn split_by_durability(&mut self, mut messages: Vec<Message>, output: &mut Output) {
        // Once its term is durable, a leader sends without waiting for its write. An earlier vote must wait.
        let leads = self.is_leader().then_some(self.term());
        if mem::replace(&mut self.last_led_term, leads) != leads {
            self.barrier = output.number;
        }
        // A member stops when it learns of its removal. Persist the commit index first: after a crash, this member
        // could otherwise still need the removed member's vote.
        if self.membership.voters.len() > 1 && output.changes_membership() {
            output.persist.hard_state = Some(self.hard_state());
            output.persist.can_wait = false;
            self.barrier = output.number;
        }
        if leads.is_none() || self.barrier > self.durable_output {
            let needs_durability = |message: &mut Message| {
                fault!(
                    Mutant::AckedBeforeDurable,
                    if message.is_ack() {
                        return false;
                    }
                );
                fault!(
                    Mutant::VotedBeforeDurable,
                    if message.kind == MessageKind::VoteResponse {
                        return false;
                    }
                );
                !matches!(message.kind, MessageKind::HeartbeatResponse | MessageKind::Propose)
            };
            output.send_after = messages.extract_if(.., needs_durability).collect();
        }
        messages.append(&mut self.messages);
        messages.append(&mut self.reads.take_messages());
        if let Some(recovery) = &mut self.recovery {
            messages.append(&mut recovery.messages);
        }
        output.send = messages;
    }

    /// Reads again entries that an output has included. They stay in memory until they are applied.
    pub(crate) fn read_entries(&self, first: u64, count: usize) -> impl Iterator<Item = Entry> {
        self.raft.store().range(first, count).cloned()
    }

    /// Reports that all outputs up to `number` are durable. Rule leader-counts-durable: only then does a leader count
    /// itself towards the quorum of their entries.
    pub fn persisted(&mut self, number: u64) {
        self.durable_output = self.durable_output.max(number);
        self.raft.on_persist_ready(number);
        let mut last = None;
        while let Some((_, at)) = self.writes.pop_front_if(|(output, _)| *output <= number) {
            last = Some(at);
        }
        if let Some(last) = last {
            self.raft.on_persist_entries(last);
        }
        self.ack_for_witness();
        self.commit_announced();
        self.advance_early_election();
    }

    /// Reports that the state machine has applied all entries up to `index`.
    pub fn applied(&mut self, index: u64) {
        self.raft.advance_apply_to(index);
        self.raft.mut_store().applied = index;
    }
}

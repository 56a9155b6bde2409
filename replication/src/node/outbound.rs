//! Builds outputs from raft's `Ready`, and decides which messages must wait for the disk.

use base::mutants::fault;
use entries::{Entry, Position};

use super::Node;
use super::raft_rs::{MessageType, RaftMessage, Ready};
use crate::extension::Extension;
use crate::node::log::from_raft;
use crate::node::ready::{Output, Persist, hard_state, message_from_raft};
use crate::transport::{Message, MessageKind};
use crate::witness::is_witness;

impl Node {
    /// Whether `ready` would return an output.
    pub(crate) fn has_ready(&self) -> bool {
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

        // The log in memory is updated first, because the output and the messages read their entries from it.
        let install = self.take_snapshot(&ready);
        let persist = self.take_persist(&mut ready);
        let committed = self.take_committed(&ready, first_wanted);
        let mut output = Output {
            number: ready.number(),
            leadership: (!self.leadership_reported).then_some(self.leadership),
            install,
            persist,
            committed,
            reads: self.reads.take_results(),
            snapshots: snapshots.map(|message| (message.to, message.term)).collect(),
            ..Output::default()
        };
        self.leadership_reported = true;
        self.raft.advance_append_async(ready);

        let messages = self.convert_messages(messages);
        self.split_by_durability(messages, &mut output);
        // These may step raft, which must have its `Ready` back by then.
        for message in to_witness {
            self.on_message_to_witness(message, output.number);
        }
        Some(output)
    }

    /// The position of the snapshot that raft has accepted, if any. It replaces the log in memory.
    fn take_snapshot(&mut self, ready: &Ready) -> Option<Position> {
        let metadata = ready.snapshot().metadata.as_ref()?;
        let at = Position { index: metadata.index, term: metadata.term };
        self.raft.mut_store().reset_to(at);
        self.writes.clear();
        Some(at)
    }

    /// What must be written. The entries are raft's own, and those that the node has appended itself (`append.rs`).
    fn take_persist(&mut self, ready: &mut Ready) -> Persist {
        let log = self.raft.mut_store();
        log.append(ready.take_entries().into_iter().map(from_raft));
        let unwritten = log.take_unwritten();
        let entries = log.read(unwritten);
        if let Some(last) = entries.last() {
            self.writes.push_back((ready.number(), last.position()));
        }
        let can_wait = !ready.must_sync() && entries.is_empty();
        Persist { entries, hard_state: ready.hs().map(hard_state), can_wait }
    }

    /// Raft has only a placeholder for the committed entries, so they are read from the log in memory.
    fn take_committed(&mut self, ready: &Ready, first_wanted: u64) -> Vec<Entry> {
        let log = self.raft.store();
        let first = self.next_committed.max(first_wanted).max(log.first_kept());
        if let Some(last) = ready.committed_entries().last() {
            self.next_committed = last.index + 1;
        }
        log.read(first..self.next_committed)
    }

    /// Converts and coalesces raft's messages, and adds the notice state to the responses.
    fn convert_messages(&mut self, messages: Vec<RaftMessage>) -> Vec<Message> {
        let log = self.raft.store();
        let converted = messages.into_iter().filter_map(|message| message_from_raft(message, log));
        let mut messages = self.outbox.coalesce(converted);
        self.record_probes(&messages);
        for response in messages.iter_mut().filter(|message| message.is_positive_response()) {
            response.encode_extension(Extension::Response {
                room: None,
                notice_state: Some(self.notice_state()),
            });
        }
        messages
    }

    /// Splits messages into those sent before the write and those sent after it.
    fn split_by_durability(&mut self, mut messages: Vec<Message>, output: &mut Output) {
        // Once its term is durable, a leader sends without waiting for its write. An earlier vote must wait.
        let led_term = self.is_leader().then_some(self.term());
        if led_term != self.last_led_term {
            self.last_led_term = led_term;
            self.barrier = output.number;
        }
        // A member stops when it learns of its removal. Persist the commit index first: after a crash, this member
        // could otherwise still need the removed member's vote.
        if self.membership.voters.len() > 1 && output.changes_membership() {
            output.persist.hard_state = Some(self.hard_state());
            output.persist.can_wait = false;
            self.barrier = output.number;
        }
        if led_term.is_none() || self.barrier > self.durable_output {
            output.send_after = messages.extract_if(.., |message| needs_durability(message)).collect();
        }

        // The node's own messages never wait.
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
    pub(crate) fn persisted(&mut self, number: u64) {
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

/// A response to a heartbeat and a forwarded proposal promise nothing about this member's disk.
fn needs_durability(message: &Message) -> bool {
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
}

//! Handles the node's outputs: sends what needs no disk at once, queues the writes, and sends the rest after them.

use std::mem;

use base::mutants::fault;
use entries::{Entry, Error, ReplicatedState};

use super::RaftCore;
use super::apply::is_held;
use crate::extension::Extension;
use crate::node::ready::Output;
use crate::node::witness::WitnessInputs;
use crate::storage::job::LogWrite;
use crate::storage::space::UNLIMITED;
use crate::transport::{Message, MessageKind};

impl<S: ReplicatedState> RaftCore<S> {
    /// Handles outputs until there are none.
    pub(super) fn handle_ready(&mut self) {
        while let Some(output) = self.node.ready_from(self.apply.next_index()) {
            self.handle_output(output);
        }
        self.queue_committed_elsewhere();
    }

    pub(super) fn handle_output(&mut self, mut output: Output) {
        if !self.log_rules.accept(&output.persist) {
            return;
        }
        if let Some(leadership) = output.leadership {
            self.on_leadership_change(leadership);
        }
        if self.confirms_all_reads(&output) {
            self.outgoing.deferred.on_confirmed(self.clock.now);
        }

        // These need no disk.
        self.send(mem::take(&mut output.send));
        self.outgoing.snapshots.append(&mut output.snapshots);
        for result in output.reads.drain(..) {
            self.reads.complete(result, self.clock.now);
        }

        if output.changes_membership() {
            self.apply.change_barrier = output.number;
        }
        self.hold_changes(&mut output);
        self.apply.extend(output.committed);

        self.state.appended(&output.persist.entries);
        self.concurrent.appended(&output.persist.entries, self.policy);
        self.storage.push(output.number, output.persist);
        self.outgoing.queue_after_write(output.number, output.send_after);
        // An output that needs no write is durable as soon as the earlier ones are.
        self.report_durable();
    }

    /// Whether this output of a leader confirms a ReadIndex request, and no other one waits for heartbeats.
    fn confirms_all_reads(&self, output: &Output) -> bool {
        let is_response = |message: &Message| message.kind == MessageKind::ReadResponse;
        self.node.is_leader()
            && !self.node.awaits_heartbeats()
            && (!output.reads.is_empty() || output.send.iter().any(is_response))
    }

    /// Committed entries are durable on a quorum, so their callers and readers need not wait for this member's disk. A
    /// membership change does, because raft must find it in the log after a crash. So does a held change.
    fn queue_committed_elsewhere(&mut self) {
        let next = self.apply.next_index();
        let count = (self.node.commit() + 1).saturating_sub(next) as usize;
        // A state that is ahead of the log cannot be stored, which a full disk and the end of a recovery need.
        let must_be_stored =
            self.storage.is_blocked() || self.storage.is_out_of_space() || self.node.is_recovering();
        if count > 0 && self.state.is_detached() && !must_be_stored && !self.may_serve_without_leader() {
            let inspect = self.state.inspect();
            let needs_disk =
                |entry: &Entry| entry.is_membership_change() || is_held(&self.node, inspect, entry);
            self.apply.extend(self.node.read_entries(next, count).take_while(|entry| !needs_disk(entry)));
        }
    }

    /// Whether this member may serve its data after a restart, before it has caught up. Its log must then have every
    /// entry that it has shown. A replica does so, and any learner can be restarted as one.
    fn may_serve_without_leader(&self) -> bool {
        fault!(ReplicaFault::ShowsUnwritten, return false);
        !self.node.membership().voters.contains(&self.id)
    }

    /// Whether `take_write` may return one.
    pub(crate) fn has_log_job(&self) -> bool {
        self.storage.has_job() || self.has_read()
    }

    /// The log's next job, if it has one.
    pub(crate) fn take_write(&mut self) -> Result<Option<LogWrite>, Error> {
        let write = self.storage.take_job()?;
        if let Some(index) = write.as_ref().and_then(|write| write.last_index) {
            self.state.log_write_started(index);
        }
        Ok(write.or_else(|| self.take_read()))
    }

    /// Takes back a job that has run. The next step sends the messages that waited for it.
    pub(crate) fn complete_write(&mut self, write: LogWrite) -> Result<(), Error> {
        if write.is_read() {
            self.complete_read(write);
            return Ok(());
        }
        let had_entries = write.last_index.is_some();
        self.storage.complete(write)?;
        if self.storage.take_restarted() {
            self.log_corrupt = false;
            self.apply.notices.log_restarted = true;
        }
        if let Some(result) = self.storage.take_erased() {
            self.apply.notices.log_erased = Some(result);
        }
        self.report_durable();
        if had_entries && !self.storage.is_blocked() {
            self.state.log_write_finished(self.node.durable_index());
        }
        Ok(())
    }

    pub(super) fn report_durable(&mut self) {
        let durable = self.storage.durable_output();
        // A third leader may have restored the entries that the truncation will remove from the disk. Raft would take
        // their first write for the one that counts.
        if !self.storage.has_truncation() {
            self.node.persisted(durable);
        }
        self.apply.held.release(durable);
        let messages = self.outgoing.take_durable(durable);
        self.send(messages);
    }

    fn send(&mut self, messages: Vec<Message>) {
        let quorum = (self.leader.current.is_leader && !messages.is_empty()).then(|| self.node.quorum());
        self.outgoing.queue(messages, quorum, self.clock.now);
    }

    /// Adds the extensions about space, lag and history, and passes the messages of this step to the transport.
    pub(super) fn flush_messages(&mut self) {
        let mut messages = self.outgoing.take_due(self.clock.now);
        if messages.is_empty() {
            return;
        }
        let own_room = self.own_room();
        let room = (own_room != UNLIMITED).then_some(own_room);
        for message in &mut messages {
            let extension = match message.kind {
                MessageKind::Append => {
                    Extension::Append { previous_fingerprint: self.history().previous_fingerprint(message) }
                }
                MessageKind::Heartbeat => Extension::Heartbeat {
                    leader_commit: Some(self.node.commit()),
                    is_out_of_space: self.quorum_space.is_exhausted,
                    history: self.history().for_heartbeat(message),
                },
                _ if message.is_positive_response() => Extension::Response { room, notice_state: None },
                _ => Extension::None,
            };
            message.encode_extension(extension);
        }
        self.outgoing.send(messages);
    }

    /// Runs after the outputs of each step.
    pub(super) fn ask_witness(&mut self) {
        if !self.node.has_witness() {
            return;
        }
        let inputs = WitnessInputs {
            is_stopping: self.shutdown.has_begun(),
            is_disk_stalled: self.storage.is_blocked()
                || self.storage.stalled_ticks() > self.clock.election_ticks,
            is_peer_disk_full: self.quorum_space.has_full_followers(),
        };
        if let Some(request) = self.node.next_witness_request(inputs) {
            self.outgoing.transport.ask_witness(request);
        }
    }
}

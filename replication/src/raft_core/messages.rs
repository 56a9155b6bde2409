//! Steps peer messages into the node, within the limits of log space and memory.

use std::mem;

use entries::{Entry, EntryKind, Error, MarkerFile, ReplicatedState, SpaceEffect};

use super::RaftCore;
use super::leader_transfer::STALL_ELECTIONS;
use crate::hints::Hints;
use crate::node::validate::DropReason;
use crate::queue::peer_inbox::Inbox;
use crate::storage::space::{self, Priority, UNLIMITED};
use crate::transport::{Message, MessageKind};

impl<S: ReplicatedState> RaftCore<S> {
    pub(super) fn receive(&mut self, inbox: &mut Inbox) -> Result<(), Error> {
        if let Some(report) = inbox.divergence.take() {
            let from = report.from;
            if let Some(why) = self.history().on_snapshot_diverged(report)? {
                self.incoming.record_dropped(from, why);
            }
        }
        if mem::take(&mut inbox.has_snapshot) {
            self.incoming.accept_snapshot();
        }
        inbox.bytes = 0;
        let mut held_bytes = 0;
        let received = inbox.messages.drain(..).map(Message::decode_hints);
        for (mut message, hints) in mem::take(&mut self.incoming.held_messages).into_iter().chain(received) {
            if self.is_log_hung() {
                self.incoming.record_dropped(message.from, DropReason::OutOfPlace);
            } else if self.admit_message(&mut message).is_some() {
                self.step_message(message, &hints)?;
            } else {
                self.incoming.hold(message, hints, &mut held_bytes);
            }
        }
        for member in inbox.unreachable.drain(..) {
            self.node.unreachable(member);
        }
        // A member that cannot write its vote must not make the others wait for it.
        for member in inbox.gone.drain(..).filter(|_| !self.storage.is_blocked()) {
            self.node.gone(member);
        }
        for response in inbox.witness_responses.drain(..) {
            self.node.witness_responded(response);
        }
        for (to, term, delivery) in inbox.deliveries.drain(..) {
            self.node.snapshot_ended(to, term, delivery);
        }
        Ok(())
    }

    /// Such a member stops responding, so that no quorum counts on it and raft's record of its outputs stops growing.
    fn is_log_hung(&self) -> bool {
        self.storage.stalled_ticks() > STALL_ELECTIONS * self.clock.election_ticks
            && !self.node.is_sole_voter()
    }

    /// `None` if the message has to wait for a job. Appends and `TimeoutNow` stay in order; other messages overtake them.
    fn admit_message(&mut self, message: &mut Message) -> Option<()> {
        if message.kind == MessageKind::Append
            && message.index.saturating_add(message.entries.len() as u64) > self.node.last_index()
        {
            // The leader has given up the transfer.
            self.incoming
                .held_messages
                .pop_front_if(|(held, _)| held.kind == MessageKind::TimeoutNow && held.term <= message.term);
        }
        let is_behind_others =
            !self.incoming.held_messages.is_empty() || self.incoming.snapshot_to_install.is_some();
        match message.kind {
            // No message may truncate entries that were applied early.
            _ if self.is_ahead_of_commit() => None,
            MessageKind::Append | MessageKind::TimeoutNow if is_behind_others => None,
            MessageKind::Append if !message.entries.is_empty() => self.truncate_to_fit(message),
            MessageKind::TimeoutNow => (!self.must_wait_to_campaign()).then_some(()),
            _ => Some(()),
        }
    }

    /// A candidate's log must be durable and its membership applied.
    fn must_wait_to_campaign(&self) -> bool {
        let is_writing = self.node.durable_index() < self.node.last_index();
        !self.storage.is_blocked() && (is_writing || self.node.has_unapplied_change())
    }

    pub(super) fn can_release_held_message(&self) -> bool {
        self.incoming.held_messages.front().is_some_and(|(message, _)| match message.kind {
            _ if self.is_ahead_of_commit() || self.incoming.snapshot_to_install.is_some() => false,
            MessageKind::TimeoutNow => !self.must_wait_to_campaign(),
            _ => !self.awaits_log,
        })
    }

    fn step_message(&mut self, message: Message, hints: &Hints) -> Result<(), Error> {
        self.history().compare_message(&message, hints)?;
        let from = message.from;
        let stepped = match hints {
            // No acknowledgment or vote could be sent.
            _ if self.storage.is_blocked() && !self.node.is_leader() => Err(DropReason::NoSpace),
            _ if message.kind == MessageKind::Propose => self.accept_proposals(message, hints),
            Hints::Rejection { ids } => self
                .node
                .validate(&message, hints)
                .map(|()| self.proposals.reject_forwarded(ids, message.term)),
            _ => self.step_node(message, hints),
        };
        let Err(why) = stepped else { return Ok(()) };
        self.incoming.record_dropped(from, why);
        if why == DropReason::CommitBeyondLog { self.on_log_loss() } else { Ok(()) }
    }

    fn step_node(&mut self, message: Message, hints: &Hints) -> Result<(), DropReason> {
        let from = message.from;
        let term = message.term;
        let commit = hints.leader_commit(&message);
        let confirms_read = message.kind == MessageKind::HeartbeatResponse && !message.context.is_empty();
        let has_entries = message.kind == MessageKind::Append && !message.entries.is_empty();
        let acked = message.is_ack().then_some(message.index);
        let is_awaited = self.node.awaits_heartbeats();
        self.outgoing.distances.on_received(&message, self.clock.now);
        self.node.step_decoded(message, hints)?;
        if term != self.node.term() {
            return Ok(());
        }
        self.proposals.awaits_append &= !has_entries;
        if confirms_read && is_awaited && self.node.membership().voters.contains(&from) {
            self.outgoing.deferred.on_response(from, self.node.quorum());
        }
        if let Some(index) = acked
            && self.policy.merges_appends()
            && self.node.is_leader()
            && self.node.membership().voters.contains(&from)
        {
            self.outgoing.deferred.on_ack(from, index, self.node.durable_index(), self.node.quorum());
        }
        if let Hints::Response { room, .. } = *hints {
            self.record_room(from, room.unwrap_or(UNLIMITED));
        }
        if from == self.node.leadership().leader {
            self.lag.leader_commit = commit.unwrap_or(self.lag.leader_commit);
            if let Hints::Heartbeat { is_out_of_space, .. } = *hints {
                self.set_exhausted(is_out_of_space);
            }
        }
        Ok(())
    }

    /// Truncates an append to the entries that fit now, possibly none. The message still carries the leader and the
    /// commit index, and the leader resends the rest. `None` if the message has to wait for a job.
    fn truncate_to_fit(&mut self, message: &mut Message) -> Option<()> {
        let max_bytes = self.storage.append_bytes();
        let mut bytes = message.entry_bytes();
        while space::cost(bytes) > max_bytes && message.entries.len() > 1 {
            bytes -= message.entries.pop().map_or(0, |entry| entry.size());
        }
        let unwritten = self.storage.unwritten_bytes() + space::unwritten_cost(&self.node);
        let is_backlogged = unwritten.max(self.apply.bytes) > self.max_backlog_bytes();
        let is_memory_full = self.state.is_memory_full;
        self.incoming.awaits_memory_since.take_if(|_| !is_memory_full);
        let will_store = is_memory_full && self.state.memory_left_on_full_disk.is_none() && !self.log_corrupt;
        let waits = is_backlogged || (will_store && self.incoming.waits_for_memory(message, &self.clock));
        if waits && !self.storage.is_blocked() {
            self.awaits_log = true;
            return None;
        }
        if !self.log_corrupt && !is_memory_full && self.fits_in_log(bytes, Priority::Replicated)? {
            return Some(());
        }
        let why = match (self.log_corrupt, is_memory_full) {
            (true, _) => DropReason::LogDamaged,
            (false, true) => DropReason::NoMemory,
            (false, false) => DropReason::NoSpace,
        };
        let accepts_none = self.log_corrupt || self.state.is_memory_exhausted;
        let count = if accepts_none { 0 } else { self.count_fitting(&message.entries, is_memory_full)? };
        let Some(dropped) = message.entries.get(count).map(|entry| entry.index) else { return Some(()) };
        message.entries.truncate(count);
        self.incoming.record_dropped(message.from, why);
        let leadership = self.node.leadership();
        if (message.from, message.term) == (leadership.leader, leadership.term)
            && (self.node.last_index() + 1..=message.commit).contains(&dropped)
            && self.own_room() != UNLIMITED
        {
            self.lag.on_committed_entry_dropped(message.commit, &self.clock);
            self.lag.publish(&self.status, self.apply.published.index, self.own_room());
        }
        Some(())
    }

    /// The number of leading entries that fit, each with the part of the reserve that it may use.
    fn count_fitting(&mut self, entries: &[Entry], is_memory_full: bool) -> Option<usize> {
        let mut bytes = 0;
        for (count, entry) in entries.iter().enumerate() {
            let priority = match entry.kind {
                EntryKind::Proposal if entry.data.is_empty() => Priority::NewTerm,
                EntryKind::Proposal
                    if self.state.inspect().space_effect(&entry.data) == SpaceEffect::Needs =>
                {
                    Priority::Replicated
                }
                _ => Priority::Freeing,
            };
            bytes += entry.size();
            if (is_memory_full && priority == Priority::Replicated) || !self.fits_in_log(bytes, priority)? {
                return Some(count);
            }
        }
        Some(entries.len())
    }

    /// The leader has this member's acknowledgment for entries that are missing here.
    fn on_log_loss(&mut self) -> Result<(), Error> {
        if self.node.is_recovering() {
            return Ok(());
        }
        if self.node.is_blank() || (self.is_replica && self.status.is_learner()) {
            // The next leader would not know about the old acknowledgments.
            self.markers.set(MarkerFile::Wiped)?;
            return Err(Error::Wiped { member: self.id });
        }
        tracing::error!(
            index = self.node.last_index(),
            "the log ends before entries that this member has acknowledged: its disk lost writes, or was restored from \
             a copy; it does not vote until it has them again"
        );
        self.markers.set(MarkerFile::Recovering)?;
        self.node.recover();
        Ok(())
    }
}

//! Steps peer messages into the node, within the limits of log space and memory.

use std::sync::atomic::Ordering;

use super::RaftCore;
use crate::entry::{Entry, EntryKind};
use crate::error::Error;
use crate::node::validate::DropReason;
use crate::queue::peer_inbox::Inbox;
use crate::state_machine::{ReplicatedState, SpaceEffect};
use crate::storage::markers::Marker;
use crate::storage::space::{self, Priority, UNLIMITED};
use crate::transport::{Message, MessageKind};

/// Maximum number of senders logged at warning level per minute.
const MAX_WARNED_SENDERS: usize = 32;

impl<S: ReplicatedState> RaftCore<S> {
    pub(super) fn receive(&mut self, inbox: &mut Inbox) -> Result<(), Error> {
        if std::mem::take(&mut inbox.has_snapshot)
            && let Some(received) = self.received_snapshot.replace(None)
        {
            self.handle_snapshot(received)?;
        }
        inbox.bytes = 0;
        for message in inbox.messages.drain(..) {
            self.step_message(message)?;
        }
        for member in inbox.unreachable.drain(..) {
            self.node.unreachable(member);
        }
        for (to, term, delivery) in inbox.deliveries.drain(..) {
            self.node.snapshot_ended(to, term, delivery);
        }
        Ok(())
    }

    fn step_message(&mut self, mut message: Message) -> Result<(), Error> {
        let from = message.from;
        match message.kind {
            _ if self.blocked_output.is_some() => {}
            MessageKind::Append if !message.entries.is_empty() => self.truncate_to_fit(&mut message)?,
            // A candidate's log must be durable and its membership applied.
            MessageKind::TimeoutNow => self.handle_ready()?,
            _ => {}
        }
        let stepped = match message.kind {
            // No response could be sent.
            _ if self.blocked_output.is_some() => Err(DropReason::NoSpace),
            MessageKind::Propose => self.accept_proposals(message),
            _ if message.is_rejection() => {
                self.node.validate(&message).map(|()| self.reject_forwarded(message.rejected_ids()))
            }
            _ => self.step_with_hints(message),
        };
        let Err(why) = stepped else { return Ok(()) };
        self.record_dropped(from, why);
        if why == DropReason::CommitBeyondLog { self.on_log_loss() } else { Ok(()) }
    }

    fn step_with_hints(&mut self, message: Message) -> Result<(), DropReason> {
        let (from, term) = (message.from, message.term);
        let (room, commit) = (message.room(), message.leader_commit());
        let is_out_of_space = message.leader_is_out_of_space();
        self.node.step(message)?;
        if term != self.node.term() {
            return Ok(());
        }
        if let Some(room) = room {
            self.record_room(from, room);
        }
        if from == self.node.leadership().leader {
            self.lag.leader_commit = commit.unwrap_or(self.lag.leader_commit);
            if let Some(is_out_of_space) = is_out_of_space {
                self.set_exhausted(is_out_of_space);
            }
        }
        Ok(())
    }

    /// Truncates an append to the entries that fit now, possibly none. The message still carries the leader and the
    /// commit index, and the leader resends the rest.
    fn truncate_to_fit(&mut self, message: &mut Message) -> Result<(), Error> {
        let max_bytes = self.storage.append_bytes();
        let mut bytes = message.entry_bytes();
        while space::cost(bytes) > max_bytes && message.entries.len() > 1 {
            bytes -= message.entries.pop().map_or(0, |entry| entry.size());
        }
        let unwritten_cost = space::unwritten_cost(&self.node);
        if unwritten_cost + space::cost(bytes) > max_bytes
            || unwritten_cost > self.limits.committed_bytes_per_turn
        {
            self.handle_ready()?;
        }
        let is_memory_full = self.state.is_memory_full();
        if !self.log_corrupt && !is_memory_full && self.fits_in_log(bytes, Priority::Replicated)? {
            return Ok(());
        }
        let why = match (self.log_corrupt, is_memory_full) {
            (true, _) => DropReason::LogDamaged,
            (false, true) => DropReason::NoMemory,
            (false, false) => DropReason::NoSpace,
        };
        let accepts_none = self.log_corrupt || self.state.is_memory_exhausted();
        let count = if accepts_none { 0 } else { self.count_fitting(&message.entries, is_memory_full)? };
        let Some(dropped) = message.entries.get(count).map(|entry| entry.index) else { return Ok(()) };
        message.entries.truncate(count);
        self.record_dropped(message.from, why);
        let leadership = self.node.leadership();
        if (message.from, message.term) == (leadership.leader, leadership.term)
            && (self.node.last_index() + 1..=message.commit).contains(&dropped)
            && self.own_room() != UNLIMITED
        {
            self.on_committed_entry_dropped(message.commit);
        }
        Ok(())
    }

    /// The number of leading entries that fit, each with the part of the reserve that it may use.
    fn count_fitting(&mut self, entries: &[Entry], is_memory_full: bool) -> Result<usize, Error> {
        let mut bytes = 0;
        for (count, entry) in entries.iter().enumerate() {
            let priority = match entry.kind {
                EntryKind::Proposal if entry.data.is_empty() => Priority::NewTerm,
                EntryKind::Proposal if self.state.space_effect(&entry.data) == SpaceEffect::Needs => {
                    Priority::Replicated
                }
                _ => Priority::Freeing,
            };
            bytes += entry.size();
            if (is_memory_full && priority == Priority::Replicated) || !self.fits_in_log(bytes, priority)? {
                return Ok(count);
            }
        }
        Ok(entries.len())
    }

    /// The leader has this member's acknowledgment for entries that are missing here.
    fn on_log_loss(&mut self) -> Result<(), Error> {
        if self.node.is_recovering() {
            return Ok(());
        }
        if self.node.is_blank() {
            // The next leader would not know about the old acknowledgments.
            self.markers.set(Marker::Wiped)?;
            return Err(Error::Wiped { member: self.id });
        }
        tracing::error!(
            index = self.node.last_index(),
            "the log ends before entries that this member has acknowledged: its disk lost writes, or was restored from \
             a copy; it does not vote until it has them again"
        );
        self.markers.set(Marker::Recovering)?;
        self.node.recover();
        Ok(())
    }

    pub(super) fn record_dropped(&mut self, sender: u64, why: DropReason) {
        self.status.cells().messages_dropped.fetch_add(1, Ordering::Relaxed);
        if !why.is_expected() && self.warned.len() < MAX_WARNED_SENDERS && !self.warned.contains_key(&sender)
        {
            self.warned.insert(sender, self.tick);
            tracing::warn!(from = format_args!("{sender:x}"), %why, "dropped a message from a peer");
        } else {
            tracing::debug!(from = format_args!("{sender:x}"), %why, "dropped a message from a peer");
        }
    }
}

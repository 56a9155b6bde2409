//! Messages of peers: as much of them as log and memory have room for goes to the node.

use std::sync::atomic::Ordering;

use super::RaftCore;
use crate::error::Error;
use crate::node::validate::DropReason;
use crate::queue::peer_inbox::Inbox;
use crate::state_machine::ReplicatedState;
use crate::storage::markers::Marker;
use crate::storage::space;
use crate::transport::{Message, MessageKind};

/// Senders that are warned about in one minute.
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
            // A candidate has its log durable and its membership applied.
            MessageKind::TimeoutNow => self.handle_ready()?,
            _ => {}
        }
        let stepped = match message.kind {
            // No answer could leave.
            _ if self.blocked_output.is_some() => Err(DropReason::NoSpace),
            MessageKind::Propose => self.accept_proposals(message),
            _ => self.node.step(message),
        };
        let Err(why) = stepped else { return Ok(()) };
        self.record_dropped(from, why);
        if why == DropReason::CommitBeyondLog { self.on_log_loss() } else { Ok(()) }
    }

    /// Cuts an append down to what can be taken now, which may be no entry at all. It still tells who leads and what is
    /// committed, and the leader sends the rest again.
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
        let why = if self.log_corrupt {
            DropReason::LogDamaged
        } else if self.state.is_memory_full() {
            DropReason::NoMemory
        } else if !self.fits_in_log(bytes)? {
            DropReason::NoSpace
        } else {
            return Ok(());
        };
        message.entries.clear();
        self.record_dropped(message.from, why);
        Ok(())
    }

    /// The leader remembers an acknowledgment of entries that are not here.
    fn on_log_loss(&mut self) -> Result<(), Error> {
        if self.node.is_recovering() {
            return Ok(());
        }
        if self.node.is_blank() {
            // The next leader would not know.
            self.markers.set(Marker::Wiped)?;
            return Err(Error::Wiped { member: self.id });
        }
        tracing::error!(
            index = self.node.last_index(),
            "the log ends before entries that this member has acknowledged: its disk lost writes, or was put back from \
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
            tracing::warn!(from = format_args!("{sender:x}"), %why, "message of a peer dropped");
        } else {
            tracing::debug!(from = format_args!("{sender:x}"), %why, "message of a peer dropped");
        }
    }
}

//! Messages of peers: as much of them as log and memory have room for goes to the node.

use std::sync::atomic::Ordering;

use super::Turns;
use crate::Error;
use crate::inspect::Dropped;
use crate::marks::Mark;
use crate::peers::Inbox;
use crate::space;
use crate::state_machine::StateMachine;
use crate::transport::{EntryKind, Message, MessageKind};

/// Senders that are warned about in one minute.
const MOST_WARNINGS: usize = 32;

impl<S: StateMachine> Turns<S> {
    pub(super) fn receive(&mut self, inbox: &mut Inbox) -> Result<(), Error> {
        if let Some(offer) = inbox.offer.take() {
            self.consider(offer)?;
        }
        inbox.bytes = 0;
        for message in inbox.messages.drain(..) {
            self.step(message)?;
        }
        for member in inbox.unreachable.drain(..) {
            self.node.unreachable(member);
        }
        for (to, term, delivery) in inbox.deliveries.drain(..) {
            self.node.snapshot_ended(to, term, delivery);
        }
        Ok(())
    }

    fn step(&mut self, mut message: Message) -> Result<(), Error> {
        let from = message.from;
        match message.kind {
            _ if self.unstored.is_some() => {}
            MessageKind::Append if !message.entries.is_empty() => self.fit(&mut message)?,
            // A candidate has its log durable and its membership applied.
            MessageKind::TimeoutNow => self.work()?,
            _ => {}
        }
        let stepped = match message.kind {
            // No answer could leave.
            _ if self.unstored.is_some() => Err(Dropped::NoSpace),
            MessageKind::Propose => self.accept_proposals(message),
            _ => self.node.step(message),
        };
        let Err(why) = stepped else { return Ok(()) };
        self.note_dropped(from, why);
        if why == Dropped::CommitBeyondLog { self.note_loss() } else { Ok(()) }
    }

    /// Cuts an append down to what can be taken now, which may be no entry at all. It still tells who leads and what is
    /// committed, and the leader sends the rest again.
    fn fit(&mut self, message: &mut Message) -> Result<(), Error> {
        let most = self.storage.append_bytes();
        let mut bytes = message.entry_bytes();
        while space::cost(bytes) > most && message.entries.len() > 1 {
            bytes -= message.entries.pop().map_or(0, |entry| entry.size());
        }
        let held = space::held(&self.node);
        if held + space::cost(bytes) > most || held > self.limits.committed_bytes_per_turn {
            self.work()?;
        }
        let why = if self.log_damaged {
            Dropped::LogDamaged
        } else if self.state.is_full() {
            Dropped::NoMemory
        } else if !self.takes(bytes)? {
            Dropped::NoSpace
        } else {
            return Ok(());
        };
        message.entries.clear();
        self.note_dropped(message.from, why);
        Ok(())
    }

    /// Only what can be applied: of entries that a leader has, it is too late to ask.
    fn accept_proposals(&mut self, message: Message) -> Result<(), Dropped> {
        self.node.inspect(&message)?;
        if self.relay.bytes() + message.entry_bytes() > self.limits.pending_bytes {
            return Err(Dropped::NoMemory);
        }
        let mut accepted = Ok(());
        for entry in message.entries {
            if entry.kind == EntryKind::Membership || self.state.identify(&entry.data).is_some() {
                self.relay.push(self.tick, entry);
            } else {
                accepted = Err(Dropped::Unknown);
            }
        }
        accepted
    }

    /// The leader remembers an acknowledgment of entries that are not here.
    fn note_loss(&mut self) -> Result<(), Error> {
        if self.node.is_recovering() {
            return Ok(());
        }
        if self.node.is_blank() {
            // The next leader would not know.
            self.marks.set(Mark::Wiped)?;
            return Err(Error::Wiped { member: self.id });
        }
        tracing::error!(
            index = self.node.last_index(),
            "the log ends before entries that this member has acknowledged: its disk lost writes, or was put back from \
             a copy; it does not vote until it has them again"
        );
        self.marks.set(Mark::Recovering)?;
        self.node.recover();
        Ok(())
    }

    pub(super) fn note_dropped(&mut self, sender: u64, why: Dropped) {
        self.status.cells().messages_dropped.fetch_add(1, Ordering::Relaxed);
        if !why.is_usual() && self.warned.len() < MOST_WARNINGS && !self.warned.contains_key(&sender) {
            self.warned.insert(sender, self.tick);
            tracing::warn!(from = format_args!("{sender:x}"), %why, "message of a peer dropped");
        } else {
            tracing::debug!(from = format_args!("{sender:x}"), %why, "message of a peer dropped");
        }
    }
}

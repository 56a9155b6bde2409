//! Coalesces outgoing messages.
//!
//! Raft creates an append for every proposal and every commit index change, and a response for every append. Its own
//! `batch_append` has no size limit, and in raft-rs 0.7 adds entries to a message for a different index.

use crate::transport::{Message, MessageKind};

/// Maximum bytes of entries in one append message, as in etcd.
pub(crate) const MAX_MESSAGE_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Outbox {
    /// The last acknowledgment in this tick.
    last_ack: Option<Ack>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Ack {
    to: u64,
    term: u64,
    index: u64,
}

impl Outbox {
    /// Allows the last acknowledgment to be repeated, because it may have been lost.
    pub(crate) fn tick(&mut self) {
        self.last_ack = None;
    }

    pub(crate) fn coalesce(&mut self, messages: impl Iterator<Item = Message>) -> Vec<Message> {
        // Each message has the bytes of its entries beside it.
        let mut coalesced: Vec<(Message, usize)> = Vec::new();
        for mut message in messages.filter(|message| !self.is_duplicate_ack(message)) {
            let bytes = message.entry_bytes();
            let same_stream = |other: &Message| {
                other.kind == message.kind && other.to == message.to && other.term == message.term
            };
            match coalesced.iter_mut().rfind(|(other, _)| same_stream(other)) {
                Some((last, size)) if continues(last, &message) && *size + bytes <= MAX_MESSAGE_BYTES => {
                    last.entries.append(&mut message.entries);
                    last.commit = message.commit;
                    *size += bytes;
                }
                Some((last, _)) if last.is_ack() && message.is_ack() => {
                    last.index = last.index.max(message.index);
                }
                _ => coalesced.push((message, bytes)),
            }
        }
        coalesced.into_iter().map(|(message, _)| message).collect()
    }

    fn is_duplicate_ack(&mut self, message: &Message) -> bool {
        if !message.is_ack() {
            return false;
        }
        let ack = Ack { to: message.to, term: message.term, index: message.index };
        let previous = self.last_ack.replace(ack);
        previous == Some(ack)
    }
}

fn continues(last: &Message, next: &Message) -> bool {
    last.kind == MessageKind::Append && last.index + last.entries.len() as u64 == next.index
}

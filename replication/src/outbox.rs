//! Fewer messages that say the same.
//!
//! raft makes an append for every proposal and every move of the commit index, and an answer for every append. Its own
//! `batch_append` knows no bound on size, and in 0.7 adds entries to a message that was meant for another place.

use crate::transport::{Message, MessageKind};

/// Entries of one append message, in bytes, as in etcd.
pub(crate) const MESSAGE_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Outbox {
    /// Receiver, term and index of the last acknowledgment of this tick.
    acknowledged: Option<(u64, u64, u64)>,
}

impl Outbox {
    /// The last acknowledgment may have got lost.
    pub(crate) fn tick(&mut self) {
        self.acknowledged = None;
    }

    pub(crate) fn condense(&mut self, messages: impl Iterator<Item = Message>) -> Vec<Message> {
        let mut condensed: Vec<(Message, usize)> = Vec::new();
        for mut message in messages.filter(|message| !self.is_repetition(message)) {
            let bytes = message.entry_bytes();
            let alike = |other: &Message| {
                (other.kind, other.to, other.term) == (message.kind, message.to, message.term)
            };
            match condensed.iter_mut().rfind(|(other, _)| alike(other)) {
                Some((last, size)) if continues(last, &message) && *size + bytes <= MESSAGE_BYTES => {
                    last.entries.append(&mut message.entries);
                    last.commit = message.commit;
                    *size += bytes;
                }
                Some((last, _)) if acknowledges(last) && acknowledges(&message) => {
                    last.index = last.index.max(message.index);
                }
                _ => condensed.push((message, bytes)),
            }
        }
        condensed.into_iter().map(|(message, _)| message).collect()
    }

    fn is_repetition(&mut self, message: &Message) -> bool {
        let said = (message.to, message.term, message.index);
        acknowledges(message) && self.acknowledged.replace(said) == Some(said)
    }
}

fn continues(last: &Message, next: &Message) -> bool {
    last.kind == MessageKind::Append && last.index + last.entries.len() as u64 == next.index
}

fn acknowledges(message: &Message) -> bool {
    message.kind == MessageKind::AppendResponse && !message.reject
}

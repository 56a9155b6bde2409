//! The way back for a member that has lost what it promised: entries it acknowledged, and its vote.
//!
//! It must not vote, for it could elect somebody who lacks a committed entry. It must not follow just any leader, for it
//! may have helped to depose that one. And the leader would not send the entries again: raft never takes an
//! acknowledgment back within a term. One new term ends all three, with messages that etcd understands as well:
//!
//! 1. It answers nobody, and asks whoever claims to lead for a read index. An answer proves that a quorum without this
//!    member followed that leader after the loss.
//! 2. It sends that leader `TimeoutNow` with a much later term, the fence. The leader steps down, campaigns at once and,
//!    having the longest log, wins within one round trip.
//! 3. It follows leaders from the fence on. They were elected without it and know nothing of its past.
//! 4. Once it has applied an entry of such a term it has all that was committed before, and votes again.
//!
//! Only the fact that it recovers is stored. After a crash it begins at step 1.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::read_index::tracker::{ReadIndexTracker, read_message};
use crate::transport::{Message, MessageKind};

/// Terms between the leader's and the fence. A candidate that still holds this member's forgotten vote is ahead of a
/// working leader by one term for each election that a majority agreed to and then never heard of. Without pre-vote
/// there would be no such bound.
const FENCE_MARGIN: u64 = 64;
/// Questions whose answers are still recognized.
const MAX_TRACKED_REQUESTS: usize = 64;

#[derive(Default)]
pub(crate) struct Recovery {
    sent_contexts: VecDeque<Bytes>,
    fence: Option<u64>,
    /// Who was sent something in this tick.
    contacted: Vec<u64>,
    pub(crate) messages: Vec<Message>,
}

impl Recovery {
    pub(crate) fn tick(&mut self) {
        self.contacted.clear();
    }

    /// Whether a leader of this term knows nothing of the past.
    pub(crate) fn trusts(&self, term: u64) -> bool {
        self.fence.is_some_and(|fence| term >= fence)
    }

    /// Whether raft, which is at `own_term`, may see a message that has passed inspection.
    pub(crate) fn admits(&mut self, message: &Message, own_term: u64, reads: &mut ReadIndexTracker) -> bool {
        match message.kind {
            MessageKind::Append | MessageKind::Heartbeat | MessageKind::ReadResponse
                if self.trusts(message.term) =>
            {
                return true;
            }
            MessageKind::ReadResponse
                if self.fence.is_none() && self.sent_contexts.contains(&message.entries[0].data) =>
            {
                self.fence = Some(message.term.max(own_term) + FENCE_MARGIN);
                self.reply(message, reads);
            }
            MessageKind::Heartbeat if !self.contacted.contains(&message.from) => self.reply(message, reads),
            _ => {}
        }
        false
    }

    fn reply(&mut self, message: &Message, reads: &mut ReadIndexTracker) {
        let (from, to) = (message.to, message.from);
        self.contacted.push(to);
        self.messages.push(match self.fence {
            Some(term) => Message { from, to, term, ..Message::empty(MessageKind::TimeoutNow) },
            None => {
                let (_, context) = reads.fresh_context();
                self.sent_contexts.truncate(MAX_TRACKED_REQUESTS - 1);
                self.sent_contexts.push_front(context.clone());
                read_message(MessageKind::ReadRequest, from, to, context)
            }
        });
    }
}

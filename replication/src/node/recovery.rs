//! Recovery of a member that has lost acknowledged entries or its vote.
//!
//! The member must not vote, because it could elect a candidate that lacks a committed entry. It must not follow just
//! any leader, because it may have helped to depose that leader. And the leader would not resend the entries, because
//! raft never forgets an acknowledgment within a term. A new term solves all three, using only messages that etcd
//! understands:
//!
//! 1. The member sends no responses, and requests a read index from any member that claims to lead. A response proves
//!    that a quorum without this member followed that leader after the loss.
//! 2. It sends that leader `TimeoutNow` with a much higher term, the fence. The leader steps down and campaigns at
//!    once. It has the longest log, so it wins in one round trip.
//! 3. It follows only leaders from the fence on, which were elected without it and ignore its old acknowledgments.
//! 4. After it applies an entry of such a term, it has all earlier committed entries and votes again.
//!
//! Only the fact that the member is recovering is stored. After a crash it restarts at step 1.
//!
//! `tests/model` checks steps 1 to 3 as rule follow-from-fence, step 4 as rule recover-until-applied, and the ban on
//! votes as rule no-vote-while-recovering.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::read_index::tracker::{ReadIndexTracker, read_message};
use crate::transport::Message;
use crate::transport::MessageKind::{Append, Heartbeat, ReadRequest, ReadResponse, TimeoutNow};

/// Terms between the leader's and the fence. A candidate that holds this member's forgotten vote is one term ahead of
/// the leader for each election that won the pre-vote and then reached no majority. Without pre-vote there would be no
/// bound.
const FENCE_MARGIN: u64 = 64;
/// ReadIndex requests whose responses are still recognized.
const MAX_TRACKED_REQUESTS: usize = 64;

#[derive(Default)]
pub(crate) struct Recovery {
    sent_contexts: VecDeque<Bytes>,
    fence: Option<u64>,
    /// Members that were sent a message in this tick.
    contacted: Vec<u64>,
    pub(crate) messages: Vec<Message>,
}

impl Recovery {
    pub(crate) fn tick(&mut self) {
        self.contacted.clear();
    }

    /// Whether a leader of this term was elected after the fence.
    pub(crate) fn trusts(&self, term: u64) -> bool {
        self.fence.is_some_and(|fence| term >= fence)
    }

    /// Whether a validated message may be stepped into raft, which is at `own_term`.
    pub(crate) fn admits(&mut self, message: &Message, own_term: u64, reads: &mut ReadIndexTracker) -> bool {
        match message.kind {
            Append | Heartbeat | ReadResponse if self.trusts(message.term) => {
                return true;
            }
            ReadResponse if self.fence.is_none() && self.sent_contexts.contains(&message.entries[0].data) => {
                self.fence = Some(message.term.max(own_term) + FENCE_MARGIN);
                self.reply(message, reads);
            }
            Heartbeat if !self.contacted.contains(&message.from) => self.reply(message, reads),
            _ => {}
        }
        false
    }

    fn reply(&mut self, message: &Message, reads: &mut ReadIndexTracker) {
        let from = message.to;
        let to = message.from;
        self.contacted.push(to);
        let reply = match self.fence {
            // Step 2.
            Some(term) => Message { from, to, term, ..Message::empty(TimeoutNow) },
            // Step 1.
            None => {
                let (_, context) = reads.fresh_context();
                self.sent_contexts.truncate(MAX_TRACKED_REQUESTS - 1);
                self.sent_contexts.push_front(context.clone());
                read_message(ReadRequest, from, to, context)
            }
        };
        self.messages.push(reply);
    }
}

//! Graven's additions to raft messages. They use fields that etcd neither sets nor reads in these kinds of messages.
//!
//! | message | field | meaning |
//! |---|---|---|
//! | `HeartbeatResponse`, `AppendResponse` or `VoteResponse` without `reject` | `reject_hint` | the sender's disk is full; its room, plus 1 |
//! | `Heartbeat` | `reject_hint` | the leader's commit index, if it exceeds `commit` |
//! | `Heartbeat` | `reject` | the leader rejects proposals that need space |
//! | `Heartbeat` | `index` | the index of the first entry of the leader's term |
//! | `Heartbeat` | `log_term` | the fingerprint of the entry at the leader's commit index (`raft_core/divergence.rs`) |
//! | `Append` | `reject_hint` | the fingerprint of the entry at `index` |
//! | `PreVote` | `context` | the sender has lost its leader, and gives way to a better candidate (`node/election.rs`) |
//! | `ReadRequest` | `log_term` | the sender's term; it counts as a response to a heartbeat of that term |
//! | `HeartbeatResponse` or `AppendResponse` without `reject` | `log_term` | the sender reads notices: 1 if it needs one, 2 if it has one of this term |
//! | `HeartbeatResponse` from the leader, with `reject` and no `context` | `log_term` | its term again: the message is a notice (`node/notices.rs`) |
//! | a notice | `index` | the leader's log is durable up to here, and the receiver is a quorum with it (`node/announce.rs`) |
//! | `ReadRequest` | `reject` | the sender accepts a read index that is not committed yet |
//! | `Propose` | `term` | only the leader of this term may append it. Sent only after a notice of that term |
//! | `HeartbeatResponse` from the leader, with `reject` | `context` | the request IDs of forwarded proposals that it has rejected for lack of space |

use bytes::Bytes;

use crate::storage::space::UNLIMITED;
use crate::transport::MessageKind::{
    Append, AppendResponse, Heartbeat, HeartbeatResponse, PreVote, ReadResponse, VoteResponse,
};
use crate::transport::{Message, NoticeState};

/// These fill the longest context that a peer accepts.
const IDS_PER_MESSAGE: usize = 32;

const EARLY_PRE_VOTE: &[u8] = b"LeaderLost";

impl Message {
    fn carries_room(&self) -> bool {
        matches!(self.kind, HeartbeatResponse | AppendResponse | VoteResponse) && !self.reject
    }

    /// Adds the sender's room to a message that can carry it.
    pub(crate) fn set_room(&mut self, room: u64) {
        if room != UNLIMITED && self.carries_room() {
            self.reject_hint = room.min(u32::MAX.into()) + 1;
        }
    }

    /// The sender's room, if this kind of message carries it.
    pub(crate) fn room(&self) -> Option<u64> {
        self.carries_room().then(|| self.reject_hint.checked_sub(1).unwrap_or(UNLIMITED))
    }

    /// Adds the leader's state to a heartbeat. Raft limits its `commit` to the entries that the receiver has.
    pub(crate) fn set_leader_state(&mut self, commit: u64, is_out_of_space: bool) {
        if self.kind == Heartbeat {
            self.reject = is_out_of_space;
            self.reject_hint = if commit > self.commit { commit } else { 0 };
        }
    }

    /// The leader's commit index, if the message has it.
    pub(crate) fn leader_commit(&self) -> Option<u64> {
        match self.kind {
            Append => Some(self.commit),
            ReadResponse => Some(self.index),
            Heartbeat if self.reject_hint != 0 => Some(self.reject_hint),
            _ => None,
        }
    }

    /// Whether the leader rejects proposals that need space, if this kind of message carries that.
    pub(crate) fn leader_is_out_of_space(&self) -> Option<bool> {
        (self.kind == Heartbeat).then_some(self.reject)
    }

    /// Adds to a heartbeat what shows the receiver whether it has the leader's history.
    pub(crate) fn set_history(&mut self, first_of_term: u64, commit_fingerprint: Option<u64>) {
        self.index = first_of_term;
        self.log_term = commit_fingerprint.unwrap_or(0);
    }

    /// What `set_history` has added to a heartbeat.
    pub(crate) fn history(&self) -> Option<(u64, Option<u64>)> {
        (self.index != 0).then_some((self.index, (self.log_term != 0).then_some(self.log_term)))
    }

    pub(crate) fn set_previous_fingerprint(&mut self, fingerprint: Option<u64>) {
        self.reject_hint = fingerprint.unwrap_or(0);
    }

    /// The fingerprint of the entry before those of an append, if the message has it.
    pub(crate) fn previous_fingerprint(&self) -> Option<u64> {
        (self.reject_hint != 0).then_some(self.reject_hint)
    }

    pub(crate) fn early_pre_vote() -> Message {
        Message { context: Bytes::from_static(EARLY_PRE_VOTE), ..Message::empty(PreVote) }
    }

    pub(crate) fn is_early_pre_vote(&self) -> bool {
        self.kind == PreVote && self.context == EARLY_PRE_VOTE
    }

    fn carries_notice_state(&self) -> bool {
        matches!(self.kind, HeartbeatResponse | AppendResponse) && !self.reject
    }

    pub(crate) fn set_notice_state(&mut self, state: NoticeState) {
        if self.carries_notice_state() {
            self.log_term = state as u64;
        }
    }

    /// `None` in a response from etcd or an older release.
    pub(crate) fn notice_state(&self) -> Option<NoticeState> {
        let states = [NoticeState::Needed, NoticeState::Received];
        states.into_iter().find(|state| self.carries_notice_state() && *state as u64 == self.log_term)
    }

    pub(crate) fn notice(from: u64, to: u64, term: u64) -> Message {
        Message { from, to, term, log_term: term, reject: true, ..Message::empty(HeartbeatResponse) }
    }

    pub(crate) fn is_notice(&self) -> bool {
        self.kind == HeartbeatResponse && self.reject && self.context.is_empty()
    }

    /// Whether a hint has a value that no member sends.
    pub(crate) fn has_malformed_hint(&self) -> bool {
        (self.is_notice() && self.log_term != self.term)
            || (self.is_rejection() && !self.context.len().is_multiple_of(size_of::<u64>()))
            || (self.carries_notice_state() && self.log_term != 0 && self.notice_state().is_none())
    }

    pub(crate) fn set_reader_term(&mut self, term: u64) {
        self.log_term = term;
    }

    pub(crate) fn accept_announced_index(&mut self) {
        self.reject = true;
    }

    /// Whether the sender of a `ReadRequest` asks again if the leader changes before the read index is committed.
    pub(crate) fn accepts_announced_index(&self) -> bool {
        self.reject
    }

    /// The term in which the sender of a `ReadRequest` was when it sent it, or 0.
    pub(crate) fn reader_term(&self) -> u64 {
        self.log_term
    }

    /// The messages that tell a follower which of its proposals the leader has rejected.
    pub(crate) fn rejections(from: u64, to: u64, term: u64, ids: &[u64]) -> impl Iterator<Item = Message> {
        ids.chunks(IDS_PER_MESSAGE).map(move |ids| {
            let context: Bytes = ids.iter().flat_map(|id| id.to_le_bytes()).collect();
            Message { from, to, term, reject: true, context, ..Message::empty(HeartbeatResponse) }
        })
    }

    pub(crate) fn is_rejection(&self) -> bool {
        self.kind == HeartbeatResponse && self.reject && !self.context.is_empty()
    }

    pub(crate) fn rejected_ids(&self) -> impl Iterator<Item = u64> {
        self.context.as_chunks().0.iter().copied().map(u64::from_le_bytes)
    }
}

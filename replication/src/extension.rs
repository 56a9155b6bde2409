//! Graven's extensions of raft messages, in fields that etcd neither sets nor reads in these kinds of messages.
//!
//! Only this module knows which field holds which value. [`Message::decode_extension`] runs once for each received
//! message, and all other code reads the resulting [`Extension`]. [`Message::encode_extension`] is the only code that
//! writes one.
//!
//! | [`Extension`] | message | field | value |
//! |---|---|---|---|
//! | `Append` | `Append` | `reject_hint` | `previous_fingerprint` |
//! | `Heartbeat` | `Heartbeat` | `reject_hint` | `leader_commit`, if it exceeds `commit` |
//! | | | `reject` | `is_out_of_space` |
//! | | | `index` | `history.first_of_term` |
//! | | | `log_term` | `history.commit_fingerprint` |
//! | `Response` | `HeartbeatResponse`, `AppendResponse` or `VoteResponse`, without `reject` | `reject_hint` | `room` plus 1, at most 2^32 |
//! | | the first two of these | `log_term` | `notice_state`: 1 or 2 |
//! | `EarlyPreVote` | `PreVote` | `context` | `LeaderLost` |
//! | `BoundProposal` | `Propose` | `term` | `term` |
//! | `ReadRequest` | `ReadRequest` | `log_term` | `reader_term` |
//! | | | `reject` | `accepts_announced_index` |
//! | `Notice` | `HeartbeatResponse` from the leader, with `reject` and no `context` | `log_term` | the message's `term` again |
//! | | | `index` | `durable_index` |
//! | `Rejection` | `HeartbeatResponse` from the leader, with `reject` | `context` | `ids`: 1 to 32, each 8 bytes, little-endian |
//!
//! A field that is zero or empty holds no value. So etcd, or a release that lacks an extension, needs no negotiation: it
//! sends none and ignores those that it receives. A receiver also ignores the spare fields that this table does not
//! list, and any other `context` of a `PreVote`. The append stream has a short frame for an append that continues the
//! previous one, and that frame carries no extension.
//!
//! Validation (`node/validate.rs`) drops a message whose extension is [`Extension::Malformed`], or that has a number
//! above 2^62 in any field. `graven_peer_messages_dropped_total` counts it.

use std::mem;

use bytes::Bytes;

use crate::transport::Message;
use crate::transport::MessageKind::{
    Append, AppendResponse, Heartbeat, HeartbeatResponse, PreVote, Propose, ReadRequest, ReadResponse,
    VoteResponse,
};

/// These fill the longest context that a peer accepts.
const IDS_PER_MESSAGE: usize = 32;

const EARLY_PRE_VOTE: &[u8] = b"LeaderLost";

/// What Graven has added to one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Extension {
    None,
    /// A field has a value that no member sends.
    Malformed,
    Append {
        /// The fingerprint of the entry before those of the message (`raft_core/divergence.rs`).
        previous_fingerprint: Option<u64>,
    },
    Heartbeat {
        /// Raft limits the message's own `commit` to the entries that the receiver has.
        leader_commit: Option<u64>,
        /// The leader rejects proposals that need space.
        is_out_of_space: bool,
        history: Option<History>,
    },
    /// In a message that [`Message::is_positive_response`].
    Response {
        /// The sender's room, if its disk is full (`raft_core/quorum_space.rs`).
        room: Option<u64>,
        /// `None` if the sender does not read notices.
        notice_state: Option<NoticeState>,
    },
    /// The sender has lost its leader, and gives way to a better candidate (`node/election.rs`).
    EarlyPreVote,
    /// Only the leader of `term` may append the proposals. Sent only after a notice of that term.
    BoundProposal {
        term: u64,
    },
    ReadRequest {
        /// The sender's term, or 0. The request counts as a response to a heartbeat of that term.
        reader_term: u64,
        /// The sender accepts a read index that is not committed yet, and asks again if the leader changes before it is.
        accepts_announced_index: bool,
    },
    /// The message is a notice (`node/announce.rs`).
    Notice {
        /// 0, or the leader's log is durable up to here and the receiver is a quorum with it (`node/announce.rs`).
        durable_index: u64,
    },
    /// The request IDs of forwarded proposals that the leader has rejected for lack of space.
    Rejection {
        ids: Vec<u64>,
    },
}

/// Shows a follower whether it has the leader's history (`raft_core/divergence.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct History {
    /// The index of the first entry of the leader's term.
    pub(crate) first_of_term: u64,
    /// The fingerprint of the entry at the leader's commit index.
    pub(crate) commit_fingerprint: Option<u64>,
}

/// Whether a follower has a notice of the current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoticeState {
    Needed = 1,
    Received = 2,
}

impl Extension {
    /// The term to which the proposals are bound, or 0.
    pub(crate) fn bound_term(&self) -> u64 {
        if let Extension::BoundProposal { term } = *self { term } else { 0 }
    }

    /// The leader's commit index, if this extension or its `message` has it.
    pub(crate) fn leader_commit(&self, message: &Message) -> Option<u64> {
        match (self, message.kind) {
            (Extension::Heartbeat { leader_commit, .. }, _) => *leader_commit,
            (_, Append) => Some(message.commit),
            (_, ReadResponse) => Some(message.index),
            _ => None,
        }
    }
}

impl Message {
    /// Decodes the extension of a received message. It clears the term of a `Propose`, which raft would act on. Raft
    /// ignores the fields of the other extensions.
    pub(crate) fn decode_extension(mut self) -> (Message, Extension) {
        let extension = match self.kind {
            Append => Extension::Append { previous_fingerprint: nonzero(self.reject_hint) },
            Heartbeat => self.decode_heartbeat(),
            _ if self.is_positive_response() => self.decode_response(),
            HeartbeatResponse => self.decode_notice_or_rejection(),
            PreVote if self.context == EARLY_PRE_VOTE => Extension::EarlyPreVote,
            Propose if self.term != 0 => Extension::BoundProposal { term: mem::take(&mut self.term) },
            ReadRequest => {
                Extension::ReadRequest { reader_term: self.log_term, accepts_announced_index: self.reject }
            }
            _ => Extension::None,
        };
        (self, extension)
    }

    fn decode_heartbeat(&self) -> Extension {
        let commit_fingerprint = nonzero(self.log_term);
        let history = nonzero(self.index).map(|first_of_term| History { first_of_term, commit_fingerprint });
        Extension::Heartbeat {
            leader_commit: nonzero(self.reject_hint),
            is_out_of_space: self.reject,
            history,
        }
    }

    fn decode_response(&self) -> Extension {
        let notice_state = match self.log_term {
            _ if self.kind == VoteResponse => None,
            0 => None,
            1 => Some(NoticeState::Needed),
            2 => Some(NoticeState::Received),
            _ => return Extension::Malformed,
        };
        // The room is sent plus 1, because 0 means that the field holds no value.
        Extension::Response { room: self.reject_hint.checked_sub(1), notice_state }
    }

    fn decode_notice_or_rejection(&self) -> Extension {
        if self.is_notice() {
            return Extension::Notice { durable_index: self.index };
        }
        let (ids, rest) = self.context.as_chunks();
        if ids.is_empty() || !rest.is_empty() {
            return Extension::Malformed;
        }
        // Validation drops a message with more IDs.
        let ids = ids.iter().take(IDS_PER_MESSAGE).map(|id| u64::from_le_bytes(*id)).collect();
        Extension::Rejection { ids }
    }

    /// Writes an extension into a message of its kind. An absent value of a `Response` leaves its field as it is, because
    /// the node adds the notice state, and the core adds the room when it sends the message.
    pub(crate) fn encode_extension(&mut self, extension: Extension) {
        match extension {
            Extension::None | Extension::Malformed => {}
            Extension::Append { previous_fingerprint } => {
                self.reject_hint = previous_fingerprint.unwrap_or(0)
            }
            Extension::Heartbeat { leader_commit, is_out_of_space, history } => {
                self.reject_hint = leader_commit.filter(|commit| *commit > self.commit).unwrap_or(0);
                self.reject = is_out_of_space;
                self.index = history.map_or(0, |history| history.first_of_term);
                self.log_term = history.and_then(|history| history.commit_fingerprint).unwrap_or(0);
            }
            Extension::Response { room, notice_state } => {
                if let Some(room) = room {
                    self.reject_hint = room.min(u32::MAX.into()) + 1;
                }
                if let Some(state) = notice_state
                    && self.kind != VoteResponse
                {
                    self.log_term = state as u64;
                }
            }
            Extension::EarlyPreVote => self.context = Bytes::from_static(EARLY_PRE_VOTE),
            Extension::BoundProposal { term } => self.term = term,
            Extension::ReadRequest { reader_term, accepts_announced_index } => {
                self.log_term = reader_term;
                self.reject = accepts_announced_index;
            }
            Extension::Notice { durable_index } => {
                self.reject = true;
                self.log_term = self.term;
                self.index = durable_index;
            }
            Extension::Rejection { ids } => {
                self.reject = true;
                self.context = ids.iter().flat_map(|id| id.to_le_bytes()).collect();
            }
        }
    }

    pub(crate) fn with_extension(mut self, extension: Extension) -> Message {
        self.encode_extension(extension);
        self
    }

    /// Whether this message can have [`Extension::Response`].
    pub(crate) fn is_positive_response(&self) -> bool {
        matches!(self.kind, HeartbeatResponse | AppendResponse | VoteResponse) && !self.reject
    }

    /// Whether this message is a notice. One with a higher `index` says all that a lower one of its term does.
    pub fn is_notice(&self) -> bool {
        self.kind == HeartbeatResponse && self.reject && self.context.is_empty() && self.log_term == self.term
    }

    pub(crate) fn notice(from: u64, to: u64, term: u64, durable_index: u64) -> Message {
        Message { from, to, term, ..Message::empty(HeartbeatResponse) }
            .with_extension(Extension::Notice { durable_index })
    }

    /// The messages that tell a follower which of its proposals the leader has rejected.
    pub(crate) fn rejections(from: u64, to: u64, term: u64, ids: &[u64]) -> impl Iterator<Item = Message> {
        ids.chunks(IDS_PER_MESSAGE).map(move |ids| {
            Message { from, to, term, ..Message::empty(HeartbeatResponse) }
                .with_extension(Extension::Rejection { ids: ids.to_vec() })
        })
    }
}

fn nonzero(field: u64) -> Option<u64> {
    (field != 0).then_some(field)
}

#[cfg(test)]
mod tests;

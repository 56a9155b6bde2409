//! Messages between members, and the way out to them.

use bytes::Bytes;

use crate::entry::Entry;
use crate::state_machine::Snapshot;

/// Kinds of messages that may come from a peer. The numbers are those of raft's wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum MessageKind {
    /// A follower passes proposals on to the leader.
    Propose = 2,
    /// Entries from the leader.
    Append = 3,
    /// Answer to it.
    AppendResponse = 4,
    /// A candidate asks for a vote.
    Vote = 5,
    /// Answer to it.
    VoteResponse = 6,
    /// The leader is there.
    Heartbeat = 8,
    /// Answer to it.
    HeartbeatResponse = 9,
    /// A member asks the leader to hand over.
    TransferLeader = 13,
    /// The leader asks the receiver to campaign at once.
    TimeoutNow = 14,
    /// A follower asks the leader for a read index; the data of the only entry names the question.
    ReadRequest = 15,
    /// Answer to it, with the same entry.
    ReadResponse = 16,
    /// A member asks whether it would get a vote.
    PreVote = 17,
    /// Answer to it.
    PreVoteResponse = 18,
}

impl MessageKind {
    /// The kind with this number. None for a snapshot, and for what never leaves a member.
    pub fn from_number(number: u64) -> Option<MessageKind> {
        Some(match number {
            2 => MessageKind::Propose,
            3 => MessageKind::Append,
            4 => MessageKind::AppendResponse,
            5 => MessageKind::Vote,
            6 => MessageKind::VoteResponse,
            8 => MessageKind::Heartbeat,
            9 => MessageKind::HeartbeatResponse,
            13 => MessageKind::TransferLeader,
            14 => MessageKind::TimeoutNow,
            15 => MessageKind::ReadRequest,
            16 => MessageKind::ReadResponse,
            17 => MessageKind::PreVote,
            18 => MessageKind::PreVoteResponse,
            _ => return None,
        })
    }
}

/// A message between members, as plain data. A transport carries the fields and looks at `to` alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// What it is.
    pub kind: MessageKind,
    /// Receiver.
    pub to: u64,
    /// Sender.
    pub from: u64,
    /// Term of the sender; 0 for kinds that have none.
    pub term: u64,
    /// Term of the entry at `index`.
    pub log_term: u64,
    /// Depends on the kind: the entry before `entries`, the last one, the acknowledged one, the read index.
    pub index: u64,
    /// Entries of an `Append` or a `Propose`; the one that names a read.
    pub entries: Vec<Entry>,
    /// Commit index of the sender.
    pub commit: u64,
    /// The answer is no.
    pub reject: bool,
    /// Where the receiver should try next after a no.
    pub reject_hint: u64,
    /// A read context or the kind of a campaign.
    pub context: Bytes,
}

impl Message {
    /// A message of this kind in which everything else is zero.
    pub fn empty(kind: MessageKind) -> Message {
        Message {
            kind,
            to: 0,
            from: 0,
            term: 0,
            log_term: 0,
            index: 0,
            entries: Vec::new(),
            commit: 0,
            reject: false,
            reject_hint: 0,
            context: Bytes::new(),
        }
    }

    /// Bytes that the log needs for its entries.
    pub(crate) fn entry_bytes(&self) -> usize {
        self.entries.iter().map(Entry::size).sum()
    }
}

/// How the sending of a snapshot ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotDelivery {
    /// The peer has all of it.
    Arrived,
    /// It may not. Another one is sent after a pause.
    Failed,
}

/// The way out to the other members. Called on the driver's thread: it must take the messages and return.
/// `V` is the state machine's `View`.
pub trait Transport<V>: Send + 'static {
    /// Takes a turn's messages, in order. What can't be sent may be dropped: raft sends again. A `Propose` that is
    /// sent twice is applied twice.
    fn send(&mut self, messages: Vec<Message>);

    /// Begins to send a state to a peer, as the leader of `term`. However that ends, it is told to
    /// [`PeerInbox::snapshot_ended`](crate::PeerInbox::snapshot_ended): until then the peer gets no entries.
    fn send_snapshot(&mut self, to: u64, term: u64, snapshot: Snapshot<V>);

    /// A change of the membership was published: these are the members now, learners included, this one too.
    fn members(&mut self, ids: &[u64]);
}

/// For a cluster of one: there is nobody to send to.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

impl<V> Transport<V> for NoPeers {
    fn send(&mut self, messages: Vec<Message>) {
        if let Some(message) = messages.first() {
            tracing::warn!(
                to = message.to,
                count = messages.len(),
                "messages dropped: there is no way to peers"
            );
        }
    }

    fn send_snapshot(&mut self, _to: u64, _term: u64, _snapshot: Snapshot<V>) {}

    fn members(&mut self, _ids: &[u64]) {}
}

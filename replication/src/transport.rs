//! Messages between members, and the trait that sends them.

use std::sync::Arc;

use bytes::Bytes;
use entries::{Entry, Snapshot};

use crate::witness::Request;

/// A message with more bytes of entries is large; see `Message::is_large`.
const MAX_SMALL_MESSAGE_BYTES: usize = 16 << 10;

/// The kinds of messages that peers exchange. The numbers are those of `raftpb.MessageType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum MessageKind {
    /// `MsgProp`: a follower forwards proposals to the leader.
    Propose = 2,
    /// `MsgApp`: entries from the leader.
    Append = 3,
    /// `MsgAppResp`.
    AppendResponse = 4,
    /// `MsgVote`: a candidate requests a vote.
    Vote = 5,
    /// `MsgVoteResp`.
    VoteResponse = 6,
    /// `MsgHeartbeat`.
    Heartbeat = 8,
    /// `MsgHeartbeatResp`.
    HeartbeatResponse = 9,
    /// `MsgTransferLeader`: a request for a leader transfer.
    TransferLeader = 13,
    /// `MsgTimeoutNow`: the receiver must campaign at once.
    TimeoutNow = 14,
    /// `MsgReadIndex`: a follower requests a read index. The context is the data of the only entry.
    ReadRequest = 15,
    /// `MsgReadIndexResp`, with the same entry.
    ReadResponse = 16,
    /// `MsgPreVote`: a member checks whether it could win an election.
    PreVote = 17,
    /// `MsgPreVoteResp`.
    PreVoteResponse = 18,
}

impl MessageKind {
    /// Converts a wire number. `None` for snapshots and local message types.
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

/// A message between members, as plain data. The transport routes it by `to`. The fields that raft does not use in
/// a kind of message may hold an extension (`extension.rs`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The message type.
    pub kind: MessageKind,
    /// Receiver.
    pub to: u64,
    /// Sender.
    pub from: u64,
    /// Term of the sender; 0 for kinds that have none.
    pub term: u64,
    /// Term of the entry at `index`.
    pub log_term: u64,
    /// Depending on the kind: the index before `entries`, the last index, the acknowledged index, or the read index.
    pub index: u64,
    /// The entries of an `Append` or `Propose`, or the context entry of a ReadIndex message.
    pub entries: Vec<Entry>,
    /// Commit index of the sender.
    pub commit: u64,
    /// Whether the request was rejected.
    pub reject: bool,
    /// After a rejected append, the index that the leader should try next.
    pub reject_hint: u64,
    /// A ReadIndex context or a campaign type.
    pub context: Bytes,
}

impl Message {
    /// A message of this kind with all other fields zero.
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

    pub(crate) fn entry_bytes(&self) -> usize {
        self.entries.iter().map(Entry::size).sum()
    }

    /// Whether it would be costly to send this message again.
    pub(crate) fn is_large(&self) -> bool {
        self.entry_bytes() > MAX_SMALL_MESSAGE_BYTES
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let fields = size_of::<Message>() + self.entries.len() * size_of::<Entry>();
        fields + self.entry_bytes() + self.context.len()
    }

    /// Whether this message acknowledges entries.
    pub(crate) fn is_ack(&self) -> bool {
        self.kind == MessageKind::AppendResponse && !self.reject
    }
}

/// The result of sending a snapshot (etcd: `SnapshotStatus`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotDelivery {
    /// The peer has received all of it.
    Arrived,
    /// The transfer failed. It is retried after a backoff.
    Failed,
}

/// Sends to the other members. Called by whichever thread steps raft, so it must not block. `V` is `Snapshots::View`.
pub trait Transport<V>: Send + 'static {
    /// Sends messages in order. Drops are safe, because raft retries. A duplicated `Propose` is applied twice.
    fn send(&mut self, messages: Vec<Message>);

    /// Starts sending a snapshot as the leader of `term`. The result must be reported to
    /// [`PeerInbox::snapshot_ended`](crate::PeerInbox::snapshot_ended); until then the peer gets no entries.
    fn send_snapshot(&mut self, to: u64, term: u64, snapshot: Snapshot<V>);

    /// Reports the IDs of all members, including learners and this one but no witness, after a membership change is
    /// published.
    fn members(&mut self, ids: &[u64]);

    /// Once this has returned `Some`, `send` may only queue the messages: the driver calls [`Flush::flush`] after it.
    /// Called before any `send`, unless a wrapper keeps the default.
    fn flusher(&mut self) -> Option<Arc<dyn Flush>> {
        None
    }

    /// Whether and how far followers are served from the log on disk. Called once, at the start.
    fn disk_catch_up(&self) -> Option<DiskCatchUp> {
        None
    }

    /// Starts a request to the witness, whose result goes to
    /// [`PeerInbox::witness_responded`](crate::PeerInbox::witness_responded). Requests must be executed one at a time
    /// and in order. A newer one supersedes those that have not started, which need no response.
    fn ask_witness(&mut self, _request: Request) {}
}

/// The part of a transport that runs outside raft's lock.
pub trait Flush: Send + Sync {
    /// Sends what [`Transport::send`] has queued. Several threads may call it at once, event loops too, so it must not
    /// block.
    fn flush(&self);
}

/// Limits the log that a leader keeps on disk for a follower, beyond what its own state needs.
#[derive(Clone)]
pub struct DiskCatchUp {
    /// For a follower that receives a snapshot or accepts entries.
    pub max_bytes: u64,
    /// For a follower that is silent or stuck.
    pub max_bytes_if_down: u64,
    /// The disk must have this much free space, and as much again as is kept.
    pub min_free_bytes: u64,
    /// If false, a follower that was silent gets entries only from memory, or else a snapshot.
    pub serves_returning_followers: bool,
    /// Measures the free space of the log's disk. It may block. `None` counts as a full disk.
    pub free_bytes: FreeBytes,
}

pub(crate) type FreeBytes = Arc<dyn Fn() -> Option<u64> + Send + Sync>;

/// The transport of a single-member cluster. It drops all messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

impl<V> Transport<V> for NoPeers {
    fn send(&mut self, messages: Vec<Message>) {
        if let Some(message) = messages.first() {
            tracing::warn!(to = message.to, count = messages.len(), "messages dropped: no peer transport");
        }
    }

    fn send_snapshot(&mut self, _to: u64, _term: u64, _snapshot: Snapshot<V>) {}

    fn members(&mut self, _ids: &[u64]) {}
}

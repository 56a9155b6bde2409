//! Raft's `Ready` and messages, translated to plain values.

use entries::{Entry, EntryKind, HardState, Leadership, Membership, Position};
use raft::eraftpb::{HardState as RaftHardState, Message as RaftMessage, MessageType};

use crate::node::log::{MemoryLog, to_raft};
use crate::node::raft_rs::to_conf_state;
use crate::read_index::ReadIndexResult;
use crate::transport::{Message, MessageKind};

/// The data that must be durable before `Node::persisted` is called.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Persist {
    /// Consecutive entries. They replace any existing entries from their first index on.
    pub entries: Vec<Entry>,
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Only the commit index changed, so the write may wait for the next batch.
    pub can_wait: bool,
}

/// One batch of work (etcd: `Ready`). Handle the fields in order.
#[derive(Clone, Debug, Default)]
pub struct Output {
    /// An increasing number to pass to `Node::persisted`.
    pub number: u64,
    /// Set if the leader or the term has changed.
    pub leadership: Option<Leadership>,
    /// Messages that may be sent at once.
    pub send: Vec<Message>,
    /// Install the snapshot given to `Node::step_snapshot`, then call `Node::applied`.
    pub install: Option<Position>,
    /// Data to make durable.
    pub persist: Persist,
    /// Messages to send once this and all earlier outputs are durable.
    pub send_after: Vec<Message>,
    /// Entries that are committed and durable here. Apply those not applied early, then call `Node::applied`.
    pub committed: Vec<Entry>,
    /// Completed ReadIndex requests.
    pub reads: Vec<ReadIndexResult>,
    /// Peers that need a snapshot, each with the term. Call `Node::snapshot_ended` afterwards.
    pub snapshots: Vec<(u64, u64)>,
}

impl Output {
    pub(crate) fn changes_membership(&self) -> bool {
        self.committed.iter().any(|entry| entry.kind == EntryKind::Membership)
    }
}

pub(crate) fn snapshot_to_raft(
    from: u64,
    term: u64,
    to: u64,
    at: Position,
    membership: &Membership,
) -> RaftMessage {
    let mut message =
        RaftMessage { msg_type: MessageType::MsgSnapshot, from, to, term, ..RaftMessage::default() };
    let metadata = message.mut_snapshot().mut_metadata();
    metadata.index = at.index;
    metadata.term = at.term;
    metadata.set_conf_state(to_conf_state(membership));
    message
}

pub(crate) fn hard_state(raft: &RaftHardState) -> HardState {
    HardState { term: raft.term, vote: raft.vote, commit: raft.commit }
}

/// Returns `None` for local message types, snapshots, ReadIndex messages, and an append whose entries have left the log.
pub(crate) fn message_from_raft(message: RaftMessage, log: &MemoryLog) -> Option<Message> {
    if matches!(message.msg_type, MessageType::MsgReadIndex | MessageType::MsgReadIndexResp) {
        return None;
    }
    let kind = MessageKind::from_number(message.msg_type as u64)?;
    Some(Message {
        kind,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: log.resolve(message.index, message.entries.into_vec())?,
        commit: message.commit,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
    })
}

/// Peers' ReadIndex messages never reach raft; see `read_index/tracker.rs`.
pub(crate) fn message_to_raft(message: Message) -> Option<RaftMessage> {
    let msg_type = match message.kind {
        MessageKind::Propose => MessageType::MsgPropose,
        MessageKind::Append => MessageType::MsgAppend,
        MessageKind::AppendResponse => MessageType::MsgAppendResponse,
        MessageKind::Vote => MessageType::MsgRequestVote,
        MessageKind::VoteResponse => MessageType::MsgRequestVoteResponse,
        MessageKind::Heartbeat => MessageType::MsgHeartbeat,
        MessageKind::HeartbeatResponse => MessageType::MsgHeartbeatResponse,
        MessageKind::TransferLeader => MessageType::MsgTransferLeader,
        MessageKind::TimeoutNow => MessageType::MsgTimeoutNow,
        MessageKind::PreVote => MessageType::MsgRequestPreVote,
        MessageKind::PreVoteResponse => MessageType::MsgRequestPreVoteResponse,
        MessageKind::ReadRequest | MessageKind::ReadResponse => return None,
    };
    Some(RaftMessage {
        msg_type,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.entries.into_iter().map(to_raft).collect::<Vec<_>>().into(),
        commit: message.commit,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        ..RaftMessage::default()
    })
}

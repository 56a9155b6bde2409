//! What a node wants done, as plain values: the translation of raft's `Ready`.

use raft::eraftpb::{HardState as RaftHardState, Message as RaftMessage, MessageType};

use crate::entry::{Entry, EntryKind, Position};
use crate::membership::Membership;
use crate::node::log::{from_raft, to_raft};
use crate::read_index::ReadIndexResult;
use crate::state_machine::Leadership;
use crate::transport::{Message, MessageKind};

/// Term, vote and commit index, as they must survive a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// Current term.
    pub term: u64,
    /// Member voted for in it; 0 if none.
    pub vote: u64,
    /// Known to be committed. May lag behind the truth.
    pub commit: u64,
}

/// What has to be durable before `Node::persisted` is told the number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Persist {
    /// Consecutive entries. If the first one's index is not after the end of the log, it and everything after it
    /// in the log is replaced.
    pub entries: Vec<Entry>,
    /// Replaces the one before.
    pub hard_state: Option<HardState>,
    /// Nothing here must wait for the disk: only the commit index moved. It may be written along with the next batch.
    pub can_wait: bool,
}

/// One step of work. Its parts are to be carried out in the order of the fields.
#[derive(Clone, Debug, Default)]
pub struct Output {
    /// Numbers only go up; to be handed to `Node::persisted`.
    pub number: u64,
    /// Set if the leader or the term is not what it was.
    pub leadership: Option<Leadership>,
    /// May leave at once.
    pub send: Vec<Message>,
    /// The state given to `Node::step_snapshot` replaces state and log; `Node::applied` is told afterwards.
    pub install: Option<Position>,
    /// To be made durable.
    pub persist: Persist,
    /// May leave once `persist`, and everything that earlier outputs wanted persisted, is durable.
    pub send_after: Vec<Message>,
    /// Committed and durable here, ready to be applied if that was not done while they were written; `Node::applied` is told
    /// afterwards.
    pub committed: Vec<Entry>,
    /// Read rounds that have come to an end.
    pub reads: Vec<ReadIndexResult>,
    /// Peers that are to get the state, each with the term; `Node::snapshot_ended` is told afterwards.
    pub snapshots: Vec<(u64, u64)>,
}

impl Output {
    pub(crate) fn changes_membership(&self) -> bool {
        self.committed.iter().any(|entry| entry.kind == EntryKind::Membership)
    }
}

pub(crate) fn snapshot_to_raft(
    (from, term): (u64, u64),
    to: u64,
    at: Position,
    membership: &Membership,
) -> RaftMessage {
    let mut message =
        RaftMessage { msg_type: MessageType::MsgSnapshot, from, to, term, ..RaftMessage::default() };
    let metadata = message.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (at.index, at.term);
    metadata.set_conf_state(membership.to_raft());
    message
}

pub(crate) fn hard_state(raft: &RaftHardState) -> HardState {
    HardState { term: raft.term, vote: raft.vote, commit: raft.commit }
}

/// Types that only a local call may step have no kind here and are never sent.
pub(crate) fn message_from_raft(message: RaftMessage) -> Option<Message> {
    let kind = match message.msg_type {
        MessageType::MsgPropose => MessageKind::Propose,
        MessageType::MsgAppend => MessageKind::Append,
        MessageType::MsgAppendResponse => MessageKind::AppendResponse,
        MessageType::MsgRequestVote => MessageKind::Vote,
        MessageType::MsgRequestVoteResponse => MessageKind::VoteResponse,
        MessageType::MsgHeartbeat => MessageKind::Heartbeat,
        MessageType::MsgHeartbeatResponse => MessageKind::HeartbeatResponse,
        MessageType::MsgTransferLeader => MessageKind::TransferLeader,
        MessageType::MsgTimeoutNow => MessageKind::TimeoutNow,
        MessageType::MsgRequestPreVote => MessageKind::PreVote,
        MessageType::MsgRequestPreVoteResponse => MessageKind::PreVoteResponse,
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgSnapshot
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp => return None,
    };
    Some(Message {
        kind,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.entries.into_vec().into_iter().map(from_raft).collect(),
        commit: message.commit,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
    })
}

/// Reads of peers never reach raft; see `read_rounds.rs`.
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

//! Validation of peer messages before raft sees them.
//!
//! raft-rs panics on several inconsistencies that a peer can cause: a peer that lost its disk, runs other software, or
//! is malicious. Such messages are dropped here, and the reason is returned. The checks use this member's current
//! state, `LogView`.

use base::mutants::fault;
use entries::{Entry, EntryKind, Membership, MembershipChange, Position};

use crate::extension::Extension;
use crate::transport::Message;
use crate::transport::MessageKind::*;
use crate::witness::is_witness;

/// Why a message was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum DropReason {
    /// The receiver is another member, or the sender is 0, a witness or this member.
    #[error("wrong sender or receiver")]
    Address,
    /// The term is missing, too large, or set in a message that must have none.
    #[error("bad term")]
    Term,
    /// An index is out of range.
    #[error("bad index")]
    Index,
    /// The commit index is beyond this log: either this member or the sender has lost data.
    #[error("commits entries beyond the end of this log")]
    CommitBeyondLog,
    /// Entries are out of order, have impossible terms, or cannot be decoded.
    #[error("bad entries")]
    Entries,
    /// The state machine does not recognize a proposed request.
    #[error("unknown request")]
    Unknown,
    /// The message acknowledges entries that this leader does not have.
    #[error("acknowledges entries beyond the end of this log")]
    AckBeyondLog,
    /// Only a leader can handle the message.
    #[error("meant for a leader")]
    NotLeader,
    /// The sender is not a member.
    #[error("sender is not a member")]
    NotMember,
    /// The message does not apply to the node's current state.
    #[error("unexpected in the current state")]
    OutOfPlace,
    /// The log has no space for the entries.
    #[error("no space left for the log")]
    NoSpace,
    /// The log is corrupt, and accepts no entries until it has restarted.
    #[error("the log is corrupt")]
    LogDamaged,
    /// Backpressure: too much data in memory waits to be stored or proposed.
    #[error("too much data is pending in memory")]
    NoMemory,
    /// A snapshot's membership cannot be decoded, has no voter, or lacks this member.
    #[error("bad membership")]
    Membership,
    /// Graven's extension of the message is malformed.
    #[error("malformed hint")]
    Hint,
}

impl DropReason {
    /// Whether this also happens in a healthy cluster, to messages delayed across a leader or membership change.
    pub(crate) fn is_expected(self) -> bool {
        matches!(self, DropReason::NotLeader | DropReason::NotMember | DropReason::OutOfPlace)
    }
}

/// The receiver's state that validation needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogView {
    pub(crate) id: u64,
    pub(crate) term: u64,
    pub(crate) last: u64,
    pub(crate) persisted: u64,
    pub(crate) is_leader: bool,
    pub(crate) sender_is_member: bool,
    pub(crate) is_sole_voter: bool,
}

/// No real term or index is larger. The limit keeps arithmetic from overflowing.
pub(super) const MAX_TERM_OR_INDEX: u64 = 1 << 62;
/// For ReadIndex and campaign contexts. etcd's have 8 and 16 bytes.
const MAX_CONTEXT_BYTES: usize = 256;

pub(crate) fn validate(message: &Message, extension: &Extension, view: &LogView) -> Result<(), DropReason> {
    validate_fields(message, extension, view)?;
    match message.kind {
        Append | Heartbeat if view.is_leader && message.term == view.term => Err(DropReason::Term),
        Append => validate_append(message),
        // The only voter leads, so no other member can have a higher commit index.
        Heartbeat if message.commit > view.last && view.is_sole_voter && view.is_leader => {
            Err(DropReason::Index)
        }
        Heartbeat if message.commit > view.last && message.term >= view.term => {
            Err(DropReason::CommitBeyondLog)
        }
        AppendResponse | HeartbeatResponse if !view.sender_is_member => Err(DropReason::NotMember),
        AppendResponse => validate_ack(message, view),
        Propose => validate_proposal(message, extension, view),
        // A follower would forward it with a term set, which makes raft panic.
        TransferLeader if !view.is_leader || message.term != view.term => Err(DropReason::NotLeader),
        // Raft assumes that a candidate's log is persisted.
        VoteResponse | PreVoteResponse | TimeoutNow if view.persisted != view.last => {
            Err(DropReason::OutOfPlace)
        }
        // With only one voter, a non-member can neither transfer the leadership nor raise the term.
        Vote | PreVote | TimeoutNow if view.is_sole_voter && !view.sender_is_member => {
            Err(DropReason::NotMember)
        }
        ReadRequest if !view.is_leader || message.from == view.id => Err(DropReason::NotLeader),
        ReadRequest | TransferLeader if !view.sender_is_member => Err(DropReason::NotMember),
        _ => Ok(()),
    }
}

fn validate_fields(message: &Message, extension: &Extension, view: &LogView) -> Result<(), DropReason> {
    // etcd forwards these with the original sender, which may have become the leader.
    let is_forwarded = matches!(message.kind, Propose | ReadRequest);
    let is_misaddressed = message.to != view.id;
    fault!(Mutant::OtherMembersMessages, let is_misaddressed = false);
    let is_nobody = message.from == 0 || is_witness(message.from);
    if is_misaddressed || is_nobody || (message.from == view.id && !is_forwarded) {
        return Err(DropReason::Address);
    }
    let numbers = [message.log_term, message.index, message.commit, message.reject_hint];
    if numbers.into_iter().any(|number| number > MAX_TERM_OR_INDEX) {
        return Err(DropReason::Index);
    }
    // Forwarded messages have no term, and all others have one.
    let has_term = message.term != 0;
    if has_term == is_forwarded || message.term.max(extension.bound_term()) > MAX_TERM_OR_INDEX {
        return Err(DropReason::Term);
    }
    if matches!(extension, Extension::Malformed) {
        return Err(DropReason::Hint);
    }
    let entries_fit = match message.kind {
        Append | Propose => true,
        ReadRequest | ReadResponse => {
            matches!(&message.entries[..], [only] if only.data.len() <= MAX_CONTEXT_BYTES)
        }
        _ => message.entries.is_empty(),
    };
    if entries_fit && message.context.len() <= MAX_CONTEXT_BYTES { Ok(()) } else { Err(DropReason::Entries) }
}

/// Checks that a snapshot from the leader of `term` agrees with the committed log and includes this member.
pub(crate) fn validate_snapshot(
    from: u64,
    term: u64,
    at: Position,
    membership: &Membership,
    commit: Position,
    view: &LogView,
) -> Result<(), DropReason> {
    if from == 0 || is_witness(from) || from == view.id {
        return Err(DropReason::Address);
    }
    if at.index == 0 || at.index > MAX_TERM_OR_INDEX {
        return Err(DropReason::Index);
    }
    let contradicts =
        (at.index == commit.index && at != commit) || (at.index > commit.index && at.term < commit.term);
    if at.term == 0 || at.term > term || term > MAX_TERM_OR_INDEX || contradicts {
        return Err(DropReason::Term);
    }
    if membership.voters.is_empty() || !membership.members().contains(&view.id) {
        return Err(DropReason::Membership);
    }
    Ok(())
}

/// Entries must be consecutive from `message.index` on, with terms that never decrease or exceed the sender's. A
/// conflict can then occur only after the commit index.
fn validate_append(message: &Message) -> Result<(), DropReason> {
    let mut index = message.index;
    let mut term = message.log_term;
    // Raft treats term 0 as a match for an index beyond its log.
    if term > message.term || (term == 0) != (index == 0) {
        return Err(DropReason::Term);
    }
    for entry in &message.entries {
        let is_term_possible = entry.term != 0 && (term..=message.term).contains(&entry.term);
        if entry.index != index + 1 || !is_term_possible {
            return Err(DropReason::Entries);
        }
        validate_entry(entry)?;
        index = entry.index;
        term = entry.term;
    }
    Ok(())
}

fn validate_ack(message: &Message, view: &LogView) -> Result<(), DropReason> {
    if !message.reject && view.is_leader && message.term == view.term && message.index > view.last {
        return Err(DropReason::AckBeyondLog);
    }
    Ok(())
}

fn validate_proposal(message: &Message, extension: &Extension, view: &LogView) -> Result<(), DropReason> {
    if !view.sender_is_member {
        return Err(DropReason::NotMember);
    }
    if message.entries.is_empty() || message.entries.iter().any(|entry| entry.data.is_empty()) {
        return Err(DropReason::Entries);
    }
    // Membership changes are never bound to a term.
    if extension.bound_term() != 0 && message.entries.iter().any(|entry| entry.kind != EntryKind::Proposal) {
        return Err(DropReason::Hint);
    }
    message.entries.iter().try_for_each(validate_entry)
}

/// Committed entries must be applied, so keep undecodable ones out. The state machine checks proposals.
fn validate_entry(entry: &Entry) -> Result<(), DropReason> {
    match entry.kind {
        EntryKind::Proposal => Ok(()),
        EntryKind::Membership => {
            MembershipChange::decode(&entry.data).map(drop).map_err(|_| DropReason::Entries)
        }
        EntryKind::FormerProposals | EntryKind::FormerMembership => Err(DropReason::Entries),
    }
}

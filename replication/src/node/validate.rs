//! What a message of a peer must fulfil before raft sees it.
//!
//! raft ends the process on several contradictions that a peer can bring about: one that lost its disk, one that runs
//! something else, one that means harm. Everything found here is dropped instead and told to the caller. The rules
//! are checked against what this member knows at this moment, in `LogView`.

use mutants::fault;

use crate::entry::{Entry, EntryKind, Position};
use crate::membership::{Membership, MembershipChange};
use crate::transport::{Message, MessageKind};

/// Why a message was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum DropReason {
    /// Meant for another member, from nobody, or from this member itself.
    #[error("wrong sender or receiver")]
    Address,
    /// The term is missing, absurd, or there where it must not be.
    #[error("bad term")]
    Term,
    /// An index is beyond what can be.
    #[error("bad index")]
    Index,
    /// It commits entries that this member does not have: either this log or the sender's is not what it was.
    #[error("commits entries beyond the end of this log")]
    CommitBeyondLog,
    /// Entries out of order, of impossible terms or unreadable.
    #[error("bad entries")]
    Entries,
    /// A request is proposed that the state machine does not know.
    #[error("unknown request")]
    Unknown,
    /// It acknowledges entries that this leader has not made.
    #[error("acknowledges entries beyond the end of this log")]
    AckBeyondLog,
    /// Only a leader can do something with it.
    #[error("meant for a leader")]
    NotLeader,
    /// The sender is not a member.
    #[error("sender is not a member")]
    NotMember,
    /// Not meaningful at this moment.
    #[error("out of place")]
    OutOfPlace,
    /// The log has no room for its entries.
    #[error("no space left for the log")]
    NoSpace,
    /// The log is damaged, and takes none until it has begun anew.
    #[error("the log is damaged")]
    LogDamaged,
    /// Too much waits in memory to be stored or proposed.
    #[error("too much is waiting in memory")]
    NoMemory,
    /// A snapshot's membership is unreadable, has no voter, or does not have this member.
    #[error("bad membership")]
    Membership,
}

impl DropReason {
    /// Whether it happens among sound members, to messages that a change has overtaken.
    pub(crate) fn is_expected(self) -> bool {
        matches!(self, DropReason::NotLeader | DropReason::NotMember | DropReason::OutOfPlace)
    }
}

/// What the rules need to know of the receiver.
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

/// Terms and indexes beyond this can't come about; it keeps arithmetic on them from overflowing.
const MAX_TERM_OR_INDEX: u64 = 1 << 62;
/// Longest context of a read or a campaign; etcd's have 8 and 16 bytes.
const MAX_CONTEXT_BYTES: usize = 256;

pub(crate) fn validate(message: &Message, view: &LogView) -> Result<(), DropReason> {
    validate_fields(message, view)?;
    match message.kind {
        MessageKind::Append | MessageKind::Heartbeat if view.is_leader && message.term == view.term => {
            Err(DropReason::Term)
        }
        MessageKind::Append => validate_append(message),
        // Nobody else has led, so nobody knows better.
        MessageKind::Heartbeat if message.commit > view.last && view.is_sole_voter && view.is_leader => {
            Err(DropReason::Index)
        }
        MessageKind::Heartbeat if message.commit > view.last && message.term >= view.term => {
            Err(DropReason::CommitBeyondLog)
        }
        MessageKind::AppendResponse | MessageKind::HeartbeatResponse if !view.sender_is_member => {
            Err(DropReason::NotMember)
        }
        MessageKind::AppendResponse => validate_ack(message, view),
        MessageKind::Propose => validate_proposal(message, view),
        // A follower would pass it on with a term, on which raft ends the process.
        MessageKind::TransferLeader if !view.is_leader || message.term != view.term => {
            Err(DropReason::NotLeader)
        }
        // Whoever asked for votes has its log persisted; raft relies on it.
        MessageKind::VoteResponse | MessageKind::PreVoteResponse | MessageKind::TimeoutNow
            if view.persisted != view.last =>
        {
            Err(DropReason::OutOfPlace)
        }
        // With nobody else to vote there is nobody to hand over to, and nobody whose term counts.
        MessageKind::Vote | MessageKind::PreVote | MessageKind::TimeoutNow
            if view.is_sole_voter && !view.sender_is_member =>
        {
            Err(DropReason::NotMember)
        }
        MessageKind::ReadRequest if !view.is_leader || message.from == view.id => Err(DropReason::NotLeader),
        MessageKind::ReadRequest | MessageKind::TransferLeader if !view.sender_is_member => {
            Err(DropReason::NotMember)
        }
        _ => Ok(()),
    }
}

fn validate_fields(message: &Message, view: &LogView) -> Result<(), DropReason> {
    // etcd passes these on under the name of who made them, and that one may lead by now.
    let is_forwarded = matches!(message.kind, MessageKind::Propose | MessageKind::ReadRequest);
    let is_misaddressed = message.to != view.id;
    fault!(Mutant::OtherMembersMessages, let is_misaddressed = false);
    if is_misaddressed || message.from == 0 || (message.from == view.id && !is_forwarded) {
        return Err(DropReason::Address);
    }
    let numbers = [message.log_term, message.index, message.commit, message.reject_hint];
    if numbers.into_iter().any(|number| number > MAX_TERM_OR_INDEX) {
        return Err(DropReason::Index);
    }
    if is_forwarded != (message.term == 0) || message.term > MAX_TERM_OR_INDEX {
        return Err(DropReason::Term);
    }
    let entries_fit = match message.kind {
        MessageKind::Append | MessageKind::Propose => true,
        MessageKind::ReadRequest | MessageKind::ReadResponse => {
            matches!(&message.entries[..], [only] if only.data.len() <= MAX_CONTEXT_BYTES)
        }
        _ => message.entries.is_empty(),
    };
    if entries_fit && message.context.len() <= MAX_CONTEXT_BYTES { Ok(()) } else { Err(DropReason::Entries) }
}

/// A state from the leader of `term` continues what is committed here, and has a place for this member.
pub(crate) fn validate_snapshot(
    (from, term): (u64, u64),
    at: Position,
    membership: &Membership,
    commit: Position,
    view: &LogView,
) -> Result<(), DropReason> {
    if from == 0 || from == view.id {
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

/// The entries follow the place the message names, one by one, with terms that never fall and never pass the
/// sender's. Then a conflict can only be found after the commit index.
fn validate_append(message: &Message) -> Result<(), DropReason> {
    let mut index = message.index;
    let mut term = message.log_term;
    // For a place beyond its log, raft takes term 0 for a match.
    if term > message.term || (term == 0) != (index == 0) {
        return Err(DropReason::Term);
    }
    for entry in &message.entries {
        if entry.index != index + 1 || entry.term < term || entry.term == 0 || entry.term > message.term {
            return Err(DropReason::Entries);
        }
        validate_entry(entry)?;
        (index, term) = (entry.index, entry.term);
    }
    Ok(())
}

fn validate_ack(message: &Message, view: &LogView) -> Result<(), DropReason> {
    if !message.reject && view.is_leader && message.term == view.term && message.index > view.last {
        return Err(DropReason::AckBeyondLog);
    }
    Ok(())
}

fn validate_proposal(message: &Message, view: &LogView) -> Result<(), DropReason> {
    if !view.sender_is_member {
        return Err(DropReason::NotMember);
    }
    if message.entries.is_empty() || message.entries.iter().any(|entry| entry.data.is_empty()) {
        return Err(DropReason::Entries);
    }
    message.entries.iter().try_for_each(validate_entry)
}

/// What can't be read must not get into the log: a committed entry has to be applied. Of proposals only the state machine
/// knows whether they can.
fn validate_entry(entry: &Entry) -> Result<(), DropReason> {
    match entry.kind {
        EntryKind::Proposal => Ok(()),
        EntryKind::Membership => {
            MembershipChange::decode(&entry.data).map(drop).map_err(|_| DropReason::Entries)
        }
        EntryKind::FormerProposals | EntryKind::FormerMembership => Err(DropReason::Entries),
    }
}

//! What a message of a peer must fulfil before raft sees it.
//!
//! raft ends the process on several contradictions that a peer can bring about: one that lost its disk, one that runs
//! something else, one that means harm. Everything found here is dropped instead and told to the caller. The rules
//! are checked against what this member knows at this moment, in `LogView`.

use mutants::{Mutant, mutated};

use crate::membership::{Membership, MembershipChange};
use crate::state_machine::Position;
use crate::transport::{Entry, EntryKind, Message, MessageKind};

/// Why a message was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum Dropped {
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

impl Dropped {
    /// Whether it happens among sound members, to messages that a change has overtaken.
    pub(crate) fn is_usual(self) -> bool {
        matches!(self, Dropped::NotLeader | Dropped::NotMember | Dropped::OutOfPlace)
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
const ABSURD: u64 = 1 << 62;
/// Longest context of a read or a campaign; etcd's have 8 and 16 bytes.
const CONTEXT_BYTES: usize = 256;

pub(crate) fn inspect(message: &Message, view: &LogView) -> Result<(), Dropped> {
    well_formed(message, view)?;
    match message.kind {
        MessageKind::Append | MessageKind::Heartbeat if view.is_leader && message.term == view.term => {
            Err(Dropped::Term)
        }
        MessageKind::Append => appended(message),
        // Nobody else has led, so nobody knows better.
        MessageKind::Heartbeat if message.commit > view.last && view.is_sole_voter && view.is_leader => {
            Err(Dropped::Index)
        }
        MessageKind::Heartbeat if message.commit > view.last && message.term >= view.term => {
            Err(Dropped::CommitBeyondLog)
        }
        MessageKind::AppendResponse | MessageKind::HeartbeatResponse if !view.sender_is_member => {
            Err(Dropped::NotMember)
        }
        MessageKind::AppendResponse => acknowledged(message, view),
        MessageKind::Propose => proposed(message, view),
        // A follower would pass it on with a term, on which raft ends the process.
        MessageKind::TransferLeader if !view.is_leader || message.term != view.term => {
            Err(Dropped::NotLeader)
        }
        // Whoever asked for votes has its log persisted; raft relies on it.
        MessageKind::VoteResponse | MessageKind::PreVoteResponse | MessageKind::TimeoutNow
            if view.persisted != view.last =>
        {
            Err(Dropped::OutOfPlace)
        }
        // With nobody else to vote there is nobody to hand over to, and nobody whose term counts.
        MessageKind::Vote | MessageKind::PreVote | MessageKind::TimeoutNow
            if view.is_sole_voter && !view.sender_is_member =>
        {
            Err(Dropped::NotMember)
        }
        MessageKind::ReadRequest if !view.is_leader || message.from == view.id => Err(Dropped::NotLeader),
        MessageKind::ReadRequest | MessageKind::TransferLeader if !view.sender_is_member => {
            Err(Dropped::NotMember)
        }
        _ => Ok(()),
    }
}

fn well_formed(message: &Message, view: &LogView) -> Result<(), Dropped> {
    // etcd passes these on under the name of who made them, and that one may lead by now.
    let is_passed_on = matches!(message.kind, MessageKind::Propose | MessageKind::ReadRequest);
    let is_for_another = message.to != view.id && !mutated(Mutant::OtherMembersMessages);
    if is_for_another || message.from == 0 || (message.from == view.id && !is_passed_on) {
        return Err(Dropped::Address);
    }
    let numbers = [message.log_term, message.index, message.commit, message.reject_hint];
    if numbers.into_iter().any(|number| number > ABSURD) {
        return Err(Dropped::Index);
    }
    if is_passed_on != (message.term == 0) || message.term > ABSURD {
        return Err(Dropped::Term);
    }
    let entries_fit = match message.kind {
        MessageKind::Append | MessageKind::Propose => true,
        MessageKind::ReadRequest | MessageKind::ReadResponse => {
            matches!(&message.entries[..], [only] if only.data.len() <= CONTEXT_BYTES)
        }
        _ => message.entries.is_empty(),
    };
    if entries_fit && message.context.len() <= CONTEXT_BYTES { Ok(()) } else { Err(Dropped::Entries) }
}

/// A state from the leader of `term` continues what is committed here, and has a place for this member.
pub(crate) fn inspect_snapshot(
    (from, term): (u64, u64),
    at: Position,
    membership: &Membership,
    commit: Position,
    view: &LogView,
) -> Result<(), Dropped> {
    if from == 0 || from == view.id {
        return Err(Dropped::Address);
    }
    if at.index == 0 || at.index > ABSURD {
        return Err(Dropped::Index);
    }
    let contradicts =
        (at.index == commit.index && at != commit) || (at.index > commit.index && at.term < commit.term);
    if at.term == 0 || at.term > term || term > ABSURD || contradicts {
        return Err(Dropped::Term);
    }
    if membership.voters.is_empty() || !membership.members().contains(&view.id) {
        return Err(Dropped::Membership);
    }
    Ok(())
}

/// The entries follow the place the message names, one by one, with terms that never fall and never pass the
/// sender's. Then a conflict can only be found after the commit index.
fn appended(message: &Message) -> Result<(), Dropped> {
    let mut index = message.index;
    let mut term = message.log_term;
    // For a place beyond its log, raft takes term 0 for a match.
    if term > message.term || (term == 0) != (index == 0) {
        return Err(Dropped::Term);
    }
    for entry in &message.entries {
        if entry.index != index + 1 || entry.term < term || entry.term == 0 || entry.term > message.term {
            return Err(Dropped::Entries);
        }
        readable(entry)?;
        (index, term) = (entry.index, entry.term);
    }
    Ok(())
}

fn acknowledged(message: &Message, view: &LogView) -> Result<(), Dropped> {
    if !message.reject && view.is_leader && message.term == view.term && message.index > view.last {
        return Err(Dropped::AckBeyondLog);
    }
    Ok(())
}

fn proposed(message: &Message, view: &LogView) -> Result<(), Dropped> {
    if !view.sender_is_member {
        return Err(Dropped::NotMember);
    }
    if message.entries.is_empty() || message.entries.iter().any(|entry| entry.data.is_empty()) {
        return Err(Dropped::Entries);
    }
    message.entries.iter().try_for_each(readable)
}

/// What can't be read must not get into the log: a committed entry has to be applied. Of proposals only the state machine
/// knows whether they can.
fn readable(entry: &Entry) -> Result<(), Dropped> {
    match entry.kind {
        EntryKind::Proposal => Ok(()),
        EntryKind::Membership => {
            MembershipChange::decode(&entry.data).map(drop).map_err(|_| Dropped::Entries)
        }
        EntryKind::FormerProposals | EntryKind::FormerMembership => Err(Dropped::Entries),
    }
}

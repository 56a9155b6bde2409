//! The witness: a third voter that is only a small record in another store, changed by compare-and-swap.
//!
//! Raft sees three voters: two members and W. Nothing is sent to W. Each member makes up W's responses from the record
//! (`node/witness`). This file has the record's rules, and the requests that the transport executes.
//!
//! | rule | what it says |
//! |---|---|
//! | witness-acks-nothing | Normally W acknowledges nothing, so a commit needs both members |
//! | alone-after-write | A leader acknowledges for W, and so is *alone*, only after it has written that to the record |
//! | mark-in-own-term | It writes that only when an entry of its term is durable, so that the mark has its term |
//! | alone-yields-to-later-term | A leader does not overwrite a record of a later term. It steps down |
//! | alone-always-writes | It writes even if the record names it, so that a delayed write of a return fails |
//! | alone-acks-durable | It acknowledges for W only what is durable in its own log |
//! | alone-ends-with-term | It is alone only until its leadership ends |
//! | witness-votes-once | W votes only in a term after the record's |
//! | vote-needs-mark | W votes only for a log that reaches the record's mark |
//! | vote-needs-alone | W votes only for the member that is alone, or for a log with a later term than the mark |
//! | vote-after-durable-term | A candidate requests W's vote only when its term and its log are durable |
//! | return-stops-acks-first | A leader stops acknowledging for W before it writes that nobody is alone |
//! | return-waits-for-peer | It writes that only when its peer has all that it has acknowledged for W |
//! | unknown-is-failure | A request without a known outcome is not granted |
//! | latest-request-only | Only the response to the last request counts, and only in the same term |
//! | distrust-older-record | A record that is older than one seen before grants nothing |
//! | no-alone-when-removed | A leader is not alone with its own removal in its log |
//! | remove-self-after-return | It appends its own removal only if no write of its term can name it as alone |
//! | no-alone-while-stopping | A leader that stops does not go alone, which would lock out its peer |
//! | return-before-stop | A leader that stops returns if its absent peer lacks nothing |
//! | return-after-read | A leader stays alone until a read shows that the store is reachable |
//! | new-term-unlocks-peer | A leader that cannot write its return transfers its leadership to a steady peer |
//! | ready-after-return | A follower is not ready while W would refuse it |
//!
//! `node/witness/copies.rs` and the client of the store have the rules against restored and cloned disks.
//!
//! While a leader is alone, nobody can be elected without its vote. So its reads need neither a clock nor the record.

use base::mutants::fault;
use entries::Position;
pub use entries::witness::{FORCED_REMOVAL, WitnessStatus, is_witness, witness_id};

/// The part of the stored record that raft uses. The member ID 0 means nobody.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WitnessRecord {
    /// The term of the last write.
    pub term: u64,
    /// The member that W has voted for in that term.
    pub vote: u64,
    /// The member that may have committed entries that the other one lacks.
    pub alone: u64,
    /// A candidate's log must reach this position.
    pub mark: Position,
}

/// What a member requests of the witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Returns the record.
    Read,
    /// Reports that a copy of the cluster has written the record, which then grants nothing to this member.
    Distrust,
    /// Checks whether `Vote` would be granted.
    PreVote {
        /// The term in which the member would campaign.
        term: u64,
        /// The end of its log.
        last: Position,
    },
    /// Requests W's vote.
    Vote {
        /// The candidate's term.
        term: u64,
        /// The end of its log.
        last: Position,
    },
    /// Records that the leader commits without its peer.
    GoAlone {
        /// The leader's term.
        term: u64,
        /// The durable end of its log, which is of that term.
        mark: Position,
    },
    /// Records that commits need both members again.
    Return {
        /// The leader's term.
        term: u64,
        /// Both members have the log up to here, and nothing later was committed alone.
        mark: Position,
    },
}

/// The result of [`WitnessRecord::decide`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The operation is refused.
    Refuse,
    /// It is granted without a write.
    Grant,
    /// It is granted once this record has replaced the one that decided, even if they are equal.
    Write(WitnessRecord),
}

impl WitnessRecord {
    /// Applies W's rules to an operation of `member`.
    pub fn decide(&self, member: u64, operation: Operation) -> Decision {
        match operation {
            Operation::Read => Decision::Grant,
            Operation::PreVote { term, last } if self.grants_vote(member, term, last) => Decision::Grant,
            Operation::Vote { term, last } if self.grants_vote(member, term, last) => {
                Decision::Write(WitnessRecord { term, vote: member, ..*self })
            }
            Operation::GoAlone { term, mark } if !self.deposes(member, term) => {
                fault!(WitnessFault::AloneAlwaysWrites, {
                    if self.alone == member && self.term == term {
                        return Decision::Grant;
                    }
                });
                Decision::Write(WitnessRecord { term, vote: member, alone: member, mark })
            }
            Operation::Return { term, mark } if !self.deposes(member, term) => {
                Decision::Write(WitnessRecord { term, vote: member, alone: 0, mark })
            }
            _ => Decision::Refuse,
        }
    }

    /// Whether another member may have been elected in `term` or later.
    pub(crate) fn deposes(&self, leader: u64, term: u64) -> bool {
        fault!(WitnessFault::AloneYieldsToLaterTerm, return false);
        self.term > term || (self.term == term && self.vote != 0 && self.vote != leader)
    }

    fn grants_vote(&self, candidate: u64, term: u64, last: Position) -> bool {
        let is_new_term = term > self.term;
        fault!(WitnessFault::WitnessVotesOnce, let is_new_term = true);
        is_new_term && self.accepts(candidate, last)
    }

    /// Whether W would vote for this member and its log in a new term.
    pub(crate) fn accepts(&self, candidate: u64, last: Position) -> bool {
        // As in raft, the later term wins, and within a term the longer log.
        let reaches_mark = (last.term, last.index) >= (self.mark.term, self.mark.index);
        fault!(WitnessFault::VoteNeedsMark, let reaches_mark = true);
        let has_all_commits = self.alone == 0 || self.alone == candidate || last.term > self.mark.term;
        fault!(WitnessFault::VoteNeedsAlone, let has_all_commits = true);
        reaches_mark && has_all_commits
    }
}

/// An operation for [`Transport::ask_witness`](crate::Transport::ask_witness).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// Increases with each request of a process.
    pub id: u64,
    /// The raft ID of the witness.
    pub witness: u64,
    /// What is requested.
    pub operation: Operation,
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// With the record after the operation.
    Granted(WitnessRecord),
    /// With the record that refused it.
    Refused(WitnessRecord),
    /// The outcome is unknown, or the record is unreachable or not trusted.
    Failed,
    /// The record is older than one seen before, or retired. A leader stops acknowledging for W.
    Revoked,
    /// The request has not ended. Logs are compared with this record, even if the store is unreachable.
    Remembered(WitnessRecord),
}

/// The response to a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Response {
    /// The request's ID.
    pub id: u64,
    /// How it has ended.
    pub outcome: Outcome,
}

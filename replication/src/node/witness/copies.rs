//! Compares logs with the record, to find disks that were restored or cloned.
//!
//! While the disks are intact, W would vote for one of the members, and every later leader has the entry at the mark.

use base::mutants::fault;
use entries::Position;

use crate::node::Node;
use crate::transport::{Message, MessageKind};
use crate::witness::WitnessRecord;

/// Election timeouts after its start for which a member waits for the record.
const FIRST_READ_ELECTIONS: u64 = 5;
/// A member without a leader repeats its request for votes within this many election timeouts.
const VOTE_REQUEST_ELECTIONS: u64 = 3;

/// The witness's record as this member has seen it, kept across changes of leader. Times are in ticks.
#[derive(Default)]
pub(super) struct Evidence {
    /// The newest one, which an earlier process may have read.
    pub(super) record: Option<WitnessRecord>,
    /// The last mark that this member has written while it went alone.
    own_mark: Position,
    /// A request has ended, or this member has had a leader.
    pub(super) may_elect: bool,
    peer_accepted_until: u64,
    pub(super) refuses_both: bool,
}

impl Node {
    pub(super) fn remember_record(&mut self, record: WitnessRecord) {
        self.witness.evidence.record = Some(record);
        if record.alone == self.id && self.position_at(record.mark.index) == record.mark {
            self.witness.evidence.own_mark = record.mark;
        }
    }

    /// Whether W would vote for this member, as far as it knows.
    pub(super) fn is_accepted(&self) -> bool {
        let last = self.position_at(self.last_index());
        self.witness.evidence.record.is_none_or(|record| record.accepts(self.id, last))
    }

    /// Whether raft may see a validated message.
    pub(in crate::node) fn admit_beside_witness(&mut self, message: &Message) -> bool {
        use MessageKind::{Append, PreVote, PreVoteResponse, TimeoutNow, Vote, VoteResponse};
        let now = self.ticks;
        let election = self.raft.election_ticks();
        // Rule read-before-election.
        let is_starting = now < FIRST_READ_ELECTIONS * election;
        fault!(WitnessFault::ReadBeforeElection, let is_starting = false);
        match message.kind {
            // It could replace the entry at the own mark.
            Append => return !is_starting || self.witness.evidence.record.is_some(),
            PreVote | Vote | PreVoteResponse | VoteResponse | TimeoutNow => {}
            _ => return true,
        }
        if is_starting && !self.witness.evidence.may_elect && message.kind != TimeoutNow {
            return false;
        }

        // Rule election-needs-accepted-log. Only a request shows the peer's log. A leader's needs no check.
        fault!(WitnessFault::ElectionNeedsAcceptedLog, return true);
        let is_accepted = self.is_accepted();
        let evidence = &mut self.witness.evidence;
        if matches!(message.kind, PreVote | Vote | TimeoutNow) {
            let record = evidence.record.unwrap_or_default();
            let last = Position { index: message.index, term: message.log_term };
            let accepts_peer = message.kind == TimeoutNow || record.accepts(message.from, last);
            evidence.peer_accepted_until =
                if accepts_peer { now + VOTE_REQUEST_ELECTIONS * election } else { 0 };
            let was_logged = evidence.refuses_both;
            evidence.refuses_both = !is_accepted && !accepts_peer;
            if evidence.refuses_both && !was_logged {
                tracing::error!(
                    "the witness's record shows that both members lack writes, as after a restore or a clone of a \
                     disk; bring back the latest disk, or stop one member and force the one with the later revision"
                );
            }
        }
        is_accepted || message.reject || now < evidence.peer_accepted_until
    }

    /// Rule leader-needs-mark: whether this log is from a later leader that lacks the entry at the mark.
    pub(super) fn lacks_mark(&self) -> bool {
        fault!(WitnessFault::LeaderNeedsMark, return false);
        fault!(WitnessFault::VoteNeedsMark, return false);
        let mark = self.witness.evidence.record.unwrap_or_default().mark;
        let later = if self.is_leader() { self.first_of_term } else { self.last_index() };
        mark.term < self.raft.last_term() && (mark.index >= later || self.contradicts_committed(mark))
    }

    /// Rule keep-own-mark: whether a log with an entry at this position lacks what this member has committed alone. The
    /// stored commit index may be too low to show that.
    pub(in crate::node) fn contradicts_own_mark(&self, at: Position) -> bool {
        fault!(WitnessFault::KeepOwnMark, return false);
        let mark = self.witness.evidence.own_mark;
        (1..=mark.index).contains(&at.index) && at.term > mark.term
    }
}

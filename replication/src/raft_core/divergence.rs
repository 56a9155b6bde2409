//! Stops a member whose history is not its leader's.
//!
//! Raft assumes that a majority never loses a committed entry. If the disks of a majority are restored from an earlier
//! moment, it commits other entries at the same indexes, possibly in the same terms. Raft would not notice: a follower
//! acknowledges everything up to its commit index without comparing it. So a follower compares first:
//!
//! | the leader's message has | a difference is |
//! |---|---|
//! | the position of an entry or a snapshot | another term than this member's committed entries allow |
//! | an entry, or its fingerprint (`extension.rs`) | another request at the same index and term |
//! | the keys of a snapshot | found by the receiver of the snapshot, which reports it |
//! | a read index | an index below the commit index that this member had before its request |
//!
//! The member then writes a marker and stops. Without the marker, a later start could accept a snapshot, which would
//! replace what may be the only copy of acknowledged writes.

use base::mutants::fault;
use entries::{Entry, EntryKind, Error, Inspect, Markers, Membership, Position};

use crate::extension::{Extension, History};
use crate::node::Node;
use crate::node::validate::DropReason;
use crate::queue::peer_inbox::ReceivedSnapshot;
use crate::transport::{Message, MessageKind};

/// Peers drop a message that has a number above 2^62.
const FINGERPRINT_MASK: u64 = (1 << 62) - 1;

/// This member's history, for the comparison with another's.
pub(super) struct OwnHistory<'c> {
    pub(super) node: &'c Node,
    pub(super) state: &'c dyn Inspect,
    pub(super) markers: &'c Markers,
}

impl OwnHistory<'_> {
    /// What a heartbeat of this leader says about its history. The heartbeat of an ordinary read says nothing.
    pub(super) fn for_heartbeat(&self, heartbeat: &Message) -> Option<History> {
        let first_of_term = self.node.first_of_term(heartbeat.term)?;
        let is_ordinary_read = !heartbeat.context.is_empty() && heartbeat.commit != 0;
        if is_ordinary_read {
            return None;
        }
        let commit = Position { index: self.node.commit(), term: heartbeat.term };
        Some(History { first_of_term, commit_fingerprint: self.fingerprint_at(commit) })
    }

    /// The fingerprint of the entry before an append of this leader, if that append is a probe.
    pub(super) fn previous_fingerprint(&self, append: &Message) -> Option<u64> {
        let is_probe = self.node.first_of_term(append.term).is_some() && self.node.is_probing(append.to);
        if !is_probe {
            return None;
        }
        self.fingerprint_at(Position { index: append.index, term: append.log_term })
    }

    /// Call this before raft sees the message.
    pub(super) fn compare_message(&self, message: &Message, extension: &Extension) -> Result<(), Error> {
        fault!(OperatorFault::IgnoresOtherEntries, return Ok(()));
        let Some(index) = self.find_difference(message, extension) else { return Ok(()) };
        match self.node.validate(message, extension) {
            Ok(()) | Err(DropReason::CommitBeyondLog) => self.on_divergence(message.from, index),
            // An invalid message proves nothing.
            Err(_) => Ok(()),
        }
    }

    /// Call this before raft sees the snapshot.
    pub(super) fn compare_snapshot(&self, leader: u64, term: u64, at: Position) -> Result<(), Error> {
        let is_valid = at.index > 0 && (1..=term).contains(&at.term);
        if is_valid && self.node.contradicts_committed(at) {
            self.on_divergence(leader, at.index)
        } else {
            Ok(())
        }
    }

    /// A snapshot that raft would drop replaces nothing, so its keys are no reason to stop. Returns why it would.
    pub(super) fn on_snapshot_diverged(
        &self,
        report: ReceivedSnapshot<u64>,
    ) -> Result<Option<DropReason>, Error> {
        let ReceivedSnapshot { from, term, snapshot } = report;
        self.compare_snapshot(from, term, snapshot.at)?;
        let Ok(membership) = Membership::decode(&snapshot.conf_state) else {
            return Ok(Some(DropReason::Membership));
        };
        if let Err(why) = self.node.validate_snapshot(from, term, snapshot.at, &membership) {
            return Ok(Some(why));
        }
        if term < self.node.term() {
            return Ok(Some(DropReason::OutOfPlace));
        }
        let index = snapshot.state;
        self.on_divergence(from, index)?;
        Ok(None)
    }

    /// An index at which the message contradicts this member's history.
    fn find_difference(&self, message: &Message, extension: &Extension) -> Option<u64> {
        let commit = extension.leader_commit(message).unwrap_or(message.commit);
        // The uncommitted entries of a deposed leader may differ. A recovering member has lost its term.
        let is_current = message.term >= self.node.term() && !self.node.is_recovering();
        let differs = |at: Position, fingerprint: Option<u64>| {
            let has_other_request =
                fingerprint.is_some_and(|theirs| self.fingerprint_at(at).is_some_and(|own| own != theirs));
            let has_other_term = (is_current || at.index <= commit) && self.node.contradicts_committed(at);
            has_other_term || has_other_request
        };

        match *extension {
            Extension::Append { previous_fingerprint } => {
                let previous = Position { index: message.index, term: message.log_term };
                if differs(previous, previous_fingerprint) {
                    return Some(previous.index);
                }
                let mut overlap =
                    message.entries.iter().take_while(|entry| entry.index <= self.node.last_index());
                let other = overlap.find(|entry| differs(entry.position(), self.fingerprint_of(entry)))?;
                Some(other.index)
            }
            Extension::Heartbeat { history, .. } => {
                let History { first_of_term, commit_fingerprint } = history?;
                let first = Position { index: first_of_term, term: message.term };
                if differs(first, None) {
                    return Some(first.index);
                }
                let committed = Position { index: commit.max(first_of_term), term: message.term };
                differs(committed, commit_fingerprint).then_some(committed.index)
            }
            _ if message.kind == MessageKind::ReadResponse => self.node.commit_beyond_read_index(message),
            _ => None,
        }
    }

    fn fingerprint_of(&self, entry: &Entry) -> Option<u64> {
        if entry.kind == EntryKind::Proposal { self.fingerprint(&entry.data) } else { None }
    }

    /// Each member writes the entries of term 1 itself, so they are not compared.
    fn fingerprint_at(&self, at: Position) -> Option<u64> {
        if at.term <= 1 {
            return None;
        }
        self.fingerprint(self.node.proposal_at(at)?)
    }

    /// The request ID, which unlike the bytes survives a conversion of the log. Never 0.
    fn fingerprint(&self, proposal: &[u8]) -> Option<u64> {
        if proposal.is_empty() {
            return None;
        }
        let fingerprint = self.state.request_id(proposal)? & FINGERPRINT_MASK;
        (fingerprint != 0).then_some(fingerprint)
    }

    fn on_divergence(&self, leader: u64, index: u64) -> Result<(), Error> {
        // The only voter has no other leader.
        if self.node.is_sole_voter() {
            return Ok(());
        }
        if let Err(error) = self.markers.set_diverged() {
            tracing::error!(%error, "cannot record that this member must not start again");
        }
        Err(Error::Diverged { leader, index })
    }
}

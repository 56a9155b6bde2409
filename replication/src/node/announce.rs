//! Lets a follower commit without waiting for the leader's commit index, which saves it a round trip.
//!
//! ```text
//!   leader     append --> write --> announce                   commit
//!                    \                      \                 /
//!   follower          '--------------> write --> commit, ack-'
//! ```
//!
//! | rule | what it says |
//! |---|---|
//! | announce-durable | The leader announces, in a notice, how far its own log is durable. |
//! | announce-to-quorum | It does so only to a voter that is a quorum with it, and not while its log has a membership change that it has not applied. |
//! | announce-if-distant | It does so only where that saves more time than the message costs (`raft_core/outgoing.rs`). |
//! | commit-own-durable | The follower commits up to the lower of that index and its own durable one, unless it has lost its log. |
//! | commit-in-leader-term | It does so only at an entry of the leader's term, which also shows that the two logs match. |
//! | read-covers-announced | The follower may acknowledge such an entry before the leader has committed it. So every read index covers all that was announced. |
//!
//! The follower commits exactly what the leader would commit on receiving its acknowledgment.
//!
//! Notices are messages from a leader to the followers that have asked for them, which etcd never does. A notice also
//! shows that the leader of its term accepts proposals that are bound to that term (`raft_core/resend.rs`). A follower
//! asks in its responses until it has one.

use base::mutants::fault;
use entries::Position;

use super::Node;
use super::raft_rs::{ProgressState, StateRole};
use crate::extension::NoticeState;
use crate::node::validate::DropReason;
use crate::transport::Message;

impl Node {
    /// Announces this leader's durable index to those of the followers that can use it and are `wanted`.
    pub(crate) fn announce(&mut self, wanted: impl Fn(u64) -> bool) {
        // Rule announce-durable.
        let index = self.durable_index();
        fault!(FailoverFault::AnnouncesUnwritten, let index = self.last_index());
        // Rule announce-to-quorum. A leader that is no voter steps down when it applies that change.
        let is_quorum = self.quorum() == 2 && !self.raft.has_pending_change();
        fault!(FailoverFault::AnnouncesWithoutQuorum, let is_quorum = true);
        if index <= self.commit() || !self.is_leader() || !is_quorum {
            return;
        }
        let term = self.term();
        for (&to, follower) in &mut self.followers {
            let gets_entries =
                || self.raft.progress(to).is_some_and(|it| it.state == ProgressState::Replicate);
            if follower.announced.is_some_and(|announced| announced < index)
                && wanted(to)
                && self.membership.voters.contains(&to)
                && gets_entries()
            {
                follower.announced = Some(index);
                self.announced = index;
                self.messages.push(Message::notice(self.id, to, term, index));
            }
        }
    }

    /// Rules commit-own-durable and commit-in-leader-term. A recovering member gets no notices (`recovery.rs`).
    pub(super) fn commit_announced(&mut self) {
        let index = self.announced.min(self.durable_index());
        fault!(FailoverFault::CommitsUnwritten, let index = self.announced.min(self.last_index()));
        if self.has_notice && index > self.commit() {
            let term = self.term();
            fault!(FailoverFault::CommitsOlderTerm, let term = self.raft.term_at(index).unwrap_or(0));
            self.raft.commit_if_present(Position { index, term });
        }
    }

    /// Rule read-covers-announced: no write beyond this index has been acknowledged in this leader's term or before.
    pub(super) fn min_read_index(&self) -> u64 {
        fault!(FailoverFault::ReadIgnoresAnnounced, return self.commit());
        self.commit().max(self.announced)
    }

    /// Whether this follower binds the proposals that it forwards to the current term.
    pub(crate) fn binds_proposals(&self) -> bool {
        self.has_notice
    }

    pub(super) fn notice_state(&self) -> NoticeState {
        if self.has_notice { NoticeState::Received } else { NoticeState::Needed }
    }

    /// For a response to this leader.
    pub(super) fn on_notice_state(&mut self, from: u64, state: Option<NoticeState>) {
        if let Some(follower) = self.followers.get_mut(&from) {
            // Another program may have taken the follower's place.
            follower.announced = state.map(|_| follower.announced.unwrap_or(0));
        }
        if state == Some(NoticeState::Needed) {
            self.messages.push(Message::notice(self.id, from, self.term(), 0));
        }
    }

    pub(super) fn on_notice(&mut self, from: u64, term: u64, durable_index: u64) -> Result<(), DropReason> {
        let is_from_leader = from == self.leadership.leader && term == self.leadership.term;
        if !is_from_leader || self.raft.role() != StateRole::Follower {
            return Err(DropReason::OutOfPlace);
        }
        self.has_notice = true;
        self.announced = self.announced.max(durable_index);
        self.commit_announced();
        Ok(())
    }
}

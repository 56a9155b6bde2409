//! Notices: messages from a leader to the followers that have asked for them, which etcd never does.
//!
//! A notice shows that the leader of its term accepts proposals that are bound to that term (`raft_core/resend.rs`). A
//! follower asks in its responses until it has one. Further notices announce the leader's durable index
//! (`announce.rs`).

use super::Node;
use super::raft_rs::StateRole;
use crate::extension::NoticeState;
use crate::node::validate::DropReason;
use crate::transport::Message;

impl Node {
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

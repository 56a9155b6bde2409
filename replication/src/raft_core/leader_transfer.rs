//! Leader transfer: on request, before the leader's removal, or because the leader holds up the cluster.

use entries::{MembershipChange, MembershipKind, PeerProgress, ReplicatedState};

use super::RaftCore;
use crate::storage::space::{self, UNLIMITED};

/// Election timeouts for which a leader with full memory stays while a follower catches up, which competes for its disk.
const CATCH_UP_ELECTIONS: u64 = 30;
/// Election timeouts before a failed transfer is repeated. No proposal is appended during the first of them.
const RETRY_ELECTIONS: u64 = 2;
/// Election timeouts between two attempts to have the uncommitted entries replaced.
const STEP_DOWN_ELECTIONS: u64 = 5;

/// Election timeouts after which one batch of the apply stage, or one job of the log, counts as hung.
pub(super) const STALL_ELECTIONS: u64 = 10;

/// Limits the rate of automatic transfers. Times are in ticks.
#[derive(Default)]
pub(super) struct TransferTimers {
    last_attempt: Option<Attempt>,
    /// The earliest time for a transfer that may not help, because the other members may have the same problem.
    next_optional: u64,
    next_step_down: u64,
    /// The last time at which this member could accept entries.
    last_writable: u64,
    /// The commit index at `last_committed`.
    commit: u64,
    /// The last time at which the commit index advanced or covered the whole log.
    last_committed: u64,
}

#[derive(Clone, Copy)]
struct Attempt {
    term: u64,
    tick: u64,
}

impl<S: ReplicatedState> RaftCore<S> {
    /// Does nothing if this member has lost the leadership since the request. Raft would forward the request to the new
    /// leader.
    pub(super) fn transfer_leader(&mut self, to: u64) {
        if self.node.is_leader() {
            self.node.transfer_leader(to);
        }
    }

    fn may_transfer(&self) -> bool {
        let is_recent = |Attempt { term, tick }| {
            term == self.node.term() && self.clock.tick < tick + RETRY_ELECTIONS * self.clock.election_ticks
        };
        self.node.is_leader()
            && self.accepts_proposals()
            && !self.transfers.last_attempt.is_some_and(is_recent)
    }

    fn start_transfer(&mut self, to: u64, reason: &str) {
        tracing::warn!(to = format_args!("{to:x}"), "transferring leadership: {reason}");
        self.transfers.last_attempt = Some(Attempt { term: self.node.term(), tick: self.clock.tick });
        self.node.transfer_leader(to);
    }

    /// A leader that cannot append blocks the whole cluster; a follower blocks only itself. So a leader with a full
    /// disk transfers while it still has room, or at the latest instead of rejecting the next `bytes` of proposals.
    pub(super) fn transfer_if_disk_is_full(&mut self, bytes: impl FnOnce(&Self) -> usize) {
        let own_room = self.own_room();
        if own_room == UNLIMITED || !self.may_transfer() {
            return;
        }
        let needed = space::cost(bytes(self));
        let best = self.node.replicating_voters().max_by_key(|peer| (self.room_of(peer), peer.matched));
        let Some(best) = best else { return };
        if self.quorum_room() < needed {
            return;
        }
        // While this leader still has room, the transfer is optional.
        if own_room >= needed {
            let is_better = self.room_of(&best) == UNLIMITED && best.matched >= self.node.commit();
            if !is_better || self.clock.tick < self.transfers.next_optional {
                return;
            }
            self.transfers.next_optional = self.clock.tick + self.clock.minute_ticks;
        }
        self.start_transfer(best.id, "the disk is full");
    }

    /// A leader whose log or apply stage hangs still sends heartbeats, so no follower would replace it. Runs every tick.
    pub(super) fn transfer_if_stalled(&mut self) {
        let reason = if self.storage.stalled_ticks() > self.clock.election_ticks {
            "the disk does not respond"
        } else if self.apply.hung_ticks > STALL_ELECTIONS * self.clock.election_ticks {
            "committed entries are not applied"
        } else {
            return;
        };
        // It would not help if the other disks hang too.
        let written = (self.node.durable_index() + 1).min(self.node.last_index());
        let Some(to) = self.node.successor() else { return };
        let keeps_up = self.node.peers().any(|peer| peer.id == to && peer.matched >= written);
        if keeps_up && self.may_transfer() {
            self.start_transfer(to, reason);
        }
    }

    /// Transfers if this leader has accepted no entries for an election timeout. Runs every tick.
    pub(super) fn transfer_if_unwritable(&mut self) {
        let is_unwritable = self.log_corrupt || self.state.is_memory_full;
        if !self.node.is_leader() || !is_unwritable {
            self.transfers.last_writable = self.clock.tick;
            return;
        }

        let is_slowed_by_catch_up = !self.log_corrupt && self.node.serves_long_catch_up();
        let elections = if is_slowed_by_catch_up { CATCH_UP_ELECTIONS } else { 1 };
        let due = self.transfers.last_writable + elections * self.clock.election_ticks;
        if self.clock.tick >= due.max(self.transfers.next_optional)
            && self.may_transfer()
            && let Some(to) = self.node.successor()
            && self.own_room() == UNLIMITED
        {
            self.transfers.next_optional = self.clock.tick + self.clock.minute_ticks;
            self.start_transfer(to, "the state is not stored fast enough");
        }
    }

    /// Starts a transfer if `change` removes this leader, and returns whether it did. The change then goes to the new
    /// leader. If the transfer fails, this leader appends the change itself.
    pub(super) fn transfer_before_removal(&mut self, change: &MembershipChange) -> bool {
        let removes_leader = change.kind == MembershipKind::Remove && change.member_id == self.id;
        if !removes_leader || !self.may_transfer() {
            return false;
        }
        let Some(to) = self.node.successor() else { return false };
        self.start_transfer(to, "this member is being removed");
        true
    }

    /// Entries that were appended before the followers reported their full disks may never commit, and they block all
    /// later ones. Only another leader can remove them, so this one steps down in favor of a follower that lacks them
    /// and can win the election. Runs every tick.
    pub(super) fn step_down_if_commit_is_blocked(&mut self) {
        let commit = self.node.commit();
        let last = self.node.last_index();
        if !self.node.is_leader() || commit == last || commit != self.transfers.commit {
            self.transfers.commit = commit;
            self.transfers.last_committed = self.clock.tick;
        }
        let due =
            self.transfers.next_step_down.max(self.transfers.last_committed + self.clock.election_ticks);
        if !self.quorum_space.has_full_followers() || self.clock.tick < due {
            return;
        }

        // The leader itself has the entries.
        let can_store = |peer: &PeerProgress| peer.matched == last || self.room_of(peer) > 0;
        if 1 + self.node.replicating_voters().filter(can_store).count() >= self.node.quorum() {
            return;
        }

        let mut voters: Vec<_> =
            self.node.peers().filter(|peer| peer.is_active && !peer.is_learner).collect();
        voters.sort_unstable_by_key(|peer| peer.matched);
        // Its log is at least as long as those of a quorum.
        let candidate =
            voters.get(self.node.quorum() - 1).filter(|peer| (commit..last).contains(&peer.matched));
        if let Some(&PeerProgress { id, .. }) = candidate {
            tracing::warn!(
                to = format_args!("{id:x}"),
                entries = last - commit,
                "stepping down: no quorum has disk space for the uncommitted entries"
            );
            self.transfers.next_step_down = self.clock.tick + STEP_DOWN_ELECTIONS * self.clock.election_ticks;
            self.node.step_down_for(id);
        }
    }
}

//! Admission control for a cluster in which some disks are full.
//!
//! The module `space` of `graven-state` introduces a full disk, and a member's *room*. It is unlimited until the disk of
//! the log or of the state is full. Followers report their room in their responses (`extension.rs`).
//!
//! - The leader appends an entry that needs space only if the leader and a quorum have room for it. So a quorum always
//!   has all entries and its reserve, and can commit a compaction or a deletion.
//! - Without such a quorum the leader rejects these proposals, except shortly after one that frees space: a client that
//!   compacts and then writes should not fail while the members are still reclaiming the space.
//! - A leader whose disk is full transfers the leadership to a member with room (`leader_transfer.rs`).
//! - A follower that has no room for committed entries stops serving clients (`lag.rs`).
//! - A witness needs no room. The leader goes alone when its peer reports a full disk (`node/witness.rs`).

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use entries::{Error, PeerProgress, ReplicatedState};

use super::RaftCore;
use crate::proposals::ProposalBatch;
use crate::storage::space::{self, Priority, UNLIMITED};

/// Election timeouts for which proposals wait for the space that an earlier one may free.
const RECLAIM_ELECTIONS: u64 = 2;

/// Which proposals of a batch may be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Allowed {
    Everything,
    OnlyFreeing,
    Nothing,
}

#[derive(Default)]
pub(super) struct QuorumSpace {
    /// The last reported room of each voter whose disk is full.
    reports: BTreeMap<u64, u64>,
    /// The cost of the last batch that was rejected. 0 while no disk is full.
    rejected_cost: u64,
    /// The leader rejects proposals that need space.
    pub(super) is_exhausted: bool,
    /// Proposals that need space wait for it until this tick.
    reclaim_until: u64,
    /// This member's log has only its reserve left.
    is_log_full: bool,
}

impl QuorumSpace {
    pub(super) fn has_full_followers(&self) -> bool {
        !self.reports.is_empty()
    }

    /// For a member that follows another leader.
    pub(super) fn forget_followers(&mut self) {
        self.reports.clear();
    }

    /// For a membership change: a removed member never reports that it has room again.
    pub(super) fn retain_voters(&mut self, voters: &[u64]) {
        self.reports.retain(|member, _| voters.contains(member));
    }
}

impl<S: ReplicatedState> RaftCore<S> {
    pub(super) fn own_room(&self) -> u64 {
        if self.storage.is_blocked() {
            return 0;
        }
        let in_log = self.space.room(&self.storage, &self.node);
        let in_memory = self.state.memory_left_on_full_disk.map(|left| left.saturating_sub(self.apply.bytes));
        in_memory.map_or(in_log, |in_memory| in_memory.min(in_log))
    }

    /// The room that a follower has left after the entries that it has not acknowledged yet.
    pub(super) fn room_of(&self, peer: &PeerProgress) -> u64 {
        let Some(reported) = self.quorum_space.reports.get(&peer.id) else { return UNLIMITED };
        let unacknowledged = self.node.bytes_after(peer.matched) + space::unwritten_cost(&self.node);
        reported.saturating_sub(unacknowledged)
    }

    /// The room that a quorum has, among this leader and the voters to which it can send entries.
    pub(super) fn quorum_room(&self) -> u64 {
        let followers = self.node.replicating_voters().map(|peer| self.room_of(&peer));
        let witness = self.node.can_commit_alone().then_some(UNLIMITED);
        let mut rooms: Vec<u64> = followers.chain([self.own_room()]).chain(witness).collect();
        rooms.sort_unstable();
        // The smallest room among the members that have the most.
        rooms[rooms.len().saturating_sub(self.node.quorum())]
    }

    /// The room for new entries that need space. The leader must be part of the quorum that stores them.
    fn leader_room(&self) -> u64 {
        let own_room = self.own_room();
        if self.quorum_space.has_full_followers() { own_room.min(self.quorum_room()) } else { own_room }
    }

    /// `None`: ask again after the log's next job.
    pub(super) fn fits_in_log(&mut self, bytes: usize, priority: Priority) -> Option<bool> {
        let fits = self.space.fits(&mut self.storage, &self.node, bytes, priority);
        self.awaits_log |= fits.is_none();
        fits
    }

    /// Decides on a batch of proposals, unless it has to wait for the log. A follower only forwards them, so it needs no
    /// space.
    pub(super) fn allowed(&mut self, bytes: usize) -> Option<Allowed> {
        if !self.node.is_leader() {
            return Some(Allowed::Everything);
        }
        // For the only voter, `fits_in_log` decides alone unless the disk of the state is full.
        let has_peers = !self.node.is_sole_voter();
        let has_room = (!has_peers && self.state.memory_left_on_full_disk.is_none())
            || self.leader_room() >= space::cost(bytes);
        if has_room && self.fits_in_log(bytes, Priority::Ordinary)? {
            return Some(Allowed::Everything);
        }

        self.quorum_space.rejected_cost = space::cost(bytes);
        self.update_space_state();
        let has_memory = !has_peers || !self.state.is_memory_exhausted;
        let can_free = has_memory && self.fits_in_log(bytes, Priority::Freeing)?;
        Some(if can_free { Allowed::OnlyFreeing } else { Allowed::Nothing })
    }

    /// Records a proposal that frees space. It does not extend a wait, or proposals could wait forever.
    pub(super) fn expect_space(&mut self) {
        let space = &mut self.quorum_space;
        if space.is_exhausted && !self.node.is_sole_voter() && self.clock.tick > space.reclaim_until {
            space.reclaim_until = self.clock.tick + RECLAIM_ELECTIONS * self.clock.election_ticks;
        }
    }

    /// Whether a batch without room is tried again at the next tick.
    pub(super) fn may_wait_for_space(&self, batch: &ProposalBatch<S::Ticket>) -> bool {
        self.clock.tick < self.quorum_space.reclaim_until && !batch.frees_space() && batch.term().is_none()
    }

    pub(super) fn record_room(&mut self, member: u64, room: u64) {
        if room == UNLIMITED {
            self.quorum_space.reports.remove(&member);
        } else if self.node.membership().voters.contains(&member) {
            self.quorum_space.reports.insert(member, room);
        }
    }

    pub(super) fn set_exhausted(&mut self, is_exhausted: bool) {
        if is_exhausted == self.quorum_space.is_exhausted {
            return;
        }
        self.quorum_space.is_exhausted = is_exhausted;
        self.status.cells().is_out_of_space.store(is_exhausted, Ordering::Relaxed);
        // The only voter logs the state of its own log; see `update_space_state`.
        if self.node.is_sole_voter() {
            return;
        }
        if is_exhausted {
            tracing::warn!("no quorum has disk space left: accepting only requests that free space");
        } else {
            tracing::info!("a quorum has disk space again");
        }
    }

    /// Retries preallocation, for a log without a background thread.
    pub(crate) fn retry_space(&mut self) -> Result<(), Error> {
        if self.storage.is_out_of_space() && !self.storage.has_jobs_in_flight() {
            self.storage.wait_for_segment()?;
        }
        Ok(())
    }

    /// Publishes and logs whether proposals that need space are rejected.
    pub(super) fn update_space_state(&mut self) {
        if self.node.is_leader() {
            let room = self.leader_room();
            if room == UNLIMITED {
                self.quorum_space.rejected_cost = 0;
            }
            self.set_exhausted(room < self.quorum_space.rejected_cost.max(space::cost(0)));
        }

        let is_log_full = self.space.room(&self.storage, &self.node) == 0;
        // With other voters, the leader decides.
        self.queue.set_low_space(is_log_full && self.node.is_sole_voter());
        if is_log_full == self.quorum_space.is_log_full {
            return;
        }
        self.quorum_space.is_log_full = is_log_full;
        if is_log_full {
            tracing::warn!(
                cause = self.storage.no_space_reason().as_deref().unwrap_or("preallocation is being retried"),
                "no space left for the log: accepting only requests that free space"
            );
        } else {
            tracing::info!("there is space for the log again");
        }
    }
}

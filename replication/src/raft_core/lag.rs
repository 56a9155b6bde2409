//! Detects that this member cannot keep up with its leader, and rejects its callers so that they use another member.
//!
//! A member lags if it has not applied an entry two election timeouts after it learned that the entry is committed. Time
//! spent in long batches of the apply stage does not count, up to a limit of ten election timeouts. A member that has no
//! space for a committed entry lags at once.
//!
//! For example, with an election timeout of 1 s, a follower learns that entry 100 is committed. If it applies only short
//! batches and has not reached that entry 2 s later, it lags. If one large transaction takes 5 s meanwhile, it lags after
//! about 7 s. If its apply stage hangs, it lags after 12 s.

use super::RaftCore;
use super::leader_transfer::STALL_ELECTIONS;
use crate::state_machine::{RejectReason, ReplicatedState};
use crate::status::Lag;
use crate::storage::space::UNLIMITED;

const MAX_LAG_ELECTIONS: u64 = 2;
/// A log write that finds no space counts as lag after this many ticks. An earlier retry may succeed.
const MAX_BLOCKED_TICKS: u64 = 2;

#[derive(Default)]
pub(super) struct LagTracker {
    /// The commit index that the leader has reported last.
    pub(super) leader_commit: u64,
    /// The index that the member must apply next, and the tick since which it knows that the index is committed.
    target: u64,
    target_tick: u64,
    /// Ticks since then that were spent in long batches, and do not count.
    excused_ticks: u64,
    blocked_ticks: u64,
    pub(super) is_lagging: bool,
}

impl<S: ReplicatedState> RaftCore<S> {
    /// Runs every tick.
    pub(super) fn measure_lag(&mut self) {
        let (lag, applied) = (&mut self.lag, self.applied.index);
        if self.node.is_leader() {
            lag.leader_commit = applied;
        }
        // All members apply a long transaction at the same time, so another member would not serve the callers sooner.
        if self.apply.stalled_ticks >= 2 && lag.excused_ticks < STALL_ELECTIONS * self.election_ticks {
            (lag.target_tick, lag.excused_ticks) = (lag.target_tick + 1, lag.excused_ticks + 1);
        }
        let waited = self.tick - lag.target_tick;
        if applied >= lag.target.min(lag.leader_commit) {
            // A member that catches up serves again only when it is close to the leader.
            lag.is_lagging &= applied < lag.leader_commit && waited > self.election_ticks / 2;
            (lag.target, lag.target_tick, lag.excused_ticks) = (lag.leader_commit, self.tick, 0);
        } else if waited >= MAX_LAG_ELECTIONS * self.election_ticks {
            lag.is_lagging = true;
        }
        let is_blocked = self.storage.is_blocked() && !self.node.is_sole_voter();
        lag.blocked_ticks = if is_blocked { lag.blocked_ticks + 1 } else { 0 };
        lag.is_lagging |= lag.blocked_ticks >= MAX_BLOCKED_TICKS;
        self.publish_lag();
    }

    /// This member has no space for an entry, and its leader has committed up to `commit`.
    pub(super) fn on_committed_entry_dropped(&mut self, commit: u64) {
        if !self.lag.is_lagging {
            self.lag = LagTracker {
                leader_commit: commit,
                target: commit,
                target_tick: self.tick,
                excused_ticks: 0,
                blocked_ticks: 0,
                is_lagging: true,
            };
            self.publish_lag();
        }
    }

    fn publish_lag(&self) {
        let lag =
            self.lag.is_lagging.then(|| if self.own_room() == UNLIMITED { Lag::Slow } else { Lag::DiskFull });
        if lag == self.status.lag() {
            return;
        }
        self.status.set_lag(lag);
        let (applied_index, leader_commit_index) = (self.applied.index, self.lag.leader_commit);
        match lag {
            Some(cause) => tracing::warn!(
                name: "starting",
                %cause,
                applied_index,
                leader_commit_index,
                "rejecting writes and linearizable reads until this member has caught up"
            ),
            None => tracing::info!(applied_index, "caught up with the leader; serving all requests again"),
        }
    }

    /// Why no proposal or read can complete on this member, if that is so.
    pub(super) fn unavailable(&self) -> Option<RejectReason> {
        match self.is_removed {
            true => Some(RejectReason::Stopped),
            false => self.lag.is_lagging.then_some(RejectReason::NoLeader),
        }
    }
}

//! Detects that this member cannot keep up with its leader, and rejects its callers so that they use another member.
//!
//! A member lags if it has not applied an entry two election timeouts after it learned that the entry is committed. Time
//! spent in long batches of the apply stage does not count, up to a limit of ten election timeouts without progress. A
//! member that has no space for a committed entry lags at once.
//!
//! For example, with an election timeout of 1 s, a follower learns that entry 100 is committed. If it applies only short
//! batches and has not reached that entry 2 s later, it lags. If one large transaction takes 5 s meanwhile, it lags after
//! about 7 s. If its apply stage hangs, it lags after 12 s.

use entries::{Lag, Status};

use super::apply::ApplyQueue;
use super::leader_transfer::STALL_ELECTIONS;
use crate::clock::Clock;
use crate::node::Node;
use crate::storage::Storage;
use crate::storage::space::UNLIMITED;

const MAX_LAG_ELECTIONS: u64 = 2;
/// A batch is long if no batch has ended for this many ticks.
const LONG_BATCH_TICKS: u64 = 2;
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

impl LagTracker {
    /// Runs every tick.
    pub(super) fn measure(&mut self, node: &Node, storage: &Storage, apply: &ApplyQueue, clock: &Clock) {
        let applied = apply.published.index;
        if node.is_leader() {
            self.leader_commit = applied;
        }
        // All members apply a long transaction at the same time, so another member would not serve the callers sooner.
        let is_in_long_batch = apply.stalled_ticks >= LONG_BATCH_TICKS;
        let is_in_large_write =
            apply.stalled_ticks > clock.election_ticks && apply.hung_ticks <= clock.election_ticks;
        if is_in_large_write {
            self.target_tick += 1;
            self.excused_ticks = 0;
        } else if is_in_long_batch && self.excused_ticks < STALL_ELECTIONS * clock.election_ticks {
            self.target_tick += 1;
            self.excused_ticks += 1;
        }

        let waited = clock.tick - self.target_tick;
        if applied >= self.target.min(self.leader_commit) {
            // A member that catches up serves again only when it is close to the leader.
            let is_close = applied >= self.leader_commit || waited <= clock.election_ticks / 2;
            if is_close {
                self.is_lagging = false;
            }
            self.target = self.leader_commit;
            self.target_tick = clock.tick;
            self.excused_ticks = 0;
        } else if waited >= MAX_LAG_ELECTIONS * clock.election_ticks {
            self.is_lagging = true;
        }

        let is_blocked = storage.is_blocked() && !node.is_sole_voter();
        self.blocked_ticks = if is_blocked { self.blocked_ticks + 1 } else { 0 };
        self.is_lagging |= self.blocked_ticks >= MAX_BLOCKED_TICKS;
    }

    /// This member has no space for an entry, and its leader has committed up to `commit`.
    pub(super) fn on_committed_entry_dropped(&mut self, commit: u64, clock: &Clock) {
        if !self.is_lagging {
            *self = LagTracker {
                leader_commit: commit,
                target: commit,
                target_tick: clock.tick,
                is_lagging: true,
                ..LagTracker::default()
            };
        }
    }

    pub(super) fn publish(&self, status: &Status, applied_index: u64, room: u64) {
        let cause = if room == UNLIMITED { Lag::Slow } else { Lag::DiskFull };
        let lag = self.is_lagging.then_some(cause);
        if lag == status.lag() {
            return;
        }
        status.set_lag(lag);
        let leader_commit_index = self.leader_commit;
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
}

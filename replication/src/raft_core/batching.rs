//! Decides when proposals wait for others. No timer makes a batch: proposals wait only while earlier ones keep the log
//! or the leader busy, and the end of that work takes them all.

use std::time::Duration;

use entries::ReplicatedState;

use super::RaftCore;
use crate::due::Due;
use crate::policy::{MAX_HOLD, MAX_LOADED_HOLD, MIN_UNCOMMITTED_TO_HOLD};
use crate::queue::Hold;
use crate::queue::handoff::Request;

/// Proposals wait this far below the limit for uncommitted entries, at which raft would reject them.
const STEP_RESERVE_BYTES: usize = 32 << 20;
/// The batches that may wait for a member's log, or for a follower's apply stage.
const MAX_BACKLOG_BATCHES: u64 = 8;

impl<S: ReplicatedState> RaftCore<S> {
    /// When waiting proposals may be appended or forwarded. With `Never`, the end of a job brings the next step.
    pub(super) fn proposals_due(&self) -> Due {
        if !self.node.is_leader() {
            return if self.proposals.awaits_append { self.hold_for(MAX_HOLD) } else { Due::Now };
        }
        if self.is_backlogged() || !self.incoming.held_messages.is_empty() {
            return Due::Never;
        }
        if self.node.is_sole_voter() {
            let is_busy = self.storage.is_busy() || self.apply.is_running_short;
            return if is_busy { Due::Never } else { Due::Now };
        }
        if self.node.has_too_much_uncommitted(STEP_RESERVE_BYTES) {
            // The acknowledgments that make room bring the next step.
            return Due::Never;
        }

        // On few cores, the messages and writes of another batch cost more than their overlap saves.
        let uncommitted = self.node.last_index() - self.node.commit();
        let is_loaded = uncommitted >= MIN_UNCOMMITTED_TO_HOLD
            && self.policy.holds_until_commit(self.storage.write_latency())
            && !self.outgoing.distances.has_distant();
        if is_loaded {
            self.hold_for(MAX_LOADED_HOLD)
        } else if uncommitted > 0 && self.storage.is_busy() {
            self.hold_for(MAX_HOLD)
        } else {
            Due::Now
        }
    }

    /// Holds proposals until `max_hold` has passed since the previous batch, unless the member stops.
    fn hold_for(&self, max_hold: Duration) -> Due {
        let deadline = self.proposals.last_proposed + max_hold;
        let holds = self.clock.now < deadline && !self.shutdown.is_stopping;
        if holds { Due::At(deadline) } else { Due::Now }
    }

    /// Whether a leader holds proposals that it would append if it had spare cores.
    pub(crate) fn holds_for_few_cores(&self) -> bool {
        !self.proposals.waiting.is_empty()
            && self.node.is_leader()
            && !self.storage.is_busy()
            && matches!(self.proposals_due(), Due::At(_))
    }

    /// Backpressure on a leader: too much waits for its apply stage or its log.
    pub(super) fn is_backlogged(&self) -> bool {
        self.apply.bytes > self.limits.committed_bytes_per_turn
            || (self.storage.unwritten_bytes() > self.max_backlog_bytes() && !self.storage.is_blocked())
    }

    /// A follower accepts no entries while more than this waits for its apply stage or its log.
    pub(super) fn max_backlog_bytes(&self) -> u64 {
        MAX_BACKLOG_BATCHES * self.limits.committed_bytes_per_turn.max(self.limits.batch_bytes as u64)
    }

    /// When the next step is due, apart from jobs, and which inputs can wait for it.
    pub(crate) fn request(&self) -> Request {
        let proposals = self.proposals_due();
        let has_proposals =
            (!self.proposals.waiting.is_empty() && self.accepts_proposals()) || self.can_relay();
        let due = if self.can_make_progress() {
            Due::Now
        } else if has_proposals && !self.awaits_log {
            proposals.min(self.outgoing.deferred.due(self.clock.now))
        } else {
            self.outgoing.deferred.due(self.clock.now)
        };
        let hold = Hold { proposals, reads: self.reads.due(self.clock.now) };
        Request { hold, due: due.min(self.read_index_due()), idle_ticks: self.idle_ticks() }
    }

    /// When the queued reads get their ReadIndex request.
    pub(super) fn read_index_due(&self) -> Due {
        let is_needed = self.reads.has_queued() && self.node.leadership().leader != 0;
        if is_needed { self.reads.due(self.clock.now) } else { Due::Never }
    }

    /// Whether work other than proposals and reads, which was blocked in this step, can start now.
    fn can_make_progress(&self) -> bool {
        self.node.has_ready()
            || !self.outgoing.messages.is_empty()
            || (self.can_propose_conf_change() && !self.awaits_log)
            || self.node.can_campaign_as_sole_voter()
            || self.can_release_held_message()
    }
}

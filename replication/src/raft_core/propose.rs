//! Turns local proposals and membership changes into entries, if there is a leader and space in the log.

use base::mutants::fault;
use entries::{ENTRY_OVERHEAD, RejectReason, ReplicatedState, SpaceEffect};

use super::RaftCore;
use super::proposals::WaitingChange;
use super::quorum_space::Allowed;
use crate::clock::Due;
use crate::node::Placement;
use crate::policy::MAX_HOLD;
use crate::proposals::{Caller, Forwarded, ProposalBatch, SentAt};
use crate::queue::Hold;
use crate::queue::handoff::Request;
use crate::storage::space::Priority;

impl<S: ReplicatedState> RaftCore<S> {
    /// Whether proposals can be appended or forwarded now. A new leader that knows of full disks first waits for its
    /// followers' progress, because their room depends on it.
    pub(super) fn accepts_proposals(&self) -> bool {
        self.node.accepts_proposals()
            && !(self.quorum_space.has_full_followers() && self.node.awaits_first_acks())
    }

    /// Stages everything that may be appended in this step, and proposes it in one call.
    pub(super) fn propose(&mut self) {
        self.transfer_if_disk_is_full(|core| {
            core.proposals.waiting.iter().map(|(_, batch)| batch.size()).sum::<usize>() + core.relay.bytes()
        });

        let mut forwarders = Vec::new();
        if !self.accepts_proposals() {
            self.proposals.reject_term_bound();
        } else if self.proposals_due() == Due::Now {
            self.stage_waiting();
            if self.can_relay() {
                self.stage_relayed(&mut forwarders);
            }
        }
        self.proposals.propose_staged(&mut self.node, &self.clock);

        // These followers have callers that wait for the commit, so their commit index must not be deferred.
        if self.node.is_leader() {
            let last = self.node.last_index();
            for member in forwarders {
                self.outgoing.deferred.await_commit(member, last);
            }
        }
        self.propose_change();
    }

    pub(super) fn can_propose_conf_change(&self) -> bool {
        let waits = !self.proposals.changes.is_empty() || self.relay.next_change().is_some();
        waits && self.accepts_proposals() && self.node.may_change_membership()
    }

    /// Stages one step's worth of the waiting proposals.
    fn stage_waiting(&mut self) {
        let mut bytes = 0;
        while let Some((_, next)) = self.proposals.waiting.front() {
            // The first batch may have any size.
            let is_first = bytes == 0;
            bytes += next.size();
            if !is_first && bytes > self.limits.batch_bytes {
                return;
            }

            let (tick, batch) = self.proposals.waiting.pop_front().expect("there is a next batch");
            let Some(batch) = self.validate(batch) else { continue };
            let Some(allowed) = self.allowed(batch.size()) else {
                self.proposals.waiting.push_front((tick, batch));
                return;
            };
            let Some(batch) = self.admit(batch, allowed) else { continue };
            self.proposals.stage(batch, tick, &mut self.node, self.state.inspect());
        }
    }

    /// Rejects the proposals that must not enter the log, and returns the rest.
    fn validate(&mut self, batch: ProposalBatch<S::Ticket>) -> Option<ProposalBatch<S::Ticket>> {
        let batch = self.proposals.reject_canceled(batch, &self.state)?;
        let batch = self.proposals.reject_unknown(batch, self.state.inspect())?;
        let required_term = batch.term();
        fault!(Mutant::FormerLeaderRevokes, let required_term = None);
        let why = if required_term.is_some_and(|term| !self.node.is_leader() || self.node.term() != term) {
            RejectReason::NotLeader
        } else if self.log_corrupt {
            RejectReason::LogDamaged
        } else {
            return Some(batch);
        };
        self.proposals.reject_batch(batch, why);
        None
    }

    /// Rejects the proposals that the log cannot accept now, and returns the rest.
    fn admit(
        &mut self,
        batch: ProposalBatch<S::Ticket>,
        allowed: Allowed,
    ) -> Option<ProposalBatch<S::Ticket>> {
        if batch.frees_space() {
            self.expect_space();
        }
        match allowed {
            Allowed::Everything => Some(batch),
            _ if self.may_wait_for_space(&batch) => {
                self.proposals.without_room.push(batch);
                None
            }
            Allowed::OnlyFreeing => {
                let filtered = batch.retain(|_, effect, _| effect == SpaceEffect::Frees);
                self.proposals.reject_removed(filtered, RejectReason::NoSpace)
            }
            Allowed::Nothing => {
                self.proposals.reject_batch(batch, RejectReason::NoSpace);
                None
            }
        }
    }

    /// Proposes the next membership change. Those of local callers go before the forwarded ones.
    fn propose_change(&mut self) {
        if !self.can_propose_conf_change() {
            return;
        }
        let Some(waiting) = self.proposals.changes.pop_front() else {
            return self.relay_change();
        };
        if self.transfer_before_removal(&waiting.change) {
            return self.proposals.changes.push_front(waiting);
        }
        let bytes = waiting.change.context.len();
        let Some(fits) = self.change_fits(bytes + ENTRY_OVERHEAD) else {
            return self.proposals.changes.push_front(waiting);
        };
        if !fits {
            let why = if self.log_corrupt { RejectReason::LogDamaged } else { RejectReason::NoSpace };
            return self.proposals.reject_change(waiting, why);
        }

        let WaitingChange { change, ticket, .. } = waiting;
        let sent = SentAt { tick: self.clock.tick, term: self.node.term() };
        match self.node.propose_membership(&change) {
            Ok(Placement::Here(at)) => {
                self.proposals.pending.appended(at, [Caller::new(ticket, bytes)].into(), bytes, None)
            }
            Ok(Placement::Forwarded) => {
                self.proposals.forwarded(change.id, Forwarded::new(ticket, bytes, sent))
            }
            Err(why) => self.proposals.reject_one(ticket, bytes, why),
        }
    }

    /// Whether the log accepts a membership change of this size. `None`: ask again after the log's next job.
    pub(super) fn change_fits(&mut self, bytes: usize) -> Option<bool> {
        if self.log_corrupt {
            return Some(false);
        }
        if !self.node.is_leader() {
            // A follower only forwards the change.
            return Some(true);
        }
        self.fits_in_log(bytes, Priority::Freeing)
    }
}

/// Proposals wait this far below the limit for uncommitted entries, at which raft would reject them.
const STEP_RESERVE_BYTES: usize = 32 << 20;
/// The batches that may wait for a member's log, or for a follower's apply stage.
const MAX_BACKLOG_BATCHES: u64 = 8;

/// Decides when proposals wait for others. No timer makes a batch: proposals wait only while earlier ones keep the log
/// or the leader busy, and the end of that work takes them all.
impl<S: ReplicatedState> RaftCore<S> {
    /// When waiting proposals may be appended or forwarded. With `Never`, the end of a job brings the next step.
    pub(super) fn proposals_due(&self) -> Due {
        if !self.node.is_leader() {
            return if self.proposals.awaits_append { self.hold() } else { Due::Now };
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
        let has_uncommitted = self.node.last_index() > self.node.commit();
        if has_uncommitted && self.storage.is_busy() { self.hold() } else { Due::Now }
    }

    /// Holds proposals until `MAX_HOLD` has passed since the previous batch, unless the member stops.
    fn hold(&self) -> Due {
        let deadline = self.proposals.last_proposed + MAX_HOLD;
        let holds = self.clock.now < deadline && !self.shutdown.is_stopping;
        if holds { Due::At(deadline) } else { Due::Now }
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

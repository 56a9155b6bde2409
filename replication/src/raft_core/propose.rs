//! Turns local proposals and membership changes into entries, if there is a leader and space in the log.

use base::mutants::fault;
use entries::{ENTRY_OVERHEAD, RejectReason, ReplicatedState, SpaceEffect};

use super::RaftCore;
use super::proposals::WaitingChange;
use super::quorum_space::Allowed;
use crate::due::Due;
use crate::node::Placement;
use crate::proposals::batch::{Caller, ProposalBatch};
use crate::proposals::pending::{Forwarded, SentAt};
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

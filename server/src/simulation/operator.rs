//! A simulated operator who changes the membership: one goal at a time, retried on random members until it is reached.

use std::sync::Arc;

use api::graven::MemberRecord;
use bytes::Bytes;
use net::front::grpc::{Cancellation, Status};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use replication::{Bootstrap, MembershipChange, MembershipKind};
use server_base::admin_api::gravenpb::RemoveWitnessResponse;
use state::cluster;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self};

use super::plan::ELECTION;
use super::world::{Event, World};
use crate::apply::{InternalProposal, Ticket, Waiter};
use crate::metrics;

#[derive(Clone, Copy, Debug)]
pub(super) enum Goal {
    Learner,
    Promoted,
    Voter,
    Removed,
    /// Proposed only once.
    Updated,
    /// These two go through the production code of `gravenctl witness`, and ignore the member's id.
    Witness,
    NoWitness,
}

pub(super) fn context_of(id: u64, is_learner: bool) -> Bytes {
    let peer_urls = vec![format!("http://member-{id}:2380")];
    cluster::encode_member(&MemberRecord { id, peer_urls, is_learner, ..MemberRecord::default() })
}

impl World {
    /// No change is in progress, every member has applied the last one, and none has lost data.
    pub(super) fn is_stable(&self) -> bool {
        let knows = |status: &replication::Status| status.applied() >= self.oracle.changed_at;
        self.goals.is_empty()
            && self.hosts.values().all(|host| !host.has_lost_data() && host.status().is_some_and(knows))
    }

    pub(super) fn join(&mut self, goal: Goal) -> u64 {
        let id = self.add_host(Bootstrap::Join);
        self.goals.push_back((id, goal));
        id
    }

    pub(super) fn replace(&mut self, member: u64) {
        self.hosts.remove(&member);
        self.goals.push_back((member, Goal::Removed));
        let replacement = self.join(Goal::Learner);
        self.host(replacement).predecessor = member;
        if self.oracle.membership.voters.contains(&member) {
            self.goals.push_back((replacement, Goal::Promoted));
        }
    }

    pub(super) fn change_members(&mut self, member: u64, rng: &mut ChaCha8Rng) {
        let (voters, learners) = (self.oracle.membership.voters.len(), &self.oracle.membership.learners);
        match rng.random_range(0..5) {
            0 if learners.len() < 2 => _ = self.join(Goal::Learner),
            1 if voters < 5 => _ = self.join(Goal::Voter),
            2 if voters < 5 && !learners.is_empty() => self.goals.push_back((learners[0], Goal::Promoted)),
            3 => self.goals.push_back((*learners.first().unwrap_or(&member), Goal::Updated)),
            _ if voters >= 3 || learners.contains(&member) => self.goals.push_back((member, Goal::Removed)),
            _ => {}
        }
    }

    pub(super) fn operate(&mut self) {
        self.after(ELECTION / 2, Event::Operator);
        let Some(&(member_id, goal)) = self.goals.front() else { return };
        let membership = &self.oracle.membership;
        let (votes, learns) =
            (membership.voters.contains(&member_id), membership.learners.contains(&member_id));
        let (kind, context) = match goal {
            Goal::Learner if !learns => (MembershipKind::AddLearner, context_of(member_id, true)),
            Goal::Voter if !votes => (MembershipKind::AddVoter, context_of(member_id, false)),
            Goal::Promoted if !votes => (MembershipKind::AddVoter, cluster::promotion_context(member_id)),
            Goal::Removed if votes || learns => (MembershipKind::Remove, Bytes::new()),
            Goal::Witness => return self.change_witness(true),
            Goal::NoWitness => return self.change_witness(false),
            Goal::Updated => {
                self.goals.pop_front();
                (MembershipKind::Update, context_of(member_id, false))
            }
            _ => {
                self.hosts.retain(|id, _| *id != member_id || votes || learns);
                self.goals.pop_front();
                return self.count("member changes");
            }
        };
        let running = self.running();
        if let Some(&target) = running.get(self.rng.random_range(0..self.hosts.len())) {
            let change = MembershipChange { id: u64::MAX - self.now, kind, member_id, context };
            let ticket = Ticket::Internal(InternalProposal::Awaited(change.id));
            let waiter =
                Waiter { ticket, kind: metrics::Request::ConfChange, since: self.host(target).clock()() };
            let _retried_if_rejected =
                self.process(target).stepper.proposer.propose_membership(change, waiter);
            self.wake(target);
        }
    }

    /// Makes one attempt at a time. Each addition has its own URL, because a failed one may leave its record.
    fn change_witness(&mut self, is_wanted: bool) {
        if self.is_witness_changing.as_mut().is_some_and(|is_running| is_running()) {
            return;
        }
        self.is_witness_changing = None;
        if self.witness_id().is_some() == is_wanted {
            self.goals.pop_front();
            return self.count(if is_wanted { "witness: additions" } else { "witness: removals" });
        }
        let running = self.running();
        let Some(&member) = running.get(self.rng.random_range(0..self.hosts.len())) else { return };
        self.is_witness_changing = Some(match is_wanted {
            true => is_running(self.add_witness(member, format!("http://hub:2379/{}", self.now))),
            false => is_running(self.remove_witness(member)),
        });
    }

    /// Dropping the result cancels it, as for `remove_witness`.
    pub(super) fn add_witness(&mut self, id: u64, url: String) -> oneshot::Receiver<Result<(), Status>> {
        self.wake(id);
        let member = Arc::clone(&self.process(id).member);
        self.process(id)
            .member
            .tasks
            .run(async move { member.add_witness(&url, &Cancellation::default()).await.map(drop) }, || {})
    }

    pub(super) fn remove_witness(
        &mut self,
        id: u64,
    ) -> oneshot::Receiver<Result<RemoveWitnessResponse, Status>> {
        self.wake(id);
        let member = Arc::clone(&self.process(id).member);
        self.process(id)
            .member
            .tasks
            .run(async move { member.remove_witness(&Cancellation::default()).await }, || {})
    }
}

/// A task also ends with its process.
fn is_running<T: 'static>(mut result: oneshot::Receiver<T>) -> Box<dyn FnMut() -> bool> {
    Box::new(move || matches!(result.try_recv(), Err(TryRecvError::Empty)))
}

//! Proposes membership changes: add, remove, update and promote.

use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use api::Rejection;
use api::graven::MemberRecord;
use bytes::Bytes;
use net::front::grpc::{self, Cancellation, Code, Status};
use peers::{Request, Response};
use replication::witness::is_witness;
use replication::{MembershipChange, MembershipKind};
use state::cluster::{
    Connections, check_room, encode_member, is_caught_up, learner_context, member_id, members_from_json,
    promotion_context, validate,
};

use crate::apply::Waiter;
use crate::logging::events;
use crate::member::NOT_PROPOSED;
use crate::{Member, metrics};

/// The HTTP status and text of each promotion error between peers. etcd recognizes the first three by status and text.
pub(crate) const PROMOTION_ERRORS: [(Status, u16, &str); 8] = [
    (grpc::MEMBER_NOT_FOUND, 404, "membership: ID not found"),
    (grpc::MEMBER_NOT_LEARNER, 412, "membership: can only promote a learner member"),
    (
        grpc::LEARNER_NOT_READY,
        412,
        "etcdserver: can only promote a learner member which is in sync with leader",
    ),
    (
        grpc::MEMBER_NOT_ENOUGH_STARTED,
        412,
        "etcdserver: re-configuration failed due to not enough started members",
    ),
    (grpc::USER_EMPTY, 401, "auth: user name is empty"),
    (grpc::INVALID_AUTH_TOKEN, 401, "auth: invalid auth token"),
    (grpc::AUTH_OLD_REVISION, 401, "auth: revision in header is old"),
    (grpc::PERMISSION_DENIED, 403, "auth: permission denied"),
];

/// For raft's rule remove-self-after-return.
const REMOVES_LEADER_ALONE: Status = Status::fixed(
    Code::FailedPrecondition,
    "etcdserver: the member to remove runs alone, so the other one could never lead; wait until both have caught up \
     and reach the witness",
);

impl Member {
    /// The id for a member that is added now.
    pub(crate) fn unused_member_id(&self, peer_urls: &[String]) -> u64 {
        let now = self.environment.unix_time().as_secs().cast_signed();
        // A member that is replaced in the same second in which it was added would get the removed id.
        let mut ids = (now..).map(|second| member_id(peer_urls, "", Some(second)));
        ids.find(|id| !self.members().get().removed.contains(id)).expect("the timestamp is in range")
    }

    pub(crate) async fn add_member(&self, new: &MemberRecord) -> Result<(), Status> {
        // etcd would apply this entry if it joined later, so it must stay out of the log.
        if self.members().witness().is_some() {
            self.catch_up().await?;
            check_room(&self.members().get(), self.members().witness().as_deref())?;
        }
        self.check_strict_reconfig("add", new.id, self.members().get().may_add(new, &self.connections()))?;
        if !new.is_learner {
            return self.change(MembershipKind::AddVoter, new.id, encode_member(new)).await;
        }
        let kind = MembershipKind::AddLearner;
        let max_learners = self.members().options().max_learners;
        let change =
            MembershipChange { id: 0, kind, member_id: new.id, context: learner_context(new, max_learners) };
        // A learner beyond the limit stays out of the log, because etcd members would apply their own limit to it.
        let is_over_limit =
            || validate(&self.members().get(), &change, max_learners) == Err(Rejection::TooManyLearners);
        if is_over_limit() {
            self.catch_up().await?;
            if is_over_limit() {
                return Err(grpc::TOO_MANY_LEARNERS);
            }
        }
        self.change(kind, new.id, change.context).await
    }

    pub(crate) async fn remove_member(&self, id: u64) -> Result<(), Status> {
        self.check_strict_reconfig("remove", id, self.members().get().may_remove(id, &self.connections()))?;
        if self.members().options().strict_reconfig_check {
            self.check_strict_reconfig("remove", id, self.check_removal_beside_witness(id).await)?;
        }
        if id == self.member_id() {
            self.upload_backup().await;
        }
        let removed = self.change(MembershipKind::Remove, id, Bytes::new()).await;
        let leads_with_witness = || self.status.is_leader() && self.members().witness().is_some();
        match removed {
            _ if id != self.member_id() => removed,
            // A peer may report this member's removal before the entry is applied here.
            Err(_) if self.health.availability.is_removed() => Ok(()),
            Err(status) if status == grpc::NO_LEADER && leads_with_witness() => Err(REMOVES_LEADER_ALONE),
            _ => removed,
        }
    }

    pub(crate) async fn update_member(&self, id: u64, peer_urls: Vec<String>) -> Result<(), Status> {
        // Older versions of etcd also take `is_learner` from the change.
        self.catch_up().await?;
        let is_learner = self.members().get().member(id).is_some_and(|member| member.is_learner);
        let updated = MemberRecord { id, peer_urls, is_learner, ..MemberRecord::default() };
        self.change(MembershipKind::Update, id, encode_member(&updated)).await
    }

    /// Promotes a learner on the leader, which alone knows the learner's progress. The leader authorizes the caller's
    /// `token`.
    pub(crate) async fn promote_member(
        &self,
        id: u64,
        token: Option<String>,
    ) -> Result<Vec<MemberRecord>, Status> {
        let mut request = Request::post(format!("/members/promote/{id}"));
        if let Some(token) = token {
            request = request.header("Authorization", &token);
        }
        let read = |response: Response| {
            if response.status == 200 {
                return members_from_json(&response.body).map(Ok);
            }
            let received = (response.status, response.body.trim_ascii());
            let known =
                PROMOTION_ERRORS.into_iter().find(|(_, code, text)| (*code, text.as_bytes()) == received);
            known.map(|(status, ..)| Err(status))
        };
        self.run_on_leader(|| self.promote_as_leader(id), || request.clone(), read).await
    }

    /// Returns the members after the promotion. `None` if this member is not the leader.
    pub(crate) async fn promote_as_leader(&self, id: u64) -> Option<Result<Vec<MemberRecord>, Status>> {
        // Read before the ReadIndex request, during which a healthy learner reaches this index.
        let goal = self.status.commit();
        self.catch_up().await.ok()?;
        // The lessor has a term only on the leader.
        self.handles.lessor.term()?;
        let matched = self.status.matched(id).unwrap_or_default();
        let outcome = match self.members().get().member(id).map(|member| member.is_learner) {
            None => Err(grpc::MEMBER_NOT_FOUND),
            Some(false) => Err(grpc::MEMBER_NOT_LEARNER),
            Some(true) if !is_caught_up(matched, goal) => Err(grpc::LEARNER_NOT_READY),
            Some(true) if self.is_peer_diverged(id).await => Err(grpc::LEARNER_NOT_READY),
            Some(true) => self.propose_promotion(id).await,
        };
        match &outcome {
            Ok(()) => self.metrics().server_learner_promote_successes.inc(),
            Err(status) => {
                self.metrics().server_learner_promote_failures.with_label_values(&[&*status.message]).inc()
            }
        }
        Some(outcome.map(|()| self.members().get().members.clone()))
    }

    pub(crate) async fn propose_promotion(&self, id: u64) -> Result<(), Status> {
        self.check_strict_reconfig("promote", id, self.members().get().may_promote())?;
        self.change(MembershipKind::AddVoter, id, promotion_context(id)).await?;
        // The new voter can win any election from now on.
        self.start_backup_upload();
        Ok(())
    }

    async fn change(&self, kind: MembershipKind, member_id: u64, context: Bytes) -> Result<(), Status> {
        if member_id == 0 || is_witness(member_id) {
            return Err(grpc::MEMBER_NOT_FOUND);
        }
        // The task of a canceled call is dropped, which also removes its change.
        self.propose_change(MembershipChange { id: 0, kind, member_id, context }, &Cancellation::default())
            .await
    }

    /// Gives the change its request id, and waits until it is applied.
    ///
    /// A cancellation removes the change from raft's queue, and the result is then `NOT_PROPOSED` or `NO_LEADER`. If it
    /// comes too late, the result is that of the change.
    pub(super) async fn propose_change(
        &self,
        change: MembershipChange,
        cancellation: &Cancellation,
    ) -> Result<(), Status> {
        if change.context.len() > self.limits.max_request_bytes {
            return Err(grpc::REQUEST_TOO_LARGE);
        }
        let MembershipChange { kind, member_id, .. } = change;
        let proposer = &self.writes.proposer;
        let caller_id = OnceLock::new();
        let propose = |id, waiter: Waiter| {
            caller_id.get_or_init(|| waiter.ticket.caller_id());
            proposer.propose_membership(MembershipChange { id, ..change }, waiter)
        };
        let mut result =
            pin!(self.with_timeout(self.wait_for_proposal(metrics::Request::ConfChange, propose)));
        match cancellation.run(&mut result).await {
            Some(result) => result?,
            None => {
                proposer.cancel(caller_id.get().copied().flatten().ok_or(NOT_PROPOSED)?);
                result.await?;
            }
        }
        events::cluster::change_applied(kind, member_id);
        Ok(())
    }

    /// Returns the result of a check if `--strict-reconfig-check` is on.
    fn check_strict_reconfig(
        &self,
        what: &str,
        id: u64,
        result: Result<(), impl Into<Status>>,
    ) -> Result<(), Status> {
        if !self.members().options().strict_reconfig_check {
            return Ok(());
        }
        result.map_err(Into::into).inspect_err(|status| events::change_rejected(what, id, status))
    }

    pub(crate) fn connections(&self) -> Connections {
        let age = |peer: &MemberRecord| {
            let active_since = self.environment.peers()?.active_since(peer.id)?;
            Some((peer.id, self.elapsed(active_since)))
        };
        let membership = self.members().get();
        let of_peers = membership.others(self.member_id()).filter_map(age);
        of_peers.chain([(self.member_id(), Duration::MAX)]).collect()
    }
}

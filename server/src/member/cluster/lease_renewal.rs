//! Lease renewals and TTL queries. Only the leader tracks TTLs, so followers forward both to it.
//!
//! The leader responds only after a quorum has confirmed its leadership since the request arrived. So any successor
//! starts its countdown after the request, and gives a renewed lease at least the promised TTL. A paused leader cannot
//! renew a lease that its successor has revoked.

use api::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use api::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use bytes::Bytes;
use net::front::grpc::Status;
use peers::{Request, Response};
use prost::Message;
use state::kv::{Operation, Proposal};
use state::lease::Renewal;
use tokio::time::{sleep, timeout};

use crate::Member;
use crate::kv::Failure;
use crate::member::task_queue::RETRY_INTERVAL;

/// With this header a follower offers to wait for a revocation locally. An etcd follower would keep retrying.
pub(crate) const WAITS_HEADER: &str = "x-graven-waits";

/// The body of the 503 response that means [`RenewResult::Expiring`] to such a follower.
pub(crate) const EXPIRING: &str = "lease is being revoked";

pub(crate) enum RenewResult {
    /// The new TTL; 0 if the lease does not exist.
    Seconds(i64),
    /// The lease has expired. Its client may learn that only after its keys are deleted.
    Expiring,
}

/// `None` if the lease does not exist.
type TimeToLive = Result<Option<LeaseTimeToLiveResponse>, Status>;

fn post(path: &'static str, request: &impl Message) -> Request {
    Request::post(path).header("Content-Type", "application/protobuf").body(request.encode_to_vec())
}

impl Member {
    /// Renews a lease if that is possible without waiting. Returns its TTL, or 0 if it does not exist.
    pub(crate) fn try_renew(&self, id: i64) -> Option<i64> {
        if !self.can_read_locally() {
            return None;
        }
        self.acknowledge(self.handles.lessor.renew(id))
    }

    fn acknowledge(&self, renewal: Renewal) -> Option<i64> {
        match renewal {
            Renewal::Renewed(ttl) => {
                self.metrics().debugging_lease_renewed_total.inc();
                Some(ttl)
            }
            Renewal::Unknown => Some(0),
            Renewal::Checkpointed { .. } | Renewal::Expiring | Renewal::NotPrimary => None,
        }
    }

    /// Renews a lease on the leader. Returns its TTL, or 0 if it does not exist.
    pub(crate) async fn renew(&self, id: i64) -> Result<i64, Status> {
        if let Some(ttl) = self.renew_in_batch(id).await {
            return Ok(ttl);
        }
        let read = |response: Response| match response.status {
            200 => {
                let renewed = LeaseKeepAliveResponse::decode(response.body).ok()?;
                (renewed.id == id).then_some(Ok(RenewResult::Seconds(renewed.ttl)))
            }
            404 => Some(Ok(RenewResult::Seconds(0))),
            503 if response.body.trim_ascii() == EXPIRING.as_bytes() => Some(Ok(RenewResult::Expiring)),
            _ => None,
        };
        let here = || async { self.renew_as_leader(id).await.map(Ok) };
        let forwarded = || post("/leases", &LeaseKeepAliveRequest { id }).header(WAITS_HEADER, "true");
        // No retry limit: the revocation of an expired lease may be queued for a while.
        loop {
            let term = self.status.term();
            match self.run_on_leader(here, forwarded, read).await? {
                RenewResult::Seconds(ttl) => return Ok(ttl),
                RenewResult::Expiring => {
                    _ = timeout(self.limits.request_timeout, self.wait_for_revocation(id, term)).await
                }
            }
        }
    }

    /// Waits until the lease is revoked or the term changes. It polls locally: when thousands of leases expire
    /// together, their renewals would otherwise occupy the few connections to the leader.
    pub(crate) async fn wait_for_revocation(&self, id: i64, term: u64) {
        sleep(RETRY_INTERVAL).await;
        while self.handles.lessor.remaining(id).is_some() && self.status.term() == term {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// `None` if this member is not the leader, or cannot confirm that it is.
    pub(crate) async fn renew_as_leader(&self, id: i64) -> Option<RenewResult> {
        // Renew first, so that the lease does not expire during the ReadIndex request. Extending it is always safe.
        if self.handles.lessor.renew(id) == Renewal::NotPrimary {
            return None;
        }
        self.catch_up().await.ok()?;
        loop {
            match self.handles.lessor.renew(id) {
                Renewal::Expiring => return Some(RenewResult::Expiring),
                Renewal::Checkpointed { term } => {
                    self.checkpoint(vec![LeaseCheckpoint { id, remaining_ttl: 0 }], term).await.ok()?
                }
                renewal => return self.acknowledge(renewal).map(RenewResult::Seconds),
            }
        }
    }

    pub(crate) async fn time_to_live(&self, request: LeaseTimeToLiveRequest) -> TimeToLive {
        let read = |response: Response| match response.status {
            200 => {
                let found = LeaseInternalResponse::decode(response.body).ok()?.lease_time_to_live_response?;
                (found.id == request.id).then_some(Ok(Some(found)))
            }
            404 => Some(Ok(None)),
            _ => None,
        };
        let forwarded =
            || post("/leases/internal", &LeaseInternalRequest { lease_time_to_live_request: Some(request) });
        self.run_on_leader(|| self.time_to_live_as_leader(request), forwarded, read).await
    }

    /// `None` if this member is not the leader.
    pub(crate) async fn time_to_live_as_leader(&self, request: LeaseTimeToLiveRequest) -> Option<TimeToLive> {
        self.catch_up().await.ok()?;
        let term = self.handles.lessor.term()?;
        let found = self.local_time_to_live(request, &self.reader().view());
        (self.handles.lessor.term() == Some(term)).then_some(found)
    }

    pub(crate) fn local_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
        view: &engine::View,
    ) -> TimeToLive {
        let id = request.id;
        let Some(left) = self.handles.lessor.remaining(id) else { return Ok(None) };
        let keys = if request.keys { self.list_lease_keys(view, id) } else { Ok(Vec::new()) };
        let keys = keys.map_err(|failure| self.status_of(failure))?;
        // The member that responds to the client fills in the header. etcd followers require it to be present.
        let header = Some(Default::default());
        Ok(Some(LeaseTimeToLiveResponse { header, id, ttl: left.seconds, granted_ttl: left.ttl, keys }))
    }

    /// Fails if the list and its copy in the response would exceed the budget for responses.
    fn list_lease_keys(&self, view: &engine::View, id: i64) -> Result<Vec<Bytes>, Failure> {
        let max_bytes = self.handles.budget.overdraft_limit();
        let mut bytes = 0;
        let mut keys = Vec::new();
        view.contents().visit_lease_keys(id, |key| {
            bytes += 2 * (size_of::<Bytes>() + key.len());
            keys.push(Bytes::copy_from_slice(key));
            bytes <= max_bytes
        })?;
        if bytes > max_bytes {
            let Status { code, message, .. } = self.handles.budget.too_large();
            return Err(Status::new(code, format!("{message}; ask for the lease without its keys")).into());
        }
        // Long keys are visited last, in the order of their revisions.
        keys.sort_unstable();
        Ok(keys)
    }

    pub(crate) async fn checkpoint(
        &self,
        checkpoints: Vec<LeaseCheckpoint>,
        term: u64,
    ) -> Result<(), Status> {
        // Only clearing may use the reserve of a full disk.
        let clears = checkpoints.iter().all(|checkpoint| checkpoint.remaining_ttl == 0);
        let space_effect =
            if clears { replication::SpaceEffect::Frees } else { replication::SpaceEffect::Needs };
        let operation = Operation::LeaseCheckpoint;
        let request = LeaseCheckpointRequest { checkpoints }.encode_to_vec();
        let propose = |id: u64, waiter| {
            self.writes.proposer.propose_in_term(
                Proposal::wrap(id, operation, &request),
                waiter,
                space_effect,
                term,
            )
        };
        self.wait_for_proposal(operation.kind(), propose).await
    }
}

//! Leases in a cluster: only the leader counts their time, and followers pass questions on to it.
//!
//! A leader answers only after a quorum has confirmed it since the question came. So each successor begins to count
//! after the question, and gives a renewed lease at least what its client was promised; and a leader that was paused
//! renews nothing that a successor has revoked.

use api::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use api::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use front::grpc::Status;
use peers::{Answer, Request};
use prost::Message;
use tokio::time::{sleep, timeout};

use super::Member;
use super::peering::RETRY_INTERVAL;
use crate::kv::{Operation, Proposal};
use crate::lease::Renewal;

/// By this header a follower offers to wait for a revocation itself. etcd's would ask again and again.
pub(crate) const WAITS_HEADER: &str = "x-graven-waits";

/// How such a follower is told [`RenewResult::Expiring`], with status 503.
pub(crate) const EXPIRING: &str = "lease is being revoked";

/// What a lease has before it after a renewal.
pub(crate) enum RenewResult {
    /// 0 if there is no such lease.
    Seconds(i64),
    /// Its time is up, which its client may hear only when its keys are gone.
    Expiring,
}

/// What is known of a lease; `None` if there is no such lease.
type TimeToLive = Result<Option<LeaseTimeToLiveResponse>, Status>;

fn post(path: &'static str, request: &impl Message) -> Request {
    Request::post(path).header("Content-Type", "application/protobuf").body(request.encode_to_vec())
}

impl Member {
    /// Renews a lease if that needs no waiting: its time to live, or 0 if there is no such lease.
    pub(crate) fn try_renew(&self, id: i64) -> Option<i64> {
        self.can_read_locally().then(|| self.acknowledge(self.lessor.renew(id)))?
    }

    fn acknowledge(&self, renewal: Renewal) -> Option<i64> {
        match renewal {
            Renewal::Renewed(ttl) => {
                self.metrics.debugging_lease_renewed_total.inc();
                Some(ttl)
            }
            Renewal::Unknown => Some(0),
            Renewal::Checkpointed { .. } | Renewal::Expiring | Renewal::NotPrimary => None,
        }
    }

    /// As `try_renew`, by whoever leads.
    pub(crate) async fn renew(&self, id: i64) -> Result<i64, Status> {
        let read = |response: Answer| match response.status {
            200 => {
                let renewed = LeaseKeepAliveResponse::decode(response.body).ok()?;
                (renewed.id == id).then_some(Ok(RenewResult::Seconds(renewed.ttl)))
            }
            404 => Some(Ok(RenewResult::Seconds(0))),
            503 if response.body.trim_ascii() == EXPIRING.as_bytes() => Some(Ok(RenewResult::Expiring)),
            _ => None,
        };
        let here = || async { self.renew_as_leader(id).await.map(Ok) };
        // As often as it takes: an expired lease may have to queue for its revocation.
        loop {
            let term = self.status.term();
            match self
                .run_on_leader(
                    here,
                    || post("/leases", &LeaseKeepAliveRequest { id }).header(WAITS_HEADER, "true"),
                    read,
                )
                .await?
            {
                RenewResult::Seconds(ttl) => return Ok(ttl),
                RenewResult::Expiring => {
                    _ = timeout(self.limits.request_timeout, self.wait_for_revocation(id, term)).await
                }
            }
        }
    }

    /// Waits until the lease is gone or the term is over, without asking the leader: when thousands of leases expire together,
    /// their renewals would take the few connections to it from those of the living.
    pub(crate) async fn wait_for_revocation(&self, id: i64, term: u64) {
        sleep(RETRY_INTERVAL).await;
        while self.lessor.remaining(id).is_some() && self.status.term() == term {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// `None`: this member does not lead, or can't answer for it now.
    pub(crate) async fn renew_as_leader(&self, id: i64) -> Option<RenewResult> {
        // At once, so that it does not expire while the quorum is asked. A longer life breaks no promise.
        if self.lessor.renew(id) == Renewal::NotPrimary {
            return None;
        }
        self.catch_up().await.ok()?;
        loop {
            match self.lessor.renew(id) {
                Renewal::Expiring => return Some(RenewResult::Expiring),
                Renewal::Checkpointed { term } => {
                    self.checkpoint(vec![LeaseCheckpoint { id, remaining_ttl: 0 }], term).await.ok()?
                }
                renewal => return self.acknowledge(renewal).map(RenewResult::Seconds),
            }
        }
    }

    /// What whoever leads knows of a lease.
    pub(crate) async fn time_to_live(&self, request: LeaseTimeToLiveRequest) -> TimeToLive {
        let read = |response: Answer| match response.status {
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

    /// `None`: this member does not lead.
    pub(crate) async fn time_to_live_as_leader(&self, request: LeaseTimeToLiveRequest) -> Option<TimeToLive> {
        let term = self.catch_up().await.ok().and(self.lessor.term())?;
        let found = self.local_time_to_live(request);
        (self.lessor.term() == Some(term)).then_some(found)
    }

    /// As this member counts.
    pub(crate) fn local_time_to_live(&self, request: LeaseTimeToLiveRequest) -> TimeToLive {
        let (id, view) = (request.id, self.reader.view());
        let Some(left) = self.lessor.remaining(id) else { return Ok(None) };
        let keys = if request.keys { view.lease_keys(id) } else { Ok(Vec::new()) };
        let keys = keys.map_err(|error| self.status_of(error.into()))?;
        // Whoever answers the client fills it in; etcd's followers need it to be there.
        let header = Some(Default::default());
        Ok(Some(LeaseTimeToLiveResponse { header, id, ttl: left.seconds, granted_ttl: left.ttl, keys }))
    }

    pub(crate) async fn checkpoint(
        &self,
        checkpoints: Vec<LeaseCheckpoint>,
        term: u64,
    ) -> Result<(), Status> {
        // Only clearing may use what a full disk has in reserve.
        let clears = checkpoints.iter().all(|checkpoint| checkpoint.remaining_ttl == 0);
        let space_effect =
            if clears { replication::SpaceEffect::Frees } else { replication::SpaceEffect::Needs };
        let (operation, request) =
            (Operation::LeaseCheckpoint, LeaseCheckpointRequest { checkpoints }.encode_to_vec());
        let propose = |id: u64, waiter| {
            self.proposer.propose_in_term(Proposal::wrap(id, operation, &request), waiter, space_effect, term)
        };
        self.wait_for_proposal(operation.kind(), propose).await
    }
}

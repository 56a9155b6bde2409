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
use super::peering::RETRY;
use super::versions::Census;
use crate::kv::{Operation, Proposal};
use crate::lease::{Checkpoints, Renewal, round_interval};

/// Most checkpoints in one entry, as in etcd.
const MOST_CHECKPOINTS: usize = 1000;

/// More than one of them takes there.
const CHECKPOINT_BYTES: usize = 32;

/// By this header a follower offers to wait for a revocation itself. etcd's would ask again and again.
pub(crate) const WAITS_HEADER: &str = "x-graven-waits";

/// How such a follower is told [`Life::Expiring`], with status 503.
pub(crate) const EXPIRING: &str = "lease is being revoked";

/// What a lease has before it after a renewal.
pub(crate) enum Life {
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
    pub(crate) fn renew_now(&self, id: i64) -> Option<i64> {
        self.decides_alone().then(|| self.acknowledge(self.lessor.renew(id)))?
    }

    fn acknowledge(&self, renewal: Renewal) -> Option<i64> {
        match renewal {
            Renewal::Renewed(ttl) => {
                self.metrics.debugging_lease_renewed_total.inc();
                Some(ttl)
            }
            Renewal::Unknown => Some(0),
            Renewal::Checkpointed { .. } | Renewal::Expiring | Renewal::NotCounting => None,
        }
    }

    /// As `renew_now`, by whoever leads.
    pub(crate) async fn renew(&self, id: i64) -> Result<i64, Status> {
        let read = |answer: Answer| match answer.status {
            200 => {
                let renewed = LeaseKeepAliveResponse::decode(answer.body).ok()?;
                (renewed.id == id).then_some(Ok(Life::Seconds(renewed.ttl)))
            }
            404 => Some(Ok(Life::Seconds(0))),
            503 if answer.body.trim_ascii() == EXPIRING.as_bytes() => Some(Ok(Life::Expiring)),
            _ => None,
        };
        let here = || async { self.renew_here(id).await.map(Ok) };
        // As often as it takes: an expired lease may have to queue for its revocation.
        loop {
            let term = self.status.term();
            match self
                .at_leader(
                    here,
                    || post("/leases", &LeaseKeepAliveRequest { id }).header(WAITS_HEADER, "true"),
                    read,
                )
                .await?
            {
                Life::Seconds(ttl) => return Ok(ttl),
                Life::Expiring => _ = timeout(self.limits.request_timeout, self.revocation(id, term)).await,
            }
        }
    }

    /// Waits until the lease is gone or the term is over, without asking the leader: when thousands of leases expire together,
    /// their renewals would take the few connections to it from those of the living.
    pub(crate) async fn revocation(&self, id: i64, term: u64) {
        sleep(RETRY).await;
        while self.lessor.remaining(id).is_some() && self.status.term() == term {
            sleep(RETRY).await;
        }
    }

    /// `None`: this member does not lead, or can't answer for it now.
    pub(crate) async fn renew_here(&self, id: i64) -> Option<Life> {
        // At once, so that it does not expire while the quorum is asked. A longer life breaks no promise.
        if self.lessor.renew(id) == Renewal::NotCounting {
            return None;
        }
        self.catch_up().await.ok()?;
        loop {
            match self.lessor.renew(id) {
                Renewal::Expiring => return Some(Life::Expiring),
                Renewal::Checkpointed { term } => {
                    self.checkpoint(vec![LeaseCheckpoint { id, remaining_ttl: 0 }], term).await.ok()?
                }
                renewal => return self.acknowledge(renewal).map(Life::Seconds),
            }
        }
    }

    /// What whoever leads knows of a lease.
    pub(crate) async fn time_to_live(&self, request: LeaseTimeToLiveRequest) -> TimeToLive {
        let read = |answer: Answer| match answer.status {
            200 => {
                let found = LeaseInternalResponse::decode(answer.body).ok()?.lease_time_to_live_response?;
                (found.id == request.id).then_some(Ok(Some(found)))
            }
            404 => Some(Ok(None)),
            _ => None,
        };
        let forwarded =
            || post("/leases/internal", &LeaseInternalRequest { lease_time_to_live_request: Some(request) });
        self.at_leader(|| self.time_to_live_here(request), forwarded, read).await
    }

    /// `None`: this member does not lead.
    pub(crate) async fn time_to_live_here(&self, request: LeaseTimeToLiveRequest) -> Option<TimeToLive> {
        let term = self.catch_up().await.ok().and(self.lessor.term())?;
        let found = self.time_to_live_now(request);
        (self.lessor.term() == Some(term)).then_some(found)
    }

    /// As this member counts.
    pub(crate) fn time_to_live_now(&self, request: LeaseTimeToLiveRequest) -> TimeToLive {
        let (id, view) = (request.id, self.reader.view());
        let Some(left) = self.lessor.remaining(id) else { return Ok(None) };
        let keys = if request.keys { view.lease_keys(id) } else { Ok(Vec::new()) };
        let keys = keys.map_err(|error| self.status_of(error.into()))?;
        // Whoever answers the client fills it in; etcd's followers need it to be there.
        let header = Some(Default::default());
        Ok(Some(LeaseTimeToLiveResponse { header, id, ttl: left.seconds, granted_ttl: left.ttl, keys }))
    }

    /// While it leads, records what is left of leases.
    pub(super) async fn checkpoint_leases(&self, census: &Census) {
        let at_once = (self.limits.max_request_bytes / CHECKPOINT_BYTES).clamp(1, MOST_CHECKPOINTS);
        let (mut last, mut before) = (self.lessor.now(), None);
        loop {
            self.next_round(round_interval(0)).await;
            let (Some(term), Some(wanted)) = (self.lessor.term(), self.checkpoints_wanted(census)) else {
                continue;
            };
            let now = self.lessor.now();
            if before == Some(wanted) && now < last + round_interval(self.lessor.count()) {
                continue;
            }
            (last, before) = (now, Some(wanted));
            for ids in self.lessor.outdated(wanted).chunks(at_once) {
                // Renewals clear checkpoints on this thread, so theirs come behind these in the log.
                let outcome = self.checkpoint(self.lessor.begin_checkpoints(ids, wanted), term).await;
                self.lessor.end_checkpoints(ids);
                if let Err(status) = outcome {
                    tracing::debug!(error = %status.message, "failed to checkpoint leases");
                    break;
                }
            }
        }
    }

    /// `None` while it is not known what a peer is. One that has never started may turn out to be etcd's.
    fn checkpoints_wanted(&self, census: &Census) -> Option<Checkpoints> {
        if self.members.options().lease_checkpoint_gate {
            return Some(Checkpoints::Kept);
        }
        let mut wanted = Some(Checkpoints::Kept);
        for peer in self.members.get().others(self.member_id) {
            match census.is_graven(peer.id) {
                Some(true) => {}
                None if !peer.name.is_empty() => wanted = None,
                Some(false) | None => return Some(Checkpoints::Cleared),
            }
        }
        wanted
    }

    async fn checkpoint(&self, checkpoints: Vec<LeaseCheckpoint>, term: u64) -> Result<(), Status> {
        // Only clearing may use what a full disk has in reserve.
        let clears = checkpoints.iter().all(|checkpoint| checkpoint.remaining_ttl == 0);
        let room = if clears { replication::Room::Frees } else { replication::Room::Needs };
        let (operation, request) =
            (Operation::LeaseCheckpoint, LeaseCheckpointRequest { checkpoints }.encode_to_vec());
        let propose = |id: u64, waiter| {
            self.proposer.propose_in_term(Proposal::wrap(id, operation, &request), waiter, room, term)
        };
        self.verdict_on(operation.kind(), propose).await
    }
}

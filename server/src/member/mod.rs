//! What every service of a member shares.

mod compaction;
mod corruption;
mod duties;
mod errands;
mod events;
mod forwarding;
#[cfg(test)]
mod installing;
mod later;
mod leadership;
mod leases;
mod log_disk;
mod membership;
mod peering;
mod quota;
mod reads;
mod scrape;
mod snapshots;
mod versions;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb::ResponseHeader;
use bytes::Buf;
use front::grpc::{self, Call, Outcome, Patience, Status};
use front::loops::{Completions, LoopInbox};
use replication::{Proposer, Reads, Room};
use spans::Span;

use crate::alarm::Alarms;
use crate::apply::{FailStop, Ticket, Waiter, damaged, refusal};
use crate::auth::{Caller, Rights};
use crate::cluster::Members;
use crate::compaction::Ended;
use crate::kv::{Failure, Hashes, Operation, Proposal, Quota, RequestIds, StoreSizes};
use crate::lease::Lessor;
use crate::metrics::Metrics;
use crate::upkeep::{Defragments, Demand, Gauge};
use crate::watch::Hub;

pub(crate) use corruption::AtRevision;
pub use corruption::Unfit;
pub use errands::Errands;
pub use events::HubSink;
pub(crate) use later::Later;
use leadership::Outages;
pub(crate) use leases::{EXPIRING, Life, WAITS_HEADER};
pub use log_disk::LogDisk;
pub(crate) use membership::PROMOTION_REFUSALS;
pub use peering::Peering;
pub(crate) use reads::{Asker, Parked, read_refusal};
pub use snapshots::Snapshots;
pub(crate) use versions::GRAVEN_HEADER;

/// A proposal is refused while more entries than this are agreed and not yet applied.
const MOST_UNAPPLIED_ENTRIES: u64 = 5000;

/// Bounds on what clients may ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// `--max-request-bytes`, of the encoded proposal.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// How long a proposal or a read may take: 5 s and two election timeouts.
    pub request_timeout: Duration,
    /// Shortest time to live that is granted, in seconds: one and a half election timeouts, rounded up.
    pub min_lease_ttl: i64,
}

impl RequestLimits {
    /// etcd's values for an election timeout.
    pub fn new(max_request_bytes: usize, max_txn_ops: usize, election_timeout: Duration) -> RequestLimits {
        let half_more = election_timeout + election_timeout / 2;
        let whole = half_more.as_secs() + u64::from(half_more.subsec_nanos() > 0);
        RequestLimits {
            max_request_bytes,
            max_txn_ops,
            request_timeout: Duration::from_secs(5) + 2 * election_timeout,
            min_lease_ttl: whole.cast_signed(),
        }
    }
}

/// What a member's services work with.
pub struct Member {
    /// The cluster's id.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
    /// Bounds on requests.
    pub limits: RequestLimits,
    /// Who may do what.
    pub rights: Arc<Rights>,
    /// Numbers for proposals and leases.
    pub ids: RequestIds,
    /// Published views.
    pub reader: engine::Reader,
    /// The way into the log.
    pub proposer: Proposer<Waiter>,
    /// Linearizable reads.
    pub reads: Reads,
    /// The driver's state.
    pub status: replication::Status,
    /// Leases.
    pub lessor: Arc<Lessor>,
    /// The membership.
    pub members: Members,
    /// Its peers, and its tasks.
    pub peering: Peering,
    /// Alarms that stand.
    pub alarms: Alarms,
    /// Hashes made at compactions.
    pub hashes: Arc<Hashes>,
    /// How its own compactions ended.
    pub compactions: Arc<Ended>,
    /// How large the store is.
    pub sizes: Arc<StoreSizes>,
    /// Whether the log's disk answers.
    pub log_disk: LogDisk,
    /// How much it may store.
    pub quota: Arc<Quota>,
    /// How full memory is.
    pub memory: Arc<Gauge>,
    /// The way to have the engine's file defragmented.
    pub defragments: Arc<Defragments>,
    /// Snapshots on their way to clients.
    pub snapshots: Snapshots,
    /// Where everything is counted.
    pub metrics: Arc<Metrics>,
    /// Watchers.
    pub hub: Arc<Hub>,
    /// The way back to a call.
    pub completions: Completions,
    /// The way to a loop.
    pub inbox: LoopInbox,
    /// What to do when storage is damaged.
    pub fail_stop: FailStop,
}

impl Member {
    /// A header at a revision.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: self.status.term(),
        }
    }

    /// A header at the newest revision.
    pub(crate) fn header_now(&self) -> ResponseHeader {
        self.header(self.reader.view().revision())
    }

    /// What a caller is told. Damaged storage ends the member.
    pub(crate) fn status_of(&self, failure: Failure) -> Status {
        match failure {
            Failure::Refused(status) => status,
            Failure::Damaged(error) => {
                (self.fail_stop)(&error);
                damaged(&error)
            }
        }
    }

    /// What a caller is told who waits for the log or for other members.
    pub(crate) fn patience(&self) -> Patience {
        Patience { limit: self.limits.request_timeout, late: grpc::TIMEOUT }
    }

    /// Whoever waits for a request that begins here.
    fn waiter(&self, ticket: Ticket, operation: Operation) -> Waiter {
        Waiter { ticket, kind: operation.kind(), since: self.lessor.now() }
    }

    /// Sends a request through the log.
    pub(crate) fn propose(
        &self,
        call: Call<'_>,
        caller: &Caller,
        operation: Operation,
        request: &[u8],
    ) -> Outcome {
        self.propose_with(call, caller, operation, request, operation.room())
    }

    /// As `propose`, where the operation alone doesn't say what room it needs.
    pub(crate) fn propose_with(
        &self,
        call: Call<'_>,
        caller: &Caller,
        operation: Operation,
        request: &[u8],
        room: Room,
    ) -> Outcome {
        let waiter = Waiter { ticket: Ticket::Call(call.id), kind: operation.kind(), since: call.now };
        // What frees space is followed by upkeep, which is the driver's.
        let alone = call.alone && room == Room::Needs;
        match self.submit(
            waiter,
            alone,
            caller,
            Wish { operation, request, room, span: call.metadata.span() },
        ) {
            Ok(()) => Outcome::Pending(self.patience()),
            Err(status) => status.into(),
        }
    }

    /// Sends the request of a call that has waited for something else before. Whatever becomes of it reaches the caller.
    pub(crate) fn propose_late(&self, waiter: Waiter, caller: &Caller, operation: Operation, request: &[u8]) {
        let wish = Wish { operation, request, room: operation.room(), span: None };
        if let (Err(status), Some(id)) = (self.submit(waiter, false, caller, wish), waiter.ticket.caller()) {
            self.completions.complete(id, Err(status));
        }
    }

    /// On the loop of whoever waits.
    fn submit(&self, waiter: Waiter, alone: bool, caller: &Caller, wish: Wish<'_>) -> Result<(), Status> {
        let Wish { operation, request, room, span } = wish;
        if is_too_far_behind(self.status.commit().saturating_sub(self.status.applied()), operation) {
            return Err(grpc::REQUEST_TOO_MANY_REQUESTS);
        }
        // What was applied waits in memory to be written to the engine's file. etcd says the same when its members apply
        // slower than they agree, and clients know to slow down.
        if self.memory.refuses(demand(room)) {
            self.metrics.refused_for_memory_total.inc();
            return Err(grpc::REQUEST_TOO_MANY_REQUESTS);
        }
        // etcd counts those that end here as well, and one that is too large as no failure.
        let id = waiter.ticket.caller().unwrap_or_default();
        let ended = |success| {
            let cells = self.metrics.of_loop(id.loop_id());
            cells.request(waiter.kind, success, waiter.since.elapsed(), 1);
        };
        let proposal = Proposal::wrap(caller.header(self.ids.next()), operation, request);
        if proposal.remaining() > self.limits.max_request_bytes {
            ended(true);
            return Err(grpc::REQUEST_TOO_LARGE);
        }
        if let Some(work) = span.and_then(Span::work) {
            work.event("Send raft proposal", Instant::now());
            self.metrics.traced.add(id, work.clone());
        }
        let proposed = match alone {
            true => self.proposer.propose_alone(proposal, waiter, room),
            false => self.proposer.propose(proposal, waiter, room),
        };
        proposed.map_err(|rejected| {
            self.metrics.traced.take(id);
            ended(false);
            refusal(rejected.why)
        })
    }
}

/// What is to go through the log.
#[derive(Clone, Copy)]
struct Wish<'r> {
    operation: Operation,
    request: &'r [u8],
    room: Room,
    /// Of the call, if its trace is followed.
    span: Option<&'r Span>,
}

/// What needs room in the log takes memory too.
fn demand(room: Room) -> Demand {
    match room {
        Room::Needs => Demand::Takes,
        Room::Frees => Demand::Frees,
    }
}

/// Revocations are let in for twice as long, as with etcd's gate `PriorityRequest`: they release locks.
fn is_too_far_behind(unapplied: u64, operation: Operation) -> bool {
    unapplied > MOST_UNAPPLIED_ENTRIES * if operation == Operation::LeaseRevoke { 2 } else { 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_falls_behind_refuses_revocations_last() {
        let first_refusal =
            |operation| (0..20_000).find(|unapplied| is_too_far_behind(*unapplied, operation));
        assert_eq!([Operation::Put, Operation::LeaseRevoke].map(first_refusal), [Some(5001), Some(10_001)]);
    }
}

//! Lease expiry: the leader finds expired leases and proposes their revocation.
//!
//! A lease expires when its TTL has passed on the leader's clock since the last renewal (`state::lease`). A new
//! leader restarts the TTL, or continues from a lease checkpoint. The keys are deleted when the revocation is applied,
//! which `etcd_debugging_server_lease_expired_total` counts.

use std::time::{Duration, Instant};

use api::etcdserverpb::LeaseRevokeRequest;
use prost::Message;
use state::kv::{Operation, Proposal};
use state::lease::{ExpiredLease, RevocationPacer};

use crate::Member;
use crate::apply::{InternalProposal, Ticket, rejection};

const SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// The interval between two groups of revocations while more leases wait.
const PACE_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct LeaseExpiry {
    next_scan: Instant,
    pacer: RevocationPacer,
    has_backlog: bool,
}

impl LeaseExpiry {
    pub(super) fn new(now: Instant) -> LeaseExpiry {
        LeaseExpiry { next_scan: now, pacer: RevocationPacer::default(), has_backlog: false }
    }

    /// Proposes the revocations that are due, and returns the time until the next step. Each scan also removes expired
    /// tokens.
    pub(super) fn step(&mut self, member: &Member, now: Instant) -> Duration {
        if now >= self.next_scan {
            self.next_scan = now + SCAN_INTERVAL;
            // Unrelated to leases: the authorizer's tokens and login failures expire on the same timer.
            member.authorizer().remove_expired();
            self.has_backlog = true;
        }
        self.has_backlog = self.has_backlog && revoke_expired(member, &mut self.pacer);
        if self.has_backlog { PACE_INTERVAL } else { self.next_scan.saturating_duration_since(now) }
    }
}

/// Proposes as many revocations as the pace allows. Returns whether more leases may be waiting.
fn revoke_expired(member: &Member, pacer: &mut RevocationPacer) -> bool {
    // The pacer uses the raft driver's clock. The lessor has a separate clock, for TTLs.
    let now = member.now();
    while pacer.admits(now, member.lessor().revocations_in_flight()) {
        let Some(expired) = member.lessor().next_expired() else {
            pacer.idle();
            return false;
        };
        // The number of keys only sets the pace. A read error is ignored: apply reads the same pages and handles it.
        let keys = member.reader().view().contents().count_lease_keys(expired.id).unwrap_or(0);
        pacer.proposed(now, keys as usize);
        revoke(member, expired);
    }
    true
}

/// Proposes an ordinary revocation, but only in the term that detected the expiry: the next leader extends every lease.
fn revoke(member: &Member, expired: ExpiredLease) {
    let operation = Operation::LeaseRevoke;
    let request = LeaseRevokeRequest { id: expired.id }.encode_to_vec();
    let caller = member.authorizer().internal_caller();
    let proposal = Proposal::wrap(caller.header(member.writes.ids().next()), operation, &request);
    // No client waits for this proposal. With this ticket, the state machine reports the result to the lessor.
    let waiter = member.waiter(Ticket::Internal(InternalProposal::ExpireLease), operation);
    let space_effect = operation.space_effect();
    if let Err(rejected) =
        member.writes.proposer().propose_in_term(proposal, waiter, space_effect, expired.term)
    {
        member.lessor().revocation_ended(Err(rejection(rejected.why).message.into()));
    }
}

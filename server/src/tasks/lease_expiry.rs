//! Lease expiry: the leader finds expired leases and proposes their revocation.
//!
//! A lease expires when its TTL has passed on the leader's clock since the last renewal (`lease/deadlines.rs`). A new
//! leader restarts the TTL, or continues from a lease checkpoint. The keys are deleted when the revocation is applied,
//! which `etcd_debugging_server_lease_expired_total` counts.

use std::time::{Duration, Instant};

use api::etcdserverpb::LeaseRevokeRequest;
use prost::Message;

use super::auto_compaction::AutoCompactor;
use crate::apply::{InternalProposal, Ticket, rejection};
use crate::kv::{Operation, Proposal};
use crate::lease::{ExpiredLease, RevocationPacer};
use crate::member::Member;

const SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// The interval between two groups of revocations while more leases wait.
const PACE_INTERVAL: Duration = Duration::from_millis(1);

pub(super) fn run(member: &Member, mut compactions: AutoCompactor) {
    let (mut next_scan, mut limit) = (member.lessor.now(), Duration::ZERO);
    let (mut pacer, mut has_backlog) = (RevocationPacer::default(), false);
    while member.lessor.wait(limit) {
        let now = member.lessor.now();
        if now >= next_scan {
            next_scan = now + SCAN_INTERVAL;
            member.rights.sweep();
            has_backlog = true;
        }
        has_backlog = has_backlog && revoke_expired(member, &mut pacer);
        if member.quota.take_exceeded() {
            member.raise_no_space();
        }
        let next_compaction_check = compactions.tick(member, now);
        let next_revocation =
            if has_backlog { PACE_INTERVAL } else { next_scan.saturating_duration_since(now) };
        limit = next_revocation.min(next_compaction_check);
    }
}

/// Proposes as many revocations as the pace allows. Returns whether more leases may be waiting.
fn revoke_expired(member: &Member, pacer: &mut RevocationPacer) -> bool {
    // The pace shares the driver's real time, whatever the lessor's clock says.
    let now = Instant::now();
    while pacer.admits(now, member.lessor.revocations_in_flight()) {
        let Some(expired) = member.lessor.next_expired() else {
            pacer.idle();
            return false;
        };
        // Apply reads the same pages, and handles an error.
        let keys = member.reader.view().lease_keys(expired.id).map_or(0, |keys| keys.len());
        pacer.proposed(now, keys);
        revoke(member, expired);
    }
    true
}

/// Proposes an ordinary revocation, but only in the term that detected the expiry: the next leader extends every lease.
fn revoke(member: &Member, expired: ExpiredLease) {
    let operation = Operation::LeaseRevoke;
    let request = LeaseRevokeRequest { id: expired.id }.encode_to_vec();
    let own = member.rights.own();
    let proposal = Proposal::wrap(own.header(member.ids.next()), operation, &request);
    let (ticket, space_effect) =
        (member.waiter(Ticket::Errand(InternalProposal::ExpireLease), operation), operation.space_effect());
    if let Err(rejected) = member.proposer.propose_in_term(proposal, ticket, space_effect, expired.term) {
        member.lessor.revocation_ended(Err(rejection(rejected.why)));
    }
}

//! Lease expiry: the leader finds expired leases and proposes their revocation.
//!
//! A lease expires when its TTL has passed on the leader's clock since the last renewal (`lease/deadlines.rs`). A new
//! leader restarts the TTL, or continues from a lease checkpoint. The keys are deleted when the revocation is applied,
//! which `etcd_debugging_server_lease_expired_total` counts.

use std::time::Duration;

use api::etcdserverpb::LeaseRevokeRequest;
use prost::Message;

use super::auto_compaction::AutoCompactor;
use crate::apply::{InternalProposal, Ticket};
use crate::kv::{Operation, Proposal};
use crate::lease::ExpiredLease;
use crate::member::Member;

const SCAN_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn run(member: &Member, mut compactions: AutoCompactor) {
    let mut next_scan = member.lessor.now();
    let mut limit = Duration::ZERO;
    while let Some(mut expired) = member.lessor.wait(limit) {
        let now = member.lessor.now();
        if now >= next_scan {
            next_scan = now + SCAN_INTERVAL;
            member.rights.sweep();
            expired.extend(member.lessor.scan());
        }
        expired.into_iter().for_each(|lease| revoke(member, lease));
        if member.quota.take_exceeded() {
            member.raise_no_space();
        }
        let next_compaction_check = compactions.tick(member, now);
        limit = next_scan.saturating_duration_since(now).min(next_compaction_check);
    }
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
        tracing::debug!(lease = expired.id, why = %rejected.why, "revocation of an expired lease refused");
        member.lessor.revocation_ended();
    }
}

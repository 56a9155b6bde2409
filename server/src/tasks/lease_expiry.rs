//! What a member owes the cluster unasked: it says when it is full, and while it leads has expired leases revoked and
//! history compacted. What has to wait for peers is in `cluster_thread`.

use std::time::Duration;

use api::etcdserverpb::LeaseRevokeRequest;
use prost::Message;

use super::auto_compaction::AutoCompactor;
use crate::apply::{InternalProposal, Ticket};
use crate::kv::{Operation, Proposal};
use crate::lease::ExpiredLease;
use crate::member::Member;

/// How often leases are looked at.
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

/// As a client would, but only while this member still leads in the same term: whoever leads after it gives every
/// lease time again.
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

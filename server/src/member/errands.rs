//! What a member owes the cluster unasked: it tells its name and client URLs, settles the cluster version, says when it is
//! full, and while it leads has expired leases revoked and history compacted.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use api::etcdserverpb::LeaseRevokeRequest;
use api::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use prost::Message;

use super::Member;
use super::compaction::AutoCompactions;
use crate::apply::{Errand, Ticket};
use crate::config::AutoCompaction;
use crate::kv::{Operation, Proposal};
use crate::lease::{ExpiredLease, Lessor};

/// How often leases are looked at and the member's own entries are checked.
const ERRANDS: Duration = Duration::from_millis(500);

/// The same while the cluster doesn't know this member yet.
const STARTING: Duration = Duration::from_millis(2);

/// How long a member waits before it proposes something of its own again.
const ERRAND_RETRY: Duration = Duration::from_secs(5);

/// The running errands; they end when this is dropped.
pub struct Errands {
    lessor: Arc<Lessor>,
    thread: Option<JoinHandle<()>>,
}

impl Errands {
    /// Starts the thread that does them.
    pub fn start(
        member: Arc<Member>,
        attributes: Attributes,
        kept: AutoCompaction,
    ) -> std::io::Result<Errands> {
        let lessor = Arc::clone(&member.lessor);
        let compactions = AutoCompactions::new(&member, kept, lessor.now());
        let thread = thread::Builder::new().name("graven-errands".into()).spawn(move || {
            ErrandLoop { member, attributes, compactions, announced: None, versioned: None }.run();
        })?;
        Ok(Errands { lessor, thread: Some(thread) })
    }
}

impl Drop for Errands {
    fn drop(&mut self) {
        self.lessor.close();
        if let Some(thread) = self.thread.take() {
            // A panic there has been reported by the thread itself.
            let _ = thread.join();
        }
    }
}

struct ErrandLoop {
    member: Arc<Member>,
    attributes: Attributes,
    compactions: AutoCompactions,
    announced: Option<Instant>,
    versioned: Option<Instant>,
}

impl ErrandLoop {
    fn run(mut self) {
        let mut scan_at = self.member.lessor.now();
        let mut limit = Duration::ZERO;
        while let Some(mut expired) = self.member.lessor.wait(limit) {
            let now = self.member.lessor.now();
            if now >= scan_at {
                scan_at = now + ERRANDS;
                self.member.rights.sweep();
                expired.extend(self.member.lessor.scan());
            }
            expired.into_iter().for_each(|lease| self.revoke(lease));
            if self.member.quota.take_exceeded() {
                self.member.raise_no_space();
            }
            let settled = self.introduce(now);
            let nothing_to_compact = self.compactions.turn(&self.member, now);
            limit = scan_at.saturating_duration_since(now).min(nothing_to_compact);
            if !settled {
                // Nobody is let in before the member has introduced itself.
                limit = limit.min(STARTING);
            }
        }
    }

    /// Proposes what the cluster doesn't know of this member yet. True when it knows everything.
    fn introduce(&mut self, now: Instant) -> bool {
        let may = |last: Option<Instant>| last.is_none_or(|last| now >= last + ERRAND_RETRY);
        let membership = self.member.members.get();
        let known = membership.member(self.member.member_id).is_some_and(|member| {
            member.name == self.attributes.name && member.client_urls == self.attributes.client_urls
        });
        let versioned = membership.cluster_version.is_some();
        if self.member.status.leader() == 0 {
            return known && versioned;
        }
        if !known && may(self.announced) {
            self.announced = Some(now);
            let request = ClusterMemberAttrSetRequest {
                member_id: self.member.member_id,
                member_attributes: Some(self.attributes.clone()),
            };
            self.propose(Operation::ClusterMemberAttrSet, &request.encode_to_vec(), Errand::Awaited(0));
        }
        if !versioned && self.member.status.is_leader() && may(self.versioned) {
            self.versioned = Some(now);
            let request = ClusterVersionSetRequest { ver: "3.7.0".to_owned() };
            self.propose(Operation::ClusterVersionSet, &request.encode_to_vec(), Errand::Awaited(0));
        }
        known && versioned
    }

    /// As a client would, but only while this member still leads in the same term: whoever leads after it gives every
    /// lease time again.
    fn revoke(&self, expired: ExpiredLease) {
        let operation = Operation::LeaseRevoke;
        let request = LeaseRevokeRequest { id: expired.id }.encode_to_vec();
        let own = self.member.rights.own();
        let proposal = Proposal::wrap(own.header(self.member.ids.next()), operation, &request);
        let (ticket, room) =
            (self.member.waiter(Ticket::Errand(Errand::ExpireLease), operation), operation.room());
        if let Err(rejected) = self.member.proposer.propose_in_term(proposal, ticket, room, expired.term) {
            tracing::debug!(lease = expired.id, why = %rejected.why, "revocation of an expired lease refused");
            self.member.lessor.revocation_ended();
        }
    }

    fn propose(&self, operation: Operation, request: &[u8], errand: Errand) {
        let proposal = Proposal::wrap(self.member.ids.next(), operation, request);
        let ticket = self.member.waiter(Ticket::Errand(errand), operation);
        if let Err(rejected) = self.member.proposer.propose(proposal, ticket, operation.room()) {
            tracing::debug!(?errand, why = %rejected.why, "errand refused");
        }
    }
}

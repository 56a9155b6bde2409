//! What a member owes the cluster unasked: it says when it is full, and while it leads has expired leases revoked and
//! history compacted. What has to wait for peers is in `duties`.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use api::etcdserverpb::LeaseRevokeRequest;
use api::membershippb::Attributes;
use prost::Message;

use super::Member;
use super::compaction::AutoCompactions;
use super::duties::Duties;
use crate::apply::{Errand, Ticket};
use crate::config::AutoCompaction;
use crate::kv::{Operation, Proposal};
use crate::lease::{ExpiredLease, Lessor};

/// How often leases are looked at.
const ERRANDS: Duration = Duration::from_millis(500);

/// The running errands; they end when this is dropped.
pub struct Errands {
    lessor: Arc<Lessor>,
    thread: Option<JoinHandle<()>>,
    _duties: Duties,
}

impl Errands {
    /// Starts the threads that do them.
    pub fn start(
        member: Arc<Member>,
        attributes: Attributes,
        kept: AutoCompaction,
    ) -> std::io::Result<Errands> {
        let lessor = Arc::clone(&member.lessor);
        let compactions = AutoCompactions::new(&member, kept, lessor.now());
        let duties = Duties::start(Arc::clone(&member), attributes)?;
        let thread = thread::Builder::new().name("graven-errands".into()).spawn(move || {
            ErrandLoop { member, compactions }.run();
        })?;
        Ok(Errands { lessor, thread: Some(thread), _duties: duties })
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
    compactions: AutoCompactions,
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
            let nothing_to_compact = self.compactions.turn(&self.member, now);
            limit = scan_at.saturating_duration_since(now).min(nothing_to_compact);
        }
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
}

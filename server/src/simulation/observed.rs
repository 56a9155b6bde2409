//! Wraps the state machine, and records its inputs and published states.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::RangeRequest;
use bytes::Bytes;
use engine::{SystemBucket, View};
use net::front::grpc::CallId;
use replication::witness::is_witness;
use replication::{
    Apply, ConcurrentWork, Detached, Inspect, Leadership, Maintain, Maintenance, Membership,
    MembershipChange, Position, Prepared, Progress, RejectReason, Snapshot, Snapshots, SpaceEffect,
};
use state::apply::Received;
use state::auth::Access;
use state::cluster;

use super::disk_faults::Disk;
use super::process::Port;
use super::request::{GUEST, KEYS, Key, header};
use super::task_checks::{TaskRequest, proposer_of};
use crate::apply::{Applier, Waiter};
use crate::auth::Authorizer;

/// A member with a flipped bit is hashed at only one in this many entries. A hash reads everything, so it would always
/// find the corruption before apply, maintenance or a snapshot could meet it.
const HASH_EVERY: u64 = 32;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Applied {
    Nothing,
    Request(u64),
    /// A proposal of a member's own task, with its id.
    Task(u64, TaskRequest),
    Members(Membership),
}

#[derive(Debug)]
pub(super) enum Seen {
    Leads(u64),
    Applied(Position, Applied),
    /// A proposal whose id a member made: for an RPC, or for one of its tasks. The oracle knows which.
    MemberProposal {
        at: Position,
        id: u64,
        entry: Bytes,
        has_caller: bool,
    },
    Installed,
    State {
        index: u64,
        revision: i64,
        digest: u64,
        readable: Vec<Key>,
    },
    Rejected(CallId, RejectReason),
}

pub(super) struct Observed {
    pub(super) machine: Applier,
    pub(super) seen: Vec<Seen>,
    /// Acts as if scrubbing had found corruption in the log.
    pub(super) reports_log_corruption: bool,
    /// The index of the state that it was started with, or that a snapshot brought. The log need not have it.
    pub(super) given_index: u64,
    authorizer: Arc<Authorizer>,
    port: Port,
    disk: Disk,
    /// An entry applied during its log write counts only once it is published.
    unpublished: Vec<Seen>,
}

impl Observed {
    pub(super) fn new(machine: Applier, authorizer: Arc<Authorizer>, port: Port, disk: Disk) -> Observed {
        let (seen, unpublished) = (Vec::new(), Vec::new());
        let mut observed = Observed {
            given_index: machine.last_applied().index,
            machine,
            seen,
            reports_log_corruption: false,
            authorizer,
            port,
            disk,
            unpublished,
        };
        observed.show();
        observed
    }

    pub(super) fn view(&self) -> View {
        self.machine.store().reader().view()
    }

    fn published(&mut self, progress: Progress) {
        if self.port.has_stopped() {
            return;
        }
        assert_eq!(self.view().applied().index, progress.applied, "the state shown has another index");
        if !self.unpublished.is_empty() {
            self.seen.append(&mut self.unpublished);
            self.show();
        }
    }

    fn show(&mut self) {
        let view = self.view();
        let (index, revision) = (view.applied().index, view.revision());
        let has_flipped_bit = self.disk.faults().flipped.is_some();
        if index == 0 || (has_flipped_bit && index % HASH_EVERY > 0) {
            return;
        }
        match self.digest(&view) {
            Ok(digest) => {
                self.seen.push(Seen::State { index, revision, digest, readable: self.readable(&view) })
            }
            Err(error) => assert!(has_flipped_bit, "no hash of the state: {error}"),
        }
    }

    fn digest(&self, view: &View) -> Result<u64, engine::Error> {
        let (policy, mut hasher) = (self.authorizer.policy(), DefaultHasher::new());
        (view.hash_kv(0)?.hash, view.compact_revision(), policy.enabled, policy.revision).hash(&mut hasher);
        cluster::conf_state(view.contents())?.hash(&mut hasher);
        for bucket in [
            SystemBucket::Lease,
            SystemBucket::Members,
            SystemBucket::MembersRemoved,
            SystemBucket::AuthUsers,
            SystemBucket::AuthRoles,
            SystemBucket::Alarm,
        ] {
            view.system_range(bucket)?.hash(&mut hasher);
        }
        Ok(hasher.finish())
    }

    fn readable(&self, view: &View) -> Vec<Key> {
        let may_read = |key: &Key| {
            let range = RangeRequest { key: vec![*key].into(), ..RangeRequest::default() };
            state::auth::authorize(
                &self.authorizer.policy(),
                header(0, GUEST),
                Access::Range(&range),
                view.contents(),
            )
            .is_ok()
        };
        KEYS.filter(may_read).collect()
    }

    /// Checks that the members listed to clients are raft's voters and learners, without the witness.
    fn check_members(&self) {
        if self.disk.faults().flipped.is_some() {
            return;
        }
        let listed = cluster::Membership::load(self.machine.store().contents()).unwrap().members;
        let ids = |learns| {
            listed.iter().filter(|member| member.is_learner == learns).map(|member| member.id).collect()
        };
        let mut counted = Membership::decode(&self.stored_conf_state()).unwrap();
        let witness: Vec<u64> = counted.voters.extract_if(.., |id| is_witness(*id)).collect();
        let stored = cluster::Witness::load(self.machine.store().contents()).unwrap();
        assert_eq!(Vec::from_iter(stored.map(|it| it.id)), witness, "two witnesses");
        assert_eq!(Membership { voters: ids(false), learners: ids(true) }, counted, "two memberships");
    }
}

impl Apply for Observed {
    type Ticket = Waiter;

    fn last_applied(&self) -> Position {
        self.machine.last_applied()
    }

    fn stored_conf_state(&self) -> Vec<u8> {
        self.machine.stored_conf_state()
    }

    fn apply_proposal(&mut self, at: Position, proposal: Bytes, waiter: Option<Waiter>) {
        let id = self.request_id(&proposal).unwrap();
        if proposer_of(id).is_some() {
            let has_caller = waiter.is_some_and(|waiter| waiter.ticket.caller().is_some());
            self.unpublished.push(Seen::MemberProposal { at, id, entry: proposal.clone(), has_caller });
        } else {
            let is_own =
                |waiter: Waiter| waiter.ticket.caller() == Some(net::front::testing::call(id as u32));
            assert!(waiter.is_none_or(is_own), "a caller got the response of another entry");
            self.unpublished.push(Seen::Applied(at, Applied::Request(id)));
        }
        self.machine.apply_proposal(at, proposal, waiter);
    }

    fn apply_conf_change(
        &mut self,
        at: Position,
        change: MembershipChange,
        conf_state: Vec<u8>,
        waiter: Option<Waiter>,
    ) {
        self.unpublished.push(Seen::Applied(at, Applied::Members(Membership::decode(&conf_state).unwrap())));
        self.machine.apply_conf_change(at, change, conf_state, waiter);
        self.check_members();
    }

    fn apply_empty(&mut self, at: Position) {
        self.unpublished.push(Seen::Applied(at, Applied::Nothing));
        self.machine.apply_empty(at);
    }

    fn reject(&mut self, waiter: Waiter, why: RejectReason) {
        self.seen.extend(waiter.ticket.caller().map(|call| Seen::Rejected(call, why)));
        self.machine.reject(waiter, why);
    }

    fn caller_id(&self, waiter: &Waiter) -> Option<u128> {
        self.machine.caller_id(waiter)
    }

    fn detach(&self) -> Option<Box<dyn Detached<Waiter>>> {
        self.machine.detach()
    }

    fn leadership_changed(&mut self, leadership: Leadership) {
        if leadership.is_leader {
            self.unpublished.push(Seen::Leads(leadership.term));
        }
        self.machine.leadership_changed(leadership);
    }

    fn publish_batch(&mut self, progress: Progress) {
        self.machine.publish_batch(progress);
        self.published(progress);
    }

    fn concurrent_work(&self) -> Option<Arc<dyn ConcurrentWork>> {
        self.machine.concurrent_work()
    }

    fn offer_prepared(&mut self, prepared: Prepared) {
        self.machine.offer_prepared(prepared);
    }

    fn publish_unfinished(&mut self, progress: Progress) {
        self.machine.publish_unfinished(progress);
        self.published(progress);
    }

    fn finish_batch(&mut self) {
        self.machine.finish_batch();
    }
}

impl Inspect for Observed {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        self.machine.request_id(proposal)
    }

    fn space_effect(&self, proposal: &[u8]) -> SpaceEffect {
        self.machine.space_effect(proposal)
    }

    fn can_apply_early(&self, proposal: &Bytes) -> bool {
        self.machine.can_apply_early(proposal)
    }

    fn changes_permissions(&self, proposal: &[u8]) -> bool {
        self.machine.changes_permissions(proposal)
    }

    fn is_valid_conf_change(&self, change: &MembershipChange) -> bool {
        self.machine.is_valid_conf_change(change)
    }
}

impl Snapshots for Observed {
    type View = View;
    type Received = Received;

    fn take_snapshot(&self) -> Snapshot<View> {
        self.machine.take_snapshot()
    }

    fn install_snapshot(&mut self, snapshot: Snapshot<Received>) {
        self.given_index = snapshot.at.index;
        self.machine.install_snapshot(snapshot);
        self.check_members();
        self.seen.push(Seen::Installed);
        self.show();
    }
}

impl Maintain for Observed {
    fn run_maintenance(&mut self) -> Maintenance {
        let maintenance = self.machine.run_maintenance();
        if !self.reports_log_corruption {
            return maintenance;
        }
        let release_before = Some(self.machine.store().durable_applied().index + 1);
        Maintenance { log_damaged: true, release_before, ..maintenance }
    }

    fn maintenance_delay(&self) -> Duration {
        if self.reports_log_corruption { Duration::ZERO } else { self.machine.maintenance_delay() }
    }

    fn is_memory_full(&self) -> bool {
        self.machine.is_memory_full()
    }

    fn is_memory_exhausted(&self) -> bool {
        self.machine.is_memory_exhausted()
    }

    fn memory_left_on_full_disk(&self) -> Option<u64> {
        self.machine.memory_left_on_full_disk()
    }

    fn log_durable(&mut self, index: u64) {
        self.machine.log_durable(index);
    }

    fn log_restarted(&mut self) {
        self.reports_log_corruption = false;
    }

    fn take_log_erasure_request(&mut self) -> bool {
        self.machine.take_log_erasure_request()
    }

    fn log_erased(&mut self, result: Result<(), String>) {
        self.machine.log_erased(result);
    }

    fn storage_failed(&mut self, error: &replication::Error) {
        self.machine.storage_failed(error);
    }
}

//! The server's state machine, with a record of what it is told and what it shows.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use api::etcdserverpb::RangeRequest;
use bytes::Bytes;
use engine::{SystemBucket, View};
use replication::{
    Leadership, Maintenance, Membership, MembershipChange, Position, Progress, Refused, Room, Snapshot,
    StateMachine,
};

use super::disk::Disk;
use super::process::Port;
use super::request::{GUEST, KEYS, Key, header};
use crate::apply::{Machine, Received, Waiter};
use crate::auth::{self, Access, Authorizer};
use crate::cluster;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Applied {
    Nothing,
    Request(u64),
    /// After a change.
    Members(Membership),
}

#[derive(Debug)]
pub(super) enum Seen {
    Leads(u64),
    Applied(Position, Applied),
    Installed,
    State { index: u64, revision: i64, digest: u64, readable: Vec<Key> },
    Refused(u64, Refused),
}

pub(super) struct Observed {
    pub(super) machine: Machine,
    pub(super) seen: Vec<Seen>,
    /// As if scrubbing had found damage.
    pub(super) reports_log_corruption: bool,
    rights: Arc<Authorizer>,
    port: Port,
    disk: Disk,
    leads: bool,
    /// What is applied during its write counts only once it is shown.
    unpublished: Vec<Seen>,
}

impl Observed {
    pub(super) fn new(machine: Machine, rights: Arc<Authorizer>, port: Port, disk: Disk) -> Observed {
        let (seen, unpublished) = (Vec::new(), Vec::new());
        let mut observed = Observed {
            machine,
            seen,
            reports_log_corruption: false,
            rights,
            port,
            disk,
            leads: false,
            unpublished,
        };
        observed.show();
        observed
    }

    pub(super) fn view(&self) -> View {
        self.machine.store().reader().view()
    }

    fn show(&mut self) {
        let (view, policy, mut hasher) = (self.view(), self.rights.policy(), DefaultHasher::new());
        let (index, revision) = (view.applied().index, view.revision());
        (view.hash_kv(0).unwrap().hash, view.compact_revision(), policy.enabled, policy.revision)
            .hash(&mut hasher);
        self.conf_state().hash(&mut hasher);
        for bucket in [
            SystemBucket::Lease,
            SystemBucket::Members,
            SystemBucket::MembersRemoved,
            SystemBucket::AuthUsers,
            SystemBucket::AuthRoles,
            SystemBucket::Alarm,
        ] {
            view.system_range(bucket).unwrap().hash(&mut hasher);
        }
        if index > 0 {
            self.seen.push(Seen::State {
                index,
                revision,
                digest: hasher.finish(),
                readable: self.readable(&view),
            });
        }
    }

    /// The keys that the gate would let the guest read.
    fn readable(&self, view: &View) -> Vec<Key> {
        let may_read = |key: &Key| {
            let range = RangeRequest { key: vec![*key].into(), ..RangeRequest::default() };
            auth::authorize(&self.rights.policy(), header(0, GUEST), Access::Range(&range), view.contents())
                .is_ok()
        };
        KEYS.filter(may_read).collect()
    }

    /// The members that clients are told of are those that raft counts.
    fn check_members(&self) {
        let listed = cluster::Membership::load(self.machine.store().contents()).unwrap().members;
        let ids = |learns| {
            listed.iter().filter(|member| member.is_learner == learns).map(|member| member.id).collect()
        };
        let counted = Membership::decode(&self.conf_state()).unwrap();
        assert_eq!(Membership { voters: ids(false), learners: ids(true) }, counted, "two memberships");
    }
}

impl StateMachine for Observed {
    /// With the id of the request; none for a change of the membership.
    type Ticket = Option<(u64, Waiter)>;
    type View = View;
    type Received = Received;

    fn applied(&self) -> Position {
        self.machine.applied()
    }

    fn conf_state(&self) -> Vec<u8> {
        self.machine.conf_state()
    }

    fn identify(&self, proposal: &[u8]) -> Option<u64> {
        self.machine.identify(proposal)
    }

    fn room(&self, proposal: &[u8]) -> Room {
        self.machine.room(proposal)
    }

    fn may_go_ahead(&self, proposal: &Bytes) -> bool {
        self.machine.may_go_ahead(proposal)
    }

    fn apply(&mut self, at: Position, proposal: Bytes, ticket: Option<Self::Ticket>) {
        let id = self.identify(&proposal).unwrap();
        let (caller, waiter) = ticket.flatten().unzip();
        assert_eq!(caller.unwrap_or(id), id, "a caller is told of another's entry");
        self.unpublished.push(Seen::Applied(at, Applied::Request(id)));
        self.machine.apply(at, proposal, waiter);
    }

    fn admits(&self, change: &MembershipChange) -> bool {
        self.machine.admits(change)
    }

    fn apply_membership(
        &mut self,
        at: Position,
        change: MembershipChange,
        conf_state: Vec<u8>,
        _: Option<Self::Ticket>,
    ) {
        self.unpublished.push(Seen::Applied(at, Applied::Members(Membership::decode(&conf_state).unwrap())));
        self.machine.apply_membership(at, change, conf_state, None);
        self.check_members();
    }

    fn applied_empty(&mut self, at: Position) {
        self.unpublished.push(Seen::Applied(at, Applied::Nothing));
        self.machine.applied_empty(at);
    }

    fn refused(&mut self, ticket: Self::Ticket, why: Refused) {
        if let Some((id, waiter)) = ticket {
            self.seen.push(Seen::Refused(id, why));
            self.machine.refused(waiter, why);
        }
    }

    fn leadership(&mut self, leadership: Leadership) {
        self.leads = leadership.is_leader;
        if leadership.is_leader {
            self.unpublished.push(Seen::Leads(leadership.term));
        }
        self.machine.leadership(leadership);
    }

    fn end_batch(&mut self, progress: Progress) {
        self.machine.end_batch(progress);
        if self.port.has_stopped() {
            return;
        }
        assert_eq!(self.view().applied().index, progress.applied, "the state shown has another index");
        if self.leads && self.disk.medium().is_writing {
            let voters = Membership::decode(&self.conf_state()).unwrap().voters;
            assert!(voters.len() > 1, "a sole voter answers while its log is being written");
        }
        if !self.unpublished.is_empty() {
            self.seen.append(&mut self.unpublished);
            self.show();
        }
    }

    fn save(&self) -> Snapshot<View> {
        self.machine.save()
    }

    fn install(&mut self, snapshot: Snapshot<Received>) {
        self.machine.install(snapshot);
        self.check_members();
        self.seen.push(Seen::Installed);
        self.show();
    }

    fn maintain(&mut self) -> Maintenance {
        let maintenance = self.machine.maintain();
        if !self.reports_log_corruption {
            return maintenance;
        }
        let release_before = Some(self.machine.store().durable_applied().index + 1);
        Maintenance { log_damaged: true, release_before, ..maintenance }
    }

    fn is_full(&self) -> bool {
        self.machine.is_full()
    }

    fn log_renewed(&mut self) {
        self.reports_log_corruption = false;
    }

    fn failed(&mut self, error: &replication::Error) {
        self.machine.failed(error);
    }
}

//! A write that is canceled while it waits is never applied.
//!
//! The generator holds each kind of write at each place where it can wait, ends its call, releases the place, and
//! writes the same key again. Each case also runs with a client that stays, whose write must be applied. That shows
//! that the write has only waited. `tests/system/cluster/canceled_writes.rs` has the routes from a socket.
//!
//! The default size runs a sample for each place, and the full size runs all cases.

use std::sync::{Arc, RwLock, mpsc};
use std::time::Duration;

use api::authpb::UserAddOptions;
use api::etcdserverpb::request_op::Request::{RequestPut, RequestRange};
use api::etcdserverpb::*;
use api::graven::MemberRecord;
use api::v3electionpb::{CampaignRequest, LeaderKey, ProclaimRequest, ResignRequest};
use api::v3lockpb::{LockRequest, UnlockRequest};
use base::mutants::CancellationFault;
use bytes::Bytes;
use engine::MemoryPressure::{Normal, Overfull};
use harness::test_support::wait_until;
use net::front;
use net::front::grpc::{self, CallId, Metadata, Method, Reservation};
use prost::Message;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use server_base::admin_api::gravenpb::AddWitnessRequest;

use super::Result;
use crate::Member;
use crate::limits::MAX_HASHES;
use crate::simulation::plan::{Kind, Millis, TICK};
use crate::simulation::process::MAX_PENDING;
use crate::simulation::scenario::{Scenario, cluster, cluster_with};
use crate::simulation::scenario_clients::{get_request, put_request};
use crate::simulation::scenario_witness::URL;

/// How long a write waits at most before its call ends. Then the place stays closed for two more ticks.
const WAIT: Millis = 3 * TICK;
const HOLD: Millis = WAIT + 2 * TICK;
/// The values below it are never compressed, and make a large response.
const LARGE_PREFIX: &str = "/registry/secrets/";
const BUDGET_BYTES: usize = 2 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Write {
    Put,
    Delete,
    Txn,
    LargeTxn,
    Compact,
    Grant,
    Revoke,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Resign,
    AddRole,
    AddUser,
    ChangePassword,
    UpdateMember,
}

const WRITES: [Write; 16] = {
    use Write::*;
    [
        Put,
        Delete,
        Txn,
        LargeTxn,
        Compact,
        Grant,
        Revoke,
        Lock,
        Unlock,
        Campaign,
        Proclaim,
        Resign,
        AddRole,
        AddUser,
        ChangePassword,
        UpdateMember,
    ]
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// The member catches up with a token from its future, or before a membership change.
    CatchUp,
    PasswordQueue,
    /// The memory for its response.
    Budget,
    /// Its catch-up or its hash is done, and its event loop is busy.
    Continuation,
    Batch,
    /// Its batch has more writes than raft's queue takes.
    FullQueue,
    /// The memory for changes.
    Room,
    /// In raft's queue, until the follower has a leader again.
    Forwarding,
}

const PLACES: [Place; 8] = {
    use Place::*;
    [CatchUp, PasswordQueue, Budget, Continuation, Batch, FullQueue, Room, Forwarding]
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Sole,
    Leader,
    Follower,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Stays,
    Leaves,
    Deadline,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    role: Role,
    place: Place,
    write: Write,
    ending: Ending,
}

impl Case {
    fn has_hash(self) -> bool {
        matches!(self.write, Write::AddUser | Write::ChangePassword)
    }

    fn needs_token(self) -> bool {
        let is_task = self.write == Write::UpdateMember;
        self.place == Place::CatchUp && !is_task || self.place == Place::Continuation && !self.has_hash()
    }

    /// Whether the write can wait at that place.
    fn is_possible(self) -> bool {
        // Its deadline would be no different from a client that leaves.
        if self.needs_token() && self.ending == Ending::Deadline {
            return false;
        }
        match (self.place, self.write) {
            (Place::Budget, write) => write == Write::LargeTxn,
            (_, Write::LargeTxn) => false,
            (Place::CatchUp | Place::Forwarding, _) => self.role == Role::Follower,
            (_, Write::UpdateMember) => false,
            (Place::PasswordQueue, _) => self.has_hash(),
            (Place::Continuation, _) => self.has_hash() || self.role != Role::Sole,
            (Place::Batch | Place::FullQueue | Place::Room, _) => true,
        }
    }
}

/// What a write may change.
#[derive(Debug, PartialEq)]
struct State {
    revision: i64,
    compact_revision: i64,
    auth_revision: u64,
    leases: usize,
    members: Vec<MemberRecord>,
}

impl State {
    fn of(member: &Member) -> State {
        let view = member.reader().view();
        State {
            revision: view.revision(),
            compact_revision: view.compact_revision(),
            auth_revision: member.authorizer().policy().revision,
            leases: member.handles.lessor.list().len(),
            members: member.members().get().members.clone(),
        }
    }
}

/// Keeps a place closed until it is dropped.
#[derive(Default)]
struct Held {
    password_thread: Option<mpsc::Sender<()>>,
    memory: Option<Reservation>,
}

fn block_password_thread(member: &Member) -> mpsc::Sender<()> {
    let (sender, released) = mpsc::channel();
    assert!(member.authorizer().passwords.threads.run(|| false, move || _ = released.recv()));
    sender
}

/// The member has one thread for passwords, which simulated time does not wait for.
fn finish_hashes(member: &Member) {
    let (sender, finished) = mpsc::channel();
    assert!(member.authorizer().passwords.threads.run(|| false, move || _ = sender.send(())));
    finished.recv().unwrap();
}

/// One case. Its lease, key, user and role belong to no other case.
struct Trial<'c> {
    cluster: &'c mut Scenario,
    case: Case,
    leader: u64,
    id: u64,
    member: Arc<Member>,
    lease: i64,
    name: String,
    /// The key that a lock of that name and lease has.
    key: String,
}

impl Trial<'_> {
    fn new(cluster: &mut Scenario, case: Case, number: i64) -> Trial<'_> {
        let leader = cluster.leader();
        let id = if case.role == Role::Follower { cluster.leader_first::<3>()[1] } else { leader };
        let member = Arc::clone(&cluster.world.process(id).member);
        let lease = 2 * number;
        let name = format!("name{number}");
        let key = format!("{name}/{lease:x}");
        Trial { cluster, case, leader, id, member, lease, name, key }
    }

    /// Creates what the write needs, and returns its request.
    fn prepare(&mut self) -> Result<(Method, Vec<u8>)> {
        let (id, lease, name) = (self.id, self.lease, self.name.clone());
        let key = Bytes::from(self.key.clone());
        self.cluster.call(id, LeaseGrantRequest { id: lease, ttl: 100_000 })?;
        let creates_key = matches!(self.case.write, Write::Lock | Write::Campaign);
        let rev = self.cluster.put(id, if creates_key { &name } else { &self.key }, "before")?;

        let put = put_request(&self.key, "canceled");
        let leader = Some(LeaderKey { name: name.clone().into(), key: key.clone(), rev, lease });
        let txn = |steps: Vec<_>| {
            let success = steps.into_iter().map(|step| RequestOp { request: Some(step) }).collect();
            (Method::Txn, TxnRequest { success, ..Default::default() }.encode_to_vec())
        };
        let password = "long password".to_owned();
        Ok(match self.case.write {
            Write::Put => (Method::Put, put.encode_to_vec()),
            Write::Delete => {
                (Method::DeleteRange, DeleteRangeRequest { key, ..Default::default() }.encode_to_vec())
            }
            Write::Txn => txn(vec![RequestPut(put)]),
            Write::LargeTxn => {
                let range = RangeRequest { range_end: "0".into(), ..get_request(LARGE_PREFIX) };
                txn(vec![RequestPut(put), RequestRange(range)])
            }
            Write::Compact => {
                (Method::Compact, CompactionRequest { revision: rev, physical: false }.encode_to_vec())
            }
            Write::Grant => {
                (Method::LeaseGrant, LeaseGrantRequest { id: lease + 1, ttl: 100_000 }.encode_to_vec())
            }
            Write::Revoke => (Method::LeaseRevoke, LeaseRevokeRequest { id: lease }.encode_to_vec()),
            Write::Lock => (Method::Lock, LockRequest { name: name.into(), lease }.encode_to_vec()),
            Write::Unlock => (Method::Unlock, UnlockRequest { key }.encode_to_vec()),
            Write::Campaign => {
                let request = CampaignRequest { name: name.into(), lease, value: put.value };
                (Method::Campaign, request.encode_to_vec())
            }
            Write::Proclaim => {
                (Method::Proclaim, ProclaimRequest { leader, value: put.value }.encode_to_vec())
            }
            Write::Resign => (Method::Resign, ResignRequest { leader }.encode_to_vec()),
            Write::AddRole => (Method::RoleAdd, AuthRoleAddRequest { name }.encode_to_vec()),
            Write::AddUser => {
                (Method::UserAdd, AuthUserAddRequest { name, password, ..Default::default() }.encode_to_vec())
            }
            Write::ChangePassword => {
                let options = Some(UserAddOptions { no_password: true });
                self.cluster
                    .call(id, AuthUserAddRequest { name: name.clone(), options, ..Default::default() })?;
                let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
                (Method::UserChangePassword, request.encode_to_vec())
            }
            Write::UpdateMember => {
                let peer_urls = vec![format!("http://{name}:2380")];
                (Method::MemberUpdate, MemberUpdateRequest { id, peer_urls }.encode_to_vec())
            }
        })
    }

    fn close_place(&mut self) -> Held {
        let (cluster, id) = (&mut *self.cluster, self.id);
        let mut held = Held::default();
        match self.case.place {
            Place::CatchUp => cluster.freeze(self.leader),
            Place::PasswordQueue => held.password_thread = Some(block_password_thread(&self.member)),
            Place::Budget => {
                self.member.handles.budget.set_limit(BUDGET_BYTES);
                held.memory = Some(self.member.handles.budget.charge(BUDGET_BYTES));
            }
            Place::Continuation => cluster.world.rpcs.holds_posts = true,
            Place::Batch => cluster.world.rpcs.keeps_batches_open = true,
            Place::FullQueue => {
                cluster.world.rpcs.keeps_batches_open = true;
                for _ in 0..MAX_PENDING {
                    _ = cluster.send(id, DeleteRangeRequest { key: "missing".into(), ..Default::default() });
                }
            }
            Place::Room => {
                // Maintenance would set the true level again.
                cluster.world.begin_fault(id, Kind::StuckApply, cluster.world.now + HOLD);
                self.member.handles.memory.set(Overfull, false);
            }
            Place::Forwarding => {
                cluster.partition(&[id]);
                cluster.run_until("no leader", |cluster| cluster.status(id).leader() == 0);
            }
        }
        held
    }

    fn open_place(&mut self, held: Held) {
        drop((held.password_thread, held.memory));
        let (cluster, id) = (&mut *self.cluster, self.id);
        cluster.world.rpcs.holds_posts = false;
        cluster.world.rpcs.keeps_batches_open = false;
        match self.case.place {
            Place::CatchUp => cluster.resume(self.leader),
            Place::Room => self.member.handles.memory.set(Normal, false),
            Place::Forwarding => {
                cluster.heal();
                cluster.run_until("a leader", |cluster| cluster.status(id).leader() != 0);
            }
            _ => {}
        }
    }

    fn send(&mut self, method: Method, request: Vec<u8>, wait: Millis) -> CallId {
        let metadata = if self.case.needs_token() {
            Metadata::with_token("future.999999".parse().unwrap())
        } else if self.case.ending == Ending::Deadline {
            Metadata::with_deadline(self.member.now() + Duration::from_millis(wait))
        } else {
            Metadata::default()
        };
        let call = self.cluster.world.send_rpc(self.id, method, metadata, request.into());
        if self.case.place == Place::Budget {
            wait_until("the write waits for memory", || self.member.handles.budget.waiting() == 1);
        } else if self.case.has_hash() && self.case.place != Place::PasswordQueue {
            finish_hashes(&self.member);
            self.cluster.world.run_event_loop(self.id);
        }
        call
    }

    fn wait_for_result(&mut self, call: CallId) -> Result {
        if self.case.place == Place::Budget {
            wait_until("the read thread has reserved the memory", || {
                self.cluster.world.run_event_loop(self.id);
                self.member.handles.budget.held_since(call).is_some()
            });
        }
        let (member, has_hash) = (&self.member, self.case.has_hash());
        self.cluster.run_until("a response", |cluster| {
            if has_hash {
                finish_hashes(member);
            }
            cluster.world.rpcs.result(call).is_some()
        });
        self.cluster.world.rpcs.result(call).unwrap().as_ref().map(drop).map_err(Clone::clone)
    }

    /// Returns whether the write was applied.
    fn run(mut self) -> Result<bool> {
        let (method, request) = self.prepare()?;
        self.cluster.run_for(TICK);
        let before = State::of(&self.member);

        let held = self.close_place();
        let wait = self.cluster.world.rng.random_range(TICK..=WAIT);
        let call = self.send(method, request, wait);
        self.cluster.run_for(wait);
        match (self.cluster.world.rpcs.result(call), self.case.ending) {
            (None, Ending::Stays) => {}
            (None, _) => self.cluster.world.abandon_rpc(call),
            // A write stops waiting for room before its deadline.
            (Some(Err(status)), Ending::Deadline)
                if status.message == grpc::REQUEST_TOO_MANY_REQUESTS.message => {}
            (Some(result), _) => panic!("{:?} does not wait: {result:?}", self.case),
        }
        if self.case.place == Place::Budget && self.case.ending != Ending::Stays {
            wait_until("the write stops waiting for memory", || self.member.handles.budget.waiting() == 0);
        }
        self.cluster.run_for(HOLD - wait);
        self.open_place(held);

        if self.case.ending == Ending::Stays {
            self.wait_for_result(call)?;
        } else if self.case.has_hash() {
            finish_hashes(&self.member);
        }
        self.cluster.put(self.id, &self.key, "later")?;
        self.cluster.run_for(2 * TICK);
        // The member runs what is still posted to it only while it has a call.
        let value = self.cluster.get(self.id, &self.key)?;
        let expected = State { revision: before.revision + 1, ..before };
        Ok(State::of(&self.member) != expected || value.as_deref() != Some("later"))
    }
}

/// Runs `count` random cases of one role and place, and always those in which a client leaves a password's hash.
/// Returns the first whose canceled write was applied.
fn find_applied_write(role: Role, place: Place, count: i64) -> Option<Case> {
    let endings = [Ending::Stays, Ending::Leaves, Ending::Deadline];
    let cases =
        WRITES.into_iter().flat_map(|write| endings.map(|ending| Case { role, place, write, ending }));
    let mut cases: Vec<Case> = cases.filter(|case| case.is_possible()).collect();
    if cases.is_empty() {
        return None;
    }
    let cluster = &mut cluster(if role == Role::Sole { 1 } else { 3 });
    if place == Place::Budget {
        for key in 0..40 {
            cluster.put(1, &format!("{LARGE_PREFIX}{key}"), &"v".repeat(3000)).unwrap();
        }
    }
    cases.shuffle(&mut cluster.world.rng);
    for (number, case) in (1..).zip(cases) {
        if number > count && !(case.has_hash() && case.ending == Ending::Leaves) {
            continue;
        }
        let result = Trial::new(cluster, case, number).run();
        let is_applied = result.unwrap_or_else(|status| panic!("{case:?} fails: {status}"));
        if case.ending == Ending::Stays {
            assert!(is_applied, "{case:?} has no effect that this test sees");
        } else if is_applied {
            return Some(case);
        }
    }
    None
}

fn check_all_places(role: Role) {
    for place in PLACES {
        let applied = find_applied_write(role, place, harness::test_size::sized(9, i64::MAX));
        assert!(applied.is_none(), "a canceled write is applied: {applied:?}");
    }
}

#[test]
fn the_only_member_applies_no_canceled_write() {
    check_all_places(Role::Sole);
}

#[test]
fn a_leader_applies_no_canceled_write() {
    check_all_places(Role::Leader);
}

#[test]
fn a_follower_forwards_no_canceled_write() {
    check_all_places(Role::Follower);
}

#[test]
fn planted_faults_of_cancellation_are_found() {
    for (fault, role, place) in [
        (CancellationFault::ResumesCall, Role::Leader, Place::Continuation),
        (CancellationFault::KeepsTask, Role::Follower, Place::CatchUp),
        (CancellationFault::KeepsWaitingWrite, Role::Sole, Place::Room),
        (CancellationFault::KeepsQueuedProposal, Role::Follower, Place::Forwarding),
        (CancellationFault::PrecedesBatch, Role::Leader, Place::Batch),
        (CancellationFault::KeepsStep, Role::Sole, Place::Room),
    ] {
        fault.plant();
        let applied = find_applied_write(role, place, i64::MAX);
        CancellationFault::clear();
        assert!(applied.is_some(), "{fault:?} is not found");
    }
}

#[test]
fn a_canceled_hash_leaves_the_queue() {
    let cluster = &mut cluster(1);
    let member = Arc::clone(&cluster.world.process(1).member);
    let jobs = &member.reads.hash_jobs;
    let gate = Arc::new(RwLock::new(()));
    let _closed = gate.write().unwrap();
    // These belong to the same connection as the hashes, so they start first.
    for number in 0..MAX_HASHES as u32 {
        let gate = Arc::clone(&gate);
        jobs.run(Some(front::testing::call(number)), move || drop(gate.read()));
    }
    let calls = [Method::Hash, Method::HashKv]
        .map(|method| cluster.world.send_rpc(1, method, Metadata::default(), Bytes::new()));
    for call in calls {
        assert!(jobs.contains(call));
        cluster.world.abandon_rpc(call);
        assert!(!jobs.contains(call));
    }
}

#[test]
fn a_password_is_compared_only_if_a_login_still_waits_for_it() {
    let cluster = &mut cluster(1);
    cluster.enable_auth(1);
    let member = Arc::clone(&cluster.world.process(1).member);
    let blocked = block_password_thread(&member);
    let [alone, first, joined] = ["alone", "shared", "shared"].map(|password| {
        let request = AuthenticateRequest { name: "root".into(), password: password.into() };
        cluster.world.send_rpc(1, Method::Authenticate, Metadata::default(), request.encode_to_vec().into())
    });
    cluster.world.abandon_rpc(alone);
    cluster.world.abandon_rpc(first);
    drop(blocked);
    finish_hashes(&member);
    cluster.run_until("a response", |cluster| cluster.world.rpcs.result(joined).is_some());
    assert_eq!(cluster.world.rpcs.result(joined).unwrap().as_ref().err(), Some(&grpc::AUTH_FAILED));
    assert_eq!(member.authorizer().passwords.compared(), 1);
}

/// Calls one of Graven's own methods at member 1.
fn send(cluster: &mut Scenario, path: &'static str, request: Vec<u8>) -> CallId {
    let metadata = Metadata::default().with_extension(path);
    cluster.world.send_rpc(1, Method::EXTENSION, metadata, request.into())
}

#[test]
fn a_canceled_change_of_the_witness_is_not_proposed_and_can_be_repeated() -> Result {
    let cluster = &mut cluster_with(2, |settings| settings.has_witness = true);
    let add = send(cluster, "/gravenpb.Witness/Add", AddWitnessRequest { url: URL.into() }.encode_to_vec());
    cluster.run_until("a record", |cluster| cluster.world.witness.objects.contains_key(URL));
    cluster.world.abandon_rpc(add);
    cluster.run_until_idle();
    assert_eq!(cluster.world.witness_id(), None);
    cluster.add_witness(1)?;

    let remove = send(cluster, "/gravenpb.Witness/Remove", Vec::new());
    cluster.world.abandon_rpc(remove);
    cluster.run_until_idle();
    assert!(cluster.world.witness_id().is_some());
    cluster.remove_witness(1).map(drop)
}

/// Cancels a change of the witness at the leader, member 1, while nothing commits. It is in raft's queue if an earlier
/// change precedes it, and otherwise in the log.
fn cancel_uncommitted(cluster: &mut Scenario, earlier_changes: usize, path: &'static str, request: Vec<u8>) {
    cluster.run_until_idle();
    cluster.world.begin_fault(2, Kind::StalledDisk, cluster.world.now + 2 * HOLD);
    for _ in 0..earlier_changes {
        let peer_urls = cluster.world.process(1).member.members().get().member(1).unwrap().peer_urls.clone();
        _ = cluster.send(1, MemberUpdateRequest { id: 1, peer_urls });
    }
    let pending = |cluster: &mut Scenario| cluster.status(1).proposals_pending() as usize;
    cluster.run_until("the earlier changes", |cluster| pending(cluster) == earlier_changes);
    let call = send(cluster, path, request);
    cluster.run_until("the change of the witness", |cluster| pending(cluster) > earlier_changes);
    cluster.run_for(TICK);
    cluster.world.abandon_rpc(call);
    cluster.run_for(2 * HOLD);
    cluster.run_until_idle();
}

#[test]
fn a_change_of_the_witness_can_be_canceled_until_it_is_in_the_log() {
    let cluster = &mut cluster_with(2, |settings| settings.has_witness = true);
    cluster.move_leader(1);
    let addition = AddWitnessRequest { url: URL.into() }.encode_to_vec();
    cancel_uncommitted(cluster, 1, "/gravenpb.Witness/Add", addition.clone());
    assert_eq!(cluster.world.witness_id(), None);
    cancel_uncommitted(cluster, 0, "/gravenpb.Witness/Add", addition);
    cluster.run_until("a read of the record", |cluster| cluster.witness_view(1).record.is_some());

    cancel_uncommitted(cluster, 1, "/gravenpb.Witness/Remove", Vec::new());
    assert!(cluster.world.witness_id().is_some());
    cancel_uncommitted(cluster, 0, "/gravenpb.Witness/Remove", Vec::new());
    assert_eq!(cluster.world.witness_id(), None);
}

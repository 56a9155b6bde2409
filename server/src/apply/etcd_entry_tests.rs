//! Entries that etcd members commit, and entries that are applied with other flags than they were proposed with.

use std::time::Duration;

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::*;
use api::graven::MemberRecord;
use api::{Rejection, leasepb};
use bytes::Bytes;
use engine::SystemBucket;
use net::front::grpc::Status;
use prost::Message;
use replication::{Apply, Inspect, MembershipChange, MembershipKind};
use state::cluster::{EtcdRelease, LearnerLimits, encode_member, learner_context};
use state::kv::{Operation, Proposal};
use state::lease::Grant;
use state::testing::{delimited, nest};

use super::Ticket;
use super::test_fixture::Fixture;
use super::tests::{put, read};

fn apply_raw(fixture: &mut Fixture, operation: Operation, body: &[u8]) -> Result<Bytes, Status> {
    let call = fixture.call();
    fixture.apply(operation, body, Some(Ticket::Call(call)));
    fixture.end_batch().pop().expect("a response").1
}

fn value(fixture: &Fixture, key: &'static str) -> Option<Bytes> {
    read(fixture, &RangeRequest { key: key.into(), ..RangeRequest::default() }).kvs.pop().map(|kv| kv.value)
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Fields that some release of etcd keeps in an entry as unknown, and prost rejects.
fn ignored_fields() -> Vec<Vec<u8>> {
    vec![
        // Fields 1 and 2 with other wire types.
        b"\x0d\x01\x02\x03\x04\x11\x01\x02\x03\x04\x05\x06\x07\x08".to_vec(),
        // Deeply nested groups, and a group that ends with another number.
        [[0x7b; 200], [0x7c; 200]].concat(),
        b"\x7b\x74".to_vec(),
        // A field number of 31 bits, and a value of 70 bits.
        b"\x80\x80\x80\x80\x20\x01".to_vec(),
        b"\x78\xff\xff\xff\xff\xff\xff\xff\xff\xff\x7f".to_vec(),
    ]
}

#[test]
fn fields_that_etcd_ignores_do_not_fail_an_entry() {
    let mut fixture = Fixture::new();
    for (round, ignored) in (1..).zip(ignored_fields()) {
        let with = |known: Vec<u8>| [known, ignored.clone()].concat();
        let text = round.to_string();
        let mut apply = |operation, known| apply_raw(&mut fixture, operation, &with(known)).unwrap();
        apply(Operation::LeaseGrant, LeaseGrantRequest { id: round, ttl: 60 }.encode_to_vec());
        apply(Operation::Put, PutRequest { lease: round, ..put("a", &text) }.encode_to_vec());
        let put_op = with(delimited(2, &with(put("b", &text).encode_to_vec())));
        let deep = nest(3000, &op(Request::RequestPut(put("c", &text))));
        apply(Operation::Txn, [delimited(2, &put_op), deep.to_vec()].concat());
        apply(Operation::AuthRoleAdd, AuthRoleAddRequest { name: text.clone() }.encode_to_vec());
        let permission = delimited(2, &with(delimited(2, b"key")));
        apply(Operation::AuthRoleGrantPermission, [delimited(1, text.as_bytes()), permission].concat());
        for key in ["a", "b", "c"] {
            assert_eq!(value(&fixture, key), Some(text.clone().into()), "{key} with {ignored:?}");
        }
        assert_eq!(fixture.authorizer.policy().permissions(&text).unwrap()[0].key, "key");
        apply_raw(
            &mut fixture,
            Operation::LeaseRevoke,
            &with(LeaseRevokeRequest { id: round }.encode_to_vec()),
        )
        .unwrap();
        assert_eq!(value(&fixture, "a"), None);
    }
}

#[test]
fn the_auth_revision_follows_etcd_for_odd_names_and_hashes() {
    let mut fixture = Fixture::new();
    apply_raw(&mut fixture, Operation::AuthRoleAdd, &delimited(1, b"caf\xe9")).unwrap();
    apply_raw(&mut fixture, Operation::AuthRoleDelete, &delimited(1, b"caf\xe9")).unwrap();
    apply_raw(&mut fixture, Operation::AuthUserAdd, &delimited(1, b"ann")).unwrap();
    for hash in ["QR==", "Q\r\nQ==\n"] {
        let request = AuthUserChangePasswordRequest {
            name: "ann".into(),
            hashed_password: hash.into(),
            ..Default::default()
        };
        fixture.done::<AuthUserChangePasswordResponse>(Operation::AuthUserChangePassword, &request);
        assert_eq!(fixture.authorizer.policy().user("ann").unwrap().record.password, "A");
    }
    assert_eq!(fixture.authorizer.policy().revision, 6);
}

fn stored_ttl(fixture: &Fixture, id: i64) -> i64 {
    let view = fixture.view();
    leasepb::Lease::decode(view.system_get(SystemBucket::Lease, &id.to_be_bytes()).unwrap().unwrap())
        .unwrap()
        .ttl
}

/// The fixture's election timeout is 1 s, so its minimum TTL is 2 s.
#[test]
fn a_short_lease_from_etcd_gets_the_minimum_ttl() {
    let mut fixture = Fixture::new();
    for (id, ttl) in [(1, 1), (2, 0), (3, i64::MIN)] {
        let granted: LeaseGrantResponse = fixture.done(Operation::LeaseGrant, &LeaseGrantRequest { id, ttl });
        assert_eq!((granted.ttl, stored_ttl(&fixture, id)), (2, 2));
    }
    fixture.pass(Duration::from_millis(1999));
    assert_eq!(fixture.lessor.scan(), []);
    fixture.pass(Duration::from_millis(1));
    assert_eq!(fixture.lessor.scan().len(), 3);
}

#[test]
fn the_stored_ttl_of_gravens_grant_does_not_depend_on_the_minimum() {
    let mut fixture = Fixture::new();
    fixture.done::<LeaseGrantResponse>(Operation::LeaseGrant, &Grant { id: 1, ttl: 1, is_final: true });
    assert_eq!((stored_ttl(&fixture, 1), fixture.lessor.remaining(1).unwrap().ttl), (1, 2));
    assert_eq!(
        state::apply::stored_leases(fixture.machine.store(), &fixture.lessor).unwrap()[0].ttl,
        2,
        "after a restart"
    );
}

fn member(id: u64) -> MemberRecord {
    MemberRecord { id, peer_urls: vec![format!("http://{id}:1")], ..MemberRecord::default() }
}

/// `max_learners` is the proposer's limit, or `None` for an entry of etcd.
fn add_learner(id: u64, max_learners: Option<usize>) -> MembershipChange {
    let learner = MemberRecord { is_learner: true, ..member(id) };
    let context =
        max_learners.map_or_else(|| encode_member(&learner), |limit| learner_context(&learner, limit));
    MembershipChange { id: 100 + id, kind: MembershipKind::AddLearner, member_id: id, context }
}

/// Returns whether the change is accepted.
fn change(fixture: &mut Fixture, change: &MembershipChange) -> bool {
    let is_valid = fixture.machine.is_valid_conf_change(change);
    fixture.at.index += 1;
    fixture.machine.apply_conf_change(fixture.at, change.clone(), Vec::new(), None);
    fixture.end_batch();
    assert_eq!(fixture.members.get().member(change.member_id).is_some(), is_valid);
    is_valid
}

/// The fixture's `--max-learners` is 1.
#[test]
fn the_limit_in_an_entry_overrides_the_flag() {
    let mut fixture = Fixture::new();
    let changes = [(1, 0), (2, 2), (3, 2), (4, 2)].map(|(id, limit)| add_learner(id, Some(limit)));
    assert_eq!(changes.map(|added| change(&mut fixture, &added)), [false, true, true, false]);
}

#[test]
fn etcds_entries_are_replayed_with_the_flag_of_their_first_apply() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("learner-limits");
    let changes = [1, 2, 3].map(|id| add_learner(id, None));
    let mut earlier_run = LearnerLimits::new(2);
    earlier_run.open(file.clone()).unwrap();
    changes[..2].iter().for_each(|added| earlier_run.record(added).unwrap());

    let mut fixture = Fixture::new();
    fixture.machine.open_learner_limits(file.clone()).unwrap();
    assert_eq!(changes.each_ref().map(|added| change(&mut fixture, added)), [true, true, false]);

    let mut later_run = LearnerLimits::new(9);
    later_run.open(file.clone()).unwrap();
    assert_eq!(changes.each_ref().map(|added| later_run.of(added)), [2, 2, 1]);
    assert_eq!(later_run.of(&add_learner(4, None)), 9);

    std::fs::write(&file, "65 1 2\n66 2\n").unwrap();
    assert_eq!(later_run.open(file).unwrap_err().to_string(), "line 2 is corrupt");
}

#[test]
fn rejections_that_an_etcd_member_may_not_share_are_recognized() {
    let mut fixture = Fixture::new();
    let context = encode_member(&member(1));
    change(&mut fixture, &MembershipChange { id: 0, kind: MembershipKind::AddVoter, member_id: 1, context });
    let plain = op(Request::RequestPut(put("a", "1")));
    let with_previous = op(Request::RequestPut(PutRequest { prev_kv: true, ..put("a", "1") }));
    let range = op(Request::RequestRange(RangeRequest::default()));
    let rejections = [
        (nest(0, &plain), Rejection::NoSpace),
        (nest(0, &plain), Rejection::PermissionDenied),
        (nest(1, &plain), Rejection::LeaseNotFound),
        (nest(1, &plain), Rejection::NoSpace),
        (nest(1, &plain), Rejection::PermissionDenied),
        (nest(0, &with_previous), Rejection::PermissionDenied),
        (nest(0, &range), Rejection::Compacted),
    ];
    for (release, expected) in [("3.6.5", &[3, 4, 5, 6][..]), ("3.6.17", &[6]), ("3.7.1", &[]), ("", &[])] {
        fixture.members.set_release(1, EtcdRelease::parse(release));
        // This peer is not a member.
        fixture.members.set_release(2, EtcdRelease::parse("3.5.1"));
        let reported = (0..rejections.len()).filter(|at| {
            let (body, why) = rejections[*at].clone();
            let proposal = Proposal { operation: Operation::Txn, body };
            state::apply::may_have_diverged(&fixture.members, &fixture.alarms.get(), &proposal, why)
        });
        assert_eq!(reported.collect::<Vec<_>>(), expected, "{release}");
    }
}

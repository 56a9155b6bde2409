//! Tests of the state machine against etcd's semantics.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::*;
use api::graven::MemberRecord;
use api::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use bytes::{Buf, Bytes};
use net::front::grpc;
use prost::Message;
use replication::{
    Apply, Inspect, Leadership, Maintain, MembershipChange, MembershipKind, Position, RejectReason,
};
use state::cluster::encode_member;
use state::kv::{Operation, Proposal};
use state::lease::ExpiredLease;
use state::maintenance::CheckpointPolicy;

use super::test_fixture::Fixture;
use super::{InternalProposal, Ticket};
use crate::kv::append_range;

pub(super) fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_string().into(), value: value.to_string().into(), ..PutRequest::default() }
}

pub(super) fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn put_op(key: &str, value: &str) -> RequestOp {
    op(Request::RequestPut(put(key, value)))
}

fn range_op(key: &str) -> RequestOp {
    op(Request::RequestRange(RangeRequest { key: key.to_string().into(), ..RangeRequest::default() }))
}

fn delete_op(key: &str, end: &str) -> RequestOp {
    let (key, range_end) = (key.to_string().into(), end.to_string().into());
    op(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
}

pub(super) fn read(fixture: &Fixture, request: &RangeRequest) -> RangeResponse {
    let mut out = bytes::BytesMut::new();
    let view = fixture.view();
    let header = ResponseHeader { revision: view.revision(), ..ResponseHeader::default() };
    append_range(view.contents(), request, &header, &mut out).expect("a readable range");
    RangeResponse::decode(out.freeze()).unwrap()
}

fn keys(fixture: &Fixture) -> Vec<String> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    read(fixture, &all).kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

#[test]
fn put_responses_and_events() {
    let mut fixture = Fixture::new();
    let first: PutResponse = fixture.done(Operation::Put, &put("a", "1"));
    let header = first.header.unwrap();
    assert_eq!((header.cluster_id, header.member_id, header.revision, header.raft_term), (0xc1, 0x3e, 2, 1));
    assert_eq!(first.prev_kv, None);
    let second: PutResponse = fixture.done(Operation::Put, &PutRequest { prev_kv: true, ..put("a", "2") });
    let prev = second.prev_kv.unwrap();
    assert_eq!((&prev.value[..], prev.version, prev.mod_revision), (&b"1"[..], 1, 2));
    let kept: PutResponse = fixture.done(Operation::Put, &PutRequest { ignore_value: true, ..put("a", "") });
    assert_eq!(kept.header.unwrap().revision, 4);
    let kv = read(&fixture, &RangeRequest { key: "a".into(), ..RangeRequest::default() }).kvs.remove(0);
    assert_eq!((&kv.value[..], kv.version, kv.create_revision), (&b"2"[..], 3, 2));
    let revisions: Vec<i64> = fixture.events().iter().map(|change| change.revision.main).collect();
    assert_eq!(revisions, [2, 3, 4]);
}

#[test]
fn an_oversized_response_does_not_stop_the_txn() {
    let mut fixture = Fixture::new();
    let large = "v".repeat(crate::wire::max_message_bytes() / 2 + 100);
    let _: PutResponse = fixture.done(Operation::Put, &put("large", &large));
    let inner = TxnRequest { success: vec![range_op("large"), put_op("c", "3")], ..TxnRequest::default() };
    let success = vec![
        put_op("a", "1"),
        range_op("large"),
        range_op("large"),
        put_op("b", "2"),
        op(Request::RequestTxn(inner)),
    ];
    let response = fixture.propose(Operation::Txn, &TxnRequest { success, ..TxnRequest::default() });
    let rejected = response.expect("a response").expect_err("more than a message holds");
    assert_eq!(rejected.code, grpc::Code::ResourceExhausted);
    assert_eq!(keys(&fixture), ["a", "b", "c", "large"]);
    assert_eq!(fixture.view().revision(), 3);
    let all = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    let deleted: DeleteRangeResponse = fixture.done(Operation::DeleteRange, &all);
    assert_eq!(deleted.deleted, 4);
}

#[test]
fn rejections_change_only_the_applied_index() {
    let mut fixture = Fixture::new();
    let cases: Vec<(Operation, Vec<u8>, grpc::Status)> = vec![
        (Operation::Put, PutRequest { lease: 9, ..put("a", "") }.encode_to_vec(), grpc::LEASE_NOT_FOUND),
        (
            Operation::Put,
            PutRequest { ignore_value: true, ..put("a", "") }.encode_to_vec(),
            grpc::KEY_NOT_FOUND,
        ),
        (
            Operation::Put,
            PutRequest { ignore_lease: true, ..put("a", "") }.encode_to_vec(),
            grpc::KEY_NOT_FOUND,
        ),
        (Operation::LeaseRevoke, LeaseRevokeRequest { id: 1 }.encode_to_vec(), grpc::LEASE_NOT_FOUND),
        (Operation::LeaseGrant, LeaseGrantRequest { ttl: 5, id: 0 }.encode_to_vec(), grpc::LEASE_NOT_FOUND),
        (
            Operation::LeaseGrant,
            LeaseGrantRequest { ttl: 9_000_000_001, id: 1 }.encode_to_vec(),
            grpc::LEASE_TTL_TOO_LARGE,
        ),
        (
            Operation::Compaction,
            CompactionRequest { revision: 2, physical: false }.encode_to_vec(),
            grpc::FUTURE_REV,
        ),
        (
            Operation::Compaction,
            CompactionRequest { revision: -1, physical: true }.encode_to_vec(),
            grpc::COMPACTED,
        ),
        (
            Operation::Txn,
            TxnRequest {
                success: vec![
                    put_op("b", "never"),
                    op(Request::RequestPut(PutRequest { lease: 9, ..put("c", "") })),
                ],
                ..TxnRequest::default()
            }
            .encode_to_vec(),
            grpc::LEASE_NOT_FOUND,
        ),
        (
            Operation::Txn,
            TxnRequest {
                success: vec![
                    put_op("b", "never"),
                    op(Request::RequestRange(RangeRequest {
                        key: "x".into(),
                        revision: 2,
                        ..Default::default()
                    })),
                ],
                ..TxnRequest::default()
            }
            .encode_to_vec(),
            grpc::FUTURE_REV,
        ),
    ];
    for (operation, request, expected) in cases {
        let call = fixture.call();
        fixture.apply(operation, &request, Some(Ticket::Call(call)));
        let responses = fixture.end_batch();
        assert_eq!(responses, [(call, Err(expected))], "{operation:?}");
        assert_eq!(
            fixture.machine.last_applied(),
            fixture.at,
            "R-02: the applied index moves also when an entry fails"
        );
        assert_eq!((fixture.view().revision(), fixture.view().applied().index), (1, fixture.at.index));
    }
    // Empty entries advance it too.
    fixture.at.index += 1;
    fixture.machine.apply_empty(fixture.at);
    fixture.end_batch();
    assert_eq!(fixture.view().applied().index, fixture.at.index);
    assert!(fixture.events().is_empty() && keys(&fixture).is_empty());
}

#[test]
fn a_txn_sees_the_state_before_it_and_its_own_writes() {
    let mut fixture = Fixture::new();
    fixture.done::<PutResponse>(Operation::Put, &put("a", "1"));
    let nested = TxnRequest {
        // True in the state before the txn, although the parent puts `b` first.
        compare: vec![Compare {
            key: "b".into(),
            target: CompareTarget::Create as i32,
            result: CompareResult::Equal as i32,
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Compare::default()
        }],
        success: vec![range_op("b"), delete_op("a", "")],
        failure: vec![put_op("wrong", "")],
    };
    let txn = TxnRequest {
        compare: vec![],
        success: vec![put_op("b", "x"), op(Request::RequestTxn(nested)), range_op("a"), put_op("c", "y")],
        failure: vec![],
    };
    let response: TxnResponse = fixture.done(Operation::Txn, &txn);
    let header = response.header.unwrap();
    assert_eq!((header.revision, header.member_id, response.succeeded), (3, 0x3e, true));
    let inner = |r: &ResponseHeader| (r.cluster_id, r.member_id, r.raft_term);
    match &response.responses[..] {
        [
            ResponseOp { response: Some(Response::ResponsePut(put)) },
            ResponseOp { response: Some(Response::ResponseTxn(nested)) },
            ResponseOp { response: Some(Response::ResponseRange(range)) },
            ResponseOp { response: Some(Response::ResponsePut(_)) },
        ] => {
            let put = put.header.as_ref().unwrap();
            assert_eq!((put.revision, inner(put)), (3, (0, 0, 0)));
            assert_eq!(nested.header, Some(ResponseHeader::default()));
            assert!(nested.succeeded);
            let Some(Response::ResponseRange(own)) = &nested.responses[0].response else { panic!() };
            assert_eq!(
                (own.count, own.kvs[0].mod_revision, own.header.as_ref().unwrap().revision),
                (1, 3, 3)
            );
            assert_eq!((range.count, range.kvs.len()), (0, 0));
        }
        other => panic!("{other:?}"),
    }
    let subs: Vec<(i64, i64)> = fixture.events().iter().map(|c| (c.revision.main, c.revision.sub)).collect();
    assert_eq!(subs, [(2, 0), (3, 0), (3, 1), (3, 2)]);
    assert_eq!(keys(&fixture), ["b", "c"]);
}

#[test]
fn rejects_ignore_value_on_a_key_deleted_in_the_same_txn() {
    let mut fixture = Fixture::new();
    fixture.done::<PutResponse>(Operation::Put, &put("k", "1"));
    let keep = op(Request::RequestPut(PutRequest { ignore_value: true, ..put("k", "") }));
    let txn = TxnRequest { success: vec![delete_op("a", "\0"), keep.clone()], ..TxnRequest::default() };
    assert_eq!(fixture.propose(Operation::Txn, &txn), Some(Err(grpc::KEY_NOT_FOUND)));
    assert_eq!(keys(&fixture), ["k"]);
    // In the opposite order the value exists for the put, and is then deleted.
    let txn = TxnRequest { success: vec![keep, delete_op("a", "\0")], ..TxnRequest::default() };
    let response: TxnResponse = fixture.done(Operation::Txn, &txn);
    assert_eq!(response.header.unwrap().revision, 3);
    assert!(keys(&fixture).is_empty());
}

#[test]
fn delete_range_returns_count_and_previous_values() {
    let mut fixture = Fixture::new();
    for key in ["a", "b", "c"] {
        fixture.done::<PutResponse>(Operation::Put, &put(key, key));
    }
    let request = |key: &'static str, range_end: &'static str| DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv: true,
    };
    let response: DeleteRangeResponse = fixture.done(Operation::DeleteRange, &request("c", "a"));
    assert_eq!((response.deleted, response.header.unwrap().revision), (0, 4));
    let response: DeleteRangeResponse = fixture.done(Operation::DeleteRange, &request("a", "c"));
    assert_eq!((response.deleted, response.header.unwrap().revision), (2, 5));
    assert_eq!(response.prev_kvs.iter().map(|kv| &kv.value[..]).collect::<Vec<_>>(), [b"a", b"b"]);
    let response: DeleteRangeResponse = fixture.done(Operation::DeleteRange, &request("a", "\0"));
    assert_eq!((response.deleted, response.header.unwrap().revision), (1, 6));
    assert_eq!(fixture.events().len(), 6);
}

#[test]
fn revoking_a_lease_deletes_its_keys() {
    let mut fixture = Fixture::new();
    let granted: LeaseGrantResponse =
        fixture.done(Operation::LeaseGrant, &LeaseGrantRequest { ttl: 10, id: 7 });
    assert_eq!((granted.id, granted.ttl, granted.header.unwrap().revision), (7, 10, 1));
    assert_eq!(
        fixture.propose(Operation::LeaseGrant, &LeaseGrantRequest { ttl: 10, id: 7 }),
        Some(Err(grpc::LEASE_EXIST))
    );
    for key in ["z", "a", "m"] {
        fixture.done::<PutResponse>(Operation::Put, &PutRequest { lease: 7, ..put(key, "") });
    }
    // A put without a lease detaches the key, as a delete does.
    fixture.done::<PutResponse>(Operation::Put, &put("m", ""));
    fixture.events();
    fixture.done::<LeaseRevokeResponse>(Operation::LeaseRevoke, &LeaseRevokeRequest { id: 7 });
    let gone: Vec<_> =
        fixture.events().iter().map(|c| (c.revision.main, c.revision.sub, c.key.clone())).collect();
    assert_eq!(gone, [(6, 0, "a".into()), (6, 1, "z".into())]);
    assert_eq!(keys(&fixture), ["m"]);
    assert_eq!(
        fixture.propose(Operation::LeaseRevoke, &LeaseRevokeRequest { id: 7 }),
        Some(Err(grpc::LEASE_NOT_FOUND))
    );
    assert_eq!(fixture.lessor.remaining(7), None);
}

/// Logs of format 1 contain such entries. Today the proposal is rejected before it enters the log.
#[test]
fn only_the_leader_of_the_term_expires_leases() {
    let mut fixture = Fixture::new();
    fixture.done::<LeaseGrantResponse>(Operation::LeaseGrant, &LeaseGrantRequest { ttl: 10, id: 7 });
    fixture.pass(Duration::from_secs(11));
    let expired = fixture.lessor.scan();
    assert_eq!(expired, [ExpiredLease { id: 7, term: 1 }]);
    // another member was leader meanwhile, and the proposal arrives in a later term.
    fixture.at.term = 3;
    fixture.apply(
        Operation::LeaseExpire,
        &expired[0].encode_to_vec(),
        Some(Ticket::Internal(InternalProposal::ExpireLease)),
    );
    fixture.end_batch();
    assert!(fixture.lessor.remaining(7).is_some());
    // The leader of term 3 restarts the full TTL.
    fixture.machine.leadership_changed(Leadership { leader: 1, term: 2, is_leader: false });
    fixture.machine.leadership_changed(Leadership { leader: 0x3e, term: 3, is_leader: true });
    assert!(!fixture.lessor.is_primary(), "not before it has applied an entry of its term");
    fixture.at.index += 1;
    fixture.machine.apply_empty(fixture.at);
    assert!(fixture.lessor.is_primary());
    assert!(fixture.lessor.scan().is_empty());
    fixture.pass(Duration::from_secs(11));
    let expired = fixture.lessor.scan();
    assert_eq!(expired, [ExpiredLease { id: 7, term: 3 }]);
    fixture.apply(
        Operation::LeaseExpire,
        &expired[0].encode_to_vec(),
        Some(Ticket::Internal(InternalProposal::ExpireLease)),
    );
    fixture.end_batch();
    assert_eq!(fixture.lessor.remaining(7), None);
}

#[test]
fn an_applied_revocation_is_not_in_flight() {
    let mut fixture = Fixture::new();
    for id in 1..=40 {
        fixture.done::<LeaseGrantResponse>(Operation::LeaseGrant, &LeaseGrantRequest { ttl: 2, id });
    }
    fixture.pass(Duration::from_secs(2));
    for (applied, lease) in fixture.lessor.scan().into_iter().enumerate() {
        assert_eq!(fixture.lessor.revocations_in_flight(), 40 - applied);
        let request = LeaseRevokeRequest { id: lease.id }.encode_to_vec();
        fixture.apply(
            Operation::LeaseRevoke,
            &request,
            Some(Ticket::Internal(InternalProposal::ExpireLease)),
        );
        fixture.end_batch();
    }
    assert_eq!((fixture.lessor.count(), fixture.lessor.revocations_in_flight()), (0, 0));
}

/// Other members may understand the entry.
#[test]
fn an_undecodable_entry_stops_the_member() {
    let cases: [(&'static [u8], &str); 3] = [
        // A header and a field that no etcd has.
        (b"\xba\x51\x00\xa2\x06\x02\x08\x07", "does not know (field 1303 of InternalRaftRequest)"),
        (b"\xa2\x06\x02\x08\x07", "it asks for nothing"),
        (b"\x22\xff", "holds no InternalRaftRequest"),
    ];
    for (entry, why) in cases {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.machine.request_id(entry), None, "it is not let into the log");
        fixture.at.index += 1;
        let stopped = catch_unwind(AssertUnwindSafe(|| {
            fixture.machine.apply_proposal(fixture.at, Bytes::from_static(entry), None);
        }));
        let message = *stopped.expect_err("it stops").downcast::<String>().expect("a message");
        let place = format!("entry {} of the log can't be applied", fixture.at.index);
        assert!(message.contains(&place) && message.contains(why), "{message}");
    }
}

/// A member gets them from a leader's log, also long after etcd has stopped serving the v2 API.
#[test]
fn writes_of_the_v2_api_are_skipped() {
    let entries: [&'static [u8]; 3] = [
        b"\x08\x07\x12\x03PUT\x1a\x06/1/old\x22\x011\x28\x00",
        b"\x08\x08\x12\x06DELETE\x1a\x06/1/old\x22\x00",
        // The key and the value are not UTF-8.
        b"\x08\x09\x12\x04POST\x1a\x04/1/\xff\x22\x01\xff",
    ];
    let mut fixture = Fixture::new();
    let revision = fixture.machine.store().revision();
    for entry in entries {
        assert_eq!(fixture.machine.request_id(entry), None, "it is not let into the log");
        fixture.at.index += 1;
        fixture.machine.apply_proposal(fixture.at, Bytes::from_static(entry), None);
        fixture.end_batch();
        assert_eq!(
            (fixture.machine.last_applied(), fixture.machine.store().revision()),
            (fixture.at, revision)
        );
    }
}

/// Replay pauses at that point, so that checkpoints run before the rest is applied.
#[test]
fn memory_is_full_until_a_checkpoint() {
    let mut fixture = Fixture::with_policy(CheckpointPolicy {
        dirty_bytes: 1 << 20,
        spacing: Duration::ZERO,
        ..CheckpointPolicy::default()
    });
    let value = "v".repeat(1 << 20);
    let mut puts = 0;
    while !fixture.machine.is_memory_full() {
        fixture.done::<PutResponse>(Operation::Put, &put(&format!("key {puts}"), &value));
        puts += 1;
        assert!(puts < 64, "never full");
    }
    assert!(puts >= 16, "full after {puts}");
    let started = Instant::now();
    while fixture.machine.is_memory_full() {
        fixture.machine.run_maintenance();
        std::thread::yield_now();
        assert!(started.elapsed() < Duration::from_secs(60), "full for ever");
    }
}

/// The member then neither relays nor accepts entries of other members.
#[test]
fn memory_is_full_while_too_many_extents_wait() {
    let mut fixture =
        Fixture::with_policy(CheckpointPolicy { dirty_bytes: 8 << 20, ..CheckpointPolicy::default() });
    let value = "v".repeat(1 << 20);
    for number in 0..26 {
        fixture.done::<PutResponse>(Operation::Put, &put(&format!("key {number}"), &value));
    }
    assert!(!fixture.machine.is_memory_full(), "the changes are below their own limit");
    fixture.machine.run_maintenance();
    assert!(fixture.machine.is_memory_full());
    harness::test_support::wait_until("the extents are written", || {
        fixture.machine.run_maintenance();
        !fixture.machine.is_memory_full()
    });
}

#[test]
fn leases_and_members_survive_a_restart() {
    let mut fixture = Fixture::with_policy(CheckpointPolicy {
        entries: 1,
        spacing: Duration::ZERO,
        ..CheckpointPolicy::default()
    });
    let member = MemberRecord { id: 0x3e, peer_urls: vec!["http://p".into()], ..MemberRecord::default() };
    fixture.at.index += 1;
    let change = MembershipChange {
        id: 0,
        kind: MembershipKind::AddVoter,
        member_id: 0x3e,
        context: encode_member(&member),
    };
    assert!(fixture.machine.is_valid_conf_change(&change));
    fixture.machine.apply_conf_change(fixture.at, change.clone(), b"voters".to_vec(), None);
    assert!(!fixture.machine.is_valid_conf_change(&change), "a member cannot be added twice");
    let attributes = Some(Attributes { name: "n".into(), client_urls: vec!["http://c".into()] });
    let announce = ClusterMemberAttrSetRequest { member_id: 0x3e, member_attributes: attributes };
    fixture.apply(
        Operation::ClusterMemberAttrSet,
        &announce.encode_to_vec(),
        Some(Ticket::Internal(InternalProposal::Awaited(1))),
    );
    let version = ClusterVersionSetRequest { ver: "3.7.0".into() };
    fixture.apply(Operation::ClusterVersionSet, &version.encode_to_vec(), None);
    fixture.done::<LeaseGrantResponse>(Operation::LeaseGrant, &LeaseGrantRequest { ttl: 60, id: 7 });
    fixture.done::<PutResponse>(Operation::Put, &PutRequest { lease: 7, ..put("a", "1") });
    let membership = fixture.members.get();
    assert_eq!(membership.cluster_version.as_deref(), Some("3.7.0"));
    assert_eq!(membership.listed()[0].name, "n");
    let last = fixture.at;
    let released =
        fixture.maintain_until(|fixture| fixture.machine.store().durable_applied().index == last.index);
    assert_eq!(released.last(), Some(&(last.index + 1)));

    let hash = fixture.view().hash_all().unwrap();
    let mut fixture = fixture.reopen();
    assert_eq!(fixture.at, Position { index: last.index + 1, term: last.term + 1 });
    assert_eq!(
        (fixture.view().hash_all().unwrap(), fixture.machine.stored_conf_state()),
        (hash, b"voters".to_vec())
    );
    assert_eq!(*fixture.members.get(), *membership);
    assert_eq!(fixture.lessor.remaining(7).unwrap().ttl, 60);
    fixture.done::<LeaseRevokeResponse>(Operation::LeaseRevoke, &LeaseRevokeRequest { id: 7 });
    assert!(keys(&fixture).is_empty());
}

#[test]
fn physical_compaction_responds_after_records_are_removed() {
    let mut fixture = Fixture::new();
    for round in 0..200 {
        fixture.done::<PutResponse>(Operation::Put, &put("a", &round.to_string()));
    }
    let before = fixture.view().hash_at_compaction(150).unwrap();
    let compaction = CompactionRequest { revision: 150, physical: true };
    assert_eq!(fixture.propose(Operation::Compaction, &compaction), None);
    let mut response = None;
    fixture.maintain_until(|fixture| {
        response = fixture
            .responses()
            .pop()
            .map(|(_, response)| (response, fixture.machine.store().compaction_pending()));
        response.is_some()
    });
    let (response, pending) = response.unwrap();
    assert!(!pending);
    assert_eq!(CompactionResponse::decode(response.unwrap()).unwrap().header.unwrap().revision, 201);
    // The hash that HashKV returns for this revision.
    assert_eq!(fixture.hashes.at(150), Some(before));
    assert_eq!(
        fixture.propose(Operation::Compaction, &CompactionRequest { revision: 150, physical: false }),
        Some(Err(grpc::COMPACTED))
    );
    let old = RangeRequest { key: "a".into(), revision: 149, ..RangeRequest::default() };
    let txn = TxnRequest {
        success: vec![op(Request::RequestRange(old)), put_op("b", "")],
        ..TxnRequest::default()
    };
    assert_eq!(
        fixture.propose(Operation::Txn, &txn),
        Some(Err(grpc::COMPACTED)),
        "R-19: before the first write"
    );
    assert_eq!(keys(&fixture), ["a"]);
}

#[test]
fn responses_are_sent_after_the_state_is_published() {
    let mut fixture = Fixture::new();
    let calls = [fixture.call(), fixture.call()];
    for (call, key) in calls.into_iter().zip(["a", "b"]) {
        fixture.apply(Operation::Put, &put(key, "1").encode_to_vec(), Some(Ticket::Call(call)));
        assert!(
            fixture.responses().is_empty() && fixture.events().is_empty(),
            "nothing leaves before the batch ends"
        );
        assert_eq!(fixture.view().revision(), 1);
    }
    // A rejection is sent immediately, without the pending responses.
    let rejected = fixture.call();
    let waiter = fixture.waiter(Ticket::Call(rejected), Operation::Put);
    fixture.machine.reject(waiter, RejectReason::NoLeader);
    assert_eq!(fixture.responses(), [(rejected, Err(grpc::NO_LEADER))]);
    assert_eq!(fixture.end_batch().len(), 2);
    assert_eq!((fixture.view().revision(), fixture.events().len()), (3, 2));
}

/// An entry applied during its log write may be lost in a power cut, so it must stay invisible until the batch ends.
#[test]
fn applies_early_only_what_stays_invisible_until_published() {
    let compaction = CompactionRequest { revision: 2, physical: false }.encode_to_vec();
    let txn = TxnRequest { success: vec![put_op("b", "2"), delete_op("a", "")], ..TxnRequest::default() };
    let range = TxnRequest { success: vec![put_op("b", "2"), delete_op("a", "b")], ..TxnRequest::default() };
    let cases = [
        (Operation::Put, put("b", "2").encode_to_vec(), true),
        (Operation::Txn, txn.encode_to_vec(), true),
        // A range may be slow, which would look like a disk stall.
        (Operation::Txn, range.encode_to_vec(), false),
        (
            Operation::DeleteRange,
            DeleteRangeRequest { key: "a".into(), ..Default::default() }.encode_to_vec(),
            false,
        ),
        (Operation::Compaction, compaction, false),
        (Operation::LeaseGrant, LeaseGrantRequest { ttl: 60, id: 7 }.encode_to_vec(), false),
        (Operation::LeaseRevoke, LeaseRevokeRequest { id: 7 }.encode_to_vec(), false),
        (Operation::LeaseExpire, Vec::new(), false),
        (Operation::Alarm, Vec::new(), false),
        (Operation::ClusterVersionSet, Vec::new(), false),
        (Operation::ClusterMemberAttrSet, Vec::new(), false),
    ];
    for (operation, request, goes_ahead) in cases {
        let mut fixture = Fixture::new();
        fixture.done::<PutResponse>(Operation::Put, &put("a", "1"));
        fixture.done::<PutResponse>(Operation::Put, &put("a", "2"));
        fixture.events();
        let mut wrapped = Proposal::wrap(1, operation, &request);
        let proposal = wrapped.copy_to_bytes(wrapped.remaining());
        assert_eq!(fixture.machine.can_apply_early(&proposal), goes_ahead, "{operation:?}");
        if goes_ahead {
            let before = (keys(&fixture), fixture.view().revision(), fixture.lessor.list());
            let call = fixture.call();
            fixture.apply(operation, &request, Some(Ticket::Call(call)));
            assert_eq!(
                (keys(&fixture), fixture.view().revision(), fixture.lessor.list()),
                before,
                "{operation:?}"
            );
            assert!(fixture.responses().is_empty() && fixture.events().is_empty(), "{operation:?}");
            assert_eq!(fixture.end_batch().len(), 1);
        }
    }
    assert!(
        !Fixture::new().machine.can_apply_early(&Bytes::from_static(b"\xff\xff")),
        "what is not understood"
    );
}

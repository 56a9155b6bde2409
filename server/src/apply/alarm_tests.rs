//! Tests of alarms in the log.

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::*;
use net::front::grpc;
use prost::Message;
use state::kv::Operation;
use state::maintenance::CheckpointPolicy;

use crate::apply::test_fixture::Fixture;
use crate::apply::tests::put;
use crate::apply::{InternalProposal, Ticket};

const OWN: u64 = 0x3e;

fn request_alarm(fixture: &mut Fixture, action: AlarmAction, member_id: u64, alarm: i32) -> Vec<(u64, i32)> {
    let request = AlarmRequest { action: action as i32, member_id, alarm };
    let response: AlarmResponse = fixture.done(Operation::Alarm, &request);
    assert_eq!(response.header.unwrap().revision, fixture.view().revision());
    response.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect()
}

#[test]
fn applies_and_flags_writes_over_the_quota() {
    let mut fixture = Fixture::new();
    fixture.done::<DeleteRangeResponse>(Operation::DeleteRange, &DeleteRangeRequest::default());
    assert!(!fixture.quota.take_exceeded(), "nothing was added");
    fixture.done::<PutResponse>(Operation::Put, &put("k", "v"));
    assert!(fixture.quota.take_exceeded());
    assert!(!fixture.quota.take_exceeded(), "once");
}

#[test]
fn activates_lists_and_deactivates_alarms() {
    use AlarmAction::{Activate, Deactivate, Get};
    let mut fixture = Fixture::new();
    assert_eq!(request_alarm(&mut fixture, Get, 0, 0), []);
    assert_eq!(request_alarm(&mut fixture, Activate, OWN, 0), [], "of no kind");
    for _ in 0..2 {
        assert_eq!(request_alarm(&mut fixture, Activate, OWN, 1), [(OWN, 1)]);
    }
    assert_eq!(request_alarm(&mut fixture, Activate, 0, 2), [(0, 2)]);
    assert_eq!(request_alarm(&mut fixture, Activate, 5, 1), [(5, 1)]);
    assert_eq!(request_alarm(&mut fixture, Activate, 5, 7), [(5, 7)], "an unknown alarm type");
    let all = [(5, 1), (OWN, 1), (0, 2), (5, 7)];
    assert_eq!(request_alarm(&mut fixture, Get, 99, 0), all, "a look is never for one member");
    assert_eq!(request_alarm(&mut fixture, Get, 0, 1), all[..2]);
    assert_eq!(request_alarm(&mut fixture, Deactivate, 6, 1), []);
    assert_eq!(request_alarm(&mut fixture, Deactivate, 5, 0), []);
    assert_eq!(request_alarm(&mut fixture, Deactivate, 5, 1), [(5, 1)]);
    assert_eq!(request_alarm(&mut fixture, Deactivate, 5, 1), []);
    let unknown = AlarmRequest { action: 9, member_id: OWN, alarm: 1 };
    assert_eq!(fixture.done::<AlarmResponse>(Operation::Alarm, &unknown).alarms, []);
    let left = [(OWN, 1), (0, 2), (5, 7)];
    assert_eq!(request_alarm(&mut fixture, Get, 0, 0), left);
    let shown = |fixture: &Fixture, id: &str, kind: &str| {
        fixture.metrics.debugging_server_alarms.with_label_values(&[id, kind]).get()
    };
    assert_eq!(
        [shown(&fixture, "3e", "NOSPACE"), shown(&fixture, "5", "NOSPACE"), shown(&fixture, "5", "7")],
        [1, 0, 1]
    );

    fixture.maintain_until(|fixture| {
        fixture.pass(CheckpointPolicy::default().interval);
        fixture.machine.store().is_checkpointed()
    });
    let mut fixture = fixture.reopen();
    assert_eq!(fixture.alarms.get().all().len(), 3, "before anything is applied");
    assert_eq!(shown(&fixture, "3e", "NOSPACE"), 1);
    assert_eq!(fixture.propose(Operation::Put, &put("a", "")), Some(Err(grpc::CORRUPT)));
    assert_eq!(request_alarm(&mut fixture, Get, 0, 0), left);
}

/// Auto-compaction gets the same errors as a client.
#[test]
fn reports_the_result_of_an_auto_compaction() {
    let mut fixture = Fixture::new();
    fixture.done::<PutResponse>(Operation::Put, &put("a", "1"));
    let compact = |fixture: &mut Fixture| {
        let request = CompactionRequest { revision: 2, physical: false }.encode_to_vec();
        fixture.apply(Operation::Compaction, &request, Some(Ticket::Internal(InternalProposal::Compact)));
        assert!(fixture.end_batch().is_empty());
        fixture.compaction_result.lock().unwrap().take().unwrap()
    };
    request_alarm(&mut fixture, AlarmAction::Activate, 0, 2);
    assert_eq!(compact(&mut fixture), Err(grpc::CORRUPT));
    request_alarm(&mut fixture, AlarmAction::Deactivate, 0, 2);
    assert_eq!(compact(&mut fixture), Ok(()));
    assert_eq!(compact(&mut fixture), Err(grpc::COMPACTED));
}

fn txn(success: Vec<Request>, failure: Vec<Request>) -> Vec<u8> {
    let ops = |requests: Vec<Request>| {
        requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
    };
    TxnRequest { compare: vec![], success: ops(success), failure: ops(failure) }.encode_to_vec()
}

/// An alarm rejects what it rejects in etcd, and allows what is needed to clear it.
#[test]
fn alarms_reject_the_same_operations_as_in_etcd() {
    let delete = DeleteRangeRequest { key: "b".into(), ..Default::default() };
    let deletion = Request::RequestDeleteRange(delete.clone());
    let adding = Request::RequestPut(put("c", "1"));
    let cases = [
        (Operation::Put, put("a", "2").encode_to_vec(), true),
        (Operation::Txn, txn(vec![adding.clone()], vec![]), true),
        (Operation::Txn, txn(vec![deletion.clone()], vec![adding]), true),
        (Operation::Txn, txn(vec![deletion], vec![]), false),
        (Operation::DeleteRange, delete.encode_to_vec(), false),
        (Operation::Compaction, CompactionRequest { revision: 2, physical: false }.encode_to_vec(), false),
        (Operation::LeaseGrant, LeaseGrantRequest { ttl: 60, id: 8 }.encode_to_vec(), true),
        (Operation::LeaseRevoke, LeaseRevokeRequest { id: 7 }.encode_to_vec(), false),
    ];
    for (operation, request, adds) in cases {
        for (kinds, expected) in [
            (&[1][..], adds.then_some(grpc::NO_SPACE)),
            (&[2], Some(grpc::CORRUPT)),
            (&[1, 2], Some(grpc::CORRUPT)),
            (&[7], None),
        ] {
            let mut fixture = Fixture::new();
            fixture.done::<LeaseGrantResponse>(Operation::LeaseGrant, &LeaseGrantRequest { ttl: 60, id: 7 });
            fixture.done::<PutResponse>(Operation::Put, &put("a", "1"));
            fixture.done::<PutResponse>(Operation::Put, &put("b", "1"));
            // The alarm of any member counts.
            kinds.iter().for_each(|kind| _ = request_alarm(&mut fixture, AlarmAction::Activate, 5, *kind));
            let before = (fixture.view().revision(), fixture.lessor.list());
            let call = fixture.call();
            fixture.apply(operation, &request, Some(Ticket::Call(call)));
            let response = fixture.end_batch().pop().unwrap().1;
            assert_eq!(response.err(), expected, "{operation:?} with {kinds:?}");
            if expected.is_some() {
                assert_eq!((fixture.view().revision(), fixture.lessor.list()), before);
            }
        }
    }
}

//! Tests of alarms in the log.

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::*;
use front::grpc;
use prost::Message;

use crate::apply::rig::Rig;
use crate::apply::tests::put;
use crate::apply::{InternalProposal, Ticket};
use crate::kv::Operation;
use crate::maintenance::CheckpointPolicy;
use api::etcdserverpb::alarm_request::AlarmAction;

const OWN: u64 = 0x3e;

fn request_alarm(rig: &mut Rig, action: AlarmAction, member_id: u64, alarm: i32) -> Vec<(u64, i32)> {
    let request = AlarmRequest { action: action as i32, member_id, alarm };
    let response: AlarmResponse = rig.done(Operation::Alarm, &request);
    assert_eq!(response.header.unwrap().revision, rig.view().revision());
    response.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect()
}

#[test]
fn applies_and_flags_writes_over_the_quota() {
    let mut rig = Rig::new();
    rig.done::<DeleteRangeResponse>(Operation::DeleteRange, &DeleteRangeRequest::default());
    assert!(!rig.quota.take_exceeded(), "nothing was added");
    rig.done::<PutResponse>(Operation::Put, &put("k", "v"));
    assert!(rig.quota.take_exceeded());
    assert!(!rig.quota.take_exceeded(), "once");
}

#[test]
fn activates_lists_and_deactivates_alarms() {
    use AlarmAction::{Activate, Deactivate, Get};
    let mut rig = Rig::new();
    assert_eq!(request_alarm(&mut rig, Get, 0, 0), []);
    assert_eq!(request_alarm(&mut rig, Activate, OWN, 0), [], "of no kind");
    for _ in 0..2 {
        assert_eq!(request_alarm(&mut rig, Activate, OWN, 1), [(OWN, 1)]);
    }
    assert_eq!(request_alarm(&mut rig, Activate, 0, 2), [(0, 2)]);
    assert_eq!(request_alarm(&mut rig, Activate, 5, 1), [(5, 1)]);
    assert_eq!(request_alarm(&mut rig, Activate, 5, 7), [(5, 7)], "an unknown alarm type");
    let all = [(5, 1), (OWN, 1), (0, 2), (5, 7)];
    assert_eq!(request_alarm(&mut rig, Get, 99, 0), all, "a look is never for one member");
    assert_eq!(request_alarm(&mut rig, Get, 0, 1), all[..2]);
    assert_eq!(request_alarm(&mut rig, Deactivate, 6, 1), []);
    assert_eq!(request_alarm(&mut rig, Deactivate, 5, 0), []);
    assert_eq!(request_alarm(&mut rig, Deactivate, 5, 1), [(5, 1)]);
    assert_eq!(request_alarm(&mut rig, Deactivate, 5, 1), []);
    let unknown = AlarmRequest { action: 9, member_id: OWN, alarm: 1 };
    assert_eq!(rig.done::<AlarmResponse>(Operation::Alarm, &unknown).alarms, []);
    let left = [(OWN, 1), (0, 2), (5, 7)];
    assert_eq!(request_alarm(&mut rig, Get, 0, 0), left);
    let shown = |rig: &Rig, id: &str, kind: &str| {
        rig.metrics.debugging_server_alarms.with_label_values(&[id, kind]).get()
    };
    assert_eq!([shown(&rig, "3e", "NOSPACE"), shown(&rig, "5", "NOSPACE"), shown(&rig, "5", "7")], [1, 0, 1]);

    rig.maintain_until(|rig| {
        rig.pass(CheckpointPolicy::default().interval);
        rig.machine.store().is_checkpointed()
    });
    let mut rig = rig.reopen();
    assert_eq!(rig.alarms.get().all().len(), 3, "before anything is applied");
    assert_eq!(shown(&rig, "3e", "NOSPACE"), 1);
    assert_eq!(rig.propose(Operation::Put, &put("a", "")), Some(Err(grpc::CORRUPT)));
    assert_eq!(request_alarm(&mut rig, Get, 0, 0), left);
}

/// Auto-compaction gets the same errors as a client.
#[test]
fn reports_the_result_of_an_auto_compaction() {
    let mut rig = Rig::new();
    rig.done::<PutResponse>(Operation::Put, &put("a", "1"));
    let compact = |rig: &mut Rig| {
        let request = CompactionRequest { revision: 2, physical: false }.encode_to_vec();
        rig.apply(Operation::Compaction, &request, Some(Ticket::Errand(InternalProposal::Compact)));
        assert!(rig.end_batch().is_empty());
        rig.compactions.take().unwrap()
    };
    request_alarm(&mut rig, AlarmAction::Activate, 0, 2);
    assert_eq!(compact(&mut rig), Err(grpc::CORRUPT));
    request_alarm(&mut rig, AlarmAction::Deactivate, 0, 2);
    assert_eq!(compact(&mut rig), Ok(()));
    assert_eq!(compact(&mut rig), Err(grpc::COMPACTED));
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
            let mut rig = Rig::new();
            rig.done::<LeaseGrantResponse>(Operation::LeaseGrant, &LeaseGrantRequest { ttl: 60, id: 7 });
            rig.done::<PutResponse>(Operation::Put, &put("a", "1"));
            rig.done::<PutResponse>(Operation::Put, &put("b", "1"));
            // The alarm of any member counts.
            kinds.iter().for_each(|kind| _ = request_alarm(&mut rig, AlarmAction::Activate, 5, *kind));
            let before = (rig.view().revision(), rig.lessor.list());
            let call = rig.call();
            rig.apply(operation, &request, Some(Ticket::Call(call)));
            let response = rig.end_batch().pop().unwrap().1;
            assert_eq!(response.err(), expected, "{operation:?} with {kinds:?}");
            if expected.is_some() {
                assert_eq!((rig.view().revision(), rig.lessor.list()), before);
            }
        }
    }
}

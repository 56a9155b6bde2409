//! Applies alarm requests, and rejects the operations that an active alarm forbids.
//!
//! The decision depends only on replicated state, so all members agree. The size of the local store plays no part.

use std::sync::Arc;

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use engine::Store;
use front::grpc::{self, Status};

use super::response_writer::{ApplyResult, ResponseWriter};
use crate::alarm::{ActiveAlarms, AlarmName, Alarms, remove_alarm, store_alarm};
use crate::kv::{Failure, Operation, Proposal, QuotaCost, Txn};
use crate::metrics::Metrics;

/// Applies alarm changes, and publishes them to other threads and to the metrics.
pub(super) struct AlarmApplier {
    active: Arc<ActiveAlarms>,
    shared: Alarms,
    metrics: Arc<Metrics>,
}

impl AlarmApplier {
    pub(super) fn new(store: &Store, shared: Alarms, metrics: Arc<Metrics>) -> Result<Self, engine::Error> {
        let mut applier = AlarmApplier { active: Arc::default(), shared, metrics };
        applier.replace(ActiveAlarms::load(store.contents())?);
        Ok(applier)
    }

    pub(super) fn replace(&mut self, active: ActiveAlarms) {
        let active = Arc::new(active);
        let before = std::mem::replace(&mut self.active, Arc::clone(&active));
        before.all().iter().filter(|alarm| !active.has(alarm)).for_each(|alarm| self.show(alarm, 0));
        active.all().iter().for_each(|alarm| self.show(alarm, 1));
        self.shared.set(active);
    }

    pub(super) fn active(&self) -> &ActiveAlarms {
        &self.active
    }

    fn show(&self, alarm: &AlarmMember, is_active: i64) {
        let labels = [&format!("{:x}", alarm.member_id), &AlarmName(alarm.alarm).to_string()];
        self.metrics.debugging_server_alarms.with_label_values(&labels.map(String::as_str)).set(is_active);
    }

    pub(super) fn admit(&self, proposal: &Proposal) -> Result<(), Status> {
        if self.active.all().is_empty() {
            return Ok(());
        }
        let operation = proposal.operation;
        if self.active.any(AlarmType::Corrupt) && touches_data(operation) {
            return Err(grpc::CORRUPT);
        }
        let adds = match operation {
            Operation::Put | Operation::LeaseGrant => true,
            Operation::Txn => Txn::decode_committed(proposal.body.clone()).is_ok_and(|txn| txn.cost() > 0),
            _ => false,
        };
        match adds && self.active.any(AlarmType::Nospace) {
            true => Err(grpc::NO_SPACE),
            false => Ok(()),
        }
    }

    /// Applies an `AlarmRequest` and responds with the affected alarms.
    pub(super) fn execute(
        &mut self,
        store: &mut Store,
        request: &AlarmRequest,
        writer: &mut ResponseWriter<'_>,
    ) -> Result<ApplyResult, Failure> {
        let alarm_member = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let is_active = self.active.has(&alarm_member);
        let is_none = alarm_member.alarm == AlarmType::None as i32;
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                let has_caller = |alarm: &&AlarmMember| is_none || alarm.alarm == alarm_member.alarm;
                self.active.all().iter().filter(has_caller).copied().collect()
            }
            Ok(AlarmAction::Activate) if !is_none => {
                if !is_active {
                    store_alarm(store, &alarm_member)?;
                    self.replace(ActiveAlarms::load(store.contents())?);
                }
                vec![alarm_member]
            }
            Ok(AlarmAction::Deactivate) if is_active => {
                remove_alarm(store, &alarm_member)?;
                self.replace(ActiveAlarms::load(store.contents())?);
                vec![alarm_member]
            }
            // An unknown action does nothing on any member.
            _ => Vec::new(),
        };
        let header = Some(writer.header(store.revision()));
        Ok(writer.message(&AlarmResponse { header, alarms }))
    }
}

/// The operations that the CORRUPT alarm forbids.
fn touches_data(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::Put
            | Operation::DeleteRange
            | Operation::Txn
            | Operation::Compaction
            | Operation::LeaseGrant
            | Operation::LeaseRevoke
    )
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::*;
    use prost::Message;

    use super::*;
    use crate::apply::rig::Rig;
    use crate::apply::tests::put;
    use crate::apply::{InternalProposal, Ticket};
    use crate::maintenance::CheckpointPolicy;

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
        assert_eq!(
            [shown(&rig, "3e", "NOSPACE"), shown(&rig, "5", "NOSPACE"), shown(&rig, "5", "7")],
            [1, 0, 1]
        );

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
            (
                Operation::Compaction,
                CompactionRequest { revision: 2, physical: false }.encode_to_vec(),
                false,
            ),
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
}

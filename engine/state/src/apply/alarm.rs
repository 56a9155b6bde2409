//! Applies alarm requests, and rejects the operations that an active alarm forbids.
//!
//! The decision depends only on replicated state, so all members agree. The size of the local store plays no part.

use std::sync::Arc;

use api::Rejection;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use engine::Store;

use super::{ApplyResult, Host};
use crate::alarm::{ActiveAlarms, Alarms, remove_alarm, store_alarm};
use crate::kv::{Failure, Operation, Proposal, QuotaCost, Txn};

/// Applies alarm changes, and publishes them to other threads and to the host.
pub(super) struct AlarmApplier {
    active: Arc<ActiveAlarms>,
    /// The copy that all threads read.
    published: Alarms,
    host: Arc<dyn Host>,
}

impl AlarmApplier {
    pub(super) fn new(store: &Store, published: Alarms, host: Arc<dyn Host>) -> Result<Self, engine::Error> {
        let mut applier = AlarmApplier { active: Arc::default(), published, host };
        applier.replace(ActiveAlarms::load(store.contents())?);
        Ok(applier)
    }

    pub(super) fn replace(&mut self, active: ActiveAlarms) {
        let active = Arc::new(active);
        let before = std::mem::replace(&mut self.active, Arc::clone(&active));
        for alarm in before.all() {
            if !active.has(alarm) {
                self.host.alarm_changed(alarm, false);
            }
        }
        for alarm in active.all() {
            self.host.alarm_changed(alarm, true);
        }
        self.published.set(active);
    }

    pub(super) fn active(&self) -> &ActiveAlarms {
        &self.active
    }

    /// Rejects a proposal that an active alarm forbids.
    pub(super) fn admit(&self, proposal: &Proposal) -> Result<(), Rejection> {
        if self.active.all().is_empty() {
            return Ok(());
        }
        if self.active.any(AlarmType::Corrupt) && touches_data(proposal.operation) {
            return Err(Rejection::Corrupt);
        }
        if adds_data(proposal) && self.active.any(AlarmType::Nospace) {
            return Err(Rejection::NoSpace);
        }
        Ok(())
    }

    /// Applies an `AlarmRequest` and returns the affected alarms.
    pub(super) fn execute(
        &mut self,
        store: &mut Store,
        request: &AlarmRequest,
    ) -> Result<ApplyResult, Failure> {
        let alarm_member = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let is_active = self.active.has(&alarm_member);
        let has_type = alarm_member.alarm != AlarmType::None as i32;

        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                let is_requested = |alarm: &&AlarmMember| !has_type || alarm.alarm == alarm_member.alarm;
                self.active.all().iter().filter(is_requested).copied().collect()
            }
            Ok(AlarmAction::Activate) if has_type => {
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

        Ok(ApplyResult::Alarms(alarms))
    }
}

/// The proposals that the NOSPACE alarm forbids.
fn adds_data(proposal: &Proposal) -> bool {
    match proposal.operation {
        Operation::Put | Operation::LeaseGrant => true,
        Operation::Txn => Txn::decode_committed(proposal.body.clone()).is_ok_and(|txn| txn.cost() > 0),
        _ => false,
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

//! Handles the alarms that a server has left. Only a server's clients could disarm them.

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use prost::Message;
use state::alarm::ActiveAlarms;
use state::kv::Operation;

use super::Error;
use super::member_state::MemberState;
use super::propose::Proposals;
use super::request::{Origin, Request};

fn active(shared: &MemberState, alarm: AlarmType) -> Result<Vec<AlarmMember>, Error> {
    let active =
        ActiveAlarms::load(shared.reader.view().contents()).map_err(|error| shared.read_failed(error))?;
    Ok(active.all().iter().filter(|found| found.alarm == alarm as i32).copied().collect())
}

pub(super) fn reject_corrupt(shared: &MemberState) -> Result<(), Error> {
    let Some(alarm) = active(shared, AlarmType::Corrupt)?.pop() else { return Ok(()) };
    let reason = format!(
        "a corruption check has raised the alarm CORRUPT for member {:x}; restore a snapshot, or start graven on the \
         directory and run `gravenctl alarm disarm`",
        alarm.member_id
    );
    Err(Error::Corrupt { path: shared.paths.database.clone(), reason })
}

/// This member has no quota. A server raises the alarm again if the store exceeds its own.
pub(super) fn disarm_no_space(proposals: &Proposals) -> Result<(), Error> {
    for AlarmMember { member_id, alarm } in active(&proposals.shared, AlarmType::Nospace)? {
        let request =
            AlarmRequest { action: AlarmAction::Deactivate as i32, member_id, alarm }.encode_to_vec();
        proposals.propose(Request::encoded(Operation::Alarm, &request).with_origin(Origin::Task))?;
    }
    Ok(())
}

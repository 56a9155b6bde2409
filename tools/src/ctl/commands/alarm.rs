//! The `alarm` commands.

use api::etcdserverpb as pb;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::cli::{Command, Exit, Invocation};
use crate::ctl::client::{CallError, Retry};
use crate::ctl::print::Output;
use crate::ctl::session::Session;

pub(super) static ALARM: Command = overview!("alarm", "Alarm related commands", &[&DISARM, &LIST]);

static DISARM: Command = Command::new("disarm", "Disarms all alarms", disarm);

static LIST: Command = Command::new("list", "Lists all alarms", list);

fn list(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    invocation.reject_arguments("alarm list command accepts no arguments")?;
    let session = Session::open(&mut invocation)?;
    let response = call_alarm(&session, pb::AlarmRequest::default());
    session.print(&Output::Alarms(response?))
}

/// Disarms one alarm per request. The combined response has no header.
fn disarm(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    invocation.reject_arguments("alarm disarm command accepts no arguments")?;
    let session = Session::open(&mut invocation)?;
    let mut disarmed = pb::AlarmResponse::default();
    for pb::AlarmMember { member_id, alarm } in call_alarm(&session, pb::AlarmRequest::default())?.alarms {
        let request = pb::AlarmRequest { action: AlarmAction::Deactivate as i32, member_id, alarm };
        disarmed.alarms.extend(call_alarm(&session, request)?.alarms);
    }
    session.print(&Output::Alarms(disarmed))
}

fn call_alarm(session: &Session, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, CallError> {
    session.unary(Retry::Yes, MaintenanceClient::alarm, &request)
}

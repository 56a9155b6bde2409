//! The `alarm` commands.

use super::super::client::CallError;
use super::super::exit::Exit;
use super::super::print::Output;
use super::super::session::Session;
use super::super::tree::{Action, Command, Group, Invocation};
use api::etcdserverpb as pb;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::maintenance_client::MaintenanceClient;

pub(super) static ALARM: Command = Command {
    usage: "alarm",
    short: "Alarm related commands. Use `{ctl} alarm --help` to see subcommands",
    long: "Alarm related commands",
    group: Some(Group::ClusterMaintenance),
    subcommands: &[&DISARM, &LIST],
    action: Action::Overview,
    ..Command::EMPTY
};

static DISARM: Command =
    Command { usage: "disarm", short: "Disarms all alarms", action: Action::Run(disarm), ..Command::EMPTY };

static LIST: Command =
    Command { usage: "list", short: "Lists all alarms", action: Action::Run(list), ..Command::EMPTY };

fn list(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    invocation.reject_arguments("alarm list command accepts no arguments")?;
    let session = Session::open(&mut invocation)?;
    let response = call_alarm(&session, pb::AlarmRequest::default());
    session.print(&Output::Alarms(response.map_err(Exit::error)?))
}

/// Disarms one alarm per request. The combined response has no header.
fn disarm(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    invocation.reject_arguments("alarm disarm command accepts no arguments")?;
    let session = Session::open(&mut invocation)?;
    let mut disarmed = pb::AlarmResponse::default();
    for pb::AlarmMember { member_id, alarm } in
        call_alarm(&session, pb::AlarmRequest::default()).map_err(Exit::error)?.alarms
    {
        let request = pb::AlarmRequest { action: AlarmAction::Deactivate as i32, member_id, alarm };
        disarmed.alarms.extend(call_alarm(&session, request).map_err(Exit::error)?.alarms);
    }
    session.print(&Output::Alarms(disarmed))
}

fn call_alarm(session: &Session, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, CallError> {
    session.retried(MaintenanceClient::new, MaintenanceClient::alarm, &request)
}

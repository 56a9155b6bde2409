//! The commands `alarm`, `defrag` and `downgrade`, which call the Maintenance service.

use std::time::Instant;

use api::etcdserverpb as pb;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::downgrade_request::DowngradeAction;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use base::text::format_duration;
use server_base::admin_api::Defragmented;
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::Channel;

use super::endpoint::targets;
use crate::cli::{Arguments, Code, Command, Exit, Invocation, Mode, switch, write_err, write_line};
use crate::ctl::client::{CallError, Retry};
use crate::ctl::learner_metadata::{allow_learner, note_staleness};
use crate::ctl::print::{ClusterChange, Output};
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

pub(super) static DEFRAG: Command = Command {
    usage: "defrag",
    short: "Defragments the storage of the etcd members with given endpoints",
    inherited: &[switch("cluster", "use all endpoints from the cluster member list")],
    arguments: Arguments::Rejected,
    ..Command::running(defrag)
};

/// Handles one endpoint at a time, and continues after a failure. A learner's failure counts too, because success says
/// that deleted data is erased on all members.
fn defrag(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let session = Session::open(&mut invocation)?;
    let mode = session.style.mode;
    let mut result = Ok(());
    for target in targets(&session, &invocation)? {
        let endpoint = &target.endpoint;
        let started = Instant::now();
        let defragment = async |service: &mut Grpc<Channel>, request: Request<_>| {
            let response = Defragmented::call(service, allow_learner(request, mode)).await;
            // A replica erases only what it knows to be compacted.
            response.inspect(|response| note_staleness(response, mode))
        };
        let outcome = target.call_if_responding(&session, defragment, &pb::DefragmentRequest {});
        let took = format_duration(i64::try_from(started.elapsed().as_nanos()).unwrap_or(i64::MAX));
        match outcome {
            Ok(Defragmented { old_copies }) if mode == Mode::Native && !old_copies.is_empty() => {
                write_err(&format!(
                    "Defragmented etcd member[{endpoint}]. took {took}. Deleted data remains in its old copies \
                     {old_copies:?}: remove them on its machine if they are not needed\n"
                ));
                result = result.and(Err(Exit::silent(Code::Incomplete)));
            }
            Ok(_) => write_line(format!("Finished defragmenting etcd member[{endpoint}]. took {took}")),
            Err(failure) => {
                write_err(&format!(
                    "Failed to defragment etcd member[{endpoint}]. took {took}. ({failure})\n"
                ));
                result = Err(Exit::silent(Code::Error));
            }
        }
    }
    result
}

pub(super) static DOWNGRADE: Command =
    overview!("downgrade", "Downgrade related commands", &[&VALIDATE, &ENABLE, &CANCEL]);

static VALIDATE: Command = Command::new(
    "validate <TARGET_VERSION>",
    "Validate downgrade capability before starting downgrade",
    |invocation| downgrade(invocation, DowngradeAction::Validate),
);

static ENABLE: Command =
    Command::new("enable <TARGET_VERSION>", "Start a downgrade action to cluster", |invocation| {
        downgrade(invocation, DowngradeAction::Enable)
    });

static CANCEL: Command =
    Command::without_arguments("cancel", "Cancel the ongoing downgrade action to cluster", |invocation| {
        downgrade(invocation, DowngradeAction::Cancel)
    });

fn downgrade(mut invocation: Invocation<'_>, action: DowngradeAction) -> Result<(), Exit> {
    let version = match invocation.args.as_slice() {
        _ if action == DowngradeAction::Cancel => String::new(),
        [] => return Err(Exit::bad_args("TARGET_VERSION not provided")),
        [version] if version.is_empty() => return Err(Exit::bad_args("target version not provided")),
        [version] => String::from_utf8_lossy(version).into_owned(),
        _ => return Err(Exit::bad_args("too many arguments")),
    };
    let session = Session::open_for_change(&mut invocation)?;
    let request = pb::DowngradeRequest { action: action.into(), version };
    let response = session.unary(Retry::No, MaintenanceClient::downgrade, &request)?;
    let name = invocation.path.command().name();
    let message = format!("Downgrade {name} success, cluster version {}", response.version);
    session.print(&Output::Cluster { message, change: ClusterChange::Downgrade(response) })
}

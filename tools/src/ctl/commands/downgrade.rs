//! The `downgrade` commands.

use api::etcdserverpb as pb;
use api::etcdserverpb::downgrade_request::DowngradeAction;
use api::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::cli::{Command, Exit, Invocation};
use crate::ctl::client::Retry;
use crate::ctl::print::{ClusterChange, Output};
use crate::ctl::session::Session;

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

//! The `move-leader` command.

use api::etcdserverpb as pb;
use api::etcdserverpb::maintenance_client::MaintenanceClient;

use super::super::exit::Exit;
use super::super::print::{ClusterChange, Output};
use super::super::session::Session;
use super::super::tree::{Action, Command, Group, Invocation, Mode};
use super::endpoint::{call_endpoint, status_of};

pub(super) static MOVE_LEADER: Command = Command {
    usage: "move-leader <transferee-member-id>",
    short: "Transfers leadership to another etcd cluster member.",
    group: Some(Group::ClusterMaintenance),
    action: Action::Run(move_leader),
    ..Command::EMPTY
};

fn move_leader(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [target] = invocation.args.as_slice() else {
        return Err(Exit::bad_args("move-leader command needs 1 argument"));
    };
    let target_id = base::text::parse_uint(target, 16).map_err(Exit::bad_args)?;
    let session = Session::open_for_change(&mut invocation)?;
    let (endpoint, leader) = leader(&session)?;
    let request = pb::MoveLeaderRequest { target_id };
    let response = call_endpoint(&session, endpoint, MaintenanceClient::move_leader, &request)?;
    let change = ClusterChange::LeaderMoved(response?);
    session.print(&Output::Cluster {
        message: format!("Leadership transferred from {leader:x} to {target_id:x}"),
        change,
    })
}

/// Finds the leader's endpoint and id. etcdctl fails at the first endpoint that is down; native mode tries the rest.
fn leader(session: &Session) -> Result<(&str, u64), Exit> {
    let endpoints = session.client.endpoints();
    let mut error = Exit::bad_args(format!("no leader endpoint given at [{}]", endpoints.join(" ")));
    for endpoint in endpoints {
        match status_of(session, endpoint)? {
            Ok(status) if status.header.unwrap_or_default().member_id == status.leader => {
                return Ok((endpoint, status.leader));
            }
            Ok(_) => {}
            Err(failure) if session.style.mode == Mode::Etcd => {
                return Err(Exit::error(failure));
            }
            Err(failure) => error = Exit::error(failure),
        }
    }
    Err(error)
}

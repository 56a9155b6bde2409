//! The `member` commands, and `move-leader`.

use api::etcdserverpb as pb;
use api::etcdserverpb::cluster_client::ClusterClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use base::text;

use super::endpoint::call_endpoint;
use super::get::is_serializable;
use crate::cli::{Arguments, Command, Exit, Flag, Invocation, Kind, Mode, switch, text_flag};
use crate::ctl::client::{CallError, Retry};
use crate::ctl::print::{ClusterChange, Output};
use crate::ctl::session::Session;

pub(super) static MEMBER: Command =
    overview!("member", "Membership related commands", &[&LIST, &ADD, &PROMOTE, &REMOVE, &UPDATE]);

static LIST: Command = Command {
    usage: "list",
    short: "Lists all members in the cluster",
    long: "When --write-out is set to simple, this command prints out comma-separated member lists for each endpoint.
The items in the lists are ID, Status, Name, Peer Addrs, Client Addrs, Is Learner.
",
    flags: &[Flag::new("consistency", Kind::Text("l"), "Linearizable(l) or Serializable(s)")],
    arguments: Arguments::Rejected,
    ..Command::running(list)
};

static ADD: Command = Command {
    usage: "add <memberName> [options]",
    short: "Adds a member into the cluster",
    flags: &[
        switch("learner", "indicates if the new member is raft learner"),
        text_flag("peer-urls", "comma separated peer URLs for the new member."),
    ],
    ..Command::running(add)
};

static REMOVE: Command = Command::new("remove <memberID>", "Removes a member from the cluster", remove);

static UPDATE: Command = Command {
    usage: "update <memberID> [options]",
    short: "Updates a member in the cluster",
    flags: &[text_flag("peer-urls", "comma separated peer URLs for the updated member.")],
    ..Command::running(update)
};

static PROMOTE: Command = Command {
    usage: "promote <memberID>",
    short: "Promotes a non-voting member in the cluster",
    long: "Promotes a non-voting learner member to a voting one in the cluster.\n",
    ..Command::running(promote)
};

fn list(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let linearizable = !is_serializable(invocation.flags.text("consistency"))?;
    let session = Session::open(&mut invocation)?;
    session.print(&Output::MemberList(fetch_list(&session, linearizable).map_err(Exit::error)?))
}

pub(super) fn fetch_list(session: &Session, linearizable: bool) -> Result<pb::MemberListResponse, CallError> {
    session.unary(Retry::Yes, ClusterClient::member_list, &pb::MemberListRequest { linearizable })
}

fn add(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let name = new_name(&invocation.args)?;
    let request = pb::MemberAddRequest {
        peer_urls: peer_urls(&invocation)?,
        is_learner: invocation.flags.bool("learner"),
    };
    let session = Session::open_for_change(&mut invocation)?;
    let response = session.unary(Retry::No, ClusterClient::member_add, &request)?;
    let added = response.member.clone().unwrap_or_default();
    let listed = response.members.iter().flat_map(|member| {
        let name = if member.id == added.id { &name } else { &member.name };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let settings = [
        ("NAME", name.as_str()),
        ("INITIAL_CLUSTER", &listed.collect::<Vec<_>>().join(",")),
        ("INITIAL_ADVERTISE_PEER_URLS", invocation.flags.text("peer-urls")),
        ("INITIAL_CLUSTER_STATE", "existing"),
    ]
    .map(|(variable, value)| format!("ETCD_{variable}={}", text::quote(value.as_bytes())));
    let what = if added.is_learner { "added as learner to" } else { "added to" };
    let message = format!("{}\n\n{}", sentence(added.id, what, response.header), settings.join("\n"));
    session.print(&Output::Cluster { message, change: ClusterChange::Added(response) })
}

fn remove(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let request = pb::MemberRemoveRequest { id: member_id(&invocation)? };
    let session = Session::open_for_change(&mut invocation)?;
    let response = session.unary(Retry::No, ClusterClient::member_remove, &request)?;
    session.print(&changed(request.id, "removed from", response.header, response.members))
}

fn update(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let request = pb::MemberUpdateRequest { id: member_id(&invocation)?, peer_urls: peer_urls(&invocation)? };
    let session = Session::open_for_change(&mut invocation)?;
    let response = session.unary(Retry::No, ClusterClient::member_update, &request)?;
    session.print(&changed(request.id, "updated in", response.header, response.members))
}

fn promote(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let request = pb::MemberPromoteRequest { id: member_id(&invocation)? };
    let session = Session::open_for_change(&mut invocation)?;
    let response = session.unary(Retry::No, ClusterClient::member_promote, &request)?;
    session.print(&changed(request.id, "promoted in", response.header, response.members))
}

fn changed(id: u64, what: &str, header: Option<pb::ResponseHeader>, members: Vec<pb::Member>) -> Output {
    let change = ClusterChange::Members(pb::MemberListResponse { header, members });
    Output::Cluster { message: sentence(id, what, header), change }
}

fn sentence(id: u64, what: &str, header: Option<pb::ResponseHeader>) -> String {
    format!("Member {id:16x} {what} cluster {:16x}", header.unwrap_or_default().cluster_id)
}

fn new_name(args: &[Vec<u8>]) -> Result<String, Exit> {
    let mut words = args.iter().map(|word| String::from_utf8_lossy(word).into_owned());
    if args.len() > 1 {
        let urls = words.filter(|word| word.to_lowercase().starts_with("http"));
        let hints: String = urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
        return Err(Exit::bad_args(format!("too many arguments{hints}")));
    }
    words.next().ok_or_else(|| Exit::bad_args("member name not provided"))
}

fn member_id(invocation: &Invocation<'_>) -> Result<u64, Exit> {
    let [id] = invocation.arguments("member ID is not provided")?;
    text::parse_uint(&id, 16)
        .map_err(|why| Exit::bad_args(format!("bad member ID arg ({why}), expecting ID in Hex")))
}

fn peer_urls(invocation: &Invocation<'_>) -> Result<Vec<String>, Exit> {
    let checked = |url: &str| net::discovery::Url::parse(url.trim()).map(|url| url.text).map_err(Exit::error);
    match invocation.flags.text("peer-urls") {
        "" => Err(Exit::bad_args("member peer urls not provided")),
        urls => urls.split(',').map(checked).collect(),
    }
}

pub(super) static MOVE_LEADER: Command = Command::new(
    "move-leader <transferee-member-id>",
    "Transfers leadership to another etcd cluster member.",
    move_leader,
);

fn move_leader(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [target] = invocation.arguments("move-leader command needs 1 argument")?;
    let target_id = text::parse_uint(&target, 16).map_err(Exit::bad_args)?;
    let session = Session::open_for_change(&mut invocation)?;
    let (endpoint, leader) = leader(&session)?;
    let request = pb::MoveLeaderRequest { target_id };
    let response = call_endpoint(&session, endpoint, MaintenanceClient::move_leader, &request)?;
    let message = format!("Leadership transferred from {leader:x} to {target_id:x}");
    session.print(&Output::Cluster { message, change: ClusterChange::LeaderMoved(response) })
}

/// Finds the leader's endpoint and id. etcdctl fails at the first endpoint that is down; native mode tries the rest.
fn leader(session: &Session) -> Result<(&str, u64), Exit> {
    let endpoints = session.client.endpoints();
    let mut error = Exit::bad_args(format!("no leader endpoint given at [{}]", endpoints.join(" ")));
    for endpoint in endpoints {
        match call_endpoint(session, endpoint, MaintenanceClient::status, &pb::StatusRequest {}) {
            Ok(status) if status.header.unwrap_or_default().member_id == status.leader => {
                return Ok((endpoint, status.leader));
            }
            Ok(_) => {}
            Err(failure) if session.style.mode == Mode::Etcd => return Err(failure.into()),
            Err(failure) => error = Exit::error(failure),
        }
    }
    Err(error)
}

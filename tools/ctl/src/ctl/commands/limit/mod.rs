//! The `limit` commands: bounds on the space and the rates of prefixes and clients.

mod amount;
mod rows;

use super::super::client::{CallError, Client, Deadline, Retry};
use super::super::exit::Exit;
use super::super::flags::{Flag, Flags, Kind};
use super::super::print::write_out;
use super::super::session::Session;
use super::super::tree::{Action, Arguments, Command, Group, Invocation};
use super::du;
use crate::cli::output::{note, printable};
use admin_api::gravenpb::{
    self as pb, limit_bound::Measure, limit_target::Scope, limits_client::LimitsClient,
};
pub(super) use rows::{Row, rows, table};
use serde_json::json;

pub(super) static LIMIT: Command = Command {
    usage: "limit",
    short: "Limits the space and the rates of prefixes and clients",
    group: Some(Group::ClusterMaintenance),
    subcommands: &[&SET, &LIST, &REMOVE],
    action: Action::Overview,
    ..Command::EMPTY
};

const CLIENT: Flag = Flag::new("client", Kind::Text(""), "a user or certificate name instead of a prefix");
const DEPTH: Flag = Flag::new("depth", Kind::Uint(1), "levels below the prefix that make a child, up to 16");
const EACH: Flag =
    Flag::new("each", Kind::Text(""), "child or key: each of them by itself, not the whole prefix");
const EXACT: Flag = Flag::new("exact", Kind::Bool(false), "one key instead of a prefix");

static SET: Command = Command {
    usage: "set [prefix]",
    short: "Sets bounds for the whole cluster",
    long: "Sets bounds for the whole cluster. Bounds that the same target already has stay, unless they are given again.

Bytes take a unit, such as 500kB or 2GiB. 0 allows nothing. Deletions, lease renewals and probes always pass.
A write above a rate is rejected. A read waits for its turn, within its deadline.
",
    examples: "  {ctl} limit set /registry/configmaps/ci/cache --exact --write-bytes 100kB
  {ctl} limit set /registry/configmaps/ --each child --bytes 50MB --keys 2000 --yes
  {ctl} limit set --client reports --read-bytes 5MB",
    flags: &[
        Flag::new("bytes", Kind::Text(""), "bytes of the keys that exist and their values"),
        CLIENT,
        DEPTH,
        EACH,
        EXACT,
        Flag::new("keys", Kind::Text(""), "number of keys"),
        Flag::new("read-bytes", Kind::Text(""), "bytes read a second"),
        du::SEPARATOR,
        Flag::new("write-bytes", Kind::Text(""), "bytes written a second"),
        Flag::new("writes", Kind::Text(""), "keys written a second"),
        Flag::new("yes", Kind::Bool(false), "confirm a limit that can stop Kubernetes"),
    ],
    action: Action::Run(set),
    ..Command::EMPTY
};

static LIST: Command = Command {
    usage: "list",
    short: "Lists the limits, with what is used and how many requests were rejected",
    arguments: Arguments::Rejected,
    action: Action::Run(list),
    ..Command::EMPTY
};

static REMOVE: Command = Command {
    usage: "remove [prefix]",
    short: "Removes all bounds of a target",
    examples: "  {ctl} limit remove /registry/configmaps/ --each child",
    flags: &[CLIENT, DEPTH, EACH, EXACT, du::SEPARATOR],
    action: Action::Run(remove),
    ..Command::EMPTY
};

fn set(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let request = pb::SetLimitRequest {
        target: Some(target(&invocation)?),
        bounds: bounds(&invocation.flags)?,
        confirmed: invocation.flags.bool("yes"),
    };
    let session = Session::open(&mut invocation)?;
    let is_json = du::is_json(&session)?;
    let deadline = session.deadline();
    let send = async |channel| {
        LimitsClient::new(channel).set(session.client.request(request.clone(), deadline)).await
    };
    let response = session.call(Retry::Yes, deadline, send).map_err(explain)?;
    print(&rows(response.limit.as_slice()), is_json);
    if response.accepts_unnamed_clients {
        note(
            "this limit is not enforced on this endpoint: clients have names only with authentication or --client-cert-auth",
        );
    }
    if response.may_have_etcd {
        note("some member may be etcd, which does not limit the requests that it receives");
    }
    Ok(())
}

fn list(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let session = Session::open(&mut invocation)?;
    let is_json = du::is_json(&session)?;
    print(&session.run(fetch(&session.client, session.deadline())).map_err(explain)?, is_json);
    Ok(())
}

fn remove(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let request = pb::RemoveLimitRequest { target: Some(target(&invocation)?) };
    let session = Session::open(&mut invocation)?;
    let is_json = du::is_json(&session)?;
    let deadline = session.deadline();
    let send = async |channel| {
        LimitsClient::new(channel).remove(session.client.request(request.clone(), deadline)).await
    };
    if !session.call(Retry::Yes, deadline, send).map_err(explain)?.removed {
        return Err(Exit::error("that target has no limit; name it with the same flags as in `limit set`"));
    }
    write_out(if is_json { b"{\"removed\":true}\n" } else { b"Limit removed\n" });
    Ok(())
}

pub(super) async fn fetch(client: &Client, deadline: Deadline) -> Result<Vec<Row>, CallError> {
    let send = async |channel| {
        let mut limits = LimitsClient::new(channel).max_decoding_message_size(client.limits().1);
        limits.list(client.request(pb::ListLimitsRequest {}, deadline)).await
    };
    Ok(rows(&client.call(Retry::Yes, deadline, send).await?.limits))
}

fn target(invocation: &Invocation<'_>) -> Result<pb::LimitTarget, Exit> {
    let flags = &invocation.flags;
    let is_client = flags.is_changed("client");
    let name = match &invocation.args[..] {
        [] if is_client => flags.text("client").as_bytes().to_vec(),
        [prefix] if !is_client => prefix.clone(),
        _ => return Err(Exit::bad_args("a limit needs either one prefix or --client")),
    };
    let each = flags.is_changed("each").then(|| flags.text("each"));
    let scope = match (each, flags.bool("exact"), is_client) {
        (None, false, false) => Scope::Prefix,
        (None, true, false) => Scope::Key,
        (None, false, true) => Scope::Client,
        (Some("child"), false, false) => Scope::EachChild,
        (Some("key"), false, false) => Scope::EachKey,
        (Some(_), false, false) => return Err(Exit::bad_args("--each must be child or key")),
        _ => return Err(Exit::bad_args("--each, --exact and --client exclude each other")),
    };
    let mut target = pb::LimitTarget { name: name.into(), scope: scope.into(), ..Default::default() };
    if scope == Scope::EachChild {
        target.depth = du::number(flags, "depth", 1..=16)?;
        target.separator = du::separator(flags)?;
    } else if flags.is_changed("depth") || flags.is_changed("separator") {
        return Err(Exit::bad_args("--depth and --separator need --each child"));
    }
    Ok(target)
}

fn bounds(flags: &Flags) -> Result<Vec<pb::LimitBound>, Exit> {
    let mut bounds = Vec::new();
    for measure in [Measure::Bytes, Measure::Keys, Measure::Writes, Measure::WriteBytes, Measure::ReadBytes] {
        let name = amount::flag(measure);
        if flags.is_changed(name) {
            bounds.push(pb::LimitBound {
                measure: measure.into(),
                max: amount::parse(measure, flags.text(name))?,
            });
        }
    }
    if bounds.is_empty() {
        return Err(Exit::bad_args("a limit needs --bytes, --keys, --writes, --write-bytes or --read-bytes"));
    }
    Ok(bounds)
}

fn print(rows: &[Row], is_json: bool) {
    let text = match rows {
        _ if is_json => json!({ "limits": rows }).to_string(),
        [] => "No limit is set.".to_owned(),
        _ => table(rows).join("\n"),
    };
    write_out(format!("{text}\n").as_bytes());
}

fn explain(failure: CallError) -> Exit {
    let CallError::Status(status) = &failure else { return Exit::error(printable(failure.to_string())) };
    match (status.code, status.message.strip_prefix("graven: ").map(printable)) {
        (tonic::Code::Unimplemented, _) => {
            Exit::error("the server has no limits: it is etcd, a proxy, or an earlier release of Graven")
        }
        (tonic::Code::FailedPrecondition, Some(reason)) => {
            Exit::error(format!("{reason}. Add --yes to set it anyway"))
        }
        (tonic::Code::InvalidArgument, Some(reason)) => Exit::bad_args(reason),
        _ => Exit::error(printable(failure.to_string())),
    }
}

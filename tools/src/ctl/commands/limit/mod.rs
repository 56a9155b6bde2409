//! The `limit` commands: bounds on the space and the rates of prefixes and clients.

mod dry_run;
mod rows;

use std::time::Duration;

use base::text;
pub(super) use rows::{Row, rows, table};
use serde_json::json;
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::limit_target::Scope;
use server_base::admin_api::gravenpb::limits_client::LimitsClient;
use server_base::admin_api::gravenpb::{self as pb};

use super::du;
use crate::cli::{
    Command, Exit, Flag, Flags, Invocation, Kind, note, printable, switch, text_flag, write_line,
};
use crate::ctl::client::{CallError, Client, Deadline, Retry};
use crate::ctl::session::Session;

const ID_DIGITS: usize = 12;
const MAX_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);

pub(super) static LIMIT: Command = Command {
    usage: "limit",
    short: "Limits the space and the rates of prefixes and clients",
    subcommands: &[&SET, &LIST, &REMOVE],
    ..Command::EMPTY
};

const CLIENT: Flag = text_flag("client", "a user or certificate name instead of a prefix");
const DEPTH: Flag = Flag::new("depth", Kind::Uint(1), "levels below the prefix that make a child, up to 16");
const EACH: Flag = text_flag("each", "child or key: each of them by itself, not the whole prefix");
const EXACT: Flag = switch("exact", "one key instead of a prefix");

static SET: Command = Command {
    usage: "set [prefix]",
    short: "Sets bounds for the whole cluster",
    long: "Sets bounds for the whole cluster. Bounds that the same target already has stay, unless they are given again.

Bytes take a unit, such as 500kB or 2GiB. 0 allows nothing. Deletions, lease renewals and probes always pass.
A write above a rate is rejected. A read waits for its turn, within its deadline.

With --for, the bounds expire, and any permanent bounds that they replace hold again.
With --dry-run, nothing changes: the command estimates from the last minute of all members who would be affected.
",
    examples: "  {ctl} limit set /registry/configmaps/ci/cache --exact --write-bytes 100kB --for 1h
  {ctl} limit set /registry/configmaps/ci/ --writes 20 --dry-run
  {ctl} limit set /registry/configmaps/ --each child --bytes 50MB --keys 2000 --yes
  {ctl} limit set --client reports --read-bytes 5MB",
    flags: &[
        text_flag("bytes", "bytes of the keys that exist and their values"),
        CLIENT,
        DEPTH,
        switch("dry-run", "only show who would be rejected or delayed"),
        EACH,
        EXACT,
        text_flag("for", "time after which the bounds expire, such as 30m or 1h"),
        text_flag("keys", "number of keys"),
        text_flag("read-bytes", "bytes read a second"),
        du::SEPARATOR,
        text_flag("write-bytes", "bytes written a second"),
        text_flag("writes", "keys written a second"),
        switch("yes", "confirm a limit that can stop Kubernetes"),
    ],
    ..Command::running(set)
};

static LIST: Command = Command::without_arguments(
    "list",
    "Lists the limits, with what is used, how many requests were rejected, and when they expire",
    list,
);

static REMOVE: Command = Command {
    usage: "remove [prefix or ID]",
    short: "Removes all bounds of a target",
    examples: "  {ctl} limit remove /registry/configmaps/ --each child\n  {ctl} limit remove a33a819fe68e",
    flags: &[CLIENT, DEPTH, EACH, EXACT, du::SEPARATOR],
    ..Command::running(remove)
};

fn set(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let request = pb::SetLimitRequest {
        target: Some(target(&invocation)?),
        bounds: bounds(&invocation.flags)?,
        confirmed: invocation.flags.bool("yes"),
    };
    let seconds = expiry_seconds(&invocation.flags)?;
    let is_dry_run = invocation.flags.bool("dry-run");
    let session = Session::open(&mut invocation)?;
    let is_json = session.style.format.is_json()?;
    if is_dry_run {
        return dry_run::run(&session, request, is_json);
    }
    let response = match seconds {
        None => session.unary(Retry::Yes, LimitsClient::set, &request),
        Some(seconds) => {
            let request = pb::SetExpiringLimitRequest { limit: Some(request), seconds };
            session.unary(Retry::Yes, LimitsClient::set_expiring, &request)
        }
    };
    let response = response.map_err(explain)?;
    let request = pb::LimitExpiriesRequest { linearizable: true };
    let expiries = session.run(fetch_expiries(&session.client, request, session.deadline()));
    print(&rows(response.limit.as_slice(), expiries.as_deref().unwrap_or_default()), is_json);
    if let Err(failure) = expiries {
        note(&format!(
            "the limit is set, but its expiry could not be read: {}",
            printable(failure.to_string())
        ));
    }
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
    let is_json = session.style.format.is_json()?;
    print(&session.run(fetch(&session.client, session.deadline())).map_err(explain)?, is_json);
    Ok(())
}

fn remove(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let target = target(&invocation)?;
    let session = Session::open(&mut invocation)?;
    let is_json = session.style.format.is_json()?;
    let may_be_id = target.scope() == Scope::Prefix
        && target.name.len() == ID_DIGITS
        && target.name.iter().all(u8::is_ascii_hexdigit);
    // A prefix that looks like an ID goes first.
    if !remove_target(&session, Some(target.clone()))? {
        if !may_be_id {
            return Err(Exit::error(
                "that target has no limit; give the ID of `limit list`, or the same flags as in `limit set`",
            ));
        }
        let limits = session.run(fetch_limits(&session.client, session.deadline())).map_err(explain)?;
        let limit = limits.into_iter().find(|limit| limit.id.as_bytes().eq_ignore_ascii_case(&target.name));
        let unknown = || Exit::error("no limit has that ID or prefix; it may have expired. See `limit list`");
        if !remove_target(&session, limit.ok_or_else(unknown)?.target)? {
            return Err(unknown());
        }
    }
    write_line(if is_json { "{\"removed\":true}" } else { "Limit removed" });
    Ok(())
}

/// Returns whether it had a limit.
fn remove_target(session: &Session, target: Option<pb::LimitTarget>) -> Result<bool, Exit> {
    let request = pb::RemoveLimitRequest { target };
    Ok(session.unary(Retry::Yes, LimitsClient::remove, &request).map_err(explain)?.removed)
}

pub(super) async fn fetch(client: &Client, deadline: Deadline) -> Result<Vec<Row>, CallError> {
    let limits = fetch_limits(client, deadline).await?;
    if limits.is_empty() {
        return Ok(Vec::new());
    }
    Ok(rows(&limits, &fetch_expiries(client, pb::LimitExpiriesRequest::default(), deadline).await?))
}

async fn fetch_limits(client: &Client, deadline: Deadline) -> Result<Vec<pb::LimitStatus>, CallError> {
    Ok(client.unary(Retry::Yes, deadline, LimitsClient::list, &pb::ListLimitsRequest {}).await?.limits)
}

async fn fetch_expiries(
    client: &Client,
    request: pb::LimitExpiriesRequest,
    deadline: Deadline,
) -> Result<Vec<pb::LimitExpiry>, CallError> {
    Ok(client.unary(Retry::Yes, deadline, LimitsClient::expiries, &request).await?.expiries)
}

fn expiry_seconds(flags: &Flags) -> Result<Option<u64>, Exit> {
    if !flags.is_changed("for") {
        return Ok(None);
    }
    let given = flags.text("for").as_bytes();
    let duration = text::parse_duration(given).ok().and_then(|nanos| u64::try_from(nanos).ok());
    match duration.map(Duration::from_nanos) {
        Some(duration) if (Duration::from_secs(1)..=MAX_DURATION).contains(&duration) => {
            Ok(Some(duration.as_secs()))
        }
        _ => Err(Exit::bad_args(format!(
            "--for must be a duration from 1s to 8760h, such as 30m or 1h, not {}",
            text::quote(given)
        ))),
    }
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
        let name = rows::amount_flag(measure);
        if flags.is_changed(name) {
            let max = rows::parse_amount(measure, flags.text(name))?;
            bounds.push(pb::LimitBound { measure: measure.into(), max });
        }
    }
    if bounds.is_empty() {
        return Err(Exit::bad_args("a limit needs --bytes, --keys, --writes, --write-bytes or --read-bytes"));
    }
    Ok(bounds)
}

fn print(rows: &[Row], is_json: bool) {
    match rows {
        _ if is_json => write_line(json!({ "limits": rows })),
        [] => write_line("No limit is set."),
        _ => write_line(table(rows).join("\n")),
    }
}

fn explain(failure: CallError) -> Exit {
    let CallError::Status(status) = &failure else { return failure.into() };
    match (status.code(), status.message().strip_prefix("graven: ").map(printable)) {
        (tonic::Code::FailedPrecondition, Some(reason)) => {
            Exit::error(format!("{reason}. Add --yes to set it anyway"))
        }
        (tonic::Code::InvalidArgument, Some(reason)) => Exit::bad_args(reason),
        _ => Exit::error(failure.explain("has no limits")),
    }
}

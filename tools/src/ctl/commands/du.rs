//! The `du` command: what fills the database, by prefix.

use base::text::{byte_size, count};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
use server_base::admin_api::gravenpb as pb;
use server_base::admin_api::gravenpb::doctor_client::DoctorClient;
use server_base::admin_api::gravenpb::usage_client::UsageClient;

use crate::cli::{Command, Exit, Flag, Flags, Invocation, Kind, align, printable, write_line};
use crate::ctl::client::Retry;
use crate::ctl::session::Session;

pub(super) static DU: Command = Command {
    usage: "du [prefix]",
    short: "Shows the keys, live bytes and bytes of history of the largest prefixes",
    long: "Shows the keys, live bytes and bytes of history of the largest prefixes.

Bytes are those of keys and values. History is what a compaction would discard.
The first call after a start reads the keys, and --command-timeout limits that only if it is given.
",
    examples: "  {ctl} du\n  {ctl} du /registry/ --depth 2 -w json",
    flags: &[
        Flag::new("depth", Kind::Uint(1), "levels below the prefix to tell apart, up to 16"),
        Flag::new("limit", Kind::Uint(20), "number of prefixes to show, up to 10000"),
        SEPARATOR,
    ],
    ..Command::running(du)
};

pub(super) const SEPARATOR: Flag =
    Flag::new("separator", Kind::Text("/"), "the byte that ends a level of a key");

/// How many levels with a single child are skipped at most.
const MAX_SKIPPED_LEVELS: usize = 8;
/// See [`CallError::explain`](crate::ctl::client::CallError::explain).
pub(super) const LACK: &str = "keeps no accounts";
const MAX_DEPTH: u32 = 16;
const BAR_CELLS: f64 = 10.0;

fn du(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let mut request = pb::SpaceRequest {
        prefix: prefix(&invocation)?,
        separator: separator(&invocation.flags)?,
        depth: number(&invocation.flags, "depth", 1..=MAX_DEPTH)?,
        limit: number(&invocation.flags, "limit", 1..=10_000)?,
        ..pb::SpaceRequest::default()
    };
    let session = Session::open(&mut invocation)?;
    let is_json = session.style.format.is_json()?;
    let space = |request: &pb::SpaceRequest, deadline| {
        let call = session.client.unary(Retry::Yes, deadline, UsageClient::space, request);
        session.run(call).map_err(|failure| Exit::error(failure.explain(LACK)))
    };
    let deadline = || session.deadline().filter(|_| invocation.flags.is_changed("command-timeout"));
    // This one is always quick, so an endpoint that does not respond fails in time.
    let order = pb::space_request::Order::Key.into();
    space(
        &pb::SpaceRequest { order, depth: 1, limit: 1, count_only: true, ..request.clone() },
        session.deadline(),
    )?;
    if !request.prefix.ends_with(&request.separator) {
        let mut level = request.prefix.clone();
        for _ in 0..MAX_SKIPPED_LEVELS {
            let response =
                space(&pb::SpaceRequest { prefix: level.clone(), depth: 1, ..request.clone() }, deadline())?;
            let Some(child) = child_to_open(&response, &request.separator) else {
                if request.depth == 1 {
                    print(&session, &request.prefix, &response, is_json);
                    return Ok(());
                }
                break;
            };
            if level == request.prefix && child.sums == response.total {
                request.prefix = child.name.clone();
            } else {
                // The keys beside the child, such as Kubernetes' `compact_rev_key`, stay in the report.
                request.depth = (request.depth + 1).min(MAX_DEPTH);
            }
            level = child.name.clone();
        }
    }
    print(&session, &request.prefix, &space(&request, deadline())?, is_json);
    Ok(())
}

/// The largest child, if its own row would say nothing: it is the only child, or its name is only the separator.
fn child_to_open<'r>(response: &'r pb::SpaceResponse, separator: &[u8]) -> Option<&'r pb::SpaceChild> {
    let is_only = response.children.len() == 1 && response.other_children == 0;
    response.children.first().filter(|child| child.name == separator || (is_only && child.name.len() <= 256))
}

pub(super) fn prefix(invocation: &Invocation<'_>) -> Result<Bytes, Exit> {
    let command = invocation.path.command().name();
    match &invocation.args[..] {
        [] => Ok(Bytes::new()),
        [prefix] => Ok(prefix.clone().into()),
        _ => Err(Exit::bad_args(format!("{command} command takes at most one prefix"))),
    }
}

pub(super) fn separator(flags: &Flags) -> Result<Bytes, Exit> {
    match flags.text("separator").as_bytes() {
        [byte] => Ok(vec![*byte].into()),
        _ => Err(Exit::bad_args("--separator must be one byte")),
    }
}

pub(super) fn number(flags: &Flags, name: &str, range: std::ops::RangeInclusive<u32>) -> Result<u32, Exit> {
    let number = u32::try_from(flags.uint(name)).ok().filter(|number| range.contains(number));
    number
        .ok_or_else(|| Exit::bad_args(format!("--{name} must be from {} to {}", range.start(), range.end())))
}

/// The bytes of the database file that are in use, which Status reports only before compression.
fn stored_bytes(session: &Session) -> Option<u64> {
    let response = session.unary(Retry::Yes, DoctorClient::diagnose, &pb::DiagnoseRequest {}).ok()?;
    let id = response.header?.member_id;
    Some(response.members.into_iter().find(|member| member.id == id)?.facts?.in_use_bytes)
}

fn print(session: &Session, prefix: &[u8], response: &pb::SpaceResponse, is_json: bool) {
    let total = response.total.unwrap_or_default();
    // Without compression the file is always larger than the sums.
    let stored = stored_bytes(session).filter(|stored| *stored < total.live_bytes + total.history_bytes);
    if is_json {
        let mut report = to_json(prefix, response);
        if let Some(stored) = stored {
            report["database_stored_bytes"] = stored.into();
        }
        write_line(report);
    } else {
        let note = stored.map(|stored| format!("the whole database is compressed to {}", byte_size(stored)));
        to_lines(prefix, response).into_iter().chain(note).for_each(write_line);
    }
}

fn to_json(prefix: &[u8], response: &pb::SpaceResponse) -> Value {
    let sums = |sums: Option<pb::SpaceSums>| {
        let pb::SpaceSums { keys, live_bytes, history_bytes } = sums.unwrap_or_default();
        json!({"keys": keys, "live_bytes": live_bytes, "history_bytes": history_bytes})
    };
    let named = |name: &[u8], mut object: Value| {
        (object["prefix"], object["prefix_base64"]) = (printable(name).into(), STANDARD.encode(name).into());
        object
    };
    let report = json!({
        "revision": response.header.unwrap_or_default().revision,
        "compact_revision": response.compact_revision,
        "children": Vec::from_iter(response.children.iter().map(|child| named(&child.name, sums(child.sums)))),
        "direct": sums(response.direct),
        "others": sums(response.others),
        "other_children": response.other_children,
        "total": sums(response.total),
    });
    named(prefix, report)
}

fn to_lines(prefix: &[u8], response: &pb::SpaceResponse) -> Vec<String> {
    let bytes = |sums: pb::SpaceSums| sums.live_bytes + sums.history_bytes;
    let total = response.total.unwrap_or_default();
    let row = |sums: pb::SpaceSums, name: String| {
        let share = bytes(sums) as f64 / bytes(total).max(1) as f64;
        let bar = "#".repeat((share.min(1.0) * BAR_CELLS).round() as usize);
        let sizes = [bytes(sums), sums.live_bytes, sums.history_bytes].map(byte_size);
        [&sizes[..], &[count(sums.keys), format!("{:.0}%", share * 100.0), bar, name]].concat()
    };
    let mut rows: Vec<_> = response
        .children
        .iter()
        .map(|child| (child.sums.unwrap_or_default(), printable(&child.name)))
        .collect();
    let place = if prefix.is_empty() {
        "without a prefix".to_owned()
    } else {
        format!("directly in {}", printable(prefix))
    };
    rows.push((response.direct.unwrap_or_default(), format!("(keys {place})")));
    rows.sort_by_key(|(sums, _)| std::cmp::Reverse(bytes(*sums)));
    rows.push((response.others.unwrap_or_default(), format!("({} more)", count(response.other_children))));
    rows.retain(|(sums, _)| bytes(*sums) > 0);
    let revision = response.header.unwrap_or_default().revision;
    let history = match response.compact_revision {
        0 => "never compacted".to_owned(),
        compact => format!("compacted at {compact}"),
    };
    let mut rows: Vec<_> = rows.into_iter().map(|(sums, name)| row(sums, name)).collect();
    let mut last = row(total, format!("total at revision {revision}, {history}"));
    last[4..6].fill(String::new());
    rows.push(last);
    align(&["SIZE", "LIVE", "HISTORY", "KEYS", "SHARE", "", "PREFIX"], 5, rows)
}

//! The `top` command: the prefixes and clients that load the members, and their slow requests.

mod report;
mod show;
mod terminal;

use std::time::Duration;

use report::{Query, Report};
use serde_json::json;
use server_base::admin_api::gravenpb::clients_request::Order;
use server_base::admin_api::gravenpb::{self as pb};
use terminal::{Input, Terminal};

use super::{du, member};
use crate::cli::{
    Code, Command, Exit, Flag, Flags, Invocation, Kind, printable, switch, write_err, write_line, write_out,
};
use crate::ctl::client::Client;
use crate::ctl::session::Session;

pub(super) static TOP: Command = Command {
    usage: "top [prefix]",
    short: "Shows the prefixes and clients that load the members, and slow requests",
    long: "Shows the prefixes and clients that load the members, and slow requests.

Each member counts the requests that it receives, and the endpoints are added up. Only root sees clients.
In a terminal the screen is live. Otherwise, and with -w json, one report is printed.
",
    examples: "  {ctl} top --cluster\n  {ctl} top /registry/ --depth 1 --window 30m -w json",
    flags: &[
        switch("cluster", "use all members of the cluster"),
        switch("connections", "show each connection instead of each client"),
        Flag::with_short(
            "count",
            'n',
            Kind::Uint(1),
            "print this many reports instead of a live screen; 0 is no limit",
        ),
        Flag::new("depth", Kind::Uint(0), "levels below the prefix to tell apart; 0 finds the busy ones"),
        Flag::new("interval", Kind::Duration(2_000_000_000), "time between reports"),
        Flag::new("limit", Kind::Uint(10), "rows of each table, up to 1000; a live screen shows what fits"),
        du::SEPARATOR,
        Flag::new("sort", Kind::Text("requests"), "order of clients: requests, bytes, time, watchers or lag"),
        Flag::new(
            "window",
            Kind::Duration(10_000_000_000),
            "time over which prefixes are averaged, up to 1h",
        ),
    ],
    ..Command::running(top)
};

/// On the live screen, the first letter selects the order.
const ORDERS: [(&str, Order); 5] = [
    ("requests", Order::Requests),
    ("bytes", Order::Bytes),
    ("time", Order::Time),
    ("watchers", Order::Watchers),
    ("lag", Order::Lag),
];
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// More rows than most screens have room for.
const LIVE_LIMIT: u32 = 50;

/// The members to ask.
struct Members {
    clients: Vec<Client>,
    /// The learners that `--cluster` has added. Their failures do not change the exit code.
    optional_endpoints: Vec<String>,
    /// How many the cluster has, if known.
    in_cluster: Option<usize>,
}

fn top(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let mut query = query(&invocation)?;
    let interval = duration(&invocation.flags, "interval", MIN_INTERVAL)?;
    let session = Session::open(&mut invocation)?;
    let (is_json, flags) = (session.style.format.is_json()?, &invocation.flags);
    let members = members(&session, flags.bool("cluster"))?;
    session.run(async {
        let first = Report::fetch(&members, &query, session.deadline()).await;
        if !is_json && !flags.is_changed("count") && first.has_data() && Terminal::is_available() {
            if !flags.is_changed("limit") {
                query.limit = LIVE_LIMIT;
            }
            return live(&session, &members, query, (first, interval)).await;
        }
        let mut report = first;
        for number in 1.. {
            let text =
                if is_json { json!(report).to_string() } else { show::lines(&report, None).join("\n") };
            if report.has_data() {
                write_line(text);
            }
            report.failures().for_each(|failure| write_err(&format!("Error: {failure}\n")));
            if number == flags.uint("count") {
                break;
            }
            tokio::time::sleep(interval).await;
            write_out(if is_json { "" } else { "\n" });
            report = Report::fetch(&members, &query, session.deadline()).await;
        }
        if report.has_failed() { Err(Exit::silent(Code::Error)) } else { Ok(()) }
    })
}

async fn live(
    session: &Session,
    members: &Members,
    mut query: Query,
    (mut report, interval): (Report, Duration),
) -> Result<(), Exit> {
    let mut terminal =
        Terminal::enter().map_err(|error| Exit::error(format!("cannot use the terminal: {error}")))?;
    let mut wait = Duration::ZERO;
    loop {
        let asked = query.clone();
        let mut next = std::pin::pin!(async move {
            tokio::time::sleep(wait).await;
            Report::fetch(members, &asked, session.deadline()).await
        });
        wait = loop {
            terminal.draw(|height| show::lines(&report, Some(height)));
            let input = tokio::select! {
                fetched = &mut next => {
                    report = fetched;
                    break interval;
                }
                input = terminal.input() => input,
            };
            match input {
                Input::Key(b'q' | b'Q') | Input::Closed => return Ok(()),
                Input::Signal(number) => return Err(Exit::silent(Code::Other(128 + number))),
                Input::Key(b'c') => query.by_connection ^= true,
                Input::Key(key) => match ORDERS.iter().find(|(name, _)| name.as_bytes()[0] == key) {
                    Some((_, order)) => query.order = *order,
                    None => continue,
                },
                Input::Resized => continue,
            }
            break Duration::ZERO;
        };
    }
}

fn query(invocation: &Invocation<'_>) -> Result<Query, Exit> {
    let flags = &invocation.flags;
    let order = ORDERS.iter().find(|(name, _)| *name == flags.text("sort")).map(|(_, order)| *order);
    let seconds = duration(flags, "window", Duration::from_secs(1))?.as_secs() as u32;
    Ok(Query {
        traffic: pb::TrafficRequest {
            prefix: du::prefix(invocation)?,
            separator: du::separator(flags)?,
            depth: du::number(flags, "depth", 0..=16)?,
            seconds,
            ..pb::TrafficRequest::default()
        },
        order: order
            .ok_or_else(|| Exit::bad_args("--sort must be requests, bytes, time, watchers or lag"))?,
        by_connection: flags.bool("connections"),
        limit: du::number(flags, "limit", 1..=1000)?,
    })
}

fn duration(flags: &Flags, name: &str, min: Duration) -> Result<Duration, Exit> {
    let duration = u64::try_from(flags.duration(name)).ok().map(Duration::from_nanos);
    let duration = duration.filter(|duration| (min..=Duration::from_secs(3600)).contains(duration));
    duration.ok_or_else(|| Exit::bad_args(format!("--{name} must be from {min:?} to 1h")))
}

/// The member list is read without a quorum.
fn members(session: &Session, use_cluster: bool) -> Result<Members, Exit> {
    let client = &session.client;
    let members = match member::fetch_list(session, false) {
        Ok(list) => Some(list.members),
        // A learner does not serve the list.
        Err(failure) if !use_cluster && failure.to_string().contains("learner") => None,
        Err(failure) => return Err(Exit::error(printable(failure.to_string()))),
    };
    let clients = match members.as_ref().filter(|_| use_cluster) {
        Some(members) => members.iter().filter_map(|member| member.client_urls.first()).collect(),
        None => Vec::from_iter(client.endpoints()),
    };
    let learners = members.iter().flatten().filter(|member| use_cluster && member.is_learner);
    Ok(Members {
        optional_endpoints: learners.filter_map(|member| member.client_urls.first().cloned()).collect(),
        clients: clients.into_iter().map(|endpoint| client.to_endpoint(endpoint)).collect(),
        in_cluster: members.map(|members| members.len()),
    })
}

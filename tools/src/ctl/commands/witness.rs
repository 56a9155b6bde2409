//! The `witness` commands: a record in another store, with which either of two members can continue alone.

use std::time::{Duration, Instant};

use features::diagnosis::{Scrape, WitnessState, is_witness_ok, witness_copies};
use serde_json::{Value, json};
use server_base::admin_api::gravenpb as pb;
use server_base::admin_api::gravenpb::witness_client::WitnessClient;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{doctor, endpoint};
use crate::cli::{Code, Command, Exit, Invocation, align, note, printable, write_line};
use crate::ctl::client::{CallError, Retry, before};
use crate::ctl::session::Session;

/// The default for `add` and `remove`, which wait for many requests to the witness's store.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) static WITNESS: Command = Command {
    usage: "witness",
    short: "Lets either of two members continue when the other fails",
    subcommands: &[&ADD, &STATUS, &REMOVE],
    ..Command::EMPTY
};

static ADD: Command = Command {
    usage: "add <URL>",
    short: "Adds a witness to a cluster of two members",
    long: "Adds a witness to a cluster of two members: a key in another Graven or etcd, or an object in a bucket.

Each member needs its own credentials for that store, in its --witness flags. Both check that the store honors
conditional writes. The writes that a member makes while the other is down have one copy.
",
    examples: "  {ctl} witness add https://hub:2379/sites/shop-17\n  {ctl} witness add s3://bucket/shop-17",
    ..Command::running(add)
};

static STATUS: Command = Command::without_arguments(
    "status",
    "Shows how many copies writes have, and what each member knows of the witness",
    status,
);

static REMOVE: Command = Command::without_arguments(
    "remove",
    "Removes the witness. It needs all members, but not the witness",
    remove,
);

/// Also returns whether the output is JSON.
fn change<M: Clone, T>(
    invocation: &mut Invocation<'_>,
    method: impl AsyncFn(&mut WitnessClient<Channel>, Request<M>) -> Result<Response<T>, Status>,
    request: &M,
) -> Result<(bool, T), Exit> {
    let session = Session::open(invocation)?;
    let is_json = session.style.format.is_json()?;
    let has_timeout = invocation.flags.is_changed("command-timeout");
    let deadline = if has_timeout { session.deadline() } else { Some(Instant::now() + CHANGE_TIMEOUT) };
    match session.run(session.client.unary(Retry::No, deadline, method, request)) {
        Err(late @ CallError::TimedOut) => {
            Err(Exit::error(format!("{late}. The change may still happen: see `gravenctl witness status`")))
        }
        response => Ok((is_json, response.map_err(explain)?)),
    }
}

fn add(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [url] = invocation.arguments("witness add needs one URL")?;
    let url = String::from_utf8(url).map_err(|_| Exit::bad_args("the URL is not UTF-8"))?;
    let (is_json, response) = change(&mut invocation, WitnessClient::add, &pb::AddWitnessRequest { url })?;
    let url = printable(response.url);
    match is_json {
        true => write_line(json!({ "added": true, "url": url })),
        false => write_line(format!("Witness added: {url}")),
    }
    Ok(())
}

fn remove(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let (is_json, response) = change(&mut invocation, WitnessClient::remove, &pb::RemoveWitnessRequest {})?;
    if response.url.is_empty() {
        return Err(Exit::error("the cluster has no witness"));
    }
    write_line(if is_json { "{\"removed\":true}" } else { "Witness removed" });
    if !response.not_retired.is_empty() {
        let (url, error) = (printable(&response.url), printable(&response.not_retired));
        note(&format!("the record was not retired ({error}). Delete {url} before you use that URL again"));
    }
    for id in response.unfinished_members {
        note(&format!(
            "member {id:x} has not finished the removal, so an older release cannot open its data yet"
        ));
    }
    Ok(())
}

fn status(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let session = Session::unauthenticated(&mut invocation)?;
    let is_json = session.style.format.is_json()?;
    let request = pb::WitnessStatusRequest { local: false };
    let response = match session.run(session.client.log_in(session.deadline())) {
        Ok(()) => session.unary(Retry::Yes, WitnessClient::status, &request).map_err(explain)?,
        Err(failure) => status_without_login(&session, failure)?,
    };
    let time = can_fail_over(&response.members).then(|| request_failover_ms(&session)).flatten();
    write_line(if is_json { status_json(&response, time).to_string() } else { status_text(&response, time) });
    Ok(())
}

fn can_fail_over(members: &[pb::WitnessView]) -> bool {
    is_witness_ok(members) && witness_copies(members) == 2
}

/// `None` unless both members can tell.
fn request_failover_ms(session: &Session) -> Option<u64> {
    let response = session.unary(Retry::Yes, WitnessClient::failover, &pb::WitnessFailoverRequest {});
    Some(response.ok()?.expected_ms).filter(|ms| *ms > 0)
}

/// A login needs a leader, but `/metrics` does not. If there is a leader, the login's failure is the result.
fn status_without_login(session: &Session, failure: CallError) -> Result<pb::WitnessStatusResponse, Exit> {
    let mut members = Vec::new();
    for endpoint in session.client.endpoints() {
        let client = session.client.to_endpoint(endpoint);
        let get = doctor::http_get::http_get(&client, "/metrics");
        if let Some(Ok(page)) = session.run(before(session.deadline(), get))
            && let Some(view) = Scrape::parse(&page.text).witness_view()
        {
            members.push(pb::WitnessView { name: endpoint.clone(), ..view });
        }
    }
    if members.is_empty() || members.iter().any(|view| view.leader != 0) {
        return Err(Exit::new(Code::BadConnection, failure));
    }
    note("a login needs a leader, so this status is from the metrics of the endpoints that respond");
    Ok(pb::WitnessStatusResponse {
        url: "(unknown without a login)".to_owned(),
        members,
        ..Default::default()
    })
}

/// For `endpoint status`. These are not in the response's `errors`, which other tools take for ill health. Prints
/// nothing if the call fails, as it does on etcd.
pub(super) fn note_problems(session: &Session, address: &str) {
    let request = pb::WitnessStatusRequest { local: true };
    let outcome = endpoint::call_endpoint(session, address, WitnessClient::status, &request);
    for (cause, remedy) in outcome.iter().flat_map(|response| &response.members).flat_map(problems) {
        note(&format!("{address}: {cause}. {remedy}"));
    }
}

/// The escaped causes and remedies.
fn problems(view: &pb::WitnessView) -> Vec<(String, String)> {
    let states = WitnessState::of(view).into_iter().map(|state| (state.cause(view), state.remedy(view)));
    states.map(|(cause, remedy)| (printable(cause), printable(remedy))).collect()
}

fn member_state(view: &pb::WitnessView) -> &'static str {
    match view.leader {
        _ if !view.responded => "no response",
        _ if view.is_alone => "alone",
        _ if view.waits_for != 0 => "refused",
        0 => "no leader",
        leader if leader == view.member_id => "leader",
        _ => "follower",
    }
}

fn witness_state(view: &pb::WitnessView, members: &[pb::WitnessView]) -> &'static str {
    match WitnessState::of(view).last() {
        Some(WitnessState::Unreachable) => "unreachable",
        Some(WitnessState::Changed) => "changed",
        _ if is_witness_ok(members) => "ok",
        _ if view.record_age_ms > 0 => "reachable",
        _ => "unknown",
    }
}

fn name(view: &pb::WitnessView) -> String {
    if view.name.is_empty() { format!("{:x}", view.member_id) } else { printable(&view.name) }
}

fn status_text(response: &pb::WitnessStatusResponse, failover_ms: Option<u64>) -> String {
    if response.url.is_empty() {
        return "No witness is set.".to_owned();
    }
    let copies = match witness_copies(&response.members) {
        0 => "0 (there is no leader, so writes fail)",
        1 => "1 (a member is alone or not yet back, so writes may have one copy)",
        _ => "2",
    };
    let failover = match failover_ms {
        Some(ms) => format!("about {:.1} s", ms as f64 / 1000.0),
        None if can_fail_over(&response.members) => "unknown (a member does not report it)".to_owned(),
        None => "not assured".to_owned(),
    };
    let url = printable(&response.url);
    let row = |view: &pb::WitnessView| -> Vec<String> {
        let revision = if view.responded { view.revision.to_string() } else { "-".to_owned() };
        let states = [member_state(view), witness_state(view, &response.members)].map(str::to_owned);
        [name(view), format!("{:x}", view.member_id)].into_iter().chain(states).chain([revision]).collect()
    };
    let mut lines = vec![format!("Witness: {url}\nCopies: {copies}\nFailover: {failover}\n")];
    let rows = response.members.iter().map(row).collect();
    lines.extend(align(&["MEMBER", "ID", "STATE", "WITNESS", "REVISION"], 0, rows));
    for view in &response.members {
        let paragraph = |(cause, remedy)| format!("\n{}: {cause}.\n{remedy}", name(view));
        lines.extend(problems(view).into_iter().map(paragraph));
    }
    lines.join("\n")
}

fn status_json(response: &pb::WitnessStatusResponse, failover_ms: Option<u64>) -> Value {
    let member = |view: &pb::WitnessView| {
        let (causes, remedies): (Vec<_>, Vec<_>) = problems(view).into_iter().unzip();
        json!({
            "name": printable(&view.name),
            "id": format!("{:x}", view.member_id),
            "state": member_state(view),
            "witness": witness_state(view, &response.members),
            "problem": causes.join("; "),
            "remedy": remedies.join(" "),
            "revision": view.responded.then_some(view.revision),
            "complete_at_ms": (view.complete_at_ms > 0).then_some(view.complete_at_ms),
            "generation": view.record.map(|record| record.generation),
            "writes": view.responded.then_some(view.writes),
        })
    };
    let copies = (!response.url.is_empty()).then(|| witness_copies(&response.members));
    let members: Vec<_> = response.members.iter().map(member).collect();
    json!({ "url": printable(&response.url), "copies": copies, "failover_ms": failover_ms, "members": members })
}

fn explain(failure: CallError) -> Exit {
    let text = failure.explain("supports no witness");
    Exit::error(text.strip_prefix("etcdserver: ").unwrap_or(&text))
}

#[cfg(test)]
mod tests {
    use pb::witness_view::Problem;

    use super::*;

    fn view(member_id: u64, leader: u64, alone: u64) -> pb::WitnessView {
        let record = Some(pb::WitnessRecord { alone, ..Default::default() });
        pb::WitnessView { member_id, leader, responded: true, record, ..Default::default() }
    }

    #[test]
    fn the_leader_knows_the_copies_better_than_the_record() {
        let alone = pb::WitnessView { is_alone: true, ..view(1, 1, 1) };
        let silent = pb::WitnessView { member_id: 1, ..Default::default() };
        assert_eq!(witness_copies(&[view(2, 1, 1), view(1, 1, 0)]), 2);
        assert_eq!(witness_copies(&[view(2, 1, 0), view(1, 1, 1)]), 1, "the return is not written yet");
        assert_eq!(witness_copies(&[view(2, 1, 0), alone]), 1);
        let unsettled = pb::WitnessView { alone_from_index: 1, ..view(1, 1, 0) };
        assert_eq!(witness_copies(&[view(2, 1, 0), unsettled]), 1);
        assert_eq!(witness_copies(&[view(2, 0, 0), view(1, 1, 0)]), 1, "the leader may be deposed");
        assert_eq!(witness_copies(&[view(2, 1, 1), silent.clone()]), 1);
        assert_eq!(witness_copies(&[view(2, 0, 1), silent]), 0);
    }

    #[test]
    fn the_witness_is_ok_only_if_both_members_have_tested_it() {
        let tested = |id| pb::WitnessView { record_age_ms: 1, ..view(id, 1, 0) };
        let with = |problem: Problem| pb::WitnessView { problem: problem.into(), ..tested(2) };
        for (peer, expected) in [
            (tested(2), ["ok", "ok"]),
            (view(2, 1, 0), ["reachable", "unknown"]),
            (pb::WitnessView::default(), ["reachable", "unknown"]),
            (with(Problem::Unreachable), ["reachable", "unreachable"]),
            (with(Problem::LocalDisk), ["reachable", "unreachable"]),
            (with(Problem::Older), ["reachable", "changed"]),
        ] {
            let members = [tested(1), peer];
            assert_eq!(members.each_ref().map(|view| witness_state(view, &members)), expected);
            assert_eq!(can_fail_over(&members), expected[0] == "ok");
        }
    }

    #[test]
    fn text_from_the_server_is_escaped() {
        let text = || "\x1b[2J".to_owned();
        let problem = Problem::Malformed.into();
        let member =
            pb::WitnessView { name: text(), problem, problem_text: text(), remedy: text(), ..view(1, 1, 0) };
        let shown = status_text(
            &pb::WitnessStatusResponse { url: text(), members: vec![member], ..Default::default() },
            None,
        );
        assert!(shown.contains("witness has been changed") && !shown.contains('\x1b'), "{shown}");
    }
}

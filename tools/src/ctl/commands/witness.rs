//! The `witness` commands: a record in another store, with which either of two members can continue alone.

use std::time::{Duration, Instant};

use features::diagnosis::{Scrape, WitnessState, is_witness_ok, witness_copies};
use serde_json::{Value, json};
use server_base::admin_api::gravenpb::witness_client::WitnessClient;
use server_base::admin_api::gravenpb::{self as pb};

use super::{doctor, du, endpoint};
use crate::cli::table::align;
use crate::cli::{Action, Code, Command, Exit, Group, Invocation, note, printable, write_out};
use crate::ctl::client::{CallError, Deadline, Retry};
use crate::ctl::session::Session;

/// The default for `add` and `remove`, which wait for many requests to the witness's store.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) static WITNESS: Command = Command {
    usage: "witness",
    short: "Lets either of two members continue when the other fails",
    group: Some(Group::ClusterMaintenance),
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
    action: Action::Run(add),
    ..Command::EMPTY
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

fn change_deadline(session: &Session, invocation: &Invocation<'_>) -> Deadline {
    if invocation.flags.is_changed("command-timeout") {
        return session.deadline();
    }
    Some(Instant::now() + CHANGE_TIMEOUT)
}

fn add(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [url] = &invocation.args[..] else { return Err(Exit::bad_args("witness add needs one URL")) };
    let url = String::from_utf8(url.clone()).map_err(|_| Exit::bad_args("the URL is not UTF-8"))?;
    let session = Session::open(&mut invocation)?;
    let (is_json, deadline) = (du::is_json(&session)?, change_deadline(&session, &invocation));
    let request = pb::AddWitnessRequest { url };
    let call = session.client.unary(Retry::No, deadline, WitnessClient::add, &request);
    let url = printable(session.run(call).map_err(explain_change)?.url);
    print(if is_json {
        json!({ "added": true, "url": url }).to_string()
    } else {
        format!("Witness added: {url}")
    });
    Ok(())
}

fn remove(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let session = Session::open(&mut invocation)?;
    let (is_json, deadline) = (du::is_json(&session)?, change_deadline(&session, &invocation));
    let call = session.client.unary(Retry::No, deadline, WitnessClient::remove, &pb::RemoveWitnessRequest {});
    let response = session.run(call).map_err(explain_change)?;
    if response.url.is_empty() {
        return Err(Exit::error("the cluster has no witness"));
    }
    write_out(if is_json { b"{\"removed\":true}\n" } else { b"Witness removed\n" });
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
    let is_json = du::is_json(&session)?;
    let request = pb::WitnessStatusRequest { local: false };
    let response = match session.run(session.client.log_in(session.deadline())) {
        Ok(()) => session.unary(Retry::Yes, WitnessClient::status, &request).map_err(explain)?,
        Err(failure) => status_without_login(&session, failure)?,
    };
    let time = can_fail_over(&response.members).then(|| request_failover_ms(&session)).flatten();
    print(if is_json { status_json(&response, time).to_string() } else { status_text(&response, time) });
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
        let client = session.client.to_endpoint(endpoint)?;
        let deadline = session.deadline().unwrap_or_else(Instant::now);
        let get = doctor::probe::http_get(&client, "/metrics");
        if let Ok(Ok(page)) = session.run(async { tokio::time::timeout_at(deadline.into(), get).await })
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
pub(super) fn note_problems(session: &Session, address: &str) -> Result<(), Exit> {
    let request = pb::WitnessStatusRequest { local: true };
    let outcome = endpoint::call_endpoint(session, address, WitnessClient::status, &request)?;
    for (cause, remedy) in outcome.iter().flat_map(|response| &response.members).flat_map(problems) {
        note(&format!("{address}: {cause}. {remedy}"));
    }
    Ok(())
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

fn print(text: String) {
    write_out((text + "\n").as_bytes());
}

fn explain(failure: CallError) -> Exit {
    let CallError::Status(status) = &failure else { return Exit::error(printable(failure.to_string())) };
    match (status.code, status.message.strip_prefix("etcdserver: ")) {
        (tonic::Code::Unimplemented, _) => {
            Exit::error("the server supports no witness: it is etcd or a proxy")
        }
        (_, Some(reason)) => Exit::error(printable(reason)),
        _ => Exit::error(printable(failure.to_string())),
    }
}

fn explain_change(failure: CallError) -> Exit {
    match failure {
        CallError::TimedOut => {
            Exit::error(format!("{failure}. The change may still happen: see `gravenctl witness status`"))
        }
        failure @ CallError::Status(_) => explain(failure),
    }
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

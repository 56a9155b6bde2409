//! The endpoints `/health`, `/livez`, `/readyz` and `/version`, with etcd's responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::etcdserverpb::AlarmType;
use base::mutants::fault;
use bytes::{Bytes, BytesMut};
use net::front::grpc::{
    Call, CallId, CallTimer, Frame, Outcome, Services, Status, Stream, StreamWaker, TIMEOUT, Timeout,
};
use net::front::http::{HttpOutcome, HttpRequest, HttpResponse};
use state::alarm::AlarmName;

use super::http::plain_text;
use crate::Member;
use crate::logging::events::{self, Unhealthy};
use crate::member::{NOT_PROPOSED, ReadCaller, StartPhase};
use crate::metrics::{Metrics, Operations, Request};

const READYZ: &[Check] = &[
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::NonLearner,
    Check::Witness,
];

const LIVEZ: &[Check] = &[Check::SerializableRead];

const STARTING: &str = "this member is still starting, and does not serve clients yet";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    /// Only in a cluster that has one.
    Witness,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
            Check::Witness => "witness",
        }
    }
}

/// Initializes the metrics of the checks. A member that serves clients has passed all of them.
pub(super) fn begin(metrics: &Metrics) {
    for (kind, checks) in [("livez", LIVEZ), ("readyz", READYZ)] {
        for name in checks.iter().filter(|check| **check != Check::Witness).map(|check| check.name()) {
            metrics.server_healthcheck.with_label_values(&[kind, name]).set(1);
            for status in ["success", "error"] {
                metrics.server_healthchecks_total.with_label_values(&[kind, name, status]);
            }
        }
    }
}

pub(super) fn respond(member: &Arc<Member>, request: &HttpRequest) -> HttpOutcome {
    let path = request.path.as_str();
    let response: fn(&Arc<Member>, &HttpRequest) -> HttpOutcome = match path {
        "/health" => http_health,
        "/version" => |member, _| http_version(member).into(),
        _ => match check_path(path) {
            Some(_) => http_checks,
            None => {
                member.metrics().statistics.record_unknown_path(path);
                return HttpResponse::not_found().into();
            }
        },
    };
    if request.method != "GET" {
        return HttpResponse::method_not_allowed().into();
    }
    response(member, request)
}

pub(super) fn http_version(member: &Member) -> HttpResponse {
    let (membership, server) = (member.members().get(), &member.members().options().version);
    let cluster = membership.cluster_version.as_deref().unwrap_or("not_decided");
    let storage = membership.storage_version().unwrap_or_else(|| "unknown".to_owned());
    let [server, cluster, storage] = [server.as_str(), cluster, &storage].map(serde_json::Value::from);
    // serde_json sorts the keys, and etcd uses another order.
    HttpResponse::json(format!(r#"{{"etcdserver":{server},"etcdcluster":{cluster},"storage":{storage}}}"#))
}

/// The query parameter `exclude` names alarms to ignore.
fn http_health(member: &Arc<Member>, request: &HttpRequest) -> HttpOutcome {
    let excluded = request.query_values("exclude");
    let alarms = member.handles.alarms.get();
    let counts = |kind: &i32| !excluded.contains(&AlarmName(*kind).to_string());
    if let Some(kind) = alarms.all().iter().map(|alarm| alarm.alarm).find(counts) {
        let known = AlarmType::try_from(kind).is_ok();
        let name = if known { AlarmName(kind).to_string() } else { "UNKNOWN".into() };
        return health(member, Err(Unhealthy::Alarm(name))).into();
    }
    // A full disk raises no alarm, but has the same effect.
    if member.status.is_out_of_space() && counts(&(AlarmType::Nospace as i32)) {
        return health(member, Err(Unhealthy::NoDiskSpace)).into();
    }
    let serializable = request.query_values("serializable").first().is_some_and(|value| value == "true");
    if serializable {
        return health(member, check_read(member, request.id).map_err(Unhealthy::Other)).into();
    }
    if member.status.leader() == 0 {
        return health(member, Err(Unhealthy::NoLeader)).into();
    }
    if let Err(reason) = check_available(member).and_then(|()| check_started(member)) {
        return health(member, Err(Unhealthy::Other(reason))).into();
    }
    let id = request.id;
    after_read_index(member, id, move |member, read_index| {
        let read = read_index.map_err(reason_of).and_then(|()| check_read(member, id));
        health(member, read.map_err(Unhealthy::Range))
    })
}

fn http_checks(member: &Arc<Member>, request: &HttpRequest) -> HttpOutcome {
    let Some(checks) = check_path(&request.path) else { return HttpResponse::not_found().into() };
    fault!(FreezeFault::LivezNeedsQuorum, let checks = READYZ);
    let whole = !request.path[1..].contains('/');
    let excluded = if whole { request.query_values("exclude") } else { Vec::new() };
    let mut kept = checks.to_vec();
    kept.retain(|check| *check != Check::Witness || member.members().witness().is_some());
    kept.retain(|check| !excluded.iter().any(|name| name == check.name()));
    for name in excluded.iter().filter(|name| !name.is_empty()) {
        if !checks.iter().any(|check| check.name() == name) {
            tracing::warn!(missing_health_checks = name, name, "some health checks cannot be excluded");
        }
    }
    let verbose = request.query.split('&').any(|pair| pair.split('=').next() == Some("verbose"));
    let kind = if request.path.starts_with("/livez") { "livez" } else { "readyz" };
    let (id, reads) = (request.id, kept.contains(&Check::LinearizableRead));
    let asks_leader =
        kept.contains(&Check::Witness) && ![0, member.member_id()].contains(&member.status.leader());
    let respond = move |member: &Member, read_index, awaits_return| {
        run_checks(member, id, kind, &kept, Awaited { read_index, awaits_return }, verbose)
    };
    // In etcd a hung disk blocks the ReadIndex request, so this is the check that fails.
    let available = if reads { check_available(member) } else { Ok(()) };
    if available.is_err() || !(reads || asks_leader) {
        return respond(member, available, false).into();
    }
    if !asks_leader {
        return after_read_index(member, id, move |member, read| {
            respond(member, read.map_err(|status| explain_read_index(member, status)), false)
        });
    }
    let (owned, awaits_return) = (Arc::clone(member), Arc::new(AtomicBool::new(false)));
    let (in_task, found) = (Arc::clone(member), Arc::clone(&awaits_return));
    member.tasks.spawn_for_call(id, async move {
        let read = if reads { in_task.catch_up().await } else { Ok(()) };
        found.store(read.is_ok() && in_task.awaits_return().await, Ordering::Release);
        in_task.completions().complete(id, read.map(|()| Frame::build(&mut BytesMut::new()).finish()));
    });
    HttpOutcome::Pending(
        Timeout { limit: member.limits.request_timeout, late: TIMEOUT },
        Box::new(move |read| {
            let read = read.map(drop).map_err(|status| explain_read_index(&owned, status));
            respond(&owned, read, awaits_return.load(Ordering::Acquire))
        }),
    )
}

/// The results that need the leader.
struct Awaited {
    read_index: Result<(), String>,
    awaits_return: bool,
}

/// The metrics port responds during the start. The member may then have a leader, while its clients still wait.
fn check_started(member: &Member) -> Result<(), String> {
    let is_serving = member.health.availability.start_phase() == StartPhase::Serving;
    if is_serving { Ok(()) } else { Err(STARTING.into()) }
}

fn check_available(member: &Member) -> Result<(), String> {
    member.health.log_disk.check()?;
    member.unavailable().map_or_else(|| member.check_write_progress(), |why| Err(why.to_string()))
}

fn note_check(member: &Member, kind: &str, check: Check, healthy: bool) {
    let status = if healthy { "success" } else { "error" };
    let name = check.name();
    member.metrics().server_healthcheck.with_label_values(&[kind, name]).set(i64::from(healthy));
    member.metrics().server_healthchecks_total.with_label_values(&[kind, name, status]).inc();
}

fn run_checks(
    member: &Member,
    id: CallId,
    kind: &str,
    checks: &[Check],
    Awaited { read_index, awaits_return }: Awaited,
    verbose: bool,
) -> HttpResponse {
    let mut lines = String::new();
    let mut healthy = true;
    for check in checks {
        let result = match check {
            Check::DataCorruption if member.handles.alarms.get().any(AlarmType::Corrupt) => {
                Err(format!("alarm activated: {}", AlarmType::Corrupt.as_str_name()))
            }
            Check::DataCorruption => Ok(()),
            Check::SerializableRead => check_read(member, id),
            Check::LinearizableRead => read_index.clone().and_then(|()| check_read(member, id)),
            Check::NonLearner if member.is_plain_learner() => Err("not supported for learner".into()),
            Check::Witness if awaits_return || member.status.witness().awaits_return => {
                Err("the witness would not let this member take over yet".into())
            }
            Check::NonLearner | Check::Witness => Ok(()),
        };
        note_check(member, kind, *check, result.is_ok());
        healthy &= result.is_ok();
        lines += &match result {
            Ok(()) => format!("[+]{} ok\n", check.name()),
            Err(reason) => format!("[-]{} failed: {reason}\n", check.name()),
        };
    }
    // etcd has no such check, so it has no metric, and no line once it passes. It cannot be excluded.
    if kind == "readyz"
        && let Err(reason) = check_started(member)
    {
        healthy = false;
        lines += &format!("[-]started failed: {reason}\n");
    }
    if !healthy {
        events::checks_failed(kind, &lines);
    }
    match (healthy, verbose) {
        (false, _) => plain_text(503, &lines),
        (true, true) => plain_text(200, &(lines + "ok")),
        (true, false) => plain_text(200, "ok"),
    }
}

fn health(member: &Member, result: Result<(), Unhealthy>) -> HttpResponse {
    match result {
        Ok(()) => {
            member.metrics().server_health_success.inc();
            HttpResponse::text(200, r#"{"health":"true","reason":""}"#)
        }
        Err(reason) => {
            member.metrics().server_health_failures.inc();
            let quoted = serde_json::Value::from(reason.to_string());
            let body = format!("{{\"health\":\"false\",\"reason\":{quoted}}}");
            events::unhealthy(&reason, &body);
            plain_text(503, &body)
        }
    }
}

fn check_read(member: &Member, id: CallId) -> Result<(), String> {
    member.metrics().report_operations(Operations { ranges: 1, ..Operations::default() });
    let caller = ReadCaller { id, kind: Some(Request::Range), received_at: member.now() };
    let get = |contents: engine::Contents<'_>| contents.get(b"health", 0).map(drop);
    let read = || match member.health.probe_read.run(member.reader(), &member.handles.fetch, get) {
        Some(Ok(())) | None => Ok(Frame::encode(&(), &mut bytes::BytesMut::new())),
        Some(Err(error)) => Err(member.status_of(error)),
    };
    member.read(caller, &CallTimer::default(), &(), read).map(drop).map_err(reason_of)
}

/// Calls `response` when a linearizable read may run, or with the error of the ReadIndex request.
fn after_read_index(
    member: &Arc<Member>,
    id: CallId,
    response: impl FnOnce(&Member, Result<(), Status>) -> HttpResponse + 'static,
) -> HttpOutcome {
    match member.wait_for_read_index(id) {
        None => response(member, Ok(())).into(),
        Some(timeout) => {
            let owned = Arc::clone(member);
            HttpOutcome::Pending(timeout, Box::new(move |read_index| response(&owned, read_index.map(drop))))
        }
    }
}

/// No gRPC call is involved, so the reason has no status code.
fn reason_of(status: Status) -> String {
    status.message.into_owned()
}

/// Adds the cause to etcd's text for a timeout, which does not say what the member has waited for.
fn explain_read_index(member: &Member, status: Status) -> String {
    if status.message != TIMEOUT.message {
        return reason_of(status);
    }
    let cause = match member.status.leader() {
        0 => "this member has no leader".to_owned(),
        leader if leader == member.member_id() => "no quorum has confirmed this leader in time".to_owned(),
        leader => format!("the leader {leader:x} has not confirmed this member's data in time"),
    };
    format!("{}: {cause}", status.message)
}

/// The checks for a path: all of one kind, or a single one.
fn check_path(path: &str) -> Option<&'static [Check]> {
    let (kind, one) = match path.strip_prefix('/')?.split_once('/') {
        Some((kind, one)) => (kind, Some(one)),
        None => (&path[1..], None),
    };
    let checks = match kind {
        "livez" => LIVEZ,
        "readyz" => READYZ,
        _ => return None,
    };
    match one {
        None => Some(checks),
        Some(name) => {
            let at = checks.iter().position(|check| check.name() == name)?;
            Some(&checks[at..=at])
        }
    }
}

const REASON: &str = "converting etcd's data";

/// The probes of a member that is converting etcd's directory: it is alive, and not ready.
pub(crate) struct ConversionProbes;

impl Services for ConversionProbes {
    fn unary(&self, _: Call<'_>, _: Bytes) -> Outcome {
        NOT_PROPOSED.into()
    }

    fn open_stream(&self, _: Call<'_>, _: StreamWaker) -> Result<Box<dyn Stream>, Status> {
        Err(NOT_PROPOSED)
    }

    fn http(&self, request: HttpRequest) -> HttpOutcome {
        // Liveness probes from before `/livez` use this query.
        let is_local = request.query_values("serializable").first().is_some_and(|value| value == "true");
        match request.path.split('/').nth(1).unwrap_or_default() {
            "livez" => HttpResponse::text(200, "ok\n"),
            "health" if is_local => HttpResponse::text(200, r#"{"health":"true","reason":""}"#),
            "health" => {
                HttpResponse::text(503, format!("{{\"health\":\"false\",\"reason\":\"{REASON}\"}}\n"))
            }
            _ => HttpResponse::text(503, format!("{REASON}\n")),
        }
        .into()
    }
}

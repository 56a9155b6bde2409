//! The `endpoint` commands, which query each endpoint separately.
//!
//! The voters must be operable while a replica is down or cut off. So `gravenctl --cluster` waits only briefly for a
//! learner, and reports its failure without failing itself. As `etcdctl` it treats all members alike.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use base::text::format_duration;
use bytes::Bytes;
use features::diagnosis::{age_of_data, replica_facts};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use server_base::admin_api::gravenpb::about_client::AboutClient;
use server_base::admin_api::gravenpb::replica_client::ReplicaClient;
use server_base::admin_api::gravenpb::{ReplicaFacts, ReplicaStatusRequest, VersionRequest};
use server_base::grpc::NOT_SUPPORTED_FOR_LEARNER;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{member, witness};
use crate::cli::{
    Arguments, Code, Command, Exit, Flag, Format, Invocation, Kind, Mode, note, printable, switch, write_err,
};
use crate::ctl::client::{CallError, Client, Deadline, Retry, Service};
use crate::ctl::learner_metadata::{allow_learner, is_stale};
use crate::ctl::print::{EndpointStatus, Health, Output};
use crate::ctl::session::Session;

pub(super) static ENDPOINT: Command = Command {
    inherited: &[switch("cluster", "use all endpoints from the cluster member list")],
    ..overview!("endpoint", "Endpoint related commands", &[&HEALTH, &STATUS, &HASH_KV])
};

static HEALTH: Command = Command::without_arguments(
    "health",
    "Checks the healthiness of endpoints specified in `--endpoints` flag",
    health,
);

static STATUS: Command = Command {
    usage: "status",
    short: "Prints out the status of endpoints specified in `--endpoints` flag",
    long: "When --write-out is set to simple, this command prints out comma-separated status lists for each endpoint.
The items in the lists are endpoint, ID, version, db size, is leader, is learner, raft term, raft index, raft applied index, errors.
",
    arguments: Arguments::Rejected,
    ..Command::running(status)
};

static HASH_KV: Command = Command {
    usage: "hashkv",
    short: "Prints the KV history hash for each endpoint in --endpoints",
    inherited: &[Flag::new("rev", Kind::Int(0), "maximum revision to hash (default: latest revision)")],
    arguments: Arguments::Rejected,
    ..Command::running(hash_kv)
};

/// Checks all endpoints concurrently, so that a dead one delays no other. Results are in order of completion.
fn health(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let session = Session::open(&mut invocation)?;
    let checks = FuturesUnordered::new();
    for target in targets(&session, &invocation)? {
        let client = session.client.to_endpoint(&target.endpoint);
        let health = check(client, target.endpoint.clone(), target.deadline(&session));
        checks.push(async move { (target, health.await) });
    }
    let all: Vec<_> = session.run(checks.collect());
    session.print(&Output::Health(all.iter().map(|(_, health)| health.clone()).collect()))?;
    let mut result = Ok(());
    for (target, health) in &all {
        if !health.error.is_empty() && !target.tolerates(&health.error) {
            result = Err(Exit::error("unhealthy cluster"));
        }
    }
    result
}

/// An endpoint is healthy if it serves a linearizable read and reports no alarm. A permission error counts as served.
async fn check(client: Client, endpoint: String, deadline: Deadline) -> Health {
    let range = pb::RangeRequest { key: Bytes::from_static(b"health"), ..Default::default() };
    let started = Instant::now();
    let outcome = client.unary(Retry::Yes, deadline, KvClient::range, &range).await;
    let took = format_duration(i64::try_from(started.elapsed().as_nanos()).unwrap_or(i64::MAX));
    let error = match outcome {
        Err(failure) if !failure.has_code(tonic::Code::PermissionDenied) => failure.to_string(),
        _ => {
            let list = pb::AlarmRequest::default();
            let alarms = client.unary(Retry::Yes, deadline, MaintenanceClient::alarm, &list).await;
            alarms.map_or("Unable to fetch the alarm list".to_owned(), |response| active_alarms(&response))
        }
    };
    Health { endpoint, took, error }
}

fn active_alarms(response: &pb::AlarmResponse) -> String {
    if response.alarms.is_empty() {
        return String::new();
    }
    let names = response.alarms.iter().map(|member| match member.alarm() {
        pb::AlarmType::Nospace => "NOSPACE ",
        pb::AlarmType::Corrupt => "CORRUPT ",
        pb::AlarmType::None => "UNKNOWN ",
    });
    format!("Active Alarm(s): {}", names.collect::<String>())
}

fn status(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let session = Session::open(&mut invocation)?;
    let mut all = Vec::new();
    let mut result = Ok(());
    // Scripts split the simple format at its commas and rely on their number.
    let is_for_script = session.style.format == Format::Simple && !std::io::stdout().is_terminal();
    let asks_version = session.style.mode == Mode::Native && !is_for_script;
    for target in targets(&session, &invocation)? {
        let endpoint = target.endpoint.clone();
        match target.status(&session) {
            Ok(response) => {
                // This call fails on etcd.
                let version =
                    || call_endpoint(&session, &endpoint, AboutClient::version, &VersionRequest {}).ok();
                let graven_version = asks_version.then(version).flatten().map(|about| about.version);
                let may_be_replica = session.style.mode == Mode::Native && response.is_learner;
                let replica = may_be_replica.then(|| replica_state(&session, &endpoint)).flatten();
                if let Some(replica) = replica.filter(is_stale) {
                    note(&format!("{endpoint}: {}", age_of_data(replica)));
                }
                let replica = replica.filter(|_| !is_for_script);
                all.push(EndpointStatus { endpoint, response, graven_version, replica });
            }
            Err(failure) => {
                write_err(&format!("Failed to get the status of endpoint {endpoint} ({failure})\n"));
                if !target.tolerates(&failure.to_string()) {
                    result = Err(Exit::silent(Code::Error));
                }
            }
        }
    }
    let responding: Vec<_> = all.iter().map(|status| status.endpoint.clone()).collect();
    session.print(&Output::Status(all))?;
    if session.style.mode == Mode::Native {
        responding.iter().for_each(|endpoint| witness::note_problems(&session, endpoint));
    }
    result
}

/// `None` for a plain learner, and if the call fails.
fn replica_state(session: &Session, endpoint: &str) -> Option<ReplicaFacts> {
    replica_facts(&call_endpoint(session, endpoint, ReplicaClient::status, &ReplicaStatusRequest {}).ok()?)
}

fn hash_kv(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let revision = invocation.flags.int("rev");
    let session = Session::open(&mut invocation)?;
    let mut all = Vec::new();
    let mut result = Ok(());
    for target in targets(&session, &invocation)? {
        let endpoint = target.endpoint.clone();
        let hash = async |service: &mut MaintenanceClient<Channel>, request: Request<pb::HashKvRequest>| {
            service.hash_kv(allow_learner(request, session.style.mode)).await
        };
        match target.call_if_responding(&session, hash, &pb::HashKvRequest { revision }) {
            Ok(response) => all.push((endpoint, response)),
            Err(failure) => {
                write_err(&format!("Failed to get the hash of endpoint {endpoint} ({failure})\n"));
                if !target.tolerates(&failure.to_string()) {
                    result = Err(Exit::error(failure));
                }
            }
        }
    }
    session.print(&Output::HashKv(all))?;
    result
}

pub(super) fn call_endpoint<S: Service, M: Clone, T>(
    session: &Session,
    endpoint: &str,
    method: impl AsyncFn(&mut S, Request<M>) -> Result<Response<T>, Status>,
    request: &M,
) -> Result<T, CallError> {
    session.run(session.client.to_endpoint(endpoint).unary(Retry::No, session.deadline(), method, request))
}

/// How long a learner has to respond, unless `--dial-timeout` is longer or `--command-timeout` shorter.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(5);

/// An endpoint that a command asks by itself, and what the command does if it fails.
pub(super) struct Target {
    pub(super) endpoint: String,
    /// It is a learner that the member list has named, and the user has not.
    pub(super) is_optional: bool,
}

/// The configured endpoints or, with `--cluster`, the client URLs of all members.
pub(super) fn targets(session: &Session, invocation: &Invocation<'_>) -> Result<Vec<Target>, Exit> {
    if !invocation.flags.bool("cluster") {
        let given = |endpoint: &String| Target { endpoint: endpoint.clone(), is_optional: false };
        return Ok(session.client.endpoints().iter().map(given).collect());
    }
    let list = member::fetch_list(session, true).map_err(|failure| {
        Exit::error(format!("failed to fetch endpoints from etcd cluster member list: {failure}"))
    })?;
    let of_member = |member: pb::Member| {
        let is_optional = member.is_learner && session.style.mode == Mode::Native;
        member.client_urls.into_iter().map(move |endpoint| Target { endpoint, is_optional })
    };
    Ok(list.members.into_iter().flat_map(of_member).collect())
}

impl Target {
    /// For a call that a working member completes at once.
    pub(super) fn deadline(&self, session: &Session) -> Deadline {
        if !self.is_optional {
            return session.deadline();
        }
        let settings = &session.client.settings;
        Some(Instant::now() + LEARNER_TIMEOUT.max(settings.dial_timeout).min(settings.command_timeout))
    }

    fn status(&self, session: &Session) -> Result<pb::StatusResponse, CallError> {
        let (client, request) = (session.client.to_endpoint(&self.endpoint), pb::StatusRequest {});
        session.run(client.unary(Retry::No, self.deadline(session), MaintenanceClient::status, &request))
    }

    /// For a call that may take long. It is not sent if it would only wait for a learner that does not respond.
    pub(super) fn call_if_responding<S: Service, M: Clone, T>(
        &self,
        session: &Session,
        method: impl AsyncFn(&mut S, Request<M>) -> Result<Response<T>, Status>,
        request: &M,
    ) -> Result<T, CallError> {
        if self.is_optional && matches!(self.status(session), Err(CallError::TimedOut)) {
            return Err(CallError::TimedOut);
        }
        call_endpoint(session, &self.endpoint, method, request)
    }

    /// Whether the command succeeds although this endpoint has failed with `error`. If so, it prints a note.
    pub(super) fn tolerates(&self, error: &str) -> bool {
        // Scripts wait for the promotion of a running learner by its rejection. A replica does not reject.
        let is_tolerated = self.is_optional && error != NOT_SUPPORTED_FOR_LEARNER.message;
        if is_tolerated {
            let endpoint = printable(&self.endpoint);
            note(&format!(
                "{endpoint} is a replica or a learner, so its failure does not change the exit code"
            ));
        }
        is_tolerated
    }
}

//! The maintenance that runs beside the load.

use std::ops::Range;
use std::time::{Duration, Instant};

use api::etcdserverpb::{
    CompactionRequest, DefragmentRequest, MemberAddRequest, MemberListRequest, MemberListResponse,
    MemberRemoveRequest, ResponseHeader, StatusRequest, StatusResponse,
};
use base::text::metric_value;
use prost::Message;

use super::super::arguments::LIST_PAGE;
use super::super::failover::wait_until_caught_up;
use crate::client::{Client, Events, Method, Outcome, Target};
use crate::error::{Error, Result};
use crate::load::{self, End, Kind, Plan, SnapshotLoad};
use crate::measure::{Progress, Stop, cpu};
use crate::preset::slow_call;
use crate::process::usage_of_all;
use crate::scrape::read_metrics;
use crate::server::{Cluster, Server};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The CPU seconds of idle members in that interval are below this.
const IDLE_CPU_SECONDS: f64 = 0.015;
const WAIT_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::compare) enum Task {
    Compaction,
    Defrag,
    Checkpoint,
    Backup,
    Snapshot,
    Lists,
    NewFollower,
    BusyThread,
}

pub(in crate::compare) struct Finished {
    pub(super) period: Range<Instant>,
    /// For a periodic task, which may also have run in the load before: the time since its previous run.
    pub(super) quiet: Option<Range<Instant>>,
    pub(super) client_cpu: Duration,
}

impl Task {
    /// The longest time that a task may take.
    pub(in crate::compare) const TIMEOUT: Duration = Duration::from_secs(3600);

    /// Runs the task to its end. `None` if the server has no such task. `plan` is for one client of the leader.
    pub(in crate::compare) fn run(
        self,
        cluster: &mut Cluster,
        leader: usize,
        plan: Plan,
        stop: &Stop,
    ) -> Result<Option<Finished>> {
        let (began, cpu_before, mut reader_cpu) = (Instant::now(), cpu::of_thread(), Duration::ZERO);
        match self {
            Task::Compaction => compact(&plan.target, stop)?,
            Task::Defrag => call(&plan.target, Method::Defragment, &DefragmentRequest {}, stop)?,
            Task::Checkpoint => return wait_for_checkpoint(&cluster.members[leader], stop),
            Task::Backup => return wait_for_backup(&cluster.members[leader], stop),
            Task::Snapshot => {
                let kind = Kind::Snapshot(SnapshotLoad::one_stream());
                reader_cpu = read(&Plan { kind, end: End::Total(1), ..plan }, stop)?;
            }
            Task::Lists => reader_cpu = read(&Plan { kind: Kind::List { page: LIST_PAGE }, ..plan }, stop)?,
            Task::NewFollower => replace_follower(cluster, leader, stop)?,
            Task::BusyThread => {
                while matches!(plan.end, End::After(duration) if began.elapsed() < duration) {
                    stop.check()?;
                }
            }
        }
        let client_cpu = cpu::of_thread().saturating_sub(cpu_before) + reader_cpu;
        Ok(Some(Finished { period: began..Instant::now(), quiet: None, client_cpu }))
    }
}

/// Removes all history, and returns when that is done.
pub(in crate::compare) fn compact(target: &Target, stop: &Stop) -> Result<()> {
    call(
        target,
        Method::Compact,
        &CompactionRequest { revision: header(target)?.revision, physical: true },
        stop,
    )
}

/// Lets the members finish the background work of earlier loads. Some are never idle, so the wait is limited.
pub(in crate::compare) fn wait_until_idle(cluster: &Cluster, stop: &Stop) -> Result<()> {
    let (processes, began) = (cluster.processes(), Instant::now());
    loop {
        let before = usage_of_all(&processes).cpu_seconds;
        stop.sleep(POLL_INTERVAL)?;
        if usage_of_all(&processes).cpu_seconds - before < IDLE_CPU_SECONDS || began.elapsed() > WAIT_LIMIT {
            return Ok(());
        }
    }
}

fn read(plan: &Plan, stop: &Stop) -> Result<Duration> {
    let document = load::measure(plan, stop, &mut Progress::silent())?;
    stop.check()?;
    match document.error_text().or_else(|| document.failure_text()) {
        Some(text) => Err(Error::Wrong(text)),
        None => Ok(Duration::from_secs_f64(
            document.results.client_cpu_us * document.results.requests as f64 / 1e6,
        )),
    }
}

fn replace_follower(cluster: &mut Cluster, leader: usize, stop: &Stop) -> Result<()> {
    let (target, follower) = (cluster.target(&[leader]), (leader + 1) % cluster.members.len());
    let id = header(&cluster.target(&[follower]))?.member_id;
    let list: MemberListResponse =
        slow_call(&target, None, 0, Method::MemberList, &MemberListRequest::default(), "list the members")?;
    let peer_urls = list
        .members
        .into_iter()
        .filter(|member| member.id == id)
        .flat_map(|member| member.peer_urls)
        .collect();
    change_members(&target, Method::MemberRemove, &MemberRemoveRequest { id }, stop)?;
    cluster.members[follower].kill();
    change_members(&target, Method::MemberAdd, &MemberAddRequest { peer_urls, is_learner: false }, stop)?;
    cluster.members[follower].rejoin_empty()?;
    wait_until_caught_up(cluster, follower, stop)
}

/// A leader refuses until it has been connected to its peers for five seconds.
fn change_members(target: &Target, method: Method, request: &impl Message, stop: &Stop) -> Result<()> {
    let began = Instant::now();
    loop {
        match call(target, method, request, stop) {
            Err(_) if began.elapsed() < WAIT_LIMIT => stop.sleep(POLL_INTERVAL)?,
            result => return result,
        }
    }
}

fn header(target: &Target) -> Result<ResponseHeader> {
    let status: StatusResponse =
        slow_call(target, None, 0, Method::Status, &StatusRequest {}, "read the status")?;
    Ok(status.header.unwrap_or_default())
}

/// Unlike [`slow_call`], it waits for [`Task::TIMEOUT`] and notices Ctrl-C.
fn call(target: &Target, method: Method, request: &impl Message, stop: &Stop) -> Result<()> {
    let failed = |why: String| Error::Wrong(format!("{} failed: {why}", method.path()));
    let (mut client, mut events, began) = (Client::connect(target, 1)?, Events::new(), Instant::now());
    client.call(0, method, &request.encode_to_vec(), 0);
    while began.elapsed() < Task::TIMEOUT {
        stop.check()?;
        client
            .poll(Instant::now() + POLL_INTERVAL, &mut events)
            .map_err(|error| failed(error.to_string()))?;
        match events.iter().next().map(|event| event.outcome) {
            Some(Outcome::Failed(why)) => return Err(failed(why.to_string())),
            Some(_) => return Ok(()),
            None => {}
        }
    }
    Err(failed(format!("no response within {:?}", Task::TIMEOUT)))
}

// Checkpoints and backups, which no request starts. Graven's log tells when one has ended.

const TIMEOUT: Duration = Duration::from_secs(300);
/// The undisturbed time before a task, without which the next one is measured.
const MIN_QUIET: Duration = Duration::from_secs(1);
/// After its log line, apply still adopts a checkpoint.
const ADOPTION: Duration = Duration::from_millis(50);

/// Waits for a whole checkpoint. `None` unless the server is Graven.
fn wait_for_checkpoint(server: &Server, stop: &Stop) -> Result<Option<Finished>> {
    let total = || metric(server, "etcd_disk_backend_commit_duration_seconds_sum");
    let Some(mut seconds) = metric(server, "graven_build_info").and_then(|_| total()) else {
        return Ok(None);
    };
    wait_for(server, "saved snapshot to disk", "--snapshot-count", stop, |at, _| {
        // Reading the metrics delays requests too.
        stop.sleep(ADOPTION).ok()?;
        let before = std::mem::replace(&mut seconds, total()?);
        Some(at.checked_sub(Duration::try_from_secs_f64(seconds - before).ok()?)?..at + ADOPTION)
    })
    .map(Some)
}

/// Waits for a whole copy of the store. `None` unless the server has a continuous backup.
fn wait_for_backup(server: &Server, stop: &Stop) -> Result<Option<Finished>> {
    if metric(server, "graven_backup_checkpoints_total").is_none() {
        return Ok(None);
    }
    wait_for(server, "wrote a checkpoint of the backup", "--backup-checkpoint-interval", stop, |at, line| {
        Some(at.checked_sub(took(line)?)?..at)
    })
    .map(Some)
}

fn metric(server: &Server, name: &str) -> Option<f64> {
    metric_value(&read_metrics(&server.target).ok()?, name)
}

/// In both formats of the log, the fields are a JSON object.
fn took(line: &str) -> Option<Duration> {
    let fields: serde_json::Value = serde_json::from_str(&line[line.find('{')?..]).ok()?;
    let nanos = base::text::parse_duration(fields["took"].as_str()?.as_bytes()).ok()?;
    Some(Duration::from_nanos(nanos.try_into().ok()?))
}

fn wait_for(
    server: &Server,
    message: &'static str,
    flag: &str,
    stop: &Stop,
    mut period_of: impl FnMut(Instant, &str) -> Option<Range<Instant>>,
) -> Result<Finished> {
    crate::measure::note(format_args!(
        "{}: waiting up to {} s for the log line \"{message}\"; {flag} sets how often it appears",
        server.name,
        TIMEOUT.as_secs()
    ));
    let (lines, began) = (server.log_lines_with(message), Instant::now());
    let mut quiet_since = began;
    while began.elapsed() < TIMEOUT {
        stop.check()?;
        let (at, line) = match lines.recv_timeout(POLL_INTERVAL) {
            Ok(found) => found,
            Err(std::sync::mpsc::RecvTimeoutError::Timeout) => continue,
            Err(_) => return Err(Error::Wrong("the server has closed its output".to_owned())),
        };
        if let Some(period) = period_of(at, &line).filter(|period| period.start >= quiet_since + MIN_QUIET) {
            return Ok(Finished {
                quiet: Some(quiet_since..period.start),
                period,
                client_cpu: Duration::ZERO,
            });
        }
        quiet_since = Instant::now();
    }
    Err(Error::Wrong(format!(
        "the server has not logged \"{message}\" after a quiet second within {TIMEOUT:?}; check its {flag} and --log-level"
    )))
}

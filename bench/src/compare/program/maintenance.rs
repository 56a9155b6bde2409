//! The maintenance that runs beside a load: the task of each load `beside-...`.

use std::ops::Range;
use std::time::{Duration, Instant};

use api::etcdserverpb::{
    CompactionRequest, DefragmentRequest, MemberAddRequest, MemberListRequest, MemberListResponse,
    MemberRemoveRequest, ResponseHeader, StatusRequest, StatusResponse,
};
use prost::Message;
use rustix::process::Signal;

use super::arguments::{LIST_PAGE, Workload};
use super::scheduled_work::{wait_for_backup, wait_for_checkpoint};
use crate::client::{Client, Method, Target, call_within};
use crate::compare::{Beside, KindSample};
use crate::error::{Error, Result};
use crate::load::{self, End, Kind, Plan, Results, SnapshotLoad, Trace};
use crate::measure::{Progress, Stop, Timeline, cpu};
use crate::preset::slow_call;
use crate::process::usage_of_all;
use crate::server::Cluster;

/// The longest time that a task may take.
pub(super) const TASK_TIMEOUT: Duration = Duration::from_secs(3600);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The CPU seconds of idle members in that interval are below this.
const IDLE_CPU_SECONDS: f64 = 0.015;
const WAIT_LIMIT: Duration = Duration::from_secs(30);

pub(super) struct Finished {
    pub(super) period: Range<Instant>,
    /// For a periodic task, which may also have run in the load before: the time since its previous run.
    pub(super) quiet: Option<Range<Instant>>,
    pub(super) client_cpu: Duration,
}

impl Finished {
    /// The requests in `trace` during the task, and those before it.
    pub(super) fn results(&self, name: &str, alone: &Results, trace: &Trace) -> Beside {
        let during = |kind: &str| trace.timeline(kind, &self.period);
        let before = |kind: &str| match &self.quiet {
            Some(quiet) => trace.timeline(kind, quiet),
            None => alone
                .kinds
                .iter()
                .find(|it| it.name == kind)
                .map(|it| it.timeline.clone())
                .unwrap_or_default(),
        };
        let kinds = |of: &dyn Fn(&str) -> Timeline| {
            Vec::from_iter(["range", "put"].into_iter().filter_map(|kind| KindSample::of(kind, &of(kind))))
        };
        let by_second = |puts: &Timeline| Vec::from_iter(puts.intervals().map(|second| second.micros(0.99)));
        Beside {
            name: name.to_owned(),
            seconds: (self.period.end - self.period.start).as_secs_f64(),
            client_cpu_seconds: self.client_cpu.as_secs_f64(),
            kinds_before: Some(kinds(&before)),
            kinds: kinds(&during),
            put_p99_us_before: by_second(&before("put")),
            put_p99_us: by_second(&during("put")),
        }
    }
}

/// Runs the task to its end. `None` if the server has no such task. `plan` is for one client of the leader.
pub(super) fn run(
    workload: Workload,
    cluster: &mut Cluster,
    leader: usize,
    plan: Plan,
    stop: &Stop,
) -> Result<Option<Finished>> {
    let (began, cpu_before, mut reader_cpu) = (Instant::now(), cpu::of_thread(), Duration::ZERO);
    match workload {
        Workload::BesideCompaction => compact(&plan.target, stop)?,
        Workload::BesideDefrag => call(&plan.target, Method::Defragment, &DefragmentRequest {}, stop)?,
        Workload::BesideCheckpoint => return wait_for_checkpoint(&cluster.members[leader], stop),
        Workload::BesideBackup => return wait_for_backup(&cluster.members[leader], stop),
        Workload::BesideSnapshot => {
            let kind = Kind::Snapshot(SnapshotLoad::one_stream());
            reader_cpu = read(&Plan { kind, end: End::Total(1), ..plan }, stop)?;
        }
        Workload::BesideLists => {
            reader_cpu = read(&Plan { kind: Kind::List { page: LIST_PAGE }, ..plan }, stop)?
        }
        Workload::BesideNewFollower => replace_follower(cluster, leader, stop)?,
        Workload::BesideBusyThread => {
            while matches!(plan.end, End::After(duration) if began.elapsed() < duration) {
                stop.check()?;
            }
        }
        _ => return Ok(None),
    }
    let client_cpu = cpu::of_thread().saturating_sub(cpu_before) + reader_cpu;
    Ok(Some(Finished { period: began..Instant::now(), quiet: None, client_cpu }))
}

/// Removes all history, and returns when that is done.
pub(super) fn compact(target: &Target, stop: &Stop) -> Result<()> {
    let request = CompactionRequest { revision: header(target)?.revision, physical: true };
    call(target, Method::Compact, &request, stop)
}

/// Lets the members finish the background work of earlier loads. Some are never idle, so the wait is limited.
pub(super) fn wait_until_idle(cluster: &Cluster, stop: &Stop) -> Result<()> {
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
    cluster.members[follower].signal(Signal::KILL);
    change_members(&target, Method::MemberAdd, &MemberAddRequest { peer_urls, is_learner: false }, stop)?;
    cluster.members[follower].rejoin_empty()?;
    cluster.wait_until_caught_up(follower, stop)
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

pub(super) fn status(target: &Target) -> Result<StatusResponse> {
    slow_call(target, None, 0, Method::Status, &StatusRequest {}, "read the status")
}

pub(super) fn header(target: &Target) -> Result<ResponseHeader> {
    Ok(status(target)?.header.unwrap_or_default())
}

pub(super) fn call(target: &Target, method: Method, request: &impl Message, stop: &Stop) -> Result<()> {
    call_on(&mut Client::connect(target, 1)?, method, request, stop)
}

/// Unlike [`slow_call`], it waits for [`TASK_TIMEOUT`] and notices Ctrl-C.
pub(super) fn call_on(
    client: &mut Client,
    method: Method,
    request: &impl Message,
    stop: &Stop,
) -> Result<()> {
    let result = call_within(client, 0, method, request, TASK_TIMEOUT, stop);
    stop.check()?;
    result.map_err(|why| Error::Wrong(format!("{} failed: {why}", method.path())))
}

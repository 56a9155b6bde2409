//! The maintenance that runs beside a load: the task of each load `beside-...`, and the compactions of `sustained`.

use std::ops::Range;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use api::etcdserverpb::{
    CompactionRequest, DefragmentRequest, MemberAddRequest, MemberListRequest, MemberListResponse,
    MemberRemoveRequest, ResponseHeader, StatusRequest, StatusResponse,
};
use base::text::metric_value;
use prost::Message;
use rustix::process::Signal;

use super::arguments::{LIST_PAGE, Workload};
use crate::client::{Client, Method, Target, call_within};
use crate::compare::{Beside, KindSample};
use crate::error::{Error, Result};
use crate::load::{self, End, Kind, Plan, Results, SnapshotLoad, Trace};
use crate::measure::{Progress, Stop, Timeline, cpu, median};
use crate::preset::slow_call;
use crate::process::usage_of_all;
use crate::scrape::read_metrics;
use crate::server::{Cluster, Server};

/// The longest time that a task may take.
pub(super) const TASK_TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The CPU seconds of idle members in that interval are below this.
const IDLE_CPU_SECONDS: f64 = 0.015;
const WAIT_LIMIT: Duration = Duration::from_secs(30);

pub(super) struct Finished {
    period: Range<Instant>,
    /// For a periodic task, which may also have run in the load before: the time since its previous run.
    quiet: Option<Range<Instant>>,
    client_cpu: Duration,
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

fn header(target: &Target) -> Result<ResponseHeader> {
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
            Err(RecvTimeoutError::Timeout) => continue,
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

// The load `sustained`: puts to an empty store, which the client compacts regularly as Kubernetes' API server does.

const WINDOW: Duration = Duration::from_secs(10);

/// Runs `load`, and compacts after each `interval` to the revision of an interval before. Also returns the number of
/// compactions, or the error that ended them.
pub(super) fn with_compactions<T>(
    target: &Target,
    interval: Duration,
    stop: &Stop,
    load: impl FnOnce() -> T,
) -> (T, Result<u32>) {
    let (running, ended) = channel::<()>();
    let compact_until_ended = move || {
        let (mut compacted, mut marked, mut count) = (0, 0, 0);
        while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            let revision = std::mem::replace(&mut marked, header(target)?.revision);
            if revision > compacted {
                call(target, Method::Compact, &CompactionRequest { revision, physical: false }, stop)?;
                compacted = revision;
                count += 1;
            }
        }
        Ok(count)
    };
    std::thread::scope(|scope| {
        let compactor = scope.spawn(compact_until_ended);
        let result = load();
        drop(running);
        (result, compactor.join().expect("the compactor does not panic"))
    })
}

/// The puts of the worst ten consecutive seconds, as a fraction of those of the first ten and of the median ten. `None`
/// unless the load has ten seconds beside the first.
pub(super) fn worst_fractions(puts: &Timeline, duration: Duration) -> Option<(f64, f64)> {
    let intervals = |time: Duration| (time.as_nanos() / puts.interval().as_nanos()) as usize;
    // A stall at the end leaves no intervals.
    let counts = puts.intervals().map(|interval| interval.count()).chain(std::iter::repeat(0));
    let counts = Vec::from_iter(counts.take(intervals(duration)));
    let sums =
        Vec::from_iter(counts.windows(intervals(WINDOW).max(1)).map(|window| window.iter().sum::<u64>()));
    let first = sums.first().filter(|first| **first > 0 && duration >= 2 * WINDOW)?;
    let (worst, typical) =
        (*sums.iter().min()? as f64, median(&Vec::from_iter(sums.iter().map(|sum| *sum as f64)))?);
    Some((worst / *first as f64, worst / typical.max(1.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_worst_ten_seconds_at_any_offset() {
        let mut puts = Timeline::new();
        for second in 0..30 {
            let count = if (15..25).contains(&second) { 1 } else { 4 };
            (0..count).for_each(|_| puts.record_at(Duration::from_secs(second), Duration::from_millis(1)));
        }
        assert_eq!(worst_fractions(&puts, Duration::from_secs(30)), Some((0.25, 0.4)));
        let worst = |seconds| Some(worst_fractions(&puts, Duration::from_secs(seconds))?.0);
        assert_eq!([9, 12, 20, 30, 40].map(worst), [None, None, Some(0.625), Some(0.25), Some(0.0)]);
    }
}

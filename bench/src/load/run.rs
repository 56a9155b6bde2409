//! Runs one load, from the first connection to the last output file.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant, SystemTime};

use super::arguments::Files;
use super::document::{Document, Ending, ProcessResults};
use super::driver::{Driver, ThreadResult, ThreadShare};
use super::embedded::{Session, open_graven};
use super::fill::fill;
use super::job::calls::JobCalls;
use super::kubernetes::{ControlPlane, Listing};
use super::lease::Leases;
use super::login::Logins;
use super::other_keys;
use super::plan::{End, Kind, Plan};
use super::process::ProcessMonitor;
use super::replay::Replay;
use super::scenario::{Scenario, SingleCalls};
use super::schedule::{self, Clock, Part, RngPurpose, time_until};
use super::search::find_rate;
use super::snapshot::{self, BackgroundPuts, SnapshotLoad, Streams};
use super::stats::{LiveLatencies, Stats};
use super::stm::{self, Stm};
use super::watching::{Watch, WatchGet, WatchMode};
use super::workload::{self, RequestSource};
use crate::activity::ActivityMeter;
use crate::client::{Client, find_leader, identify_cluster, log_in};
use crate::document::{Document as _, write_files, write_log};
use crate::error::{Error, Result};
use crate::measure::{Latencies, PauseMonitor, Progress, Stop, cpu, units};

/// How often the server's process is sampled.
const MONITOR_INTERVAL: Duration = Duration::from_millis(500);
/// How long before `--start-at` the metrics are read.
const METER_LEAD: Duration = Duration::from_secs(5);

/// Runs the load, prints the results, and writes the requested files.
///
/// # Errors
/// [`Error::Usage`] if nothing could be measured. [`Error::ServerLost`], [`Error::Wrong`] or an interruption if the
/// printed results are incomplete or invalid, or if a request has failed.
pub(crate) fn run(plan: &Plan) -> Result<()> {
    let stop = Stop::listen()?;
    let mut progress = Progress::new(1);
    let mut session = plan.engine.as_ref().map(|_| Session::open(plan, &mut open_graven)).transpose()?;
    let mut measure = |stage: &str, plan: &Plan| match &mut session {
        Some(session) => session.measure(stage, plan),
        None => measure_as(Some(stage), plan, &stop, &mut progress, &mut |_| {}),
    };
    let document = match plan.max_p99 {
        Some(bound) => find_rate(plan, bound, measure)?,
        None => measure(plan.kind.name(), plan)?,
    };
    drop((progress, session));
    document.print();
    let Files { json, html, hdr } = &plan.files;
    write_files(&document, json.as_deref(), html.as_deref())?;
    hdr.as_deref().map_or(Ok(()), |path| write_log(&document, path))?;
    let missed =
        document.search.as_ref().filter(|search| search.rate.is_none()).map(|search| search.conclusion());
    match document.error_text() {
        _ if document.ending == Ending::Interrupted => Err(Error::Partial),
        Some(error_text) if document.lost_a_server() => Err(Error::ServerLost(error_text)),
        Some(error_text) => Err(Error::Wrong(error_text)),
        None => document.failure_text().or(missed).map_or(Ok(()), |text| Err(Error::Wrong(text))),
    }
}

/// Runs the load and returns its results. The caller sets the stage of `progress`. Fails with [`Error::Usage`] if the
/// load cannot start. An early end is not an error: the document records it.
pub(crate) fn measure(plan: &Plan, stop: &Stop, progress: &mut Progress) -> Result<Document> {
    measure_as(None, plan, stop, progress, &mut |_| {})
}

/// Like [`measure`], but runs `task` after the warm-up, and measures only the requests that are due until it returns.
pub(crate) fn measure_during(
    plan: &Plan,
    trace: &Arc<super::Trace>,
    stop: &Stop,
    task: &mut dyn FnMut(),
) -> Result<Document> {
    let plan = &Plan { trace: Some(Arc::clone(trace)), ..plan.clone() };
    measure_as(None, plan, stop, &mut Progress::silent(), &mut |clock| {
        if stop.sleep(clock.start.saturating_duration_since(Instant::now())).is_ok() {
            task();
        }
        trace.end.get_or_init(Instant::now);
    })
}

/// Starts `stage` only after the checks, so that a rejected load prints a single line.
fn measure_as(
    stage: Option<&str>,
    plan: &Plan,
    stop: &Stop,
    progress: &mut Progress,
    after_start: &mut dyn FnMut(Clock),
) -> Result<Document> {
    let mut plan = plan.clone();
    let version = log_in(&mut plan.target, plan.credentials.as_ref())?;
    if plan.targets_leader {
        plan.target.endpoints = vec![find_leader(&plan.target)?];
    }
    match &plan.kind {
        _ if !plan.checks_other_keys => {}
        Kind::Replay(load) => plan.kind = Kind::Replay(load.after_earlier_copies(&plan, stop)?),
        Kind::Kubernetes(cluster) => other_keys::check_store(&plan.target, &format!("{}/", cluster.prefix))?,
        _ => other_keys::check(&plan, stop)?,
    }
    if plan.fills {
        fill(&plan, stop)?;
    }
    match &plan.kind {
        Kind::Stm(load) if load.verify => stm::fill(&plan, stop)?,
        Kind::Snapshot(_) => snapshot::probe(&plan.target)?,
        _ => {}
    }
    let cluster = (plan.part != Part::WHOLE).then(|| identify_cluster(&plan.target)).transpose()?;
    if let Some(stage) = stage {
        progress.stage(stage);
    }
    let (mut meter, mut pause_monitor) = (None, None);
    let all = load(&plan, stop, progress, after_start, |progress| {
        if let Some(wait) = plan.start_at.map(time_until).transpose()? {
            progress.note(&format!("starts in {}", units::seconds(wait.as_secs_f64())));
            stop.sleep(wait.saturating_sub(METER_LEAD))?;
        }
        // The callers of `measure` count the server's CPU time around it, so they read its metrics themselves.
        meter = stage.and_then(|_| ActivityMeter::start(&plan.target));
        if let Some(start) = plan.start_at {
            stop.sleep(time_until(start)?)?;
        }
        pause_monitor = Some(PauseMonitor::start());
        Ok(())
    })?;
    let pauses = pause_monitor.map(|monitor| monitor.pauses()).filter(|pauses| pauses.warning().is_some());
    let LoadResult { stats, ending, cpu, process, started } = all;
    let server_name = meter.as_ref().and_then(ActivityMeter::server_name);
    let meter = meter.filter(|_| ending == Ending::Complete);
    let verified = match &plan.kind {
        Kind::Stm(load) if load.verify && !matches!(ending, Ending::Lost(_)) => {
            Some(stm::verify(&plan, *load, &stats)?)
        }
        _ => None,
    };
    // The server also worked for the other parts.
    let requests = (stats.successes() + stats.failed()) * plan.part.count;
    let process = process.map(|process| ProcessResults::new(&process, requests));
    let mut document = Document::new(&plan, version, started, ending, &stats, cpu, process);
    document.server.name = server_name;
    document.results.verified = verified;
    document.load.cluster = cluster;
    document.pauses = pauses;
    document.explain(meter);
    document.results.find_trend();
    Ok(document)
}

struct LoadResult {
    stats: Stats,
    ending: Ending,
    cpu: Duration,
    process: Option<ProcessMonitor>,
    started: SystemTime,
}

/// A load thread sends `Connected` first, and then its result.
enum ThreadMessage {
    Connected,
    ThreadResult(Box<Result<ThreadResult>>),
}

/// Calls `before_start` when all threads are ready, and `after_start` when they run.
fn load(
    plan: &Plan,
    stop: &Stop,
    progress: &mut Progress,
    after_start: &mut dyn FnMut(Clock),
    before_start: impl FnOnce(&mut Progress) -> Result<()>,
) -> Result<LoadResult> {
    let (sender, receiver) = channel::<ThreadMessage>();
    let counter = Arc::new(AtomicU64::new(0));
    let shown: Vec<LiveLatencies> = (0..plan.threads).map(|_| LiveLatencies::default()).collect();
    std::thread::scope(|scope| {
        let mut clocks: Vec<Sender<Clock>> = Vec::new();
        for (number, shown) in shown.iter().enumerate() {
            let (clock, clock_channel) = channel();
            clocks.push(clock);
            let (sender, counter) = (sender.clone(), &counter);
            scope.spawn(move || {
                let found = thread(plan, number, counter, &sender, &clock_channel, stop, shown);
                // The receiver is gone after the first error, and then this result is not needed.
                let _ = sender.send(ThreadMessage::ThreadResult(Box::new(found)));
            });
        }
        drop(sender);
        for _ in 0..plan.threads {
            match receiver.recv() {
                Ok(ThreadMessage::Connected) => {}
                // Returning drops the clock channels, which stops the other threads.
                Ok(ThreadMessage::ThreadResult(found)) => return found.and(Err(thread_exited())),
                Err(_) => return Err(thread_exited()),
            }
        }
        before_start(progress)?;
        // Without a warm-up the first request is measured, so sample the server before it.
        let process = plan.process.and_then(|process| ProcessMonitor::new(process, plan.warm_up.is_zero()));
        let begin = Instant::now();
        let clock = Clock { begin, start: begin + plan.warm_up };
        let started = SystemTime::now() + plan.warm_up;
        for clock_channel in clocks {
            clock_channel.send(clock).map_err(|_| thread_exited())?;
        }
        after_start(clock);
        monitor(plan, &receiver, clock, started, process, &shown, progress)
    })
}

fn thread_exited() -> Error {
    Error::Wrong("a load thread exited without a result".to_owned())
}

/// Samples the server's process and shows the progress until all threads have finished.
fn monitor(
    plan: &Plan,
    receiver: &Receiver<ThreadMessage>,
    clock: Clock,
    started: SystemTime,
    mut process: Option<ProcessMonitor>,
    shown: &[LiveLatencies],
    progress: &mut Progress,
) -> Result<LoadResult> {
    let mut seen = Latencies::new();
    let mut all: Option<(Stats, Ending, Duration)> = None;
    let mut running = plan.threads;
    while running > 0 {
        let now = Instant::now();
        let wait = clock.start.saturating_duration_since(now);
        let wait = if wait.is_zero() { MONITOR_INTERVAL } else { wait.min(MONITOR_INTERVAL) };
        match receiver.recv_timeout(wait) {
            Ok(ThreadMessage::ThreadResult(found)) => {
                let ThreadResult { stats, ending, cpu } = (*found)?;
                running -= 1;
                match &mut all {
                    None => all = Some((stats, ending, cpu)),
                    Some((whole, overall_ending, time)) => {
                        whole.merge(&stats);
                        *time += cpu;
                        if *overall_ending == Ending::Complete {
                            *overall_ending = ending;
                        }
                    }
                }
            }
            Ok(ThreadMessage::Connected) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Err(thread_exited()),
        }
        if let Some(process) = &mut process {
            process.sample(Instant::now() >= clock.start);
        }
        show(plan, clock, shown, &mut seen, progress);
    }
    let (stats, ending, cpu) = all.ok_or_else(thread_exited)?;
    Ok(LoadResult { stats, ending, cpu, process, started })
}

/// `seen` accumulates the latencies so far.
fn show(plan: &Plan, clock: Clock, shown: &[LiveLatencies], seen: &mut Latencies, progress: &mut Progress) {
    shown.iter().for_each(|live| live.collect(seen));
    let share = match plan.end {
        End::Total(total) => seen.count() as f64 / plan.part.share(total) as f64,
        End::After(duration) => clock.begin.elapsed().as_secs_f64() / (plan.warm_up + duration).as_secs_f64(),
    };
    match seen.count() {
        0 => progress.update_text(share, String::new),
        _ => progress.update_live(share, seen),
    }
}

fn thread(
    plan: &Plan,
    number: usize,
    counter: &Arc<AtomicU64>,
    sender: &Sender<ThreadMessage>,
    clock_channel: &Receiver<Clock>,
    stop: &Stop,
    shown: &LiveLatencies,
) -> Result<ThreadResult> {
    let ready = || {
        let _ = sender.send(ThreadMessage::Connected);
        clock_channel.recv().map_err(|_| thread_exited())
    };
    // The number of threads that share the load, and this thread's index among them.
    let (threads, number) = match &plan.kind {
        Kind::Snapshot(load) if number == 0 => return read_snapshots(plan, load, ready, stop, shown),
        Kind::Snapshot(_) => (1, 0),
        _ => (plan.threads, number),
    };
    let share = |all: usize| all / threads + usize::from(number < all % threads);
    let connections = share(plan.connections);
    // Rotate the endpoints, so that the connections of all threads together are assigned round-robin.
    let before: usize = (0..number)
        .map(|number| plan.connections / threads + usize::from(number < plan.connections % threads))
        .sum();
    let mut target = plan.target.clone();
    let endpoints = target.endpoints.len();
    target.endpoints.rotate_left(before % endpoints);
    let mut client = Client::connect(&target, connections)?;
    let end = match plan.end {
        End::Total(total) => End::Total(share(plan.part.share(total) as usize) as u64),
        after @ End::After(_) => after,
    };
    let arrivals = schedule::arrivals(
        plan.pace,
        plan.seed,
        threads * plan.part.count as usize,
        plan.thread_position(number),
    );
    let clients = share(plan.clients);
    let max_time = plan.job.as_ref().and_then(|job| job.max_time);
    let part = ThreadShare { clients, end, max_time, trace: plan.trace.clone(), arrivals };
    let source = || RequestSource::new(plan, number, counter);
    let client = &mut client;
    match &plan.kind {
        Kind::Watch(watching) => {
            let monitor = Watch::new(plan, number, watching, WatchMode::Throughput);
            return prepared(client, monitor, part, ready, stop, shown);
        }
        Kind::WatchLatency(watching) => {
            let monitor = Watch::new(plan, number, watching, WatchMode::Latency);
            return prepared(client, monitor, part, ready, stop, shown);
        }
        Kind::WatchGet { watching, history, options } => {
            let watches = WatchGet::new(plan, number, watching, *history, options.clone(), counter);
            return prepared(client, watches, part, ready, stop, shown);
        }
        Kind::Kubernetes(cluster) => {
            return prepared(client, ControlPlane::new(plan, cluster), part, ready, stop, shown);
        }
        _ => {}
    }
    let clock = ready()?;
    if let Some(job) = &plan.job {
        let calls = JobCalls::new(job, schedule::random(plan.seed, number, RngPurpose::Requests), clients);
        return drive(client, calls, part, clock, stop, shown);
    }
    match &plan.kind {
        Kind::Lease(load) => drive(
            client,
            Leases::new(*load, source(), connections, clients, number),
            part,
            clock,
            stop,
            shown,
        ),
        Kind::Replay(load) => drive(client, Replay::new(load, plan.seed, clients), part, clock, stop, shown),
        Kind::List { page } => drive(client, Listing::new(plan, *page, clients), part, clock, stop, shown),
        Kind::Login { wrong } => {
            let credentials = plan.credentials.clone().expect("the plan requires credentials for logins");
            drive(client, Logins::new(credentials, *wrong, number), part, clock, stop, shown)
        }
        Kind::Stm(load) => {
            drive(client, Stm::new(*load, source(), clients, clock.start), part, clock, stop, shown)
        }
        Kind::Snapshot(load) => {
            let puts = Box::new(BackgroundPuts::new(source(), load.clone()));
            drive(client, SingleCalls::new(puts, clients), part, clock, stop, shown)
        }
        _ => {
            let workload = workload::make(plan, number, counter);
            drive(client, SingleCalls::new(workload, clients), part, clock, stop, shown)
        }
    }
}

/// Runs a scenario that writes initial data and opens streams before the clock starts.
fn prepared<W: Scenario>(
    client: &mut Client,
    mut scenario: W,
    part: ThreadShare,
    ready: impl FnOnce() -> Result<Clock>,
    stop: &Stop,
    shown: &LiveLatencies,
) -> Result<ThreadResult> {
    let prepared = scenario.streams().map_or(Ok(()), |streams| streams.prepare(client, stop));
    match prepared.and_then(|()| ready()) {
        Ok(clock) => drive(client, scenario, part, clock, stop, shown),
        Err(error) => {
            let mut stats = Stats::new(scenario.kinds());
            scenario.close(client, &mut stats);
            Err(error)
        }
    }
}

fn drive<W: Scenario>(
    client: &mut Client,
    scenario: W,
    part: ThreadShare,
    clock: Clock,
    stop: &Stop,
    shown: &LiveLatencies,
) -> Result<ThreadResult> {
    with_usage(|| Driver::new(client, scenario, part, clock).run(stop, shown))
}

/// Adds to the result of `run` how busy this thread was.
fn with_usage(run: impl FnOnce() -> Result<ThreadResult>) -> Result<ThreadResult> {
    let (began, ran, waited) = (Instant::now(), cpu::of_thread(), cpu::wait_of_thread());
    let mut result = run()?;
    let share = |now: Duration, before| now.saturating_sub(before).div_duration_f64(began.elapsed());
    result.stats.usage.running = share(cpu::of_thread(), ran);
    result.stats.usage.waiting = share(cpu::wait_of_thread(), waited);
    Ok(result)
}

fn read_snapshots(
    plan: &Plan,
    load: &SnapshotLoad,
    ready: impl FnOnce() -> Result<Clock>,
    stop: &Stop,
    shown: &LiveLatencies,
) -> Result<ThreadResult> {
    let mut client = Client::connect(&plan.target, load.streams as usize)?;
    let clock = ready()?;
    with_usage(|| Streams::new(&mut client, load, plan.end, clock).run(stop, shown))
}

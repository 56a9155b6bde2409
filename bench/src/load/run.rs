//! Runs one load, from the first connection to the last output file.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use super::arguments::Files;
use super::document::{Document, Ending, ProcessResults};
use super::driver::{Driver, Scenario, ThreadResult, ThreadShare};
use super::embedded::{Session, open_graven};
use super::job::calls::{self, FILL_CLIENTS, JobCalls};
use super::kubernetes::{ControlPlane, Listing};
use super::lease::Leases;
use super::login::Logins;
use super::other_keys;
use super::part::{Part, time_until};
use super::plan::{Kind, Plan};
use super::replay::Replay;
use super::schedule::End;
use super::search::find_rate;
use super::snapshot::{self, BackgroundPuts, Streams};
use super::stats::LiveLatencies;
use super::stm::{self, Stm};
use super::watching::{Watch, WatchGet, WatchMode};
use crate::activity::ActivityMeter;
use crate::client::{Client, find_leader, identify_cluster, log_in};
use crate::document::{Document as _, write_files, write_log};
use crate::error::{Error, Result};
use crate::measure::{Latencies, PauseMonitor, Progress, Stop, cpu, units};
use crate::process::ProcessMonitor;
use crate::runner::Runner;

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
    let (plan, stop) = (&plan.started(), Stop::listen()?);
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
    measure_as(None, plan, stop, &mut Progress::silent(), &mut |runner| {
        if stop.sleep(runner.warm_up.saturating_sub(runner.elapsed())).is_ok() {
            task();
        }
        runner.limit_time();
    })
}

/// Starts `stage` only after the checks, so that a rejected load prints a single line.
fn measure_as(
    stage: Option<&str>,
    plan: &Plan,
    stop: &Stop,
    progress: &mut Progress,
    after_start: &mut dyn FnMut(&Runner<'_>),
) -> Result<Document> {
    let mut plan = plan.started();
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
        // The load must not repeat these values, because a server that compresses would gain from it.
        let source = Plan { seed: !plan.seed, ..plan.clone() }.source(0);
        let numbers = (0..plan.part.share(plan.key_space)).map(|own| plan.part.position(own));
        calls::fill(
            &mut Client::connect(&plan.target, plan.connections.min(FILL_CLIENTS))?,
            source,
            numbers,
            stop,
        )?;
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
    let (ThreadResult { stats, ending, cpu }, process, started) =
        load(&plan, stop, progress, after_start, |progress| {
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
    let mut document = Document::new(&plan, version, started, ending, &stats, cpu);
    document.results.process = process.map(|process| ProcessResults::new(&process, requests));
    document.server.name = server_name;
    document.results.verified = verified;
    document.load.cluster = cluster;
    document.pauses = pauses;
    document.explain(meter);
    Ok(document)
}

/// Calls `before_start` when all threads are ready, and `after_start` when they run. Also returns the usage of the
/// server's process, and the start of the measurement.
fn load(
    plan: &Plan,
    stop: &Stop,
    progress: &mut Progress,
    after_start: &mut dyn FnMut(&Runner<'_>),
    before_start: impl FnOnce(&mut Progress) -> Result<()>,
) -> Result<(ThreadResult, Option<ProcessMonitor>, SystemTime)> {
    let runner = &Runner::prepared(stop, plan.schedule(0, 1));
    let shown: Vec<LiveLatencies> = (0..plan.threads).map(|_| LiveLatencies::default()).collect();
    let (mut process, mut started) = (None, SystemTime::now());
    let start = || {
        if runner.await_ready() {
            before_start(progress)?;
            // Without a warm-up the first request is measured, so sample the server before it.
            process = plan.process.and_then(|process| ProcessMonitor::new(process, plan.warm_up.is_zero()));
            started = SystemTime::now() + plan.warm_up;
            runner.start();
            after_start(runner);
            monitor(plan, runner, process.as_mut(), &shown, progress);
        }
        Ok(())
    };
    let work = |(number, shown)| thread(plan, number, runner, shown);
    let (monitored, results) = runner.supervise(shown.iter().enumerate(), work, start)?;
    let result = monitored.and(results)?.into_iter().reduce(ThreadResult::add);
    Ok((result.expect("a plan has a thread"), process, started))
}

/// Samples the server's process and shows the progress until all threads have finished.
fn monitor(
    plan: &Plan,
    runner: &Runner<'_>,
    mut process: Option<&mut ProcessMonitor>,
    shown: &[LiveLatencies],
    progress: &mut Progress,
) {
    let (mut seen, mut has_ended) = (Latencies::new(), false);
    while !has_ended {
        let wait = plan.warm_up.saturating_sub(runner.elapsed());
        has_ended =
            runner.await_threads(if wait.is_zero() { MONITOR_INTERVAL } else { wait.min(MONITOR_INTERVAL) });
        if let Some(process) = &mut process {
            process.sample(runner.elapsed() >= plan.warm_up);
        }
        shown.iter().for_each(|live| live.collect(&mut seen));
        let share = match plan.end {
            End::Total(total) => seen.count() as f64 / plan.part.share(total) as f64,
            End::After(duration) => runner.elapsed().div_duration_f64(plan.warm_up + duration),
        };
        match seen.count() {
            0 => progress.update_text(share, String::new),
            _ => progress.update_live(share, &seen),
        }
    }
}

fn thread(plan: &Plan, number: usize, runner: &Runner<'_>, shown: &LiveLatencies) -> Result<ThreadResult> {
    // The first thread reads the snapshots, and the second has all the puts.
    let (snapshots, plan, number) = match &plan.kind {
        Kind::Snapshot(load) => ((number == 0).then_some(load), &Plan { threads: 1, ..plan.clone() }, 0),
        _ => (None, plan, number),
    };
    let usage = || (Instant::now(), cpu::of_thread(), cpu::wait_of_thread());
    let before = Cell::new(usage());
    let ready = &|| runner.await_start().inspect(|_| before.set(usage()));
    let (clients, schedule) =
        (plan.share(number, plan.clients), runner.share(plan.schedule(number, plan.threads)));
    let share = ThreadShare { clients, schedule, trace: plan.trace.as_deref(), ready, shown };
    let mut result = match snapshots {
        Some(load) => Streams::run(&mut Client::connect(&plan.target, load.streams as usize)?, load, share)?,
        None => {
            // Rotate the endpoints, so that the connections of all threads together are assigned round-robin.
            let earlier: usize = (0..number).map(|thread| plan.share(thread, plan.connections)).sum();
            let mut target = plan.target.clone();
            target.endpoints.rotate_left(earlier % plan.target.endpoints.len());
            let mut client = Client::connect(&target, plan.share(number, plan.connections))?;
            Driver::run(&mut client, &mut *scenario(plan, number, clients), share)?
        }
    };
    let ((began, ran, waited), (now, running, waiting)) = (before.get(), usage());
    result.stats.usage.running = running.saturating_sub(ran).div_duration_f64(now - began);
    result.stats.usage.waiting = waiting.saturating_sub(waited).div_duration_f64(now - began);
    Ok(result)
}

fn scenario(plan: &Plan, thread: usize, clients: usize) -> Box<dyn Scenario> {
    let calls = || JobCalls::new(plan.source(thread), clients);
    match &plan.kind {
        Kind::Watch(watching) => Box::new(Watch::new(plan, thread, watching, WatchMode::Throughput)),
        Kind::WatchLatency(watching) => Box::new(Watch::new(plan, thread, watching, WatchMode::Latency)),
        Kind::WatchGet { watching, history, .. } => {
            Box::new(WatchGet::new(plan, thread, watching, *history, calls()))
        }
        Kind::Kubernetes(cluster) => Box::new(ControlPlane::new(plan, cluster)),
        Kind::Lease(load) => Box::new(Leases::new(plan, *load, thread, clients)),
        Kind::Replay(load) => Box::new(Replay::new(load, plan.seed, clients)),
        Kind::List { page } => Box::new(Listing::new(plan, *page, clients)),
        Kind::Login { wrong } => {
            let credentials = plan.credentials.clone().expect("the plan requires credentials for logins");
            Box::new(Logins::new(credentials, *wrong, thread))
        }
        Kind::Stm(load) => Box::new(Stm::new(*load, plan.source(thread), clients)),
        Kind::Snapshot(load) => Box::new(BackgroundPuts::new(calls(), load.clone(), clients)),
        _ => Box::new(calls()),
    }
}

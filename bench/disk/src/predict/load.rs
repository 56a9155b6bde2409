//! Runs one load against the member and combines client and server measurements.

use bench::PutLoad;
use bench::measure::{Progress, Result, Stop};

use super::Puts;
use super::counters::Counters;
use super::cpu_usage::CpuUsage;
use super::member::Member;

/// Returns the result and the number of connections.
pub(super) fn run(
    member: &mut Member,
    load: PutLoad,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<(Puts, usize)> {
    let cpu_usage = CpuUsage::read();
    let measured = Counters::read(load.endpoint).and_then(|before| {
        let figures = load.run(stop, progress)?;
        Ok((before, figures, Counters::read(load.endpoint)?))
    });
    let (before, figures, after) = measured.map_err(|error| member.explain(error))?;
    let (puts, syncs) = (after.puts - before.puts, after.syncs - before.syncs);
    let (syncing, wall) = (after.syncing - before.syncing, (after.at - before.at).as_secs_f64());
    let others = CpuUsage::read().zip(cpu_usage);
    let others = others.map_or(0.0, |(now, then)| now.others_since(&then, after.cpu - before.cpu));
    let puts = Puts {
        clients: load.clients,
        per_second: figures.per_second,
        mean_us: figures.latency.summary().mean_us,
        batch: puts / syncs.max(1.0),
        disk_idle: (1.0 - syncing / wall).clamp(0.0, 1.0),
        sync_us: syncing * 1e6 / syncs.max(1.0),
        latency: Some(figures.latency),
        by_second: figures.by_second,
        server_cpu_us: figures.server_cpu_us,
        client_cpu_us: figures.client_cpu_us,
        others_cpu: others,
        stages: after.stages.zip(before.stages).and_then(|(after, before)| after.since(&before)),
        cpus: std::thread::available_parallelism().ok().map(usize::from),
    };
    Ok((puts, figures.connections))
}

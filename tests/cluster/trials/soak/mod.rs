//! A long mixed load with changes of leader, under which each member's heap in use must stay flat.

mod heap;
mod load;
mod verdict;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::{Cluster, Member, eventually};
use harness::test_support::MetricsPage;
use heap::Allocator;
use tests::SeededRng;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use crate::limits::memory::{Cgroup, anonymous_bytes};
use crate::program::{Members, close_checked};

/// Members are sampled after each round.
const ROUND: Duration = Duration::from_secs(10);
const CLIENTS_PER_ROUND: u32 = 50;
const ROUNDS_PER_LEADER: u64 = 3;
/// Longer than any election timeout.
const LEADER_PAUSE: Duration = Duration::from_secs(3);
/// Reused buffers grow with the largest burst, up to their limits. So the warm-up has the largest bursts.
const WARM_UP_PAUSE: Duration = Duration::from_secs(5);
const PROBE_WATCHERS: usize = 5_000;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    members: Members,
    /// The path of graven-bench
    #[arg(long)]
    bench: PathBuf,
    /// The length of the run, with its warm-up
    #[arg(long, default_value_t = 60)]
    minutes: u32,
    /// Minutes in which the heap may still grow
    #[arg(long, default_value_t = 10)]
    warm_up: u32,
    /// Requests per second
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    rate: u32,
    /// Each member's memory limit in MiB, within which its anonymous memory must stay flat too. Needs root and cgroup v1
    #[arg(long)]
    memory: Option<u64>,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    ensure!(options.minutes >= options.warm_up + 3, "--minutes must exceed --warm-up by at least 3");
    // Dropped after the members.
    let mut cgroups = Vec::new();
    let mut cluster = options.members.plan()?.flags(&["--auto-compaction-retention=1m"]).prepare()?;
    cluster.iter_mut().for_each(|member| member.environment.push(heap::without_thread_caches()));
    let allocators: Vec<_> =
        cluster.iter().map(|member| Allocator::of(&member.program)).collect::<Result<_, _>>()?;
    if let Some(mib) = options.memory {
        for n in 0..cluster.len() {
            let name = format!("soak-{n}");
            let dir = cluster.dir().join(&name);
            fs::create_dir(&dir)?;
            cgroups.push(Cgroup::create(&name, mib << 20)?);
            cluster[n].program = cgroups[n].program(&dir, &cluster[n].program)?;
        }
    }
    cluster.start().await?;
    check_measurement(&mut cluster[0], &allocators[0]).await?;

    let began = Instant::now();
    let end = began + Duration::from_secs(60) * options.minutes;
    let mut loads = start_loads(options, &cluster, end);
    let mut samples = vec![Vec::new(); cluster.len()];
    let mut anonymous_samples = Vec::new();
    println!("minute, then for each member: MiB of heap in use / MiB of anonymous memory");
    for round in (1..).take_while(|_| Instant::now() < end) {
        for _ in 0..CLIENTS_PER_ROUND {
            let client = load::short_lived_client(rng.pick(&cluster).client(), rng.next_u64());
            spawn_local(timeout(ROUND, client));
            sleep(ROUND / CLIENTS_PER_ROUND).await;
        }
        let minute = began.elapsed().as_secs_f64() / 60.0;
        let mut line = format!("{minute:6.1}");
        for (n, member) in cluster.iter_mut().enumerate() {
            let heap = heap_in_use(member, &allocators[n]).await?;
            let anonymous = anonymous_bytes(member.pid().context("a member has exited")?)?;
            anonymous_samples.push(anonymous);
            line += &format!("  {:7.2} /{:6.1}", mib(heap), mib(anonymous));
            samples[n].extend((minute >= options.warm_up.into()).then_some(heap));
        }
        println!("{line}");
        if round % ROUNDS_PER_LEADER == 0 {
            let pause = match minute < options.warm_up.into() {
                true => Some(WARM_UP_PAUSE),
                false => rng.one_in(4).then_some(LEADER_PAUSE),
            };
            change_leader(&mut cluster, pause).await?;
        }
        loads.try_join_next().transpose()?.transpose()?;
    }
    loads.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
    cluster.converged().await?;
    let growth = verdict::growth_percent(&anonymous_samples);
    println!("anonymous memory in the last quarter, over the second: {growth:+.1} %");
    judge(options, &cluster, &samples)?;
    ensure!(options.memory.is_none() || growth <= verdict::MAX_GROWTH_PERCENT, "anonymous memory rises");
    close_checked(cluster)
}

fn start_loads(options: &Options, cluster: &Cluster, end: Instant) -> JoinSet<anyhow::Result<()>> {
    let endpoints = cluster.iter().map(Member::endpoint).collect::<Vec<_>>().join(",");
    let loads = load::LOADS.into_iter().map(|(load, percent)| {
        let (bench, endpoints, rate) =
            (options.bench.clone(), endpoints.clone(), options.rate * percent / 100);
        async move {
            while Instant::now() < end {
                load::run_bench(&bench, load, rate, &endpoints).await?;
            }
            Ok(())
        }
    });
    loads.collect()
}

/// Forces an election by a pause of the leader, or transfers leadership.
async fn change_leader(cluster: &mut Cluster, pause: Option<Duration>) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    let Some(pause) = pause else { return cluster.move_leader((leader + 1) % cluster.len()).await };
    cluster[leader].pause()?;
    sleep(pause).await;
    cluster[leader].resume()
}

/// Shows that the figure follows allocations and frees, because a wrong constant one would pass as flat.
async fn check_measurement(member: &mut Member, allocator: &Allocator) -> anyhow::Result<()> {
    let before = heap_in_use(member, allocator).await?;
    let watchers = load::watch(&member.client(), "/probe/", PROBE_WATCHERS).await?;
    let with = heap_in_use(member, allocator).await?;
    ensure!(with > before + 100 * PROBE_WATCHERS as u64, "watchers change the heap from {before} to {with}");
    drop(watchers);
    let after = eventually("the heap in use falls when watchers end", async || {
        let after = heap_in_use(member, allocator).await?;
        ensure!(after < with - (with - before) / 4, "it went from {before} to {with} to {after} bytes");
        Ok(after)
    })
    .await?;
    let [before, with, after] = [before, with, after].map(mib);
    println!("heap in use: {before:.2} MiB, {with:.2} with {PROBE_WATCHERS} watchers, {after:.2} after them");
    Ok(())
}

async fn heap_in_use(member: &mut Member, allocator: &Allocator) -> anyhow::Result<u64> {
    let pid = member.pid().with_context(|| format!("{} has exited", member.name()))?;
    eventually("the heap is read", async || {
        member.pause()?;
        eventually("all threads stop", async || ensure_stopped(pid)).await?;
        let bytes = allocator.bytes_in_use(pid);
        member.resume()?;
        bytes
    })
    .await
}

fn ensure_stopped(pid: u32) -> anyhow::Result<()> {
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let status = fs::read_to_string(thread?.path().join("status"))?;
        ensure!(!status.contains("State:\tR"), "a thread still runs");
    }
    Ok(())
}

fn judge(options: &Options, cluster: &Cluster, samples: &[Vec<u64>]) -> anyhow::Result<()> {
    let (mut requests, mut rising) = (0.0, Vec::new());
    for (member, samples) in cluster.iter().zip(samples) {
        let page = MetricsPage::get(member.endpoint())?;
        let sum = |name: &str| page.sum(&[name]);
        requests += sum("grpc_server_msg_received_total");
        let quartiles = verdict::quartiles(samples)?;
        println!(
            "{}: {:.2?} MiB of heap in use in the thirds after the warm-up; {} changes of leader, {:.0} s of CPU time",
            member.name(),
            quartiles.map(mib),
            sum("etcd_server_leader_changes_seen_total"),
            sum("process_cpu_seconds_total"),
        );
        rising.extend((!verdict::is_flat(quartiles)).then(|| member.name()));
    }
    let rate = requests / 60.0 / f64::from(options.minutes);
    println!("{requests} requests, {rate:.0} a second");
    ensure!(rising.is_empty(), "the heap in use rises on {}", rising.join(", "));
    ensure!(rate >= f64::from(options.rate) / 2.0, "the members got less than half of --rate");
    println!("the heap in use is flat");
    Ok(())
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

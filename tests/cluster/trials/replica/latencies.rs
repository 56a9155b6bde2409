//! Latencies under load: those of the replica's clients, and those of the leader's while the replica is unhealthy.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::ensure;
use tokio::time::sleep;
use tonic::Status;

use super::events::{Events, LAST_KEY};
use super::{LARGE_QUOTA, LoadReport, ROUND_TRIP, Sites};

const MAX_LAG: Duration = Duration::from_millis(100);
const MAX_P99_RATIO: f64 = 1.1;
/// Between the calls of one client of the replica.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Condition {
    Healthy,
    Frozen,
    Full,
}

/// An event's lag is the time from its arrival at a watcher of the leader to that at a watcher of the replica.
pub(super) async fn at_replica(sites: &Sites<'_>) -> anyhow::Result<bool> {
    let (near, far) = (Events::watch(sites.leader().await?).await?, Events::watch(sites.replica()).await?);
    let (client, is_done) = (sites.replica().client(), Cell::new(false));
    let (load, local, reads, puts) = tokio::try_join!(
        async { sites.load(5 * sites.options.seconds).await.inspect(|_| is_done.set(true)) },
        time_calls(&is_done, async || client.get_local("probe").await),
        time_calls(&is_done, async || client.get("probe").await),
        time_calls(&is_done, async || client.put("probe", "value").await),
    )?;
    client.put(LAST_KEY, "").await?;
    let arrivals = near.arrivals().await?.into_iter().zip(far.arrivals().await?);
    let lags = arrivals.map(|(near, far)| far.saturating_duration_since(near)).collect();
    let LoadReport { per_second, p99_ms, failures } = load;
    println!("Lag: {per_second:.0} writes a second at the leader, p99 {p99_ms:.1} ms, {failures} failed");
    let [median_lag, lag] = summarize("events", lags, &format!("p99 {MAX_LAG:?}"));
    let [local, _] = summarize("serializable reads", local, "no round trip");
    let [read, _] = summarize("linearizable reads", reads, "one round trip");
    let [put, _] = summarize("puts", puts, "one round trip");
    ensure!(median_lag >= ROUND_TRIP / 4, "the lag is below the link's delay: the leader's watcher is late");
    let round_trips = [local, read, put].map(|p50| p50.div_duration_f64(ROUND_TRIP).round() as u32);
    let has_kept_rate = per_second >= 0.9 * f64::from(sites.options.rate);
    Ok(has_kept_rate && failures == 0 && lag <= MAX_LAG && round_trips == [0, 1, 1])
}

async fn time_calls<T>(
    is_done: &Cell<bool>,
    call: impl AsyncFn() -> Result<T, Status>,
) -> anyhow::Result<Vec<Duration>> {
    let mut times = Vec::new();
    while !is_done.get() {
        let began = Instant::now();
        call().await?;
        times.push(began.elapsed());
        sleep(PAUSE).await;
    }
    Ok(times)
}

/// Prints and returns p50 and p99.
fn summarize(what: &str, mut times: Vec<Duration>, goal: &str) -> [Duration; 2] {
    times.sort();
    let [p50, p99, max] = [50, 99, 100].map(|percent| times[(times.len() * percent).div_ceil(100) - 1]);
    println!("Lag, {} {what}: p50 {p50:.1?}, p99 {p99:.1?}, longest {max:.1?} (goal {goal})", times.len());
    [p50, p99]
}

/// Each turn has all conditions, and begins with another one. The ratio is the geometric mean of the turns. Its goal
/// counts as missed only if it is above it by twice its standard error.
pub(super) async fn at_leader(sites: &mut Sites<'_>) -> anyhow::Result<bool> {
    let mut order = [Condition::Healthy, Condition::Frozen, Condition::Full];
    let (mut p99s, mut failures) = (order.map(|_| Vec::<f64>::new()), [0_u64; 3]);
    sites.load(1).await?;
    for _ in 0..sites.options.turns {
        for condition in order {
            let load = load_while(sites, condition).await?;
            p99s[condition as usize].push(load.p99_ms);
            failures[condition as usize] += load.failures;
        }
        order.rotate_left(1);
    }
    let (turns, healthy) = (f64::from(sites.options.turns), &p99s[0]);
    println!("Harm, Healthy: {} failed; p99 {healthy:.1?} ms", failures[0]);
    let mut meets_goals = failures == [0; 3];
    for condition in [Condition::Frozen, Condition::Full] {
        let (own, failed) = (&p99s[condition as usize], failures[condition as usize]);
        let logs: Vec<f64> = own.iter().zip(healthy).map(|(own, healthy)| (own / healthy).ln()).collect();
        let mean = logs.iter().sum::<f64>() / turns;
        let error =
            (logs.iter().map(|each| (each - mean).powi(2)).sum::<f64>() / turns / (turns - 1.0)).sqrt();
        let [low, ratio, high] = [mean - 2.0 * error, mean, mean + 2.0 * error].map(f64::exp);
        println!(
            "Harm, {condition:?}: {failed} failed (goal 0); p99 {own:.1?} ms; ratio {ratio:.2}, from {low:.2} to \
             {high:.2} with two standard errors (goal {MAX_P99_RATIO})"
        );
        meets_goals &= low <= MAX_P99_RATIO;
    }
    Ok(meets_goals)
}

/// Another quota needs a restart, so every condition begins with one.
async fn load_while(sites: &mut Sites<'_>, condition: Condition) -> anyhow::Result<LoadReport> {
    let (replica, is_full) = (&mut sites.cluster[sites.far], condition == Condition::Full);
    replica.terminate().await?;
    replica.set_flag(if is_full { "--quota-backend-bytes=4096" } else { LARGE_QUOTA });
    replica.start()?;
    replica.ready().await?;
    let client = replica.client();
    match client.put("probe", "value").await {
        Ok(_) => ensure!(!is_full, "a full replica accepts a put"),
        Err(status) => ensure!(is_full && status.message().contains("space exceeded"), "{status}"),
    }
    if condition == Condition::Frozen {
        replica.pause()?;
    }
    let load = sites.load(sites.options.seconds).await?;
    sites.cluster[sites.far].resume()?;
    cluster_tests::eventually("the replica catches up", async || Ok(client.get("probe").await?)).await?;
    Ok(load)
}

//! Measures a replica at a round trip of 80 ms from its voters, with the default timeouts. It prints every figure, and
//! then fails if a goal is missed. `faults --replica` checks the histories of a replica's clients.

mod events;
mod latencies;
mod moves;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use cluster_tests::{Cluster, Member, Plan, Role};
use harness::test_support::TestCommand;
use serde_json::Value;

use crate::program::close_checked;

const ROUND_TRIP: Duration = Duration::from_millis(80);
/// No measurement compacts.
const LARGE_QUOTA: &str = "--quota-backend-bytes=8000000000";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The binary, with gravenutl and graven-bench beside it
    graven: PathBuf,
    /// The measurements to make, by default all
    #[arg(long, value_delimiter = ',')]
    only: Vec<Measurement>,
    /// A file of `graven-bench record` with the writes. By default they are random values of 1 to 5 KiB
    #[arg(long)]
    recording: Option<PathBuf>,
    /// Writes per second at the leader
    #[arg(long, default_value_t = 2000)]
    rate: u32,
    /// The number of voters
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    voters: u8,
    /// Turns with a healthy, a frozen and a full replica
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u8).range(2..))]
    turns: u8,
    /// The length of each load in a turn. That of `lag` is five times as long
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Measurement {
    /// The lag of the replica's events, and the latency of its reads and puts
    Lag,
    /// Failures and latency at the leader while the replica is frozen or over its quota
    Harm,
    /// The pause of writes while the replica becomes the only voter
    Move,
    /// The time until the replica serves after all voters fall silent
    Force,
}

/// The voters, and the replica as the last member.
struct Sites<'o> {
    options: &'o Options,
    cluster: Cluster,
    far: usize,
}

/// What the leader's clients saw.
struct LoadReport {
    per_second: f64,
    p99_ms: f64,
    failures: u64,
}

pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let mut missed = Vec::new();
    let all = Measurement::value_variants();
    for &measurement in if options.only.is_empty() { all } else { &options.only[..] } {
        let result = measure(options, measurement).await;
        if !result.inspect_err(|error| println!("{measurement:?} fails: {error:#}")).unwrap_or(false) {
            missed.push(measurement);
        }
    }
    ensure!(missed.is_empty(), "these miss their goals: {missed:?}");
    Ok(())
}

/// Returns whether the goals are met.
async fn measure(options: &Options, measurement: Measurement) -> anyhow::Result<bool> {
    let mut sites = Sites::start(options).await?;
    let meets_goals = match measurement {
        Measurement::Lag => latencies::at_replica(&sites).await?,
        Measurement::Harm => latencies::at_leader(&mut sites).await?,
        Measurement::Move => moves::planned(&mut sites).await?,
        Measurement::Force => moves::forced(&sites).await?,
    };
    close_checked(sites.cluster).map(|()| meets_goals)
}

impl<'o> Sites<'o> {
    async fn start(options: &'o Options) -> anyhow::Result<Self> {
        let plan = Plan::mix(&vec![options.graven.as_path(); options.voters.into()]);
        let mut cluster = plan.flags(&[LARGE_QUOTA]).real_timers().on_disk().proxied().start().await?;
        // The voters dial the replica as soon as it is added.
        cluster.network().set_distance(cluster.len(), ROUND_TRIP);
        let far = cluster.join(&options.graven, Role::Replica).await?;
        Ok(Self { options, cluster, far })
    }

    fn replica(&self) -> &Member {
        &self.cluster[self.far]
    }

    async fn leader(&self) -> anyhow::Result<&Member> {
        Ok(&self.cluster[self.cluster.leader().await?])
    }

    /// Writes at the leader, after a warm-up of a second.
    async fn load(&self, seconds: u32) -> anyhow::Result<LoadReport> {
        let Options { graven, recording, rate, .. } = self.options;
        let file = self.cluster.dir().join("load.json");
        let mut command = Command::for_test(graven.with_file_name("graven-bench"));
        match recording {
            Some(recording) => command.arg("replay").arg(recording),
            None => command.args(["put", "--value-size=1024-5120"]),
        };
        command.args([format!("--rate={rate}"), format!("--duration={seconds}s")]);
        command
            .args(["--allow-other-keys", "--endpoints", &self.leader().await?.endpoint(), "--json"])
            .arg(&file);
        let output = tokio::task::spawn_blocking(move || command.output()).await?.context("graven-bench")?;
        let report: Value =
            serde_json::from_slice(&std::fs::read(&file).with_context(|| format!("{output:?}"))?)?;
        std::fs::remove_file(&file)?;
        let results = &report["results"];
        let kinds = results["failures"].as_array().context("the report has no failures")?;
        let failures: u64 = kinds.iter().filter_map(|kind| kind["count"].as_u64()).sum();
        kinds.iter().for_each(|kind| println!("failed at the leader: {kind}"));
        ensure!(output.status.success() || failures > 0, "{output:?}");
        Ok(LoadReport {
            per_second: results["per_second"].as_f64().context("the report has no rate")?,
            p99_ms: results["latency"]["p99_us"].as_f64().context("the report has no p99")? / 1000.0,
            failures,
        })
    }
}

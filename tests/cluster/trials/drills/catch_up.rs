//! A follower is down during many writes. Measures the time from its restart until it has the last key.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster_tests::{Cluster, eventually, within};
use harness::test_support::TIMEOUT;
use tests::SeededRng;

use crate::program::{Members, Program, close_checked};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Measures one cluster of each binary, with default settings
    #[arg(required = true)]
    programs: Vec<Program>,
    /// MiB written while the follower is down
    #[arg(long, default_value_t = 1024)]
    mib: usize,
    /// Size of each value
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    value_bytes: u32,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let mut first = None;
    for program in &options.programs {
        let took = measure(options, program, rng).await?;
        let ratio = took.div_duration_f64(*first.get_or_insert(took));
        println!("{}: {} MiB in {took:.2?}, {ratio:.2} times the first", program.path.display(), options.mib);
    }
    Ok(())
}

async fn measure(options: &Options, program: &Program, rng: &mut SeededRng) -> anyhow::Result<Duration> {
    let mut cluster =
        Members::of(program).plan()?.flags(&["--quota-backend-bytes=8589934592"]).start().await?;
    let follower = cluster.follower().await?;
    cluster[follower].terminate().await?;
    super::fill(&cluster, rng, options.mib, options.value_bytes as usize).await?;
    cluster.put("last", "").await?;
    wait_for_flush(&cluster).await?;
    let began = Instant::now();
    cluster[follower].start()?;
    let client = cluster[follower].client();
    within(5 * TIMEOUT, "the follower catches up", async || {
        ensure!(client.get_local("last").await?.is_some(), "it lacks the last key");
        Ok(())
    })
    .await?;
    let took = began.elapsed();
    cluster.converged().await?;
    close_checked(cluster).map(|()| took)
}

/// Waits until the members have flushed their writes, because they share the follower's disk here.
async fn wait_for_flush(cluster: &Cluster) -> anyhow::Result<()> {
    let written =
        || cluster.iter().filter_map(|member| member.pid()).map(bytes_written).sum::<anyhow::Result<u64>>();
    eventually("two seconds with little written", async || {
        let before = written()?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        ensure!(written()? - before < super::MIB as u64, "the members still write");
        Ok(())
    })
    .await
}

fn bytes_written(pid: u32) -> anyhow::Result<u64> {
    let counts = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
    Ok(counts
        .lines()
        .find_map(|line| line.strip_prefix("write_bytes: "))
        .context("no count of bytes")?
        .parse()?)
}

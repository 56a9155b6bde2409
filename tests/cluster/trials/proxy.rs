//! Watchers behind a gRPC proxy, whose members have little memory, beside checked traffic.
//!
//! etcd's proxy merges watchers by the headers of their responses, always asks for previous values, and drops most
//! cancellations. Each watcher must get all its events, or learn that it has not.

use anyhow::ensure;
use harness::test_support::Proxy;
use tests::SeededRng;

use crate::limits::memory::{Cgroup, confine};
use crate::program::{Members, Program, close_checked};
use crate::traffic::Traffic;

/// The smallest budget, which the previous values of each round exceed.
const RESPONSE_MEMORY: &str = "--response-memory-bytes=16777216";

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    members: Members,
    /// The binary whose `grpc-proxy` runs: etcd's or Graven's
    #[arg(long)]
    proxy: Program,
    /// The number of rounds. The history keeps about 150 MB for each
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Each member's memory limit in MiB. Only root with cgroup v1 can enforce it
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(128..=4096))]
    memory: u64,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    // Dropped after the members.
    let mut cgroups = Vec::new();
    let mut cluster = options.members.plan()?.prepare()?;
    for member in cluster.iter_mut().filter(|member| options.members.program_of(member).is_graven()) {
        member.set_flag(RESPONSE_MEMORY);
        confine(member, options.memory << 20, &mut cgroups)?;
    }
    cluster.start().await?;
    let endpoints = Vec::from_iter(cluster.iter().map(|member| member.endpoint())).join(",");
    let flags =
        [format!("--endpoints={endpoints}"), format!("--data-dir={}", cluster.dir().join("proxy").display())];
    let proxy = Proxy::start(&options.proxy.path, "grpc-proxy", &flags.each_ref().map(String::as_str))?;

    let traffic = Traffic::start_with_keys_only(&cluster, rng, 100);
    let mut rounds = Ok(());
    for round in 0..options.rounds {
        rounds = traffic.watch_through(proxy.address(), round, rng).await;
        if let Err(error) = &rounds {
            // The history may show more.
            println!("round {round}: {error:#}");
            break;
        }
    }
    ensure!(!cgroups.iter().any(Cgroup::has_killed), "a member was killed for its memory");
    traffic.finish_and_check(&cluster).await?;
    rounds?;
    close_checked(cluster)
}

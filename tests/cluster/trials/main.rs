//! Seeded trials of clusters of real processes. See `docs/development/RELIABILITY.md`.

#![allow(clippy::print_stdout, reason = "a program's report")]

mod audit;
mod check;
mod clients;
mod disks;
mod drills;
mod faults;
mod history;
mod hub;
mod large_writes;
mod layers;
mod limits;
mod migration;
mod mixed;
mod program;
mod proxy;
mod replica;
mod soak;
mod takeover;
mod traffic;
mod upgrade;
mod witness;

use clap::{Parser, Subcommand};
use harness::test_size;
use tests::SeededRng;

/// Runs clusters of Graven, of etcd or of both on loopback, and checks what their clients see.
#[derive(Parser)]
struct Arguments {
    /// Determines faults and requests, but not their timing. The default is `GRAVEN_SEED`, if that is set
    #[arg(long, global = true, default_value_t = test_size::seed(1))]
    seed: u64,
    /// Repeats the trial with the following seeds. The default is `GRAVEN_SEEDS`, if that is set
    #[arg(long, global = true, default_value_t = test_size::chosen_seed_count().unwrap_or(1))]
    runs: u64,
    #[command(subcommand)]
    trial: Trial,
}

#[derive(Subcommand)]
enum Trial {
    /// Overlapping faults under checked traffic
    Faults(faults::Options),
    /// Compares the audit log with the history, under rotation, failing readers, signals and memory pressure
    Audit(audit::Options),
    /// Random requests to a mix of Graven and etcd members, which must stay equal
    Mixed(mixed::Options),
    /// Migrates from one binary to another and back, member by member, under checked traffic
    Migration(migration::Options),
    /// Takes over etcd's directories in place and gives them back, member by member, under checked traffic
    Takeover(takeover::rolling::Options),
    /// Takes over directories in particular states, and rejects bad ones
    TakeoverCases(takeover::cases::Options),
    /// Takes over a member after a random history of etcd, and gives it back
    TakeoverHistories(takeover::histories::Options),
    /// Kills the takeover and the way back at random points
    TakeoverKills(takeover::kills::Options),
    /// Measures a takeover against a copy of etcd's database
    TakeoverSpeed(takeover::speed::Options),
    /// Restarts each member with a newer binary on the same directory, under checked traffic
    Upgrade(upgrade::Options),
    /// Kills the leader repeatedly, and measures how long writes are unavailable
    Failover(drills::failover::Options),
    /// One flapping link, reset connections and busy cores under checked traffic, which must not change the leader
    Flapping(drills::flapping::Options),
    /// Pauses the leader for longer than a lease TTL, under checked traffic
    Pause(drills::pause::Options),
    /// Corrupts the files of leader, follower and learner, which must repair themselves
    Damage(drills::corruption::Options),
    /// Flips bits in the database of a running leader, which must not pass on a wrong value
    BitFlips(drills::bit_flips::Options),
    /// Measures how long the expiry of many leases takes, and the latency of puts meanwhile
    Expiry(drills::expiry::Options),
    /// Measures how long a follower takes to catch up
    CatchUp(drills::catch_up::Options),
    /// Measures two members with a witness: the time without writes after each kind of failure, and the cost without one
    Witness(witness::Options),
    /// A release without witnesses opens a directory only once the witness is removed
    WitnessRollback(witness::upgrade::Options),
    /// Two members of the previous release with a witness are upgraded one by one, also after one has gone alone
    PairUpgrade(witness::upgrade::Options),
    /// Measures a distant replica: its lag and latencies, its effect on the voters, a planned move, and forcing
    Replica(replica::Options),
    /// One member with little memory and a small disk, under clients that reach all its limits
    Limits(limits::Options),
    /// Members with little memory apply a write of millions of keys, beside watchers and probes
    LargeWrites(large_writes::Options),
    /// Slow, late and canceled watchers behind a gRPC proxy, whose members have little memory, under checked traffic
    Proxy(proxy::Options),
    /// A long mixed load with changes of leader, under which the heap in use must stay flat
    Soak(soak::Options),
}

impl Trial {
    async fn run(&self, rng: &mut SeededRng) -> anyhow::Result<()> {
        match self {
            Self::Faults(options) => faults::run(options, rng).await,
            Self::Audit(options) => audit::run(options, rng).await,
            Self::Mixed(options) => mixed::run(options, rng).await,
            Self::Migration(options) => migration::run(options, rng).await,
            Self::Takeover(options) => takeover::rolling::run(options, rng).await,
            Self::TakeoverCases(options) => takeover::cases::run(options, rng).await,
            Self::TakeoverHistories(options) => takeover::histories::run(options, rng).await,
            Self::TakeoverKills(options) => takeover::kills::run(options, rng).await,
            Self::TakeoverSpeed(options) => takeover::speed::run(options, rng).await,
            Self::Upgrade(options) => upgrade::run(options, rng).await,
            Self::Failover(options) => drills::failover::run(options).await,
            Self::Flapping(options) => drills::flapping::run(options, rng).await,
            Self::Pause(options) => drills::pause::run(options, rng).await,
            Self::Damage(options) => drills::corruption::run(options, rng).await,
            Self::BitFlips(options) => drills::bit_flips::run(options, rng).await,
            Self::Expiry(options) => drills::expiry::run(options).await,
            Self::CatchUp(options) => drills::catch_up::run(options, rng).await,
            Self::Witness(options) => witness::run(options, rng).await,
            Self::PairUpgrade(options) => witness::upgrade::run_with_record(options).await,
            Self::WitnessRollback(options) => witness::upgrade::run(options).await,
            Self::Replica(options) => replica::run(options).await,
            Self::Limits(options) => limits::run(options, rng).await,
            Self::LargeWrites(options) => large_writes::run(options, rng).await,
            Self::Proxy(options) => proxy::run(options, rng).await,
            Self::Soak(options) => soak::run(options, rng).await,
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let Arguments { seed: first, runs, trial } = Arguments::parse();
    for seed in (0..runs).map(|run| first.wrapping_add(run)) {
        println!("seed {seed}");
        let result = tokio::task::LocalSet::new().run_until(trial.run(&mut SeededRng::new(seed))).await;
        result.map_err(|error| error.context(format!("failed with --seed {seed}")))?;
    }
    Ok(())
}

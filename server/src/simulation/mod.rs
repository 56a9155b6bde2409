//! Deterministic simulation of whole clusters in one thread, driven by one seed.
//!
//! ```text
//!  clients, operator -> raft -> apply -> engine, lessor, auth, watch hub, tasks      production code
//!                       |  |               |
//!                 network  log --------> disk       faults are injected here, and in clocks and processes
//! ```
//!
//! There are two kinds of tests. A **scenario** in `tests` is a fixed sequence of RPCs and faults with known outcomes;
//! `scenario.rs` shows how to write one. A **seeded run**, the subject of this file, has random clients and faults.
//!
//! `stages` decides when raft, the log and apply run. `oracle`, `durability`, `kills`, `rpc_checks`, `task_checks` and
//! `watcher` check invariants in both kinds; `phases` checks the final state of a seeded run. A failing run is
//! shrunk to fewer faults, and printed as a command that repeats it with a trace. For a long search:
//!
//! ```text
//! GRAVEN_SEEDS=1500 cargo test -p graven-server --lib simulation::clusters -- --nocapture
//! ```
//!
//! `simulation::pairs` does the same with two members and a witness, whose store is `witness_store`.
//! `simulation::replicas` does it with clients on replicas.
//!
//! `GRAVEN_SIM_SHRINK=0` turns shrinking off. `GRAVEN_SIM_MUTANT` limits `planted_faults::historical` to one mutant.

mod capacity;
mod clients;
mod concurrent_jobs;
mod database;
mod disk_faults;
mod durability;
mod event_loop;
mod every_call;
mod faults;
mod host;
mod kills;
mod live_corruption;
mod mistakes;
mod model;
mod network;
mod observed;
mod operator;
mod oracle;
mod phases;
mod plan;
mod planted_faults;
mod process;
mod replica_clients;
mod request;
mod rpc_checks;
mod scenario;
mod scenario_clients;
mod scenario_witness;
mod slow_link;
mod stages;
mod steady_client;
mod task_checks;
mod tasks;
mod tests;
mod unequal_disks;
mod watcher;
mod witness_store;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::{env, thread};

use harness::test_size;
use harness::test_size::{sized, variable};
use plan::{Case, FAULTS_END};
use world::{Counts, World};

const QUICK_SEEDS: u64 = 5;
const SEEDS: u64 = 12;
const QUICK_WITNESS_SEEDS: u64 = 1;
const WITNESS_SEEDS: u64 = 4;

/// What the usual seeds must contain, or their checks would prove little.
const SITUATIONS: &[&str] = &[
    "crashes that lose a write",
    "crashes that tear a write",
    "crashes with a write that has run",
    "writes run out of order",
    "writes completed out of order",
    "writes truncated before they complete",
    "responses before the member's own write",
    "checkpoints checked",
    "checkpoints with compressed values",
    "starts with compressed values",
    "jobs that prepare",
    "crashes during a job",
    "responses before a kill",
    "starts checked after a kill",
    "votes checked",
    "durable indexes announced",
    "peers reported gone",
    "acknowledgments checked",
    "fault StalledDisk",
    "fault StuckApply",
    "leaders with a stalled disk",
    "leaders with a stuck apply",
    "task: auto-compaction",
    "task: cluster version",
    "task: corruption alarm",
    "task: lease checkpoint",
    "task: lease checkpoint cleared",
    "task: lease expiry",
    "task: publish",
];

/// The same for two members with a witness, each with the number of seeds that must contain it.
const WITNESS_SITUATIONS: &[(&str, u64)] = &[
    ("fault PowerCut", QUICK_WITNESS_SEEDS),
    ("responses before a kill", QUICK_WITNESS_SEEDS),
    ("starts checked after a kill", QUICK_WITNESS_SEEDS),
    ("witness: conflicts", QUICK_WITNESS_SEEDS),
    ("witness: leaders that go alone", QUICK_WITNESS_SEEDS),
    ("witness: returns", QUICK_WITNESS_SEEDS),
    ("witness: votes", QUICK_WITNESS_SEEDS),
    ("fault Replacement", 100),
    ("repairs", 100),
    ("witness: abandoned writes that take effect", 100),
    ("witness: removals", 100),
];

/// Returns the final world, or the failure.
fn run(case: Case) -> Result<World, String> {
    let mut world = World::new(case);
    check(&mut world, World::simulate).map(|()| world)
}

/// Describes the violation that `phases` meets, if any.
fn check(world: &mut World, phases: impl FnOnce(&mut World)) -> Result<(), String> {
    let thresholds = world.thresholds.clone();
    let Err(panic) = catch_unwind(AssertUnwindSafe(|| thresholds.run(|| phases(world)))) else {
        return Ok(());
    };
    let why = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
    Err(format!("at {} ms: {}", world.now, why.unwrap_or_default()))
}

/// Removes faults, in large groups and then smaller ones, as long as the case still fails.
fn shrink(mut case: Case, fails: impl Fn(Case) -> bool) -> Case {
    for width in [16, 4, 1] {
        for first in (0..u64::BITS).step_by(width) {
            let smaller = Case { faults: case.faults & !(((1 << width) - 1) << first), ..case };
            if smaller.faults != case.faults && fails(smaller) {
                case = smaller;
            }
        }
    }
    case
}

fn number(name: &str, usual: u64) -> u64 {
    variable(name).unwrap_or(usual)
}

/// `GRAVEN_SEEDS`, or else `usual`.
fn seed_count(usual: u64) -> u64 {
    test_size::chosen_seed_count().unwrap_or(usual)
}

fn command(case: Case) -> String {
    format!("GRAVEN_SIM_CASE={case} cargo test -p graven-server --lib simulation::clusters -- --nocapture")
}

/// Runs these seeds on all cores, and prints and returns the sums of their counts.
fn run_seeds(first: u64, count: u64) -> Counts {
    let (seeds, totals, failed) =
        (Mutex::new(first..first + count), Mutex::new(Counts::new()), Mutex::new(Vec::new()));
    let search = || {
        for case in std::iter::from_fn(|| seeds.lock().unwrap().next()).map(|seed| Case::of(seed, None)) {
            match run(case) {
                Ok(world) => {
                    let more =
                        [("seconds", world.now / 1000), ("responses", world.oracle.responses), ("seeds", 1)];
                    for (what, count) in
                        more.map(|(what, count)| (what.to_owned(), count)).into_iter().chain(world.counts)
                    {
                        *totals.lock().unwrap().entry(what).or_default() += count;
                    }
                }
                Err(why) => {
                    println!("case {case} fails {why}");
                    failed.lock().unwrap().push(case);
                }
            }
        }
    };
    thread::scope(|scope| {
        (0..thread::available_parallelism().unwrap().get()).for_each(|_| _ = scope.spawn(search))
    });
    let totals = totals.into_inner().unwrap();
    println!("totals: {totals:?}");
    if let Some(case) = failed.into_inner().unwrap().first() {
        panic!(
            "{}",
            command(if number("GRAVEN_SIM_SHRINK", 1) == 1 {
                shrink(*case, |case| run(case).is_err())
            } else {
                *case
            })
        );
    }
    assert!(totals["responses"] > 100 * count, "the clusters do little");
    totals
}

#[test]
fn clusters_keep_their_promises() {
    if let Ok(case) = env::var("GRAVEN_SIM_CASE") {
        let mut world = World::new(Case::parse(&case).expect("GRAVEN_SIM_CASE is SEED:FAULTS:MUTANT"));
        world.is_verbose = true;
        return check(&mut world, World::simulate).unwrap();
    }
    let first = test_size::seed(0);
    let count = seed_count(sized(QUICK_SEEDS, SEEDS));
    let totals = run_seeds(first, count);
    let missing: Vec<_> = SITUATIONS.iter().filter(|what| !totals.contains_key(**what)).collect();
    assert!(
        count < if first == 0 { QUICK_SEEDS } else { SEEDS } || missing.is_empty(),
        "no run has {missing:?}"
    );
}

#[test]
fn pairs_with_a_witness_keep_their_promises() {
    let count = seed_count(sized(QUICK_WITNESS_SEEDS, WITNESS_SEEDS));
    let first = test_size::seed(0);
    let totals = run_seeds(plan::FIRST_WITNESS_SEED + first, count);
    let faults: u64 =
        totals.iter().filter(|(what, _)| what.starts_with("fault ")).map(|(_, count)| count).sum();
    let power_cuts = totals.get("fault PowerCut").unwrap_or(&0);
    println!(
        "{faults} faults, {power_cuts} of them power cuts of both members, and {} responses",
        totals["responses"]
    );
    assert!(faults >= 25 * count, "few faults take effect");
    // Only the first seed is known to have them all.
    let is_enough = first == 0 || count >= WITNESS_SEEDS;
    let is_due = |(what, seeds): &&(&str, u64)| is_enough && count >= *seeds && !totals.contains_key(*what);
    let mut missing: Vec<_> = WITNESS_SITUATIONS.iter().filter(is_due).collect();
    // A change of the member or of a library changes the runs.
    let mut further = count..WITNESS_SEEDS;
    while let Some(seed) = further.next().filter(|_| !missing.is_empty()) {
        let totals = run_seeds(plan::FIRST_WITNESS_SEED + seed, 1);
        missing.retain(|(what, _)| !totals.contains_key(*what));
    }
    assert!(missing.is_empty(), "no run has {missing:?}");
}

#[test]
fn clusters_keep_their_promises_while_followers_are_served_from_disk() {
    let first = plan::FIRST_DISK_CATCH_UP_SEED + 1 + test_size::seed(0);
    // Every fourth seed serves its followers from memory.
    let seeds = (first..).filter(|seed| !seed.is_multiple_of(4));
    for case in seeds.take(sized(1, 2)).map(|seed| Case::of(seed, None)) {
        let world = run(case).unwrap_or_else(|why| panic!("{} fails {why}", command(case)));
        assert!(world.settings.catches_up_from_disk);
    }
}

#[test]
fn replicas_keep_their_promises() {
    let first = plan::FIRST_REPLICA_SEED + test_size::seed(0);
    let totals = run_seeds(first, seed_count(sized(1, 5)));
    assert!(totals["replicas: calls"] > 10 && totals["replicas: ages checked"] > 10);
}

#[test]
fn runs_are_deterministic() {
    let trace = || {
        let mut world = World::new(Case::of(SEEDS, None));
        let phases = |world: &mut World| {
            if test_size::is_full() { world.simulate() } else { world.run_faults_until(FAULTS_END / 5) }
        };
        check(&mut world, phases).unwrap();
        world.trace
    };
    assert_eq!(trace(), trace());
}

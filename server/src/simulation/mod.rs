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
//! `stages` decides when raft, the log and apply run. `oracle`, `durability`, `rpc_checks`, `task_checks` and `watcher`
//! check invariants at every step of both kinds; `phases` checks the final state of a seeded run. A failing run is
//! shrunk to fewer faults, and printed as a command that repeats it with a trace. For a long search:
//!
//! ```text
//! GRAVEN_SIM_SEEDS=1500 cargo test -p graven-server --lib simulation::clusters -- --nocapture
//! ```
//!
//! `simulation::pairs` does the same with two members and a witness, whose store is `witness_store`.
//!
//! `GRAVEN_SIM_FIRST` is the first seed. `GRAVEN_SIM_SHRINK=0` turns shrinking off. `GRAVEN_SIM_MUTANT` limits
//! `simulation::historical` to one mutant.

mod capacity;
mod clients;
mod concurrent_jobs;
mod database;
mod disk_faults;
mod durability;
mod event_loop;
mod faults;
mod host;
mod live_corruption;
mod mistakes;
mod model;
mod network;
mod observed;
mod operator;
mod oracle;
mod phases;
mod plan;
mod process;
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

use mutants::MUTANTS;
use plan::Case;
use world::{Counts, World};

const SEEDS: u64 = 12;
const WITNESS_SEEDS: u64 = 4;
/// Each mutant must be found within this many seeds.
const MUTANT_SEEDS: u64 = 60;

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
    "appends merged",
    "proposals held for few cores",
    "jobs that prepare",
    "jobs that send responses",
    "crashes during a job",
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
    ("fault PowerCut", WITNESS_SEEDS),
    ("witness: conflicts", WITNESS_SEEDS),
    ("witness: leaders that go alone", WITNESS_SEEDS),
    ("witness: returns", WITNESS_SEEDS),
    ("witness: votes", WITNESS_SEEDS),
    ("fault Replacement", 100),
    ("repairs", 100),
    ("witness: abandoned writes that take effect", 100),
    ("witness: removals", 100),
];

/// Returns the final world, or the failure.
fn run(case: Case) -> Result<World, String> {
    let mut world = World::new(case);
    let Err(panic) = catch_unwind(AssertUnwindSafe(|| world.simulate())) else { return Ok(world) };
    let why = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
    Err(format!("at {} ms: {}", world.now, why.unwrap_or_default()))
}

/// Removes faults, in large groups and then smaller ones, as long as the case still fails.
fn shrink(mut case: Case) -> Case {
    for width in [16, 4, 1] {
        for first in (0..u64::BITS).step_by(width) {
            let smaller = Case { faults: case.faults & !(((1 << width) - 1) << first), ..case };
            if smaller.faults != case.faults && run(smaller).is_err() {
                case = smaller;
            }
        }
    }
    case
}

fn number(variable: &str, usual: u64) -> u64 {
    env::var(variable).map_or(usual, |text| text.parse().expect(variable))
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
        panic!("{}", command(if number("GRAVEN_SIM_SHRINK", 1) == 1 { shrink(*case) } else { *case }));
    }
    assert!(totals["responses"] > 100 * count, "the clusters do little");
    totals
}

#[test]
fn clusters_keep_their_promises() {
    if let Ok(case) = env::var("GRAVEN_SIM_CASE") {
        let mut world = World::new(Case::parse(&case).expect("GRAVEN_SIM_CASE is SEED:FAULTS:MUTANT"));
        world.is_verbose = true;
        return world.simulate();
    }
    let (first, count) = (number("GRAVEN_SIM_FIRST", 0), number("GRAVEN_SIM_SEEDS", SEEDS));
    let totals = run_seeds(first, count);
    let missing: Vec<_> = SITUATIONS.iter().filter(|what| !totals.contains_key(**what)).collect();
    assert!(count < SEEDS || missing.is_empty(), "no run has {missing:?}");
}

#[test]
fn pairs_with_a_witness_keep_their_promises() {
    let count = number("GRAVEN_SIM_SEEDS", WITNESS_SEEDS);
    let totals = run_seeds(plan::FIRST_WITNESS_SEED + number("GRAVEN_SIM_FIRST", 0), count);
    let faults: u64 =
        totals.iter().filter(|(what, _)| what.starts_with("fault ")).map(|(_, count)| count).sum();
    let power_cuts = totals.get("fault PowerCut").unwrap_or(&0);
    println!(
        "{faults} faults, {power_cuts} of them power cuts of both members, and {} responses",
        totals["responses"]
    );
    assert!(faults >= 25 * count, "few faults take effect");
    let is_due = |(what, seeds): &&(&str, u64)| count >= *seeds && !totals.contains_key(*what);
    let missing: Vec<_> = WITNESS_SITUATIONS.iter().filter(is_due).collect();
    assert!(missing.is_empty(), "no run has {missing:?}");
}

#[test]
fn clusters_keep_their_promises_while_followers_are_served_from_disk() {
    for case in (plan::FIRST_DISK_CATCH_UP_SEED + 1..).take(2).map(|seed| Case::of(seed, None)) {
        let world = run(case).unwrap_or_else(|why| panic!("{} fails {why}", command(case)));
        assert!(world.settings.catches_up_from_disk);
    }
}

#[test]
fn runs_are_deterministic() {
    let trace = |seed| run(Case::of(seed, None)).unwrap().trace;
    assert_eq!(trace(0), trace(0));
}

#[test]
fn historical_faults_are_found() {
    let mut missed = Vec::new();
    for &mutant in
        MUTANTS.iter().filter(|mutant| **mutant as u64 == number("GRAVEN_SIM_MUTANT", **mutant as u64))
    {
        let found = (0..number("GRAVEN_SIM_SEEDS", MUTANT_SEEDS))
            .find_map(|seed| Some((seed, run(Case::of(seed, Some(mutant))).err()?)));
        let Some((seed, why)) = found else {
            missed.push(mutant);
            continue;
        };
        println!("found {mutant:?} with seed {seed} {why:.160}");
        assert!(seed < SEEDS || run(Case::of(seed, None)).is_ok(), "seed {seed} fails without the mutant");
    }
    assert_eq!(missed, []);
}

/// The long values of the usual seeds repeat themselves, so they compress with an empty dictionary.
#[test]
fn dictionaries_survive_the_faults() {
    let case = Case::of(plan::FIRST_SHARED_TEXT_SEED, None);
    let counts = run(case).unwrap().counts;
    assert!(counts.contains_key("starts with compressed values"));
    // The fault shows only if a member crashes at the right time.
    let is_found = (case.seed..case.seed + 8).any(|seed| {
        let mut world = World::new(Case::of(seed, None));
        mutants::plant_fault(Some(mutants::EngineFault::DictionaryNotDurable.into()));
        catch_unwind(AssertUnwindSafe(|| world.simulate())).is_err()
    });
    assert!(is_found, "the planted fault is not found");
}

#[test]
fn a_failure_is_shrunk_and_can_be_repeated() {
    let mut cases = (1..MUTANT_SEEDS).map(|seed| Case::of(seed, Some(mutants::Mutant::AuthRevisionDrifts)));
    let shrunk = shrink(cases.find(|case| run(*case).is_err()).unwrap());
    assert!(shrunk.faults.count_ones() < 5, "a restart is all it takes: {shrunk}");
    assert!(run(Case::parse(&shrunk.to_string()).unwrap()).is_err());
}

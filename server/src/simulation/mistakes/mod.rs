//! Seeded histories of operators' mistakes, on three machines that run with `--auto-join`.
//!
//! An operator copies, swaps, moves, deletes and restores data directories, forces new clusters, and kills members
//! whose writes land late (`history.rs`). Such a cluster has several histories, and two processes may have one id. So
//! these runs use the simulation's members and disks, but not its oracle or network. They check that:
//!
//! 1. A linearizable read returns only keys that the member's leader has. The copy of a sole member is its own leader.
//! 2. No step of a member deletes the last copy of an acknowledged write (`copies.rs`).
//! 3. No process starts with the id of a member that runs and responds.
//! 4. A member stops only with a reason that a mistake explains.
//!
//! The members' steps on directories are production code (`run/simulated.rs`). `machines.rs` stands in for the sockets
//! between them. For a long search, or for one seed with a trace:
//!
//! ```text
//! GRAVEN_SEEDS=500 cargo test -p graven-server --lib mistakes::members -- --nocapture
//! GRAVEN_SEED=7 GRAVEN_SEEDS=1 cargo test -p graven-server --lib mistakes::members -- --nocapture
//! ```
//!
//! `recoveries.rs` has another operator on the same machines. Each of its seeds has ten recoveries:
//!
//! ```text
//! GRAVEN_SEEDS=1000 cargo test -p graven-server --lib mistakes::recoveries_ -- --nocapture
//! ```

mod clients;
mod copies;
mod directories;
mod history;
mod machines;
mod recoveries;
mod starts;

use std::panic::{AssertUnwindSafe, catch_unwind};

use base::mutants::OperatorFault;
use harness::test_size::sized;
use machines::Site;

use super::world::Counts;

const SEEDS: u64 = 8;
/// Each planted fault must be found within this many seeds.
const FAULT_SEEDS: u64 = 100;

/// What the usual seeds must contain, or their checks would prove little.
const SITUATIONS: &[&str] = &[
    "acknowledged writes",
    "reads compared",
    "kills with a write in flight",
    "forced starts",
    "joins",
    "directories set aside",
    "snapshots",
    "stops: duplicate",
    "stops: another history",
];

fn run(seed: u64, fault: Option<OperatorFault>) -> Result<Counts, String> {
    run_history(Site::play, seed, fault)
}

fn run_history(play: fn(&mut Site), seed: u64, fault: Option<OperatorFault>) -> Result<Counts, String> {
    base::mutants::plant_fault(fault.map(Into::into));
    let mut site = Site::new(seed);
    site.world.is_verbose = harness::test_size::chosen_seed_count() == Some(1);
    let Err(panic) = catch_unwind(AssertUnwindSafe(|| play(&mut site))) else { return Ok(site.world.counts) };
    let why = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
    Err(format!("seed {seed} at {} ms: {}", site.world.now, why.unwrap_or_default()))
}

/// With `usual` seeds or more, the runs must contain all `situations`.
fn run_seeds(play: fn(&mut Site), (quick, usual): (u64, u64), situations: &[&str]) {
    let seeds = harness::test_size::seeds(0..sized(quick, usual));
    let count = seeds.end - seeds.start;
    let (mut totals, mut failures) = (Counts::new(), Vec::new());
    for seed in seeds {
        match run_history(play, seed, None) {
            Ok(counts) => {
                counts.into_iter().for_each(|(what, count)| *totals.entry(what).or_default() += count)
            }
            Err(why) => failures.push(why),
        }
    }
    println!("totals: {totals:?}");
    assert!(failures.is_empty(), "{failures:#?}");
    let missing: Vec<_> = situations.iter().filter(|what| !totals.contains_key(**what)).collect();
    assert!(count < usual || missing.is_empty(), "no run has {missing:?}");
}

#[test]
fn members_survive_the_mistakes_of_operators() {
    run_seeds(Site::play, (1, SEEDS), SITUATIONS);
}

#[test]
fn recoveries_harm_no_living_cluster_and_use_no_revision_twice() {
    let situations = [
        "Flag: done",
        "Flag: refused",
        "Command: done",
        "Command: refused",
        "RestoreOne: done",
        "RestoreAll: done",
        "Import: done",
        "Export: done",
        "flags ignored",
        "forced with a skip",
        "forced as the sole voter",
    ];
    run_seeds(Site::play_recoveries, (2, 12), &situations);
}

#[test]
fn an_old_voter_joins_the_forced_member() {
    run_history(Site::play_recoveries, 42, None).unwrap();
}

#[test]
fn faults_planted_in_recoveries_are_found() {
    for (fault, expected) in [
        (OperatorFault::ForcesBesideLeader, "beside a living cluster"),
        (OperatorFault::ReusesRevisions, "used twice"),
    ] {
        let fails = |seed| {
            run_history(Site::play_recoveries, seed, Some(fault)).is_err_and(|why| why.contains(expected))
        };
        assert!((0..FAULT_SEEDS).any(fails), "{fault:?} is not found");
    }
}

#[test]
fn planted_faults_are_found() {
    // With the first seed that found each when this table was written, which only shortens the search.
    for (fault, first, expected) in [
        (OperatorFault::IgnoresLateWrites, 4, "without a mistake"),
        (OperatorFault::DeletesRemovedData, 6, "the last copy"),
        (OperatorFault::IgnoresOtherEntries, 2, "that its leader lacks"),
        (OperatorFault::IgnoresOtherKeys, 10, "the last copy"),
        (OperatorFault::StartsAsDuplicate, 0, "a second process"),
    ] {
        let found = (first..first + FAULT_SEEDS).find_map(|seed| {
            Some((seed, run(seed, Some(fault)).err().filter(|why| why.contains(expected))?))
        });
        let (seed, why) = found.unwrap_or_else(|| panic!("{fault:?} is not found"));
        println!("found {fault:?}: {why:.200}");
        assert_eq!(run(seed, None).err(), None, "it fails without the fault");
    }
}

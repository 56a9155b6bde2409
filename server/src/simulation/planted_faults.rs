//! The planted faults that seeded runs must find.
//!
//! Each has a known seed. The quick size tries that seed first; the full size searches
//! without it. A change of the member or the simulation can make a known seed miss. The test then searches too, and with
//! `--nocapture` prints the seed to enter here.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::thread;

use base::mutants::{EngineFault, MUTANTS, Mutant};
use harness::test_size::{is_full, sized};

use super::plan::{Case, FAULTS_END, FIRST_SHARED_TEXT_SEED, Millis};
use super::world::World;
use super::{QUICK_SEEDS, SEEDS, check, command, number, run, shrink};

/// Each mutant must be found within this many seeds.
const MUTANT_SEEDS: u64 = 60;

fn known_seed(mutant: Mutant) -> u64 {
    use Mutant::*;
    match mutant {
        ForcedKeepsLearners | UpdatePromotes => 0,
        AuthRevisionDrifts | AnsweredBeforeDurable | TimeToLiveReset => 1,
        TruncatedWriteBelieved | CheckpointAheadOfLog | OtherMembersMessages => 3,
        UpkeepOutlivesSnapshot => 3,
        FormerLeaderKeepsLeases | ReadContextReused => 7,
        RevokedLeaseRenewed => 6,
        _ => 2,
    }
}

/// Returns a seed whose run fails after `plant`, and the time of that failure.
pub(super) fn find(
    fault: impl Debug,
    plant: impl Fn() + Sync,
    known: u64,
    seeds: impl Iterator<Item = u64>,
) -> Option<(u64, Millis)> {
    sized(Some(known), None).into_iter().chain(seeds).find_map(|seed| {
        let run = || {
            let mut world = World::new(Case::of(seed, None));
            plant();
            check(&mut world, World::simulate).err().map(|why| (world.now, why))
        };
        // The fault ends with its thread.
        let (at, why) = thread::scope(|scope| scope.spawn(run).join().unwrap())?;
        println!("found {fault:?} with seed {seed} (known: {known}) {why:.160}");
        Some((seed, at))
    })
}

/// The quick size stops a run with faults after the time of the failure.
fn run_past(case: Case, at: Millis) -> Result<(), String> {
    if is_full() || at >= FAULTS_END {
        return run(case).map(drop);
    }
    check(&mut World::new(case), |world| world.run_faults_until(at + 1))
}

pub(super) fn assert_passes_without_the_fault((seed, at): (u64, Millis)) {
    // `clusters_keep_their_promises` runs the first seeds.
    if seed >= sized(QUICK_SEEDS, SEEDS) {
        let case = Case::of(seed, None);
        run_past(case, at).unwrap_or_else(|why| panic!("{} fails {why}", command(case)));
    }
}

fn find_mutant(mutant: Mutant) -> Option<(u64, Millis)> {
    find(mutant, || mutant.plant(), known_seed(mutant), 0..MUTANT_SEEDS)
}

#[test]
fn historical_faults_are_found() {
    let (mut missed, mut last_failures) = (Vec::new(), BTreeMap::new());
    for &mutant in
        MUTANTS.iter().filter(|mutant| **mutant as u64 == number("GRAVEN_SIM_MUTANT", **mutant as u64))
    {
        match find_mutant(mutant) {
            Some((seed, at)) => {
                _ = last_failures.entry(seed).and_modify(|last| *last = at.max(*last)).or_insert(at)
            }
            None => missed.push(mutant),
        }
    }
    assert_eq!(missed, []);
    last_failures.into_iter().for_each(assert_passes_without_the_fault);
}

/// The long values of the usual seeds repeat themselves, so they compress with an empty dictionary.
#[test]
fn dictionaries_survive_the_faults() {
    // The fault shows only if a member crashes at the right time.
    let (fault, seeds) = (EngineFault::DictionaryNotDurable, (FIRST_SHARED_TEXT_SEED..).step_by(2).take(8));
    let found =
        find(fault, || base::mutants::plant_fault(Some(fault.into())), FIRST_SHARED_TEXT_SEED, seeds.clone());
    let (found, _) = found.expect("the fault is found");
    let mut runs = seeds.filter(|seed| *seed >= found).map(|seed| run(Case::of(seed, None)).unwrap());
    assert!(runs.any(|world| world.counts.contains_key("starts with compressed values")));
}

#[test]
fn a_failure_is_shrunk_and_can_be_repeated() {
    let mutant = Mutant::AuthRevisionDrifts;
    let (seed, at) = find_mutant(mutant).expect("the fault is found");
    let shrunk = shrink(Case::of(seed, Some(mutant)), |case| run_past(case, at + 5000).is_err());
    assert!(shrunk.faults.count_ones() < 5, "a restart is all it takes: {shrunk}");
    assert!(run(Case::parse(&shrunk.to_string()).unwrap()).is_err());
}

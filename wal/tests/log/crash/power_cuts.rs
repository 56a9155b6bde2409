//! Cuts the power at every sync of a workload, and opens each state that the unsynced sectors and directory changes allow:
//! all of them where they are few, or else a random sample.

use base::mutants::{Mutant, WalFault};
use harness::fake_disk::{Disk, Fault, Image, Note, Op, crash_points};
use harness::test_size;
use harness::test_size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use wal::thresholds::MAX_SEGMENT_ATTEMPTS;
use wal::{Options, exists};

use super::workload::{Expected, GROWING, OVERLAPPING, Workload, grows, open, overlaps};
use super::{each_seed, must_find, scaled};
use crate::support::{Model, dir};

const STEPS: u64 = 26;
/// One state in this many is crashed again, during and after its recovery.
const SECOND_CRASH_ONE_IN: u64 = 40;

#[derive(Clone, Copy, PartialEq)]
enum Crash {
    First,
    Second,
}

struct Explorer<'a> {
    options: &'a Options,
    rng: ChaCha8Rng,
    first_states: u64,
    second_states: u64,
    torn_tails: u64,
}

impl Explorer<'_> {
    /// Checks each crash point of a workload that began on `start`. `initial` applies until its first note.
    fn explore(
        &mut self,
        start: Image,
        workload: &Workload,
        initial: &Expected,
        crash: Crash,
    ) -> Result<(), String> {
        let max_states = match crash {
            // Padded frames have too many sectors to try every subset.
            Crash::First if overlaps(self.options) || grows(self.options) => 16,
            Crash::First => 1024,
            Crash::Second => 6,
        };
        crash_points(start, &workload.disk.journal(), |point| {
            let expected = match point.notes.last() {
                Some(&Note::Expectation(at)) => &workload.history[at],
                _ => initial,
            };
            let mut images = point.images_with_reordered_names(&mut self.rng, max_states).into_iter();
            images
                .try_for_each(|image| self.check(image, expected, crash))
                .map_err(|message| format!("crash point {}: {message}", point.number))
        })
    }

    fn check(&mut self, image: Image, expected: &Expected, crash: Crash) -> Result<(), String> {
        match crash {
            Crash::First => self.first_states += 1,
            Crash::Second => self.second_states += 1,
        }
        let disk = Disk::new(image.clone());
        if !exists(dir(), &disk).map_err(|error| error.to_string())? {
            return if expected.created { Err("the log is gone".to_owned()) } else { Ok(()) };
        }
        let (wal, recovered) = open(&disk, self.options).map_err(|error| format!("rejected: {error}"))?;
        let model = expected.check(&recovered)?.clone();
        self.torn_tails += u64::from(recovered.torn_tail.is_some());
        drop(wal);
        let (_, again) =
            open(&disk, self.options).map_err(|error| format!("rejected the second time: {error}"))?;
        if again.entries != recovered.entries || again.hard_state != recovered.hard_state {
            return Err("the second open recovered other contents".to_owned());
        }
        if crash == Crash::First && self.rng.random_range(0..SECOND_CRASH_ONE_IN) == 0 {
            self.crash_again(image, expected, model)?;
        }
        Ok(())
    }

    /// Crashes the recovery, and the appends after it.
    fn crash_again(&mut self, image: Image, expected: &Expected, model: Model) -> Result<(), String> {
        let seed = self.rng.random_range(0..u64::MAX);
        let mut workload =
            Workload::again(Disk::recording(image.clone()), self.options.clone(), expected.clone(), seed);
        workload.resume(3).map_err(|message| format!("resuming: {message}"))?;
        // The first crash has decided whether the batch in flight is in the log.
        let mut decided = expected.clone();
        decided.confirm(model);
        self.explore(image, &workload, &decided, Crash::Second)
            .map_err(|message| format!("second crash: {message}"))
    }
}

/// A step with overlapping writes has several batches.
fn steps_for(seed: u64) -> u64 {
    if (OVERLAPPING..GROWING).contains(&seed) { STEPS / 2 } else { STEPS }
}

fn explore(mut workload: Workload, seed: u64) -> Result<[u64; 3], String> {
    workload.closes_in_flight = true;
    workload.run(steps_for(seed)).map_err(|error| error.to_string())?;
    let rng = ChaCha8Rng::seed_from_u64(seed);
    let mut explorer =
        Explorer { options: &workload.options, rng, first_states: 0, second_states: 0, torn_tails: 0 };
    explorer.explore(Image::default(), &workload, &Expected::default(), Crash::First)?;
    Ok([explorer.first_states, explorer.second_states, explorer.torn_tails])
}

fn run(seed: u64) -> Result<[u64; 3], String> {
    explore(Workload::new(Disk::recording(Image::default()), seed), seed)
}

/// A workload, and the number of a random one of its operations after the log's creation.
fn with_random_operation(seed: u64) -> Result<(Workload, u64), String> {
    let operations = |steps| {
        let mut workload = Workload::new(Disk::default(), seed);
        workload.run(steps).map(|()| workload.disk.operations()).map_err(|error| error.to_string())
    };
    let number = ChaCha8Rng::seed_from_u64(seed).random_range(operations(0)?..operations(steps_for(seed))?);
    Ok((Workload::new(Disk::recording(Image::default()), seed), number))
}

/// Runs the seeds, and prints and returns the counts of first states, second states and torn tails.
fn campaign(usual_count: u64, run: impl Fn(u64) -> Result<[u64; 3], String> + Sync) -> [u64; 3] {
    let seeds = test_size::seeds(0..usual_count);
    let [states, twice, torn] = each_seed(seeds.clone(), run);
    println!("seeds {seeds:?}: {states} crash states, {twice} of a second crash, {torn} torn writes cut");
    [states, twice, torn]
}

/// Tries the seed that is known to find the fault, and then the others.
fn must_find_from(fault: WalFault, known_seed: u64, run: impl Fn(u64) -> Result<[u64; 3], String>) {
    const SEEDS: u64 = 100;
    run(known_seed).expect("the seed passes without the fault");
    must_find(fault, SEEDS, |offset| run((known_seed + offset) % SEEDS));
}

/// Workloads differ much in their numbers of states, so the few of the quick size get a wider margin.
fn min_states(unscaled: u64) -> u64 {
    scaled(unscaled) / sized(3, 1)
}

#[test]
fn survives_a_power_cut_at_every_sync() {
    let [states, twice, torn] = campaign(scaled(800), run);
    if test_size::has_usual_seeds() {
        assert!(states + twice >= min_states(100_000) && twice * 10 >= states && torn * 4 >= states);
    }
}

/// The sectors of the failed write may be on the device, or not, at every later crash point.
#[test]
fn survives_power_cuts_after_a_write_fails_with_enospc() {
    let [states, twice, _] = campaign(scaled(300), |seed| {
        let (workload, number) = with_random_operation(seed)?;
        workload.disk.fail_at(number, Fault::Full);
        explore(workload, seed)
    });
    if test_size::has_usual_seeds() {
        assert!(states + twice >= min_states(30_000));
    }
}

#[test]
fn survives_power_cuts_with_several_writes_in_flight() {
    let [states, twice, torn] = campaign(scaled(40), |seed| run(OVERLAPPING + seed));
    if test_size::has_usual_seeds() {
        assert!(states + twice >= min_states(20_000) && twice * 10 >= states && torn * 4 >= states);
    }
}

#[test]
fn survives_power_cuts_after_enospc_with_several_writes_in_flight() {
    let [states, twice, _] = campaign(scaled(24), |seed| {
        let (workload, number) = with_random_operation(OVERLAPPING + seed)?;
        let mut operations = 0;
        let mut failures = 0;
        workload.disk.set_hook(move |op| {
            operations += 1;
            let fails = operations > number && failures <= seed % 2 && matches!(op, Op::WriteDurable { .. });
            failures += u64::from(fails);
            fails.then_some(Fault::Full)
        });
        explore(workload, OVERLAPPING + seed)
    });
    if test_size::has_usual_seeds() {
        assert!(states + twice >= min_states(12_000));
    }
}

#[test]
fn survives_power_cuts_while_segments_grow_and_shrink() {
    let [states, twice, torn] = campaign(scaled(120), |seed| {
        let (workload, number) = with_random_operation(GROWING + seed)?;
        if seed % 5 < 2 {
            workload.disk.fail_at(number, Fault::Full);
        }
        explore(workload, GROWING + seed)
    });
    if test_size::has_usual_seeds() {
        assert!(states + twice >= min_states(20_000) && twice > 0 && torn > 0);
    }
    for fault in [WalFault::KeepsOldHeader, WalFault::ReleasesEarly] {
        must_find(fault, 40, |seed| run(GROWING + seed));
    }
}

/// An append fails in every segment that it tries, and a different batch follows. If that batch overwrote the failed one, a
/// power cut could leave sectors of both.
#[test]
fn survives_power_cuts_after_a_rejected_batch_is_replaced() {
    let run = |seed| {
        let (mut workload, number) = with_random_operation(seed)?;
        let mut operations = 0;
        let mut failures = 0;
        workload.disk.set_hook(move |op| {
            operations += 1;
            let fails = operations > number
                && failures < MAX_SEGMENT_ATTEMPTS.get()
                && matches!(op, Op::WriteDurable { .. });
            failures += u32::from(fails);
            fails.then_some(Fault::Full)
        });
        workload.skips_rejected = true;
        explore(workload, seed)
    };
    // Three partial writes stay pending at every later crash point, so few workloads give many states.
    let [states, twice, _] = campaign(scaled(40), run);
    if test_size::has_usual_seeds() {
        assert!(states + twice >= min_states(50_000));
    }
    must_find_from(WalFault::OverwritesFailedFrame, 5, run);
}

#[test]
fn planted_faults_are_found() {
    let with_full_disk = |seed: u64| {
        let (workload, number) = with_random_operation(6 * seed + 4)?;
        workload.disk.fail_at(number, Fault::Full);
        explore(workload, seed)
    };
    must_find_from(WalFault::ContinuesContext, 15, with_full_disk);
    must_find(Mutant::LogNotSynced, 40, run);
    for fault in [WalFault::KeepsOldHeader, WalFault::SkipsDirectorySync, WalFault::ReleasesEarly] {
        must_find(fault, 40, run);
    }
}

#[test]
fn planted_faults_with_several_writes_in_flight_are_found() {
    for fault in [WalFault::CompletesOutOfOrder, WalFault::SharesBlocks, WalFault::OverstatesWatermark] {
        must_find(fault, 10, |seed| run(OVERLAPPING + seed));
    }
    must_find(base::mutants::DriverFault::EncodesFramesOutOfOrder, 40, |seed| run(OVERLAPPING + seed));
}

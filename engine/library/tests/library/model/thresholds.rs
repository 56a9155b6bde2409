//! Short histories in which most calls are large. Each seed shrinks the thresholds of all crates to other values.
//!
//! Together the seeds must take the path behind each threshold that the library can reach, and find the bug that is
//! planted there. A bug costs a further run of a seed, which is why the histories are short.

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::thread;

use base::thresholds::{Paths, inherited};
use graven::Store;
use harness::test_size::{self, sized};
use harness::test_support::TIMEOUT;
use rand::RngExt as _;

use super::features::Features;
use super::history::History;
use super::{Test, clocks, migrations};

/// One seed in this many runs the models of migrations and of the clocks, in which keys expire.
const SEEDS_PER_CLOCKS: u64 = 6;
/// The steps of each run. After a few, closing may leave its entries in the log.
const RUN_STEPS: [usize; 4] = [40, 2, 30, 2];
const OUTCOMES: [&str; 3] = ["direct load", "repeated large closure", "acknowledgment in a transaction"];
/// Further seeds run only while a path or a bug is missing.
const MAX_FURTHER_SEEDS: u64 = 170;

#[test]
fn every_path_is_taken_and_its_planted_bug_is_found() {
    let (paths, mut outcomes) = (Paths::default(), BTreeSet::new());
    let seeds = sized(24, 150);
    test_size::seeds(0..seeds).for_each(|seed| paths.run(seed, || run_seed(seed, &mut outcomes)));
    if !test_size::has_usual_seeds() {
        return;
    }

    let of_state =
        state::thresholds::TABLE.iter().filter(|row| !state::thresholds::ONLY_IN_SERVER.contains(row));
    let rows = Vec::from_iter(graven::THRESHOLDS.iter().chain(of_state).copied());
    let passes = |seed| {
        // A planted bug may also make the store hang.
        let (done, is_done) = mpsc::channel();
        thread::spawn(inherited(move || {
            run_seed(seed, &mut BTreeSet::new());
            done.send(())
        }));
        is_done.recv_timeout(TIMEOUT).is_ok()
    };
    // The store's own thread also compacts, so a seed does not always take the same paths.
    let mut further = seeds..seeds + MAX_FURTHER_SEEDS;
    let further_runs = further.by_ref().map(|seed| paths.run(seed, || run_seed(seed, &mut outcomes)));
    paths.assert_complete(rows, passes, further_runs);
    while let Some(missing) = OUTCOMES.into_iter().find(|outcome| !outcomes.contains(outcome)) {
        let seed = further.next().unwrap_or_else(|| panic!("no seed has a {missing}"));
        paths.run(seed, || run_seed(seed, &mut outcomes));
    }
}

#[expect(clippy::print_stdout, reason = "a failed test shows its seed")]
fn run_seed(seed: u64, outcomes: &mut BTreeSet<&'static str>) {
    println!("seed {seed}");
    if seed.is_multiple_of(SEEDS_PER_CLOCKS) {
        migrations::run_seed(seed);
        return clocks::run_seed(seed, 4);
    }
    let mut test = Test::new(seed, 0, outcomes);
    test.history = History::of_seed(seed);
    println!("{:?}", test.history);
    for (run, steps) in RUN_STEPS.into_iter().enumerate() {
        let features = Features::random(&mut test.inputs.0, run);
        test.run(features, steps, Test::large_step);
    }
    let store = test.open(Features::default());
    test.check_contents(&store);
}

impl Test<'_> {
    fn large_step(&mut self, store: &Store) {
        match self.inputs.0.random_range(0..30) {
            0..4 => self.use_exclusive(store),
            4..7 => self.use_loader(store),
            7 => self.clear_range(store),
            8 => self.write_group(store),
            9 => self.use_large_closure(store),
            10 => self.use_feed(store),
            11 | 12 => self.watch_randomly(store),
            13 | 14 => self.receive(),
            15..18 => self.use_transaction(store),
            18 => self.write_without_holds(store),
            _ => self.step(store),
        }
    }
}

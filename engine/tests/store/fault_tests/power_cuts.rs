//! Power cuts of a store. Whichever unsynced sectors survive, the store opens to exactly the last completed checkpoint
//! or the one in progress.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use base::mutants::EngineFault;
use engine::{Error, File, Store};
use harness::fake_disk::{Disk, Image, Note, Sampling};
use harness::test_size;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::script::{Runner, Step, Values, fingerprint, options, random_script};
use crate::campaign::{on_all_cores, plant, scaled};
use crate::crash_loop::{ImageLoader, Recorded, Subject, Tried, crash, sum};

/// The number of runs, and the minimum number of crash states.
const RUNS: u64 = 250;
const MIN_STATES: u64 = 45_000;

/// Fingerprints by state.
type States = BTreeMap<u64, u32>;

pub(super) fn open(disk: &Disk) -> Result<Store, Error> {
    Store::open(Arc::new(disk.database()), options())
}

/// Runs a random script on `start`, which opens to state `opened`.
fn record(
    random: &mut ChaCha8Rng,
    start: Image,
    opened: u64,
    steps: usize,
) -> Result<Recorded<States>, Error> {
    let disk = Disk::recording(start.clone());
    disk.note(Note::Durable(opened));
    let mut runner = Runner::new(disk.clone(), open(&disk)?, random.random());
    for step in random_script(random, steps) {
        runner.step(step)?;
        if step == Step::Reopen {
            let states = std::mem::take(&mut runner.states);
            let seed = runner.random.random();
            // Drop the views and the store before the file is mapped again.
            runner.step(Step::Release)?;
            drop(runner);
            runner = Runner::new(disk.clone(), open(&disk)?, seed);
            runner.states.extend(states);
        }
    }
    Ok(Recorded { start, journal: disk.journal(), states: runner.states })
}

/// Opens a crash image, twice if that creates the file, and returns the number of its state.
pub(crate) fn recover(
    loader: &mut ImageLoader,
    image: &Image,
    states: &BTreeMap<u64, u32>,
    allowed: &[u64],
    audited: bool,
) -> Result<u64, String> {
    let file = loader.load(&image.files[0]);
    for opening in 1..=2 {
        let before = file.changes();
        let store =
            Store::open(Arc::clone(&file) as Arc<dyn File>, options()).map_err(|e| format!("open: {e}"))?;
        let state = store.applied().term;
        if !allowed.contains(&state) {
            return Err(format!("state {state} where {allowed:?} were possible"));
        }
        if file.changes() != before {
            // Only the creation of a file writes, and only once.
            if opening == 2 || state != 0 {
                return Err(format!("opening {opening} of state {state} wrote to the file"));
            }
            loader.reread();
            continue;
        }
        let view = store.reader().view();
        let found = fingerprint(&view).map_err(|e| format!("read: {e}"))?;
        if found != states[&state] {
            return Err(format!("state {state} is not what was stored"));
        }
        if audited {
            let findings = view.audit().map_err(|e| format!("audit: {e}"))?;
            if !findings.is_empty() {
                return Err(format!("audit: {findings:?}"));
            }
        }
        drop((view, store));
        let report = engine::check(&*file).map_err(|e| format!("check: {e}"))?;
        if !report.findings.is_empty() {
            return Err(format!("check: {:?}", report.findings));
        }
        return Ok(state);
    }
    Err("the second opening wrote to the file".into())
}

struct StoreSubject;

impl Subject for StoreSubject {
    type States = States;

    const FIRST: Sampling = Sampling { exhaustive_up_to: 8, samples: 32 };
    const CONTINUE_ONE_IN: u32 = 4;

    fn recover(
        loader: &mut ImageLoader,
        image: &Image,
        states: &States,
        allowed: &[u64],
        at: usize,
    ) -> Result<u64, String> {
        recover(loader, image, states, allowed, at.is_multiple_of(8))
    }

    fn run_on(
        random: &mut ChaCha8Rng,
        image: Image,
        state: u64,
        _: &States,
    ) -> Result<Recorded<States>, String> {
        record(random, image, state, 6).map_err(|e| e.to_string())
    }
}

/// The file on which a script begins.
#[derive(Clone, Copy)]
pub(crate) enum Start {
    Empty,
    /// Its last compaction has ended at any point.
    EarlierRelease,
}

impl Start {
    /// Also returns the number of its state.
    fn image(self, random: &mut ChaCha8Rng) -> Result<(Image, u64), Error> {
        use Step::{Batch, Compact, Extents, Upgrade};
        let Start::EarlierRelease = self else { return Ok((Image::default(), 0)) };
        let disk = Disk::default();
        let mut runner = Runner::new(disk.clone(), open(&disk)?, random.random());
        let writes =
            [Batch(4, Values::Large), Batch(3, Values::LongKeys), Extents(0), Batch(20, Values::Mixed)];
        let end = [Compact(random.random_range(0..=100)), Upgrade(random.random_range(0..150))];
        writes.into_iter().chain(end).try_for_each(|step| runner.step(step))?;
        Ok((disk.image(), runner.store.applied().term))
    }
}

pub(crate) fn campaign(seeds: Range<u64>, start: Start) -> Result<Tried, String> {
    let tried = on_all_cores(seeds, |seed| {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let (image, state) = start.image(random).map_err(|e| e.to_string())?;
        let first = record(random, image, state, 24).map_err(|e| e.to_string())?;
        let mut tried = Tried::default();
        crash::<StoreSubject>(random, &mut ImageLoader::new(), &first, 0, &mut tried)?;
        Ok(tried)
    })?;
    Ok(sum(&tried))
}

/// `check` finds a page that is neither used nor free, so no lent page is leaked.
#[test]
fn every_state_of_a_store_opens_to_a_checkpoint() {
    plant(EngineFault::DenseLabels);
    let tried = sum(&[(Start::Empty, RUNS), (Start::EarlierRelease, RUNS / 3)]
        .map(|(start, runs)| campaign(test_size::seeds(0..scaled(runs)), start).unwrap()));
    let all: u64 = tried.iter().sum();
    println!("{all} states of the store's file, by crashes in a row: {tried:?}");
    if test_size::has_usual_seeds() {
        assert!(all >= scaled(MIN_STATES / 3 * 4), "{all}");
        assert!((tried[1] + tried[2]) * 10 >= all && tried[2] * 100 >= all, "{tried:?}");
    }
}

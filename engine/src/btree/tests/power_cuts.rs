//! Power cuts of the tree: any subset of the unsynced sectors survives, and further cuts follow during recovery.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::mutants::EngineFault;
use harness::fake_disk::{Disk, Image, Note, Sampling};
use harness::test_size;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::{Model, change, checkpoint, plant, random, random_key, small_options, user_meta};
use crate::btree::{ReadTxn, Tree, Weight};
use crate::file::File;
use crate::schema::Bucket;
use crate::tests::campaign::{on_all_cores, scaled};
use crate::tests::crash_loop::{ImageLoader, Recorded, Subject, Tried, crash, sum};

/// The number of runs, and the minimum number of crash states. At least a tenth of them follow an earlier crash.
const RUNS: u64 = 120;
const MIN_STATES: u64 = 60_000;

/// States by the number in their user meta.
type States = BTreeMap<u64, Model>;
/// Records changes and checkpoints on the image `start`, which holds state `opened` with the contents `model`.
fn record(random: &mut ChaCha8Rng, start: Image, opened: u64, model: &Model) -> Recorded<States> {
    let disk = Disk::recording(start.clone());
    disk.note(Note::Durable(opened));
    let mut tree = Tree::open(Arc::new(disk.database()), small_options()).unwrap();
    let mut model = model.clone();
    let mut states = States::from([(opened, model.clone())]);
    for number in opened + 1..opened + random.random_range(3..6) {
        for _ in 0..random.random_range(1..50) {
            change(random, &mut tree, &mut model, 200).unwrap();
        }
        if random.random_range(0..6) == 0 {
            delete_range(random, &mut tree, &mut model);
        }
        // Defragmentation takes several checkpoints, so it is in progress about half of the time.
        if random.random_range(0..4) == 0 {
            tree.defragment_begin();
        }
        for _ in 0..random.random_range(1..8) {
            tree.defragment_slice(16).unwrap();
        }
        tree.set_meta(user_meta(number));
        tree.publish();
        states.insert(number, model.clone());
        disk.note(Note::Begun(number));
        if random.random_range(0..3) == 0 {
            // The writer continues during the checkpoint.
            let begun = tree.begin_checkpoint().expect("there is something new");
            for _ in 0..random.random_range(1..20) {
                change(random, &mut tree, &mut model, 200).unwrap();
            }
            tree.publish();
            let done = begun.run(&mut |_| ()).unwrap();
            disk.note(Note::Durable(number));
            tree.end_checkpoint(done).unwrap();
        } else {
            checkpoint(&mut tree).unwrap();
            disk.note(Note::Durable(number));
        }
    }
    Recorded { start, journal: disk.journal(), states }
}

fn delete_range(random: &mut ChaCha8Rng, tree: &mut Tree, model: &mut Model) {
    let bucket = random.random_range(0..3u8);
    let from = random_key(random, 200);
    let range = (bucket, from)..(bucket + 1, Vec::new());
    for (_, key) in model.range(range).map(|(key, _)| key.clone()).take(80).collect::<Vec<_>>() {
        assert!(tree.delete(Bucket(bucket), &key).unwrap());
        model.remove(&(bucket, key));
    }
}

/// Whether a state is exactly the model: keys, values, weights.
fn same(txn: &ReadTxn, model: &Model) -> Result<bool, crate::Error> {
    let mut expected = model.iter();
    for bucket in 0..3 {
        let mut cursor = txn.cursor(Bucket(bucket));
        let mut more = cursor.first()?;
        while more {
            let Some(((of, key), (value, live))) = expected.next() else { return Ok(false) };
            let weight = if *live { Weight::Live } else { Weight::Dead };
            if (*of, key.as_slice()) != (bucket, cursor.key())
                || cursor.value()? != value
                || cursor.weight() != weight
            {
                return Ok(false);
            }
            more = cursor.next()?;
        }
    }
    Ok(expected.next().is_none())
}

/// Opens a crash image, twice if that creates the file, and returns the number of its state.
fn recover(loader: &mut ImageLoader, image: &Image, states: &States, allowed: &[u64]) -> Result<u64, String> {
    let file = loader.load(&image.files[0]);
    for opening in 1..=2 {
        let before = file.changes();
        let mut tree = Tree::open(Arc::clone(&file) as Arc<dyn File>, small_options())
            .map_err(|e| format!("open: {e}"))?;
        let number = u64::from_le_bytes(*tree.meta().first_chunk().unwrap());
        if !allowed.contains(&number) {
            return Err(format!("state {number} where {allowed:?} were possible"));
        }
        if file.changes() != before {
            // Only the creation of a file writes, and only once.
            if opening == 2 || number != 0 {
                return Err(format!("opening {opening} of state {number} wrote to the file"));
            }
            loader.reread();
            continue;
        }
        match same(&tree.publish(), &states[&number]) {
            Ok(true) => {}
            Ok(false) => return Err(format!("state {number} is not what was stored")),
            Err(e) => return Err(format!("read: {e}")),
        }
        drop(tree);
        let report = crate::btree::check(&*file).map_err(|e| format!("check: {e}"))?;
        if !report.findings.is_empty() {
            return Err(format!("check: {:?}", report.findings));
        }
        return Ok(number);
    }
    Err("the second opening wrote to the file".into())
}

struct TreeSubject;

impl Subject for TreeSubject {
    type States = States;

    const FIRST: Sampling = Sampling { exhaustive_up_to: 8, samples: 80 };
    const CONTINUE_ONE_IN: u32 = 3;

    fn recover(
        loader: &mut ImageLoader,
        image: &Image,
        states: &States,
        allowed: &[u64],
        _: usize,
    ) -> Result<u64, String> {
        recover(loader, image, states, allowed)
    }

    fn run_on(
        random: &mut ChaCha8Rng,
        image: Image,
        number: u64,
        states: &States,
    ) -> Result<Recorded<States>, String> {
        Ok(record(random, image, number, &states[&number]))
    }
}

pub(crate) fn campaign(seeds: std::ops::Range<u64>) -> Result<Tried, String> {
    let tried = on_all_cores(seeds, |seed| {
        let random = &mut random(seed);
        let empty = record(random, Image::default(), 0, &Model::new());
        let mut tried = Tried::default();
        crash::<TreeSubject>(random, &mut ImageLoader::new(), &empty, 0, &mut tried)?;
        Ok(tried)
    })?;
    Ok(sum(&tried))
}

#[test]
fn every_state_opens_to_a_checkpoint() {
    let tried = campaign(test_size::seeds(0..scaled(RUNS))).unwrap();
    let all: u64 = tried.iter().sum();
    println!("{all} states of the tree's file, by crashes in a row: {tried:?}");
    if test_size::has_usual_seeds() {
        assert!(all >= scaled(MIN_STATES), "{all}");
        assert!((tried[1] + tried[2]) * 10 >= all && tried[2] * 100 >= all, "{tried:?}");
    }
}

#[test]
fn a_meta_page_before_its_data_is_found() {
    plant(EngineFault::MetaBeforeData);
    let error = campaign(0..RUNS).expect_err("a missing sync must be found");
    println!("{error}");
}

#[test]
fn reuse_before_the_next_checkpoint_is_found() {
    plant(EngineFault::ReuseBeforeDurable);
    let error = campaign(0..RUNS).expect_err("early reuse must be found");
    println!("{error}");
}

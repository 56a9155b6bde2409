//! Exclusive writes and the spills of logged writes against a model, beside views that outlive them.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::sync::Arc;
use std::time::Instant;

use base::mutants::ExclusiveFault;
use base::thresholds::Draw;
use harness::fake_disk::{Disk, Image, Sampling, crash_points};
use harness::test_size;
use harness::test_size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::memory_file;
use crate::thresholds::MAX_SORTED_LEASE_BYTES;
use crate::{
    Applied, BackgroundWrite, CheckpointPolicy, Compression, Error, KeyRange, Options, Schedules,
    SortedLeaseKeys, Store, View, Write,
};

/// The value, the lease and the version of each key.
type Model = BTreeMap<Vec<u8>, (Vec<u8>, i64, i64)>;

fn put(model: &mut Model, key: Vec<u8>, value: Vec<u8>, lease: i64) {
    let version = model.get(&key).map_or(1, |(.., version)| version + 1);
    model.insert(key, (value, lease, version));
}

fn contents_of(view: &View) -> Model {
    let mut found = Model::new();
    let mut items = view.range(&KeyRange::all(), view.revision());
    while let Some(item) = items.try_next().unwrap() {
        found.insert(item.key.to_vec(), (item.copy_value().unwrap(), item.head.lease, item.head.version));
    }
    found
}

fn assert_equal(view: &View, model: &Model) {
    let found = contents_of(view);
    assert!(
        found == *model,
        "revision {} has {} keys, the model {}",
        view.revision(),
        found.len(),
        model.len()
    );
    assert_eq!(view.count(&KeyRange::all(), 0).unwrap(), model.len() as u64);
    assert_eq!(view.audit().unwrap(), [""; 0]);
}

struct Script {
    /// Exclusive writes also have ascending puts, and any put may be blind.
    has_loads: bool,
    rng: ChaCha8Rng,
    disk: Disk,
    store: Store,
    model: Model,
    held: Vec<(View, Model)>,
}

/// Some keys are long.
fn key(number: u32) -> Vec<u8> {
    let padding = if number.is_multiple_of(97) { 2000 } else { 90 };
    format!("{}{number:03}", "k".repeat(padding)).into_bytes()
}

/// Some values need an extent of their own.
fn value(rng: &mut ChaCha8Rng) -> Vec<u8> {
    let bytes = if rng.random_bool(0.01) { 80_000 } else { rng.random_range(0..700) };
    vec![rng.random(); bytes]
}

/// Puts or deletes a random key.
fn change(rng: &mut ChaCha8Rng, write: &mut Write<'_>, model: &mut Model) -> Result<(), Error> {
    let number = rng.random_range(0..600);
    let key = key(number);
    if rng.random_bool(0.3) {
        assert_eq!(write.delete(&key)?, model.remove(&key).is_some());
        return Ok(());
    }
    let value = value(rng);
    let lease = rng.random_range(0..3);
    // Only a partition without leases has blind puts.
    let lease = if number >= 200 { 0 } else { lease };
    write.put(&key, &value, lease)?;
    put(model, key, value, lease);
    Ok(())
}

/// Puts a series of keys, which mostly ascend.
fn load(rng: &mut ChaCha8Rng, store: &mut Store, model: &mut Model) {
    let first = rng.random_range(0..900);
    for number in (first..999).step_by(rng.random_range(1..4)).take(rng.random_range(1..200)) {
        let (key, value) = (key(number), value(rng));
        store.put_exclusive(&key, &value).unwrap();
        put(model, key, value, 0);
    }
}

impl Script {
    fn new(seed: u64) -> Script {
        println!("seed {seed}");
        let disk = Disk::recording(Image::default());
        let options = Options { grow_bytes: 64 << 10, ..Options::default() };
        let mut store = Store::open(Arc::new(disk.database()), options).unwrap();
        let compression = Compression { min_batch_bytes: 20_000, ..Compression::except([""; 0]) };
        store.set_compression(seed.is_multiple_of(2).then_some(compression));
        store.defer_changes();
        Script {
            has_loads: false,
            rng: ChaCha8Rng::seed_from_u64(seed),
            disk,
            store,
            model: Model::new(),
            held: Vec::new(),
        }
    }

    /// Holds a view, and checks and drops a random one if there are many.
    fn hold(&mut self, view: View, model: &Model) {
        self.held.push((view, model.clone()));
        if self.held.len() > 10 {
            let (view, model) = self.held.swap_remove(self.rng.random_range(0..self.held.len()));
            assert_equal(&view, &model);
        }
    }

    /// Ordinary writes, and a part of a compaction and of compression.
    fn write_ordinarily(&mut self) {
        for _ in 0..self.rng.random_range(0..60) {
            let mut write = self.store.begin();
            change(&mut self.rng, &mut write, &mut self.model).unwrap();
            write.finish().unwrap();
        }
        self.store.publish();
        // Only the history has the numbers of blind puts.
        assert!(!self.store.discard_incomplete_changes() || self.has_loads);
        drop(self.store.take_changes());
        self.hold(self.store.reader().view(), &self.model.clone());

        if self.rng.random_bool(0.3) && self.store.compact(self.store.revision()).is_ok() {
            let slices = self.rng.random_range(1..100);
            (0..slices).for_each(|_| _ = self.store.compact_slice(100).unwrap());
            self.store.publish();
        }
        if let Some(extents) = self.store.begin_extents(1 << 20) {
            self.store.end_extents(extents.run(&mut |_| ()).unwrap()).unwrap();
        }
    }

    fn write_exclusively(&mut self) {
        self.store.checkpoint_now().unwrap();
        let before = self.store.revision();
        let mut model = self.model.clone();
        self.store.begin_exclusive();
        let mut has_space = true;
        for _ in 0..self.rng.random_range(1..if self.has_loads { 40 } else { 400 }) {
            if self.has_loads && self.rng.random_bool(0.2) {
                load(&mut self.rng, &mut self.store, &mut model);
            } else {
                self.store.write_exclusive(|write| change(&mut self.rng, write, &mut model)).unwrap();
            }
            match self.rng.random_range(0..100) {
                0..4 => has_space = unless_full(self.store.spill()),
                4..12 => drop(self.store.exclusive_view().unwrap()),
                12 => {
                    let view = self.store.exclusive_view().unwrap();
                    self.hold(view, &model);
                }
                _ => {}
            }
            if !has_space {
                break;
            }
        }
        assert_eq!(self.store.reader().view().revision(), before);

        let applied = Applied { index: self.store.applied().index + 1, term: 1 };
        if has_space
            && self.rng.random_bool(0.5)
            && unless_full(self.store.commit_exclusive(applied).map(drop))
        {
            self.store.publish();
            self.model = model;
        } else {
            self.store.abort_exclusive().unwrap();
            assert_eq!(self.store.revision(), before);
        }
        assert!(self.store.take_changes().is_none());
        assert_eq!(self.store.checkpoint_backlog().dirty_bytes, 0);
        assert_equal(&self.store.reader().view(), &self.model);
        self.check_file();
    }

    /// An ordinary write with spills, which begins while a background write is in progress.
    fn write_with_spills(&mut self) {
        self.store.publish();
        let mut background = if self.rng.random_bool(0.5) {
            self.store.begin_checkpoint().map(|checkpoint| BackgroundWrite::Checkpoint(Box::new(checkpoint)))
        } else {
            self.store.begin_extents(1 << 20).map(BackgroundWrite::Extents)
        };
        let before = self.model.clone();
        let reader = self.store.reader();
        let mut schedules = Schedules::new(CheckpointPolicy::default(), Instant::now());
        let mut write = self.store.begin();
        for _ in 0..self.rng.random_range(1..400) {
            change(&mut self.rng, &mut write, &mut self.model).unwrap();
            if self.rng.random_bool(0.04) {
                let written = background.take().map(|background| background.run(&mut |_| ()));
                let is_full = self.rng.random_bool(0.2);
                self.disk.configure(|disk| disk.full = is_full);
                let finished = schedules.finish_within(&mut write, written, Instant::now());
                unless_full(finished.and_then(|_| write.spill(&mut |_| ())));
                self.disk.configure(|disk| disk.full = false);
            }
        }
        write.finish().unwrap();
        let old = reader.view();
        assert_equal(&old, &before);
        assert_eq!(crate::check(&Disk::new(self.disk.durable_image()).database()).unwrap().findings, []);

        self.store.publish();
        self.store.discard_incomplete_changes();
        drop(self.store.take_changes());
        let written = background.map(|background| background.run(&mut |_| ()));
        schedules.finish(&mut self.store, written, Instant::now()).unwrap();
        self.hold(old, &before);
        assert_equal(&reader.view(), &self.model);
    }

    /// What a power cut leaves has the model's keys, and lists each page either as used or as free.
    fn check_file(&self) {
        let disk = Disk::new(self.disk.durable_image());
        assert_eq!(crate::check(&disk.database()).unwrap().findings, []);
        let store = Store::open(Arc::new(disk.database()), Options::default()).unwrap();
        assert_equal(&store.reader().view(), &self.model);
    }

    /// A power cut at any time since `journal_from` leaves one of these states.
    fn cut_power(&mut self, start: Image, journal_from: usize, states: [&Model; 2]) {
        let sampling = Sampling { exhaustive_up_to: 1, samples: 1 };
        crash_points(start, &self.disk.journal()[journal_from..], |point| {
            let check = |image: &Image| {
                let disk = Disk::new(image.clone());
                assert_eq!(crate::check(&disk.database()).unwrap().findings, []);
                let store = Store::open(Arc::new(disk.database()), Options::default()).unwrap();
                states.contains(&&contents_of(&store.reader().view())).then_some(()).ok_or(point.number)
            };
            point.images(&mut self.rng, sampling, check).map(drop)
        })
        .unwrap();
    }

    /// Without views, no page stays in memory or waits to be freed.
    fn finish(mut self) {
        for (view, model) in std::mem::take(&mut self.held) {
            assert_equal(&view, &model);
        }
        self.store.lend_pages(0).unwrap();
        self.store.set_applied(Applied { index: u64::MAX, term: 1 });
        self.store.checkpoint_now().unwrap();
        assert_eq!(self.store.memory_bytes(), 0);
        assert_eq!(self.store.working.tree.retired_pages(), 0);
        self.check_file();
    }
}

fn unless_full(result: Result<(), Error>) -> bool {
    match result {
        Ok(()) => true,
        Err(Error::NoSpace { .. }) => false,
        Err(error) => panic!("{error}"),
    }
}

fn run_script(seed: u64) {
    let mut script = Script::new(seed);
    for _ in 0..8 {
        script.write_ordinarily();
        // On some disks the file cannot grow during the write, and some cannot even be overwritten.
        script.store.checkpoint_now().unwrap();
        let is_full = script.rng.random_bool(0.25);
        script.disk.configure(|disk| {
            disk.full = is_full;
            disk.copy_on_write = seed.is_multiple_of(3);
        });
        script.write_exclusively();
        script.disk.configure(|disk| disk.full = false);
    }
    script.finish();
}

#[test]
fn commits_and_aborts_match_the_model_and_leak_no_page() {
    for seed in test_size::seeds(0..sized(6, 60)) {
        Draw::new(seed).run(|| run_script(seed));
    }
}

#[test]
fn direct_loads_match_the_model_and_leak_no_page() {
    let mut direct_loads = 0;
    let mut run = |seed: u64| {
        let mut script = Script::new(seed);
        script.has_loads = true;
        script.store.set_blind_puts(seed % 4 < 3);
        script.store.set_direct_loads(Some(if seed % 5 == 4 { 20_000 } else { 0 }));
        for round in 0..8 {
            script.write_ordinarily();
            script.store.checkpoint_now().unwrap();
            let (before, compacted) = (script.model.clone(), script.store.compact_revision());
            let (start, journal_from) = (script.disk.image(), script.disk.journal().len());
            let is_full = script.rng.random_bool(0.2);
            script.disk.configure(|disk| {
                disk.full = is_full;
                disk.copy_on_write = seed.is_multiple_of(3);
            });
            script.write_exclusively();
            script.disk.configure(|disk| disk.full = false);
            direct_loads += u32::from(script.store.compact_revision() > compacted);
            if round % 4 == 1 {
                script.cut_power(start, journal_from, [&before, &script.model.clone()]);
            }
        }
        script.finish();
    };
    for seed in test_size::seeds(0..sized(6, 60)) {
        Draw::new(seed).run(|| run(seed));
    }
    assert!(direct_loads > 0 || !test_size::has_usual_seeds());
}

#[test]
fn spills_of_logged_writes_match_the_model_and_leak_no_page() {
    for seed in test_size::seeds(0..sized(6, 60)) {
        Draw::new(seed).run(|| {
            let mut script = Script::new(seed);
            for _ in 0..8 {
                script.write_ordinarily();
                script.write_with_spills();
            }
            script.finish();
        });
    }
}

#[test]
fn the_keys_of_a_lease_are_read_in_order_while_they_are_deleted() {
    let read_and_delete = |long_keys: usize| {
        let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        let mut write = store.begin();
        for number in 0..900_usize {
            let padding = if number % 3 == 0 && number / 3 < long_keys { 2000 } else { 300 };
            let key = format!("{:03}{}", number * 7 % 900, "k".repeat(padding));
            write.put(key.as_bytes(), b"", 1).unwrap();
            write.put(format!("{key}+").as_bytes(), b"", 2).unwrap();
        }
        let expected = write.view_current().lease_keys(1).unwrap();
        let mut keys = SortedLeaseKeys::new(write.view_current(), 1).unwrap();
        let mut found = Vec::new();
        while let Some(key) = keys.try_next(write.view_current()).unwrap() {
            assert!(write.delete(&key).unwrap());
            found.push(key);
        }
        assert!(found.len() == 900 && found == expected, "{long_keys} long keys");
    };
    // The long keys are absent, sorted in memory, or found by a scan of several pieces.
    [0, 5].into_iter().for_each(read_and_delete);
    let scans = |seed| {
        let draw = Draw::new(seed);
        draw.run(|| read_and_delete(150));
        draw.uses(MAX_SORTED_LEASE_BYTES.row()) > 0
    };
    assert!((0..10).any(scans));
}

#[test]
fn planted_faults_of_exclusive_writes_are_found() {
    for fault in [ExclusiveFault::LeaksSpilledPages, ExclusiveFault::ReusesCheckpointedPages] {
        fault.plant();
        assert!((0..6).any(|seed| catch_unwind(|| run_script(seed)).is_err()), "{fault:?} was not found");
    }
}

/// Puts 2,000 keys in a scattered order, and spills.
fn rewrite_keys(store: &mut Store) {
    for key in 0..2000_u32 {
        let key = format!("{:0100}", key * 7919 % 2000);
        store.write_exclusive(|write| write.put(key.as_bytes(), b"", 0)).unwrap();
    }
    store.spill().unwrap();
}

#[test]
fn replaced_spilled_pages_are_reused_also_beside_an_old_view_of_the_write() {
    let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
    store.checkpoint_now().unwrap();
    store.begin_exclusive();
    rewrite_keys(&mut store);
    let old = store.exclusive_view().unwrap();
    rewrite_keys(&mut store);
    let pinned = store.working.tree.retired_pages();
    assert!(pinned > 10, "{pinned}");

    for _ in 0..5 {
        drop(store.exclusive_view().unwrap());
        rewrite_keys(&mut store);
        assert_eq!(store.memory_bytes(), 0);
        assert_eq!(store.working.tree.retired_pages(), pinned);
    }
    assert_eq!(old.count(&KeyRange::all(), 0).unwrap(), 2000);
    drop(old);
    rewrite_keys(&mut store);
    assert_eq!(store.working.tree.retired_pages(), 0);
}

#[test]
fn the_changes_have_one_revision_and_rising_sub_revisions() {
    // The directory of an extent has 16 bits for a sub revision.
    const KEYS: i64 = 70_000;
    let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
    store.checkpoint_now().unwrap();
    store.begin_exclusive();
    for key in 0..KEYS {
        store.write_exclusive(|write| write.put(&key.to_be_bytes(), b"", 0)).unwrap();
        if key % 30_000 == 0 {
            store.spill().unwrap();
        }
    }
    assert_eq!(store.commit_exclusive(Applied { index: 1, term: 1 }).unwrap(), 2);
    store.publish();

    let view = store.reader().view();
    let mut changes = view.changes(2);
    for sub in 0..KEYS {
        let change = changes.try_next().unwrap().unwrap();
        assert_eq!((change.revision.main, change.revision.sub), (2, sub));
    }
    assert!(changes.try_next().unwrap().is_none());
    assert_eq!(view.get(&(KEYS - 1).to_be_bytes(), 0).unwrap().unwrap().head.sub, KEYS - 1);
}

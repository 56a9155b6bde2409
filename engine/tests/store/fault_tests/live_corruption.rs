//! Bits flip in the file of an open store, in pages that were read before.
//!
//! Each trial flips one bit and then uses the store in one way. That use must report the corrupt page, or give the same
//! result as without the flip. Only reads before the next expiry may be wrong, and they must not panic.

use std::sync::Arc;
use std::time::Instant;

use engine::{
    CheckpointPolicy, Defragment, Error, KeyRange, Schedules, Store, SystemBucket, VERIFICATION_LIFETIME,
    View,
};
use harness::fake_disk::{Disk, Image};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::script::Step::{
    self, Batch, Checkpoint, Compact, DeleteRange, Extents, Slice, Slices, Sweep, Upgrade,
};
use super::script::Values::{Large, LongKeys, Mixed, Small};
use super::script::{Runner, fingerprint, options};
use crate::campaign::{on_all_cores, scaled};

const PAGE: usize = 4096;
const NAME: &str = "db";

/// The files: a short last extent, dropped records, large values, long keys, many free pages before the used ones,
/// compressed values, runs, and a sweep that continues the compaction of an earlier release.
const SAMPLES: &[&[Step]] = &[
    &[Batch(8, Small)],
    &[Batch(120, Small), Checkpoint, Batch(30, Small)],
    &[Batch(60, Mixed), Checkpoint, Compact(60), Upgrade(100)],
    &[Batch(9, Large), Checkpoint, Batch(20, Mixed)],
    &[Batch(12, LongKeys), Checkpoint, Batch(20, Small)],
    &[Batch(30, Large), Checkpoint, Batch(200, Small), Checkpoint, Compact(100), Slices, Checkpoint],
    &[Batch(9, Large), Extents(0), Batch(9, Mixed)],
    &[
        Batch(10, Large),
        Checkpoint,
        Compact(100),
        Sweep,
        Batch(4, Mixed),
        Compact(100),
        Sweep,
        Batch(20, Mixed),
    ],
    &[Batch(60, Mixed), Checkpoint, Compact(60), Upgrade(50), Slice(4), Batch(4, Mixed)],
];

/// What the writer does after the flip. Each script starts with another path that copies or interprets stored bytes.
const SCRIPTS: &[&[Step]] = &[
    &[Batch(30, Small), Batch(4, LongKeys), Checkpoint],
    &[DeleteRange, DeleteRange, Checkpoint],
    &[Compact(100), Slices, Checkpoint],
    &[Slices, Checkpoint],
    &[Step::Defragment(8)],
];

#[derive(Clone, Copy, Debug)]
enum Use {
    Write(&'static [Step]),
    /// Copies every value, as a put does that keeps the value.
    CopyValues,
    /// The bit flips after this many records or entries were exported.
    Export(usize),
    Hash,
    /// Reads after maintenance has run for the lifetime of a verification.
    ReadLater,
}

/// An open store in which every page has been read.
struct Trial {
    runner: Runner,
    /// The offset and the mask of the bit to flip.
    flip: (usize, u8),
}

fn sample(script: &[Step], seed: u64) -> Image {
    let disk = Disk::default();
    let store = Store::open(Arc::new(disk.file(NAME)), options()).unwrap();
    let mut runner = Runner::new(disk.clone(), store, seed);
    for id in 0..200_u8 {
        let bytes = if id == 7 { 5000 } else { 20 };
        runner.store.system_put(SystemBucket::Lease, &[id; 8], &vec![id; bytes]).unwrap();
    }
    script.iter().for_each(|step| runner.step(*step).unwrap());
    runner.assert_compressed_by(script);
    runner.store.checkpoint_now().unwrap();
    disk.image()
}

impl Trial {
    fn new(image: &Image, flip: (usize, u8)) -> Trial {
        let disk = Disk::new(image.clone());
        let store = Store::open(Arc::new(disk.file(NAME)), options()).unwrap();
        read(&store.reader().view()).unwrap();
        Trial { runner: Runner::new(disk, store, 0), flip }
    }

    fn flip(&self) {
        self.runner.disk.flip_bits(NAME, self.flip.0, self.flip.1);
    }

    fn view(&self) -> View {
        self.runner.store.reader().view()
    }

    /// Appends each result of the use to `results`, until an error.
    fn run(&mut self, usage: Use, results: &mut Vec<u32>) -> Result<(), Error> {
        let view = self.view();
        if !matches!(usage, Use::Export(_)) {
            self.flip();
        }
        match usage {
            Use::Write(script) => {
                drop(view);
                let written = script.iter().try_for_each(|step| self.write(*step));
                results.push(self.read_restored()?);
                written.inspect_err(|_| results.clear())?;
            }
            Use::CopyValues => {
                let mut keys = self.runner.store.contents().range(&KeyRange::all(), 0);
                while let Some(item) = keys.try_next()? {
                    results.push(crc32c::crc32c_append(crc32c::crc32c(item.key), &item.copy_value()?));
                }
            }
            Use::Export(before) => self.export(&view, before, results)?,
            Use::Hash => {
                results.extend([view.hash_all()?, view.hash_at_compaction(view.revision() - 1)?.hash])
            }
            Use::ReadLater => {
                let opened = Instant::now();
                let mut schedules = Schedules::new(CheckpointPolicy::default(), opened);
                let later = opened + VERIFICATION_LIFETIME;
                schedules.run_slices(&mut self.runner.store, later, true, &mut || later)?;
                results.push(read(&view)?);
            }
        }
        Ok(())
    }

    /// Like [`Runner::step`], without its reads.
    fn write(&mut self, step: Step) -> Result<(), Error> {
        let store = &mut self.runner.store;
        match step {
            Checkpoint => store.checkpoint_now(),
            Step::Defragment(pages) => {
                store.defragment_begin();
                loop {
                    match store.defragment_slice(pages)? {
                        Defragment::More => store.publish(),
                        Defragment::NeedsCheckpoint => store.checkpoint_now()?,
                        Defragment::Done => return Ok(()),
                    }
                }
            }
            _ => self.runner.step(step),
        }
    }

    /// Reads the store without the corrupt page, which would hide what was derived from it. The page gets its bit back,
    /// as when the OS evicts it and loads a correct copy, unless it was overwritten or truncated.
    fn read_restored(&self) -> Result<u32, Error> {
        let is_corrupt = || matches!(read(&self.view()), Err(Error::Damaged { .. }));
        self.runner.store.expire_verifications();
        if is_corrupt() {
            self.flip();
        }
        read(&self.view())
    }

    /// The bit flips after the first `before` results, or at the end.
    fn export(&self, view: &View, before: usize, results: &mut Vec<u32>) -> Result<(), Error> {
        let mut add = |key: &[u8], value: &[u8]| {
            if results.len() == before {
                self.flip();
            }
            results.push(crc32c::crc32c_append(crc32c::crc32c(key), value));
            Ok::<(), Error>(())
        };
        let mut records = view.export_records()?;
        while let Some(record) = records.try_next()? {
            add(&record.revision.to_etcd_key(record.tombstone).0, record.stored)?;
        }
        view.system_entries(SystemBucket::Lease, add)
    }
}

/// Reads everything, as clients do.
fn read(view: &View) -> Result<u32, Error> {
    let leases = view.system_range(SystemBucket::Lease)?;
    let leases = leases.iter().flat_map(|(key, value)| [key, value]);
    Ok(leases.fold(fingerprint(view)?, |sum, bytes| crc32c::crc32c_append(sum, bytes)))
}

/// Chooses bits to flip: in pages that are in use, and as often in the trees as in values.
struct Targets {
    bytes: Vec<u8>,
    tree_pages: Vec<usize>,
    value_pages: Vec<usize>,
}

impl Targets {
    fn of(image: &Image) -> Targets {
        let disk = Disk::new(image.clone());
        let bytes = disk.bytes(NAME);
        let view = Store::open(Arc::new(disk.file(NAME)), options()).unwrap().reader().view();
        let is_used = |page: &usize| {
            disk.flip_bits(NAME, page * PAGE + 100, 1);
            let scrubbed = view.scrub_slice(&mut Default::default(), usize::MAX);
            disk.flip_bits(NAME, page * PAGE + 100, 1);
            scrubbed.is_err()
        };
        let is_in_tree = |page: &usize| matches!(bytes[page * PAGE + 4..][..4], [1 | 2, 0..32, 0..3, 0]);
        let used_pages = (2..bytes.len() / PAGE).filter(is_used);
        let (tree_pages, value_pages) = used_pages.partition(is_in_tree);
        Targets { bytes, tree_pages, value_pages }
    }

    fn choose(&self, rng: &mut ChaCha8Rng) -> (usize, u8) {
        let pages = if rng.random() { &self.tree_pages } else { &self.value_pages };
        let start = pages[rng.random_range(0..pages.len())] * PAGE;
        // Prefer the header, and avoid the unused bytes in the middle of a page.
        let bytes = if rng.random_ratio(1, 5) { 64 } else { PAGE };
        let mut offsets = std::iter::repeat_with(|| start + rng.random_range(0..bytes - 8)).take(1000);
        let offset = offsets.find(|at| self.bytes[*at..][..8] != [0; 8]).unwrap_or(start);
        (offset + rng.random_range(0..8), 1 << rng.random_range(0..8))
    }
}

/// Runs `flips` trials for each file and use. Returns how many of them reported the corruption.
pub(crate) fn campaign(flips: u64) -> Result<u64, String> {
    let reported = on_all_cores(0..SAMPLES.len() as u64, |seed| {
        let image = sample(SAMPLES[seed as usize], seed);
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let targets = Targets::of(&image);
        let mut reported = 0;
        let others =
            [Use::CopyValues, Use::Export(0), Use::Export(3), Use::Export(40), Use::Hash, Use::ReadLater];
        for usage in SCRIPTS.iter().copied().map(Use::Write).chain(others) {
            let mut expected = Vec::new();
            Trial::new(&image, (0, 0)).run(usage, &mut expected).unwrap();
            for flip in std::iter::repeat_with(|| targets.choose(rng)).take(flips as usize) {
                let mut trial = Trial::new(&image, flip);
                let mut results = Vec::new();
                match trial.run(usage, &mut results) {
                    Ok(()) if results == expected => {}
                    Err(Error::Damaged { .. })
                        if expected.starts_with(&results)
                            && trial.runner.store.check_corruption().is_err() =>
                    {
                        reported += 1
                    }
                    result => return Err(format!("{usage:?} after flipping {flip:?} is wrong: {result:?}")),
                }
            }
        }
        Ok(reported)
    })?;
    Ok(reported.iter().sum())
}

#[test]
fn a_flipped_bit_is_never_copied_hashed_or_written_again() {
    let reported = campaign(scaled(60)).unwrap();
    println!("{reported} corruptions reported");
    assert!(reported >= scaled(1500), "{reported}");
}

/// A dictionary is looked up without a new verification, even by the writer.
#[test]
fn a_flipped_bit_in_the_leaf_of_the_dictionaries_is_reported() {
    const DICTIONARIES: u8 = 14;
    let image = sample(&[Batch(20, Large), Extents(0)], 0);
    let Targets { bytes, tree_pages, .. } = Targets::of(&image);
    let leaf = tree_pages.iter().map(|page| page * PAGE).find(|at| bytes[at + 5] == DICTIONARIES).unwrap();
    let mut trial = Trial::new(&image, (0, 0));
    let mut expected = Vec::new();
    let mut reported = 0;
    trial.run(Use::CopyValues, &mut expected).unwrap();
    for offset in (leaf..leaf + 48).chain(leaf + PAGE - 64..leaf + PAGE) {
        let mut trial = Trial::new(&image, (offset, 0x80));
        let mut results = Vec::new();
        match trial.run(Use::CopyValues, &mut results) {
            Ok(()) => assert_eq!(results, expected),
            Err(_) if trial.runner.store.check_corruption().is_err() => reported += 1,
            Err(error) => panic!("offset {offset}: the store continues after: {error}"),
        }
    }
    assert!(reported > 0);
}

#[test]
fn a_read_that_relies_on_an_earlier_verification_does_not_panic() {
    // The last file has so many extents that their tree has a branch.
    let samples = [SAMPLES, &[&[Batch(220, Large), Batch(150, Small)]]].concat();
    let wrong = on_all_cores(0..samples.len() as u64, |seed| {
        let image = sample(samples[seed as usize], seed);
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let targets = Targets::of(&image);
        let mut trial = Trial::new(&image, (0, 0));
        let view = trial.view();
        let mut wrong = 0;
        let read_all = || {
            let at = i64::midpoint(view.compact_revision(), view.revision());
            let older =
                view.range(&KeyRange::all(), at).try_next()?.map(|item| item.value().map(<[u8]>::len));
            Ok::<_, Error>((older.transpose()?, fingerprint(&view)?))
        };
        let expected = read_all().unwrap();
        for _ in 0..scaled(if seed as usize == SAMPLES.len() { 200 } else { 2000 }) {
            trial.flip = targets.choose(rng);
            trial.flip();
            wrong += u64::from(read_all().ok() != Some(expected));
            trial.flip();
            assert_eq!(read_all().unwrap(), expected);
        }
        Ok(wrong)
    });
    assert!(wrong.unwrap().iter().all(|wrong| *wrong > scaled(20)), "the reads did not meet the corruption");
}

#[test]
fn maintenance_fails_after_a_reader_has_found_corruption() {
    let image = sample(SAMPLES[1], 1);
    let mut trial = Trial::new(&image, (Targets::of(&image).value_pages[0] * PAGE + 100, 1));
    let now = Instant::now();
    let mut schedules = Schedules::new(CheckpointPolicy::default(), now);
    let mut step = |trial: &mut Trial| schedules.run_slices(&mut trial.runner.store, now, false, &mut || now);
    trial.flip();
    step(&mut trial).unwrap();
    let found = trial.view().hash_all().unwrap_err();
    assert_eq!(step(&mut trial).err().map(|error| error.to_string()), Some(found.to_string()));
    assert!(matches!(read(&trial.view()), Err(Error::Damaged { .. })), "reads stop relying on the page");
}

//! After a compaction and a requested defragmentation, the file has no mark of a key or value that is gone. A power cut
//! during that defragmentation loses nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::mutants::ErasureFault;
use engine::{BaseShape, Goal, KeyRange, Store, SystemBucket};
use harness::fake_disk::{Disk, Image, Sampling, crash_points};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::full_disk::Driver;
use super::script::{WIDE, options};
use crate::campaign::{by_size, on_all_cores};
use crate::crash_loop::ImageLoader;

/// It is in everything that gets deleted, and in nothing else.
const MARK: &[u8] = b"gonegonegone";
const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
const GROUPS: usize = 40;

/// Where the marks are when an erasure begins.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    YoungLayer,
    Base,
    /// In records that an earlier release has dropped.
    Dropped,
}

const PLACES: [Place; 2] = [Place::YoungLayer, Place::Base];

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn offsets_of<'b>(part: &'b [u8], bytes: &'b [u8]) -> impl Iterator<Item = usize> + 'b {
    (0..bytes.len()).filter(move |at| bytes[*at] == part[0] && bytes[*at..].starts_with(part))
}

/// Searches the bytes, and the zstd frames in them. Dictionaries and the literals of other values are stored as they
/// are.
fn find_mark(bytes: &[u8]) -> Result<(), String> {
    let has_mark_in_frame = |at: &usize| {
        let mut plain = Vec::with_capacity(1 << 16);
        let frame = zstd_safe::find_frame_compressed_size(&bytes[*at..]).map(|len| &bytes[*at..][..len]);
        frame.is_ok_and(|frame| zstd_safe::decompress(&mut plain, frame).is_ok())
            && offsets_of(MARK, &plain).next().is_some()
    };
    let found =
        offsets_of(MARK, bytes).next().or_else(|| offsets_of(ZSTD_MAGIC, bytes).find(has_mark_in_frame));
    found.map_or(Ok(()), |at| Err(format!("page {} has a mark at {}", at / 4096, at % 4096)))
}

fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    ChaCha8Rng::seed_from_u64(seed).fill(&mut bytes[..]);
    bytes
}

/// A value that stays inline, stays plain, enters a dictionary, or goes into a zstd frame.
fn value(kind: usize, seed: u64, mark: &[u8]) -> Vec<u8> {
    let body = match kind % 4 {
        0 => random_bytes(seed, 20),
        1 => random_bytes(seed, 700),
        2 => [random_bytes(mark.len() as u64, 1500), random_bytes(seed, 20)].concat(),
        _ => random_bytes(seed, 900).iter().map(|byte| b"gone0123"[usize::from(byte % 8)]).collect(),
    };
    [&body[..10], mark, &body[10..]].concat()
}

fn contents_of(store: &Store) -> Model {
    let view = store.reader().view();
    let mut model = Model::new();
    let mut keys = view.range(&KeyRange::all(), 0);
    while let Some(item) = keys.try_next().unwrap() {
        model.insert(item.key.to_vec(), item.copy_value().unwrap().to_vec());
    }
    model
}

struct Subject {
    disk: Disk,
    store: Store,
    driver: Driver,
    random: ChaCha8Rng,
}

impl Subject {
    fn open(image: Image, seed: u64) -> Subject {
        let disk = Disk::recording(image);
        let mut store = Store::open(Arc::new(disk.database()), options()).unwrap();
        store.set_compression(Some(super::compression()));
        store.set_base_shape(if seed % 4 == 1 { BaseShape::TINY } else { WIDE });
        store.set_blind_puts(seed.is_multiple_of(2));
        Subject { disk, store, driver: Driver::new(), random: ChaCha8Rng::seed_from_u64(seed) }
    }

    /// Returns a store whose marks are all deleted, but not compacted, and its keys and values.
    fn with_marks(seed: u64, place: Place) -> (Subject, Model) {
        let mut subject = Subject::open(Image::default(), seed);
        let mut model = Model::new();
        let mut marked = Vec::new();
        // Its deletion leaves a small gap between two cells, which a checkpoint does not clear.
        subject.store.system_put(SystemBucket::AuthUsers, b"root", b"hash").unwrap();
        subject.store.system_put(SystemBucket::AuthUsers, b"user", MARK).unwrap();
        subject.store.system_put(SystemBucket::AuthUsers, b"viewer", b"hash").unwrap();
        // The second round's values keep the dictionary that has samples of the first.
        for mark in [MARK, b""] {
            for number in 0..40 {
                let key = vec![b'p', number];
                model.insert(key.clone(), subject.put(&key, 2 + usize::from(number % 4 == 3), mark, 0));
            }
            subject.store.checkpoint_now().unwrap();
            // A job may take only a part.
            while subject.store.has_values_to_compress() {
                subject.store.publish();
                let written = subject.store.begin_extents(usize::MAX).unwrap().run(&mut |_| ()).unwrap();
                subject.store.end_extents(written).unwrap();
            }
        }
        assert!(subject.store.saved_bytes() > 50_000);
        for group in 0..GROUPS {
            // Marked keys are neighbors, so that a separator between two of them has the mark.
            for (name, count) in [(&b"a"[..], 5), (MARK, 6), (b"z", 5)] {
                for number in 0..count {
                    let padding = vec![b'.'; if group % 20 == 0 && number == 0 { 2000 } else { 100 }];
                    let key = [format!("{group:03}/").as_bytes(), name, &[number], &padding].concat();
                    let lease = i64::from(number % 2);
                    // The marked values of the last groups are short, so few bytes of their extents get dropped.
                    if name == MARK {
                        let kind = if group < GROUPS / 2 { group + usize::from(number) } else { 0 };
                        subject.put(&key, kind, MARK, lease);
                        marked.push(key);
                        continue;
                    }
                    if group < GROUPS / 4 {
                        subject.put(&key, number.into(), MARK, lease);
                    }
                    let (kind, len) = if group < GROUPS / 2 { (number.into(), 0) } else { (1, 3000) };
                    let filling = random_bytes(subject.random.random(), len);
                    model.insert(key.clone(), subject.put(&key, kind, &filling, lease));
                }
            }
            if group % 8 == 7 {
                subject.settle();
            }
        }
        if place == Place::Base {
            // The record of this value stays in its extent, and the last put replaces the other one.
            marked.push(b"large".to_vec());
            subject.put(b"large", 1, &[MARK, &random_bytes(seed, 40_000)].concat(), 0);
            subject.put(b"last", 1, MARK, 0);
            model.insert(b"swept".to_vec(), subject.put(b"swept", 0, b"", 0));
            subject.store.compact(subject.store.revision()).unwrap();
            subject.store.publish();
            subject.driver.sweep(&mut subject.store);
        }
        for key in marked {
            let mut write = subject.store.begin();
            write.delete(&key).unwrap();
            write.finish().unwrap();
        }
        subject.store.system_delete(SystemBucket::AuthUsers, b"user").unwrap();
        subject.settle();
        // A rewrite leaves an extent of secrets as it is.
        for number in 0..200_u8 {
            let key = [b"/registry/secrets/", &[number][..]].concat();
            model.insert(key.clone(), subject.put(&key, 1, b"", 0));
            if number == 100 {
                subject.put(&key, 1, MARK, 0);
                model.insert(key.clone(), subject.put(&key, 1, b"", 0));
            }
        }
        // A compaction keeps the tombstones of its own revision.
        model.insert(b"last".to_vec(), subject.put(b"last", 0, b"", 0));
        subject.settle();
        // These reach the file, but no checkpoint.
        (0..60).for_each(|number| _ = subject.put(&[b'x', number], 1, MARK, 0));
        subject.store.set_compression(None);
        let written = subject.store.begin_extents(usize::MAX).unwrap().run(&mut |_| ()).unwrap();
        subject.store.end_extents(written).unwrap();
        if place == Place::Dropped {
            let Subject { disk, mut store, .. } = Subject::open(subject.disk.image(), seed);
            store.compact(store.revision() - 1).unwrap();
            store.close_as_earlier_release(i64::MAX).unwrap();
            subject.disk = disk;
        }
        (Subject::open(subject.disk.image(), seed), model)
    }

    fn put(&mut self, key: &[u8], kind: usize, mark: &[u8], lease: i64) -> Vec<u8> {
        let value = value(kind, self.random.random(), mark);
        let mut write = self.store.begin();
        write.put(key, &value, lease).unwrap();
        write.finish().unwrap();
        self.store.publish();
        value
    }

    fn settle(&mut self) {
        self.store.publish();
        self.driver.write_all(&mut self.store);
    }

    fn request(&mut self) {
        self.store.compact(self.store.revision()).unwrap();
        self.store.publish();
        self.driver.schedules.defragmenter.request(Goal::Erase);
    }

    /// Runs steps while `goes_on`, which may change the store between them.
    fn run_while(&mut self, mut goes_on: impl FnMut(&mut Subject) -> bool) {
        for _ in 0..10_000 {
            if !goes_on(self) {
                return;
            }
            self.driver.step_and_run(&mut self.store);
        }
        panic!("it does not end");
    }

    fn is_defragmenting(&mut self) -> bool {
        self.driver.schedules.defragmenter.is_running()
    }

    fn check(&self, model: &Model) -> Result<(), String> {
        assert!(contents_of(&self.store) == *model);
        assert_eq!(self.store.contents().audit().unwrap(), [""; 0]);
        assert_eq!(engine::check(&self.disk.database()).unwrap().findings, []);
        assert!(!self.driver.schedules.defragmenter.was_incomplete);
        find_mark(&self.disk.durable_image().files[0])
    }
}

fn erase_beside_writes(seed: u64, place: Place) -> Result<(), String> {
    erase(seed, place, Start::Request)
}

#[derive(PartialEq)]
enum Start {
    Request,
    Automatic,
}

fn erase(seed: u64, place: Place, start: Start) -> Result<(), String> {
    let is_automatic = start == Start::Automatic;
    let (mut subject, mut model) = Subject::with_marks(seed, place);
    if is_automatic {
        subject.store.compact(subject.store.revision()).unwrap();
        subject.store.publish();
        subject.driver.schedules.defragmenter.erase_automatically();
    } else {
        subject.request();
    }
    subject.run_while(|subject| {
        subject.driver.now += Duration::from_millis(if is_automatic { 100 } else { 0 });
        if place == Place::Base {
            subject.store.lend_pages(256 << 10).unwrap();
        }
        let key = model.keys().nth(subject.random.random_range(0..model.len())).unwrap().clone();
        match subject.random.random_range(0..8) {
            0 | 1 => _ = model.insert(key.clone(), subject.put(&key, 2, b"", 0)),
            2 => {
                let mut write = subject.store.begin();
                write.delete(&key).unwrap();
                write.finish().unwrap();
                subject.store.publish();
                model.remove(&key);
            }
            3 if seed % 2 == 1 => {
                _ = subject.store.compact(subject.store.revision());
                subject.store.publish();
            }
            _ => {}
        }
        subject.is_defragmenting()
    });
    // The pages of a step that was running are erased later.
    subject.run_while(|subject| subject.driver.schedules.is_erasing());
    subject.check(&model)
}

#[test]
fn no_mark_remains_and_the_search_finds_each_part_that_is_left_out() {
    use ErasureFault::{KeepsDictionaries, KeepsFreePages, KeepsSeparators, KeepsUnusedBytes};
    let erase_beside_writes = |seed| erase_beside_writes(seed, Place::YoungLayer);
    on_all_cores(harness::test_size::seeds(0..by_size(2, 2, 400)), erase_beside_writes).unwrap();
    ErasureFault::WritesUnusedBytes.plant();
    erase_beside_writes(0).unwrap();
    for fault in [KeepsDictionaries, KeepsUnusedBytes, KeepsSeparators, KeepsFreePages] {
        fault.plant();
        assert!(erase_beside_writes(0).is_err(), "{fault:?} was not found");
    }
}

#[test]
fn no_mark_remains_in_a_base() {
    let seeds = harness::test_size::seeds(0..by_size(2, 4, 100));
    on_all_cores(seeds, |seed| erase_beside_writes(seed, Place::Base)).unwrap();
    ErasureFault::KeepsDictionaries.plant();
    assert!(erase_beside_writes(0, Place::Base).is_err());
}

#[test]
fn no_mark_remains_of_the_records_that_an_earlier_release_has_dropped() {
    let seeds = harness::test_size::seeds(0..by_size(1, 2, 100));
    on_all_cores(seeds, |seed| erase_beside_writes(seed, Place::Dropped)).unwrap();
}

#[test]
fn an_automatic_erasure_leaves_no_mark() {
    for place in PLACES {
        let seeds = harness::test_size::seeds(0..by_size(2, 2, 100));
        on_all_cores(seeds, |seed| erase(seed, place, Start::Automatic)).unwrap();
    }
}

#[test]
fn an_automatic_erasure_waits_for_its_rate_until_a_request_takes_it_over() {
    let (mut subject, model) = Subject::with_marks(0, Place::Base);
    subject.store.compact(subject.store.revision()).unwrap();
    subject.store.publish();
    subject.driver.schedules.defragmenter.erase_automatically();
    let now = subject.driver.now;
    for _ in 0..300 {
        subject.driver.now = now;
        subject.driver.step_and_run(&mut subject.store);
    }
    assert!(subject.is_defragmenting());
    subject.driver.schedules.defragmenter.request(Goal::Erase);
    subject.run_while(|subject| subject.is_defragmenting() || subject.driver.schedules.is_erasing());
    subject.check(&model).unwrap();
}

/// Each rewrite is interrupted once it has reached the base.
#[test]
fn a_rewrite_reaches_the_values_in_runs_also_after_a_restart() {
    let (mut subject, model) = Subject::with_marks(0, Place::Base);
    subject.store.compact(subject.store.revision()).unwrap();
    subject.store.publish();
    subject.driver.sweep(&mut subject.store);
    let count_compressed = |store: &Store| {
        let view = store.reader().view();
        let is_compressed =
            |key: &&Vec<u8>| view.get(key, 0).unwrap().unwrap().stored_record().unwrap().plain().is_none();
        model.keys().filter(is_compressed).count()
    };

    for settings in [Some(super::compression()), None, Some(super::compression())] {
        subject.store.set_compression(settings.clone());
        subject.store.rewrite_values().unwrap();
        subject.store.publish();
        let before = count_compressed(&subject.store);
        while count_compressed(&subject.store) == before {
            let written = subject.store.begin_extents(usize::MAX).unwrap().run(&mut |_| ()).unwrap();
            subject.store.end_extents(written).unwrap();
            subject.store.publish();
        }
        subject.store.checkpoint_now().unwrap();

        subject = Subject::open(subject.disk.image(), 0);
        subject.store.set_compression(settings.clone());
        assert!(subject.store.is_rewriting_values());
        subject.settle();
        assert_eq!(subject.store.contents().has_compressed_values(), settings.is_some());
        assert!(settings.is_none() || count_compressed(&subject.store) > 50);
        assert!(contents_of(&subject.store) == model);
        assert_eq!(subject.store.contents().audit().unwrap(), [""; 0]);
    }
}

#[test]
fn the_search_looks_into_zstd_frames() {
    let mut frame = Vec::with_capacity(2000);
    zstd_safe::compress(&mut frame, &value(3, 1, MARK), 1).unwrap();
    assert!(offsets_of(MARK, &frame).next().is_none() && find_mark(&frame).is_err());
}

#[test]
fn a_power_cut_during_an_erasure_loses_nothing() {
    PLACES.into_iter().for_each(cut_power_during_erasure);
}

fn cut_power_during_erasure(place: Place) {
    let (mut subject, model) = Subject::with_marks(1, place);
    let start = subject.disk.image();
    let mut loader = ImageLoader::new();
    subject.request();
    subject.run_while(Subject::is_defragmenting);
    let sampling = Sampling { exhaustive_up_to: 1, samples: by_size(1, 2, 50) };
    crash_points(start, &subject.disk.journal(), |point| {
        if !point.number.is_multiple_of(by_size(3, 1, 1)) {
            return Ok(());
        }
        let check = |image: &Image| {
            let file = loader.load(&image.files[0]);
            let is_intact = engine::check(&*file).unwrap().findings.is_empty()
                && contents_of(&Store::open(file, options()).unwrap()) == model;
            is_intact.then_some(()).ok_or(point.number)
        };
        point.images(&mut subject.random, sampling, check).map(drop)
    })
    .unwrap();
}

#[test]
fn the_pages_of_a_view_are_erased_after_it_is_dropped() {
    let (mut subject, model) = Subject::with_marks(2, Place::YoungLayer);
    let view = subject.store.reader().view();
    let hash = view.hash_all().unwrap();
    subject.request();
    subject.run_while(Subject::is_defragmenting);
    assert!(subject.driver.schedules.is_erasing() && subject.check(&model).is_err());
    subject.store.expire_verifications();
    assert_eq!(view.hash_all().unwrap(), hash);
    drop(view);
    subject.run_while(|subject| subject.driver.schedules.is_erasing());
    subject.check(&model).unwrap();
}

#[test]
fn a_request_during_a_run_erases_what_was_compacted_since_its_start() {
    let (mut subject, model) = Subject::with_marks(3, Place::YoungLayer);
    let generation = subject.store.open_info().generation;
    subject.driver.schedules.defragmenter.request(Goal::Erase);
    subject.run_while(|subject| subject.store.open_info().generation < generation + 2);
    assert!(subject.is_defragmenting());
    subject.request();
    subject.run_while(Subject::is_defragmenting);
    subject.check(&model).unwrap();
}

#[test]
fn a_file_that_cannot_grow_is_erased() {
    PLACES.into_iter().for_each(erase_on_full_disk);
}

fn erase_on_full_disk(place: Place) {
    let (mut subject, mut model) = Subject::with_marks(4, place);
    subject.settle();
    subject.disk.configure(|behavior| behavior.full = true);
    for number in 0_u32.. {
        if subject.store.room_on_full_disk() == Some(0) {
            break;
        }
        let key = [b"fill/", &number.to_be_bytes()[..]].concat();
        model.insert(key.clone(), subject.put(&key, 1, &random_bytes(number.into(), 20_000), 0));
        subject.driver.step_and_run(&mut subject.store);
    }
    subject.request();
    subject.run_while(Subject::is_defragmenting);
    subject.check(&model).unwrap();
}

#[test]
fn zeros_without_space_are_reported() {
    let (mut subject, model) = Subject::with_marks(5, Place::YoungLayer);
    subject.request();
    subject.run_while(|subject| !subject.driver.schedules.is_erasing());
    subject.disk.configure(|behavior| {
        behavior.full = true;
        behavior.copy_on_write = true;
    });
    subject.run_while(Subject::is_defragmenting);
    assert!(subject.driver.schedules.defragmenter.was_incomplete && contents_of(&subject.store) == model);
}

#[test]
fn a_tool_erases_and_compresses_no_plain_value() {
    PLACES.into_iter().for_each(erase_with_tool);
}

fn erase_with_tool(place: Place) {
    let (mut subject, mut model) = Subject::with_marks(6, place);
    let secrets: Vec<_> = (0..40).map(|number| format!("/registry/secrets/{number}").into_bytes()).collect();
    model.extend(secrets.iter().map(|key| (key.clone(), subject.put(key, 2, b"", 0))));
    subject.store.compact(subject.store.revision()).unwrap();
    subject.store.checkpoint_now().unwrap();
    let Subject { disk, store, .. } = Subject::open(subject.disk.image(), 6);
    assert!(store.erase_offline(Instant::now()).unwrap());
    let subject = Subject::open(disk.durable_image(), 6);
    subject.check(&model).unwrap();
    let view = subject.store.reader().view();
    let is_plain =
        |key: &Vec<u8>| view.get(key, 0).unwrap().unwrap().stored_record().unwrap().plain().is_some();
    assert!(secrets.iter().all(is_plain) && view.contents().has_compressed_values());
}

/// A fold gives the put its exact numbers, which are longer than those with which it was compressed.
#[test]
fn a_compressed_blind_put_stays_readable() {
    let mut subject = Subject::open(Image::default(), 0);
    let mut model = Model::new();
    for _ in 0..3 {
        for number in 0..100 {
            let key = format!("a key that its value repeats: {number}").into_bytes();
            model.insert(key.clone(), subject.put(&key, 2, &key, 0));
        }
        subject.store.checkpoint_now().unwrap();
        let written = subject.store.begin_extents(usize::MAX).unwrap().run(&mut |_| ()).unwrap();
        subject.store.end_extents(written).unwrap();
        subject.store.compact(subject.store.revision()).unwrap();
        while !subject.store.compact_slice(100).unwrap().done {}
        subject.store.publish();
        assert!(subject.store.contents().has_compressed_values() && contents_of(&subject.store) == model);
    }
}

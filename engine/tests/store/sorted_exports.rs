//! At every position of the sweep, a store has the hashes, exports and sizes of a twin that is never swept.

use std::ops::ControlFlow;
use std::sync::Arc;

use engine::{
    Applied, BaseShape, Compression, Error, File, HashKv, HashProgress, HashWalk, ImportError, KeyRange,
    Options, OsFile, Revision, Store, StoredForm, StoredImport, View,
};
use harness::test_size;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const KEYS: u32 = 300;
/// An eighth of it has a small part of the keys, so sorting needs a temporary file or several passes.
const LITTLE_MEMORY: u64 = 64 << 10;

fn in_memory() -> Arc<dyn File> {
    Arc::new(OsFile::new(harness::fake_disk::memory_file()))
}

fn open(file: Arc<dyn File>) -> Store {
    Store::open(file, Options::default()).unwrap()
}

fn key(number: u32) -> Vec<u8> {
    let padding = if number % 50 == 7 { 2000 } else { 0 };
    format!("/registry/a-kind-of-objects/{}{number:03}", "x".repeat(padding)).into_bytes()
}

fn view(store: &mut Store) -> View {
    store.publish();
    store.reader().view()
}

fn finish_compaction(store: &mut Store) {
    while !store.compact_slice(1000).unwrap().done {}
}

struct Twins {
    /// It has only the young layer, with exact numbers and plain values.
    plain: Store,
    sorted: Store,
    rng: ChaCha8Rng,
    _dir: tempfile::TempDir,
}

impl Twins {
    /// Only a file with a path has temporary files.
    fn new(seed: u64) -> Twins {
        println!("seed {seed}");
        let dir = tempfile::tempdir().unwrap();
        let has_path = seed % 3 == 1;
        let mut sorted = open(if has_path {
            Arc::new(OsFile::open(&dir.path().join("db")).unwrap())
        } else {
            in_memory()
        });
        if !seed.is_multiple_of(3) {
            sorted.set_process_memory(LITTLE_MEMORY);
        }
        sorted.set_base_shape(BaseShape { window_bytes: 64 << 10, ..BaseShape::TINY });
        let mut compression = Compression::except(["secret"]);
        compression.min_batch_bytes = 4 << 10;
        sorted.set_compression(seed.is_multiple_of(2).then_some(compression));
        Twins { plain: open(in_memory()), sorted, rng: ChaCha8Rng::seed_from_u64(seed), _dir: dir }
    }

    fn write(&mut self, writes: usize) {
        let rng = &mut self.rng;
        for _ in 0..writes {
            let mut changes = Vec::new();
            for _ in 0..rng.random_range(1..4) {
                let key = key(rng.random_range(0..KEYS));
                // Compression then copies from the key, across the numbers that a blind put has wrong.
                let mut value = key.repeat([0, 1, 3, 3, 6][rng.random_range(0..5)]);
                if rng.random_bool(0.01) {
                    value.resize(40_000, rng.random());
                }
                changes.push((key, rng.random_bool(0.85).then_some(value)));
            }
            self.sorted.set_blind_puts(rng.random_bool(0.7));
            for store in [&mut self.plain, &mut self.sorted] {
                let mut write = store.begin();
                for (key, value) in &changes {
                    match value {
                        Some(value) => _ = write.put(key, value, i64::from(key.ends_with(b"123"))).unwrap(),
                        None => _ = write.delete(key).unwrap(),
                    }
                }
                write.finish().unwrap();
            }
            self.sorted.publish();
            if rng.random_bool(0.05)
                && let Some(extents) = self.sorted.begin_extents(1 << 20)
            {
                self.sorted.end_extents(extents.run(&mut |_| ()).unwrap()).unwrap();
            }
        }
    }

    fn compact(&mut self, revision: i64) {
        self.plain.compact(revision).unwrap();
        self.sorted.compact(revision).unwrap();
    }

    /// Writes, and begins a compaction that leaves some history.
    fn begin_round(&mut self) {
        self.write(200);
        let revision = self.plain.revision() - self.rng.random_range(0..60);
        self.compact(revision);
    }

    fn sweep(&mut self, steps: usize) {
        (0..steps).for_each(|_| _ = self.sorted.compact_slice(4).unwrap());
    }

    /// Uses a new view for each slice, and sweeps and writes in between.
    fn finish_walk(&mut self, walk: &mut HashWalk) -> HashKv {
        loop {
            match view(&mut self.sorted).hash_slice(walk, self.rng.random_range(1..150)).unwrap() {
                HashProgress::Done(hash) => return hash,
                HashProgress::Overtaken => panic!("{walk:?} is overtaken"),
                HashProgress::More => self.sweep(3),
            }
            self.write(1);
        }
    }
}

type Records = Vec<(Revision, bool, Vec<u8>)>;

fn exported(view: &View) -> Records {
    let (mut records, mut all) = (view.export_records().unwrap(), Vec::new());
    while let Some(record) = records.try_next().unwrap() {
        all.push((record.revision, record.tombstone, record.stored.to_vec()));
    }
    all
}

#[track_caller]
fn assert_same_history(found: &View, expected: &View) {
    let [found_records, expected_records] = [found, expected].map(exported);
    let difference = found_records.iter().zip(&expected_records).find(|(found, expected)| found != expected);
    assert_eq!((difference, found_records.len()), (None, expected_records.len()));
    assert_eq!(found.contents().hash_all().unwrap(), expected.contents().hash_all().unwrap());
}

/// The results of all calls that measure keys or changes.
fn sizes(view: &View, range: &KeyRange, is_exact: bool) -> Vec<String> {
    let (contents, from) = (view.contents(), view.compact_revision().max(0) + 1);
    let mut lines = Vec::new();
    let mut add = |key: &[u8], text: String| {
        lines.push(format!("{}: {text}", key[key.len() - 3..].escape_ascii()));
        ControlFlow::Continue(())
    };
    // A store that exceeds its memory estimates the live bytes.
    let shown = |bytes: i64| if is_exact { bytes } else { 0 };
    _ = contents.key_sizes(range, |key, sizes| add(key, format!("{sizes:?}"))).unwrap();
    _ = contents.live_sizes(range, |key, bytes| add(key, format!("{} live", shown(bytes)))).unwrap();
    for key in (0..KEYS).step_by(7).map(key) {
        _ = add(&key, format!("{:?}", contents.live_bytes(&key).unwrap().map(shown)));
    }
    contents.size_changes(from, |main, key, effect| add(key, format!("{effect:?} at {main}"))).unwrap();
    let add_change = |revision: Revision, key: &[u8], keys: i64, bytes: &dyn Fn() -> Result<i64, Error>| {
        Ok(add(key, format!("{keys} keys and {} bytes at {revision:?}", bytes()?)))
    };
    contents.live_changes(Revision::new(from, 0), add_change).unwrap();
    lines
}

fn assert_same_records_of_heads_and_changes(sorted: &View, plain: &View) {
    let contents = sorted.contents();
    let mut items = plain.range(&KeyRange::all(), plain.compact_revision());
    let mut buffer = Vec::new();
    while let Some(item) = items.try_next().unwrap() {
        let record = contents.record_of_head(item.key, &item.head).unwrap();
        assert_eq!(contents.read_record(record, &mut buffer).unwrap(), item.record().unwrap());
        let is_current = plain.get(item.key, 0).unwrap().is_some_and(|current| current.head == item.head);
        let revision = Revision::new(item.head.modified, item.head.sub);
        assert_eq!(contents.has_later_change(item.key, revision).unwrap(), !is_current);
    }
    let from = plain.compact_revision() + 1;
    let mut changes = sorted.changes(from);
    for expected in plain.changes(from) {
        let record = contents.record_of_change(&changes.try_next().unwrap().unwrap()).unwrap();
        assert_eq!(contents.read_record(record, &mut buffer).unwrap(), expected.unwrap().record);
    }
}

#[test]
fn hashes_exports_and_sizes_do_not_depend_on_the_sweep() {
    for seed in test_size::seeds(0..6) {
        let mut twins = Twins::new(seed);
        for round in 0..5 {
            twins.begin_round();
            for steps in [0, 7, 20, 200].into_iter().take(if round == 2 { 2 } else { 4 }) {
                twins.sweep(steps);
                let (sorted, plain) = (view(&mut twins.sorted), view(&mut twins.plain));
                assert_same_history(&sorted, &plain);
                assert_same_records_of_heads_and_changes(&sorted, &plain);
                let [start, end] = [(); 2].map(|()| key(twins.rng.random_range(0..KEYS)));
                let part = KeyRange::from_etcd(start.clone().into(), end.into());
                for range in [KeyRange::all(), KeyRange::single(start), part] {
                    let [found, expected] =
                        [&sorted, &plain].map(|view| sizes(view, &range, seed.is_multiple_of(3)));
                    let difference = found.iter().zip(&expected).find(|(found, expected)| found != expected);
                    assert_eq!((difference, found.len()), (None, expected.len()), "round {round}");
                }
            }
        }
    }
}

#[test]
fn a_hash_continues_in_later_views_while_the_sweep_moves_its_records() {
    for seed in test_size::seeds(0..6) {
        let mut twins = Twins::new(seed);
        for _ in 0..4 {
            twins.begin_round();
            let expected = view(&mut twins.plain).hash_kv(0).unwrap();
            let first = view(&mut twins.sorted);
            let mut walk = first.hash_begin(0).unwrap();
            assert_eq!(first.hash_slice(&mut walk, 20).unwrap(), HashProgress::More);
            assert_eq!(twins.finish_walk(&mut walk), expected);

            // The hash of a compaction, whose older part follows while that compaction is swept.
            let at = twins.plain.revision();
            let expected = view(&mut twins.plain).hash_at_compaction(at).unwrap();
            let mut walk = view(&mut twins.sorted).contents().hash_begin_changes(at).unwrap();
            let changes = twins.finish_walk(&mut walk);
            twins.compact(at);
            let compacted = view(&mut twins.sorted);
            let mut walk =
                compacted.contents().hash_begin_before_changes(changes, walk.hashed_bytes()).unwrap();
            assert_eq!(twins.finish_walk(&mut walk), expected);
        }
    }
}

#[test]
fn a_hash_of_changes_that_were_swept_is_overtaken() {
    let mut twins = Twins::new(0);
    twins.write(50);
    let at = twins.sorted.revision();
    let mut walk = view(&mut twins.sorted).contents().hash_begin_changes(at).unwrap();
    twins.compact(at);
    finish_compaction(&mut twins.sorted);
    assert_eq!(view(&mut twins.sorted).hash_slice(&mut walk, 10).unwrap(), HashProgress::Overtaken);
}

#[test]
fn the_record_of_a_bumped_revision_keeps_its_place_among_the_old_keys() {
    let mut twins = Twins::new(2);
    twins.write(100);
    let bumped = twins.plain.revision() + 1000;
    twins.plain.bump_revision(bumped).unwrap();
    twins.sorted.bump_revision(bumped).unwrap();
    twins.compact(bumped);
    for _ in 0..2 {
        assert_same_history(&view(&mut twins.sorted), &view(&mut twins.plain));
        finish_compaction(&mut twins.sorted);
        assert_same_history(&view(&mut twins.sorted), &view(&mut twins.plain));
        twins.begin_round();
    }
}

#[test]
fn keys_of_a_direct_load_are_exported_although_they_have_no_records() {
    let mut twins = Twins::new(3);
    twins.begin_round();
    twins.sorted.checkpoint_now().unwrap();
    twins.sorted.set_direct_loads(Some(0));
    twins.sorted.begin_exclusive();
    let mut write = twins.plain.begin();
    for number in 0..500 {
        let key = format!("loaded/{number:03}");
        twins.sorted.put_exclusive(key.as_bytes(), &[7; 100]).unwrap();
        write.put(key.as_bytes(), &[7; 100], 0).unwrap();
    }
    let revision = write.finish().unwrap().revision;
    assert_eq!(twins.sorted.commit_exclusive(Applied::default()).unwrap(), revision);
    twins.plain.compact(revision).unwrap();
    assert_eq!(twins.sorted.contents().oldest_change(), revision + 1);

    twins.write(20);
    assert_same_history(&view(&mut twins.sorted), &view(&mut twins.plain));
    finish_compaction(&mut twins.sorted);
    assert_same_history(&view(&mut twins.sorted), &view(&mut twins.plain));
}

#[test]
fn an_export_restores_an_equal_store() {
    let mut twins = Twins::new(4);
    for steps in [200, 10, 0] {
        twins.begin_round();
        twins.sweep(steps);
        let original = view(&mut twins.sorted);
        let mut restored = open(in_memory());
        let mut records = original.export_records().unwrap();
        assert!(records.prepare().unwrap());
        while let Some(record) = records.try_next().unwrap() {
            restored.import_record(record).unwrap();
        }
        restored.raise_revision(original.revision());
        restored.compact(original.compact_revision()).unwrap();
        assert_eq!(restored.contents().audit().unwrap(), [""; 0]);
        assert_eq!(view(&mut restored).hash_kv(0).unwrap(), original.hash_kv(0).unwrap());
        assert_eq!(restored.contents().lease_keys(1).unwrap(), original.lease_keys(1).unwrap());
    }
}

#[test]
fn a_copy_of_the_stored_form_continues_the_sweep() {
    for seed in test_size::seeds(0..2) {
        let mut twins = Twins::new(seed);
        for steps in [200, 200, 15, 200] {
            twins.begin_round();
            twins.sweep(steps);
            twins.write(30);
            // The original has more generations than its copy.
            (0..3).for_each(|_| twins.sorted.checkpoint_now().unwrap());
            let mut stream = Vec::new();
            let sink = |bytes: &[u8], _| std::io::Write::write_all(&mut stream, bytes);
            StoredForm::of(view(&mut twins.sorted)).unwrap().write::<ImportError>(&[], sink).unwrap();

            let file = in_memory();
            let mut copy = open(Arc::clone(&file));
            let mut import = StoredImport::begin(&stream[..]).unwrap();
            while import.import_next(&mut copy).unwrap() {}
            import.finish(&mut copy).unwrap();
            copy.checkpoint_now().unwrap();
            copy.set_base_shape(BaseShape::TINY);
            assert_eq!(copy.contents().audit().unwrap(), [""; 0]);
            assert_same_history(&view(&mut copy), &view(&mut twins.plain));

            let inspection = engine::inspect(&*file).unwrap();
            assert_eq!(inspection.newest().unwrap().compaction_pending, twins.sorted.compaction_pending());
            let report = inspection.verdict.unwrap();
            assert_eq!(report.findings, []);
            assert!(report.buckets["keys"].live <= report.buckets["keys"].entries);
            twins.sorted = copy;
        }
    }
}

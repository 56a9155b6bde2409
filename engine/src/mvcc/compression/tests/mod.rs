//! What compression saves, what it leaves alone, and what a reader gets from forged records. The model and the fault
//! tests in `tests/store` also run with compression.

mod dictionary_cache;
mod retention;

use std::sync::Arc;
use std::time::{Duration, Instant};

use base::mutants::EngineFault;
use base::threads::CoreCount;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::mvcc::layout::record::split_at_value;
use crate::mvcc::layout::varint;
use crate::tests::memory_file;
use crate::{CheckpointPolicy, Error, File, Goal, KeyRange, Options, Schedules, Store, schema};

const KEYS: u64 = 200;
const VALUE_BYTES: usize = 3000;

fn random(seed: u64, bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    ChaCha8Rng::seed_from_u64(seed).fill(&mut value[..]);
    value
}

/// Values of one kind differ in a few bytes. Without a dictionary they do not compress at all, so the
/// first few stay plain.
fn similar(kind: u64, number: u64) -> Vec<u8> {
    let mut value = random(kind, VALUE_BYTES);
    value[1000..1040].copy_from_slice(&random(!number, 40));
    value
}

fn settings() -> Option<Compression> {
    Some(Compression { min_batch_bytes: 100 << 10, ..Compression::except(["secret/"]) })
}

/// A store with its maintenance, which runs on this thread.
struct Fixture {
    file: Arc<dyn File>,
    store: Store,
    schedules: Schedules,
    now: Instant,
}

impl Fixture {
    fn new(settings: Option<Compression>) -> Fixture {
        Fixture::open(Arc::new(memory_file()), settings)
    }

    fn open(file: Arc<dyn File>, settings: Option<Compression>) -> Fixture {
        let mut store = Store::open(Arc::clone(&file), Options::default()).unwrap();
        store.set_compression(settings);
        let now = Instant::now();
        Fixture { file, store, schedules: Schedules::new(CheckpointPolicy::default(), now), now }
    }

    fn put_all(&mut self, prefix: &str, value: impl Fn(u64) -> Vec<u8>) {
        for number in 0..KEYS {
            let mut write = self.store.begin();
            write.put(format!("{prefix}{number:03}").as_bytes(), &value(number), 0).unwrap();
            write.finish().unwrap();
        }
        self.store.publish();
    }

    /// Runs maintenance until it has nothing left to do.
    fn settle(&mut self) {
        let Fixture { store, schedules, now, .. } = self;
        for _ in 0..10_000 {
            *now += Duration::from_secs(4);
            let has_written = schedules.step_offline(store, *now).unwrap().is_some();
            let is_busy = schedules.defragmenter.is_running()
                || store.is_rewriting_values()
                || store.compaction_pending();
            if !is_busy && store.is_checkpointed() && !has_written {
                assert_eq!(store.contents().audit().unwrap(), [""; 0]);
                return assert_eq!(crate::check(&*self.file).unwrap().findings, []);
            }
        }
        panic!("maintenance never ends");
    }

    fn dictionaries(&self) -> Vec<Vec<u8>> {
        let contents = self.store.contents();
        let ids = 1..=contents.newest_dictionary().unwrap();
        ids.filter_map(|id| contents.dictionary(id).unwrap().map(<[u8]>::to_vec)).collect()
    }

    fn is_compressed(&self, key: &str) -> bool {
        let contents = self.store.contents();
        contents.get(key.as_bytes(), 0).unwrap().unwrap().stored_record().unwrap().plain().is_none()
    }

    fn has_compressed(&self) -> bool {
        self.store.contents().has_compressed_values()
    }
}

#[test]
fn maintenance_and_exports_yield_to_requests() {
    let mut fixture = Fixture::new(settings());
    let calls = base::threads::PaceCalls::during(|| {
        for kind in [1, 2] {
            fixture.put_all("pod/", |number| similar(kind, number));
            fixture.settle();
        }
        fixture.store.compact(300).unwrap();
        fixture.settle();
        fixture.schedules.defragmenter.request(Goal::Erase);
        fixture.settle();
        let view = fixture.store.reader().view();
        view.hash_kv(0).unwrap();
        view.export_records().unwrap().try_next().unwrap();
    });
    let expected = [
        ("cache/read_ahead.rs", 1),
        ("checkpoint/chunk_writer.rs", 1),
        ("checkpoint/read_back.rs", 1),
        ("compression/job.rs", 2),
        ("export/copied_records.rs", 1),
        ("export/etcd_records.rs", 1),
        ("pager/verify.rs", 1),
        ("search/copying_cursor.rs", 1),
    ];
    assert_eq!(expected.map(|(file, _)| (file, calls.sites_in(file))), expected);
}

#[test]
fn similar_values_shrink_and_count_as_before() {
    let [compressed, plain] = [settings(), None].map(|settings| {
        let mut fixture = Fixture::new(settings);
        for kind in [1, 1, 2, 2, 3] {
            fixture.put_all("pod/", |number| similar(kind, number));
            fixture.settle();
        }
        fixture.store.compact(300).unwrap();
        fixture.settle();
        fixture
    });
    assert!(compressed.store.sizes().in_use_bytes * 5 < plain.store.sizes().in_use_bytes);
    assert_eq!(compressed.store.working.state.history_bytes, plain.store.working.state.history_bytes);
    // The length in the header of a compressed entry takes a byte less.
    assert!(plain.store.data_bytes() - compressed.store.data_bytes() <= KEYS);
    assert_eq!(
        (compressed.has_compressed(), plain.has_compressed(), plain.store.saved_bytes()),
        (true, false, 0)
    );
    let [one, other] = [&compressed, &plain].map(|fixture| {
        let view = fixture.store.reader().view();
        let mut records = view.export_records().unwrap();
        let mut exported = Vec::new();
        let mut sizes = Vec::new();
        while let Some(record) = records.try_next().unwrap() {
            exported.push((record.revision, record.stored.to_vec()));
        }
        let each = |_: &[u8], size| {
            sizes.push(size);
            std::ops::ControlFlow::Continue(())
        };
        assert!(view.contents().key_sizes(&KeyRange::all(), each).unwrap().is_continue());
        (exported, sizes, view.hash_all().unwrap())
    });
    assert!(one == other);
}

#[test]
fn random_values_are_left_as_they_are_after_a_probe_of_two_percent() {
    let mut fixture = Fixture::new(settings());
    for round in 0..7 {
        fixture.put_all("random/", |number| random(round * KEYS + number, VALUE_BYTES));
    }
    let job = fixture.store.begin_compression(usize::MAX).unwrap();
    let probed = job.sample(&job.view.contents(), &mut |_| ()).unwrap().len() as u64;
    assert!((1..=fixture.store.data_bytes() / 50).contains(&probed), "{probed} bytes");
    let done = job.run(&mut |_| ()).unwrap();
    assert!(done.groups.is_empty() && done.encoder.is_none(), "the probe ends the job");
    fixture.settle();
    assert_eq!((fixture.has_compressed(), fixture.store.saved_bytes()), (false, 0));
}

#[test]
fn the_probe_reads_no_extent_until_a_value_is_long_enough() {
    let mut fixture = Fixture::new(settings());
    let probed_extents = |fixture: &mut Fixture| {
        let job = fixture.store.begin_compression(usize::MAX).unwrap();
        let mut extents = 0;
        job.sample(&job.view.contents(), &mut |_| extents += 1).unwrap();
        extents
    };
    for _ in 0..4 {
        fixture.put_all("short/", |_| vec![0; MIN_VALUE_BYTES - 1]);
    }
    assert_eq!(probed_extents(&mut fixture), 0);

    fixture.put_all("long/", |_| vec![0; MIN_VALUE_BYTES]);
    fixture.put_all("short/", |_| vec![0; MIN_VALUE_BYTES - 1]);
    assert!(probed_extents(&mut fixture) > 0);
    fixture.settle();
    assert!(fixture.is_compressed("long/100"));
}

#[test]
fn compression_resumes_after_encrypted_values() {
    let mut fixture = Fixture::new(settings());
    fixture
        .put_all("pod/", |number| [&b"k8s:enc:aescbc:v1:key1:"[..], &random(number, VALUE_BYTES)].concat());
    let done = fixture.store.begin_compression(usize::MAX).unwrap().run(&mut |_| ()).unwrap();
    assert!(done.groups.is_empty() && done.encoder.is_none(), "the probe ends the job");
    fixture.store.end_compression(done).unwrap();
    assert_eq!(fixture.store.compressor.waiting_from(), None, "new extents are written at once");
    for _ in 0..8 {
        fixture.put_all("pod/", |number| similar(1, number));
    }
    fixture.settle();
    assert!(fixture.is_compressed("pod/100"));
}

#[test]
fn only_the_first_part_of_a_parallel_job_extends_the_dictionary() {
    let mut fixture = Fixture::new(settings());
    fixture.put_all("pod/", |number| similar(1, number));
    fixture.settle();
    for (prefix, kind) in [("a/", 2), ("b/", 1), ("c/", 1), ("d/", 1), ("e/", 3), ("f/", 1)] {
        fixture.put_all(prefix, |number| similar(kind, number));
    }
    let hash = fixture.store.contents().hash_all().unwrap();
    fixture.store.set_cores(CoreCount::new(6).unwrap());
    let job = Job { may_spawn: true, ..fixture.store.begin_compression(usize::MAX).unwrap() };
    fixture.store.end_compression(job.run(&mut |_| ()).unwrap()).unwrap();
    let compressed =
        ["a/100", "b/100", "c/100", "d/100", "e/100", "f/100"].map(|key| fixture.is_compressed(key));
    assert_eq!(compressed, [true, true, true, true, false, true]);
    assert_eq!(fixture.store.contents().hash_all().unwrap(), hash);
    fixture.store.publish();
    fixture.settle();
}

#[test]
fn jobs_get_half_of_the_cores_also_after_an_install() {
    for (cores, threads) in [(1, 1), (6, 3), (100, 4)] {
        let mut fixture = Fixture::new(settings());
        fixture.store.set_cores(CoreCount::new(cores).unwrap());
        fixture.store.install(Fixture::new(None).store);
        fixture.put_all("pod/", |number| similar(1, number));
        assert_eq!(fixture.store.begin_compression(usize::MAX).unwrap().max_threads, threads);
    }
}

fn secrets_stay_apart() -> bool {
    let mut fixture = Fixture::new(settings());
    fixture.put_all("secret/", |number| similar(7, number));
    fixture.put_all("pod/", |number| similar(1, number));
    fixture.settle();
    let is_learned = |kind| {
        let start = random(kind, 64);
        fixture.dictionaries().concat().windows(start.len()).any(|window| window == start)
    };
    assert!(is_learned(1) && fixture.is_compressed("pod/100"));
    !is_learned(7) && (0..KEYS).all(|number| !fixture.is_compressed(&format!("secret/{number:03}")))
}

#[test]
fn secrets_are_neither_sampled_nor_compressed() {
    assert!(secrets_stay_apart());
    base::mutants::plant_fault(Some(EngineFault::SecretSampled.into()));
    let stays_apart = secrets_stay_apart();
    base::mutants::plant_fault(None);
    assert!(!stays_apart);
}

#[test]
fn a_dictionary_goes_with_its_last_record_but_an_old_view_keeps_it() {
    let mut fixture = Fixture::new(settings());
    fixture.put_all("pod/", |number| similar(1, number));
    fixture.settle();
    let old = fixture.store.reader().view();
    assert_eq!(fixture.dictionaries().len(), 1);
    fixture.put_all("pod/", |_| b"small".to_vec());
    fixture.store.compact(fixture.store.revision()).unwrap();
    fixture.settle();
    assert_eq!(
        (fixture.dictionaries().len(), fixture.has_compressed(), fixture.store.saved_bytes()),
        (0, false, 0)
    );
    fixture.put_all("other/", |number| similar(2, number));
    fixture.settle();
    assert_eq!(old.get_key_value(b"pod/107", 0).unwrap().unwrap().value, similar(1, 107));
}

/// Each round replaces another tenth of the shared bytes, so none of the first sample remains.
#[test]
fn the_dictionary_follows_values_that_drift() {
    let mut fixture = Fixture::new(settings());
    let mut shared = random(1, VALUE_BYTES);
    for (round, at) in (0..VALUE_BYTES).step_by(VALUE_BYTES / 10).enumerate() {
        shared[at..][..VALUE_BYTES / 10].copy_from_slice(&random(2 + round as u64, VALUE_BYTES / 10));
        let before = fixture.store.saved_bytes();
        fixture.put_all("pod/", |number| [&shared[..], &random(!number, 40)].concat());
        fixture.settle();
        let percent = (fixture.store.saved_bytes() - before) * 100 / (KEYS * VALUE_BYTES as u64);
        assert!(round == 0 || percent >= 90, "round {round} saves {percent} %");
    }
    assert!(fixture.dictionaries().concat().len() <= 11 * VALUE_BYTES);
}

#[test]
fn an_existing_store_is_compressed_and_defragmentation_follows_the_settings() {
    let mut fixture = Fixture::new(None);
    for prefix in ["a/", "b/", "c/", "d/", "e/", "f/", "g/", "h/"] {
        fixture.put_all(prefix, |number| similar(prefix.as_bytes()[0].into(), number));
    }
    fixture.settle();
    let file = Arc::clone(&fixture.file);
    let hash = fixture.store.contents().hash_all().unwrap();
    let plain_bytes = fixture.store.sizes().file_bytes;
    drop(fixture);
    let reopen = |settings, defragments| {
        let mut fixture = Fixture::open(Arc::clone(&file), settings);
        if defragments {
            fixture.schedules.defragmenter.request(Goal::Erase);
        }
        fixture.settle();
        assert_eq!(fixture.store.contents().hash_all().unwrap(), hash);
        fixture
    };
    assert!(reopen(settings(), false).is_compressed("a/100"));
    assert!(reopen(settings(), true).store.sizes().file_bytes * 4 < plain_bytes);
    let fixture = reopen(Some(Compression::except(["a/"])), true);
    assert!(!fixture.is_compressed("a/100") && fixture.is_compressed("h/199"));
    assert!(!fixture.dictionaries().concat().windows(64).any(|window| window == random(b'a'.into(), 64)));
    drop(fixture);
    assert!(reopen(None, false).has_compressed());
    assert!(!reopen(None, true).has_compressed());
}

#[test]
fn only_slices_of_the_view_keep_values_in_memory() {
    let mut fixture = Fixture::new(settings());
    fixture.put_all("pod/", |number| similar(1, number));
    fixture.settle();
    let view = fixture.store.reader().view();
    let mut buffer = Vec::new();
    let mut keys = view.range(&KeyRange::all(), 0);
    let mut lengths = view.range(&KeyRange::all(), 0);
    let mut changes = view.changes(0);
    for number in 0..KEYS {
        let item = keys.try_next().unwrap().unwrap();
        assert_eq!(item.read_key_value(&mut buffer).unwrap().value, similar(1, number));
        assert_eq!(item.value_len().unwrap(), VALUE_BYTES);
        let record = item.read_record(&mut buffer).unwrap().to_vec();
        assert_eq!(lengths.try_next_len().unwrap().unwrap().1, record.len());
        let change = changes.try_next().unwrap().unwrap();
        assert_eq!(view.contents().read_record(change.record, &mut buffer).unwrap(), record);
    }
    view.hash_all().unwrap();
    assert_eq!(view.retained.len(), 0);
    let values = [100, 101, 100].map(|number| view.get_key_value(format!("pod/{number}").as_bytes(), 0));
    assert_eq!(
        values.map(|found| found.unwrap().unwrap().value),
        [100, 101, 100].map(|number| similar(1, number))
    );
    assert_eq!(view.retained.len(), 0);
    for number in [100, 101, 100] {
        let key = format!("pod/{number}");
        assert_eq!(view.get(key.as_bytes(), 0).unwrap().unwrap().value().unwrap(), similar(1, number));
    }
    assert_eq!((view.retained.len(), view.clone().retained.len()), (2, 0));
}

#[test]
fn forged_values_and_dictionaries_are_errors() {
    let mut fixture = Fixture::new(settings());
    fixture.put_all("pod/", |number| similar(1, number));
    fixture.settle();
    let view = fixture.store.reader().view();
    let record = view.get(b"pod/105", 0).unwrap().unwrap().stored_record().unwrap();
    let read = |event: &[u8]| {
        let mut buffer = Vec::new();
        let result =
            view.contents().read_record(StoredRecord { event, ..record }, &mut buffer).map(<[u8]>::to_vec);
        (result, buffer.capacity())
    };
    let before = split_at_value(record.event).unwrap().0;
    let plain = read(record.event).0.unwrap();
    for bit in 8 * (before.len() + 1)..8 * record.event.len() {
        let mut forged = record.event.to_vec();
        forged[bit / 8] ^= 1 << (bit % 8);
        match read(&forged).0 {
            Ok(found) => assert!(found.starts_with(&plain), "bit {bit}"),
            Err(error) => assert!(matches!(error, Error::Inconsistent { .. }), "bit {bit}: {error}"),
        }
    }
    for (len, frame) in [(u64::MAX, 10), (65 << 20, 10_000), (1 << 20, 10), (0, 10)] {
        let mut field = Vec::new();
        let mut forged = [before, &[0x3a]].concat();
        varint::put(&mut field, len);
        field.extend([&[1, 0][..], &vec![0; 4 + frame]].concat());
        varint::put(&mut forged, field.len() as u64);
        let (result, allocated) = read(&[forged, field].concat());
        assert!(matches!(result, Err(Error::Inconsistent { .. })) && allocated == 0, "{len}: {result:?}");
    }
    let mut dictionary = fixture.dictionaries().remove(0);
    dictionary[100] ^= 1;
    fixture.store.working.put_dictionary(1, &dictionary).unwrap();
    assert!(fixture.store.contents().audit().unwrap()[0].contains("wrong checksum"));
    fixture.store.working.tree.delete(schema::DICTIONARIES, &[0, 0, 0, 0, 0, 0, 0, 1, 0]).unwrap();
    let error = fixture.store.contents().get_key_value(b"pod/105", 0).unwrap_err();
    assert!(error.to_string().contains("its dictionary is missing"), "{error}");
}

#[test]
fn a_defragmentation_removes_deleted_values_from_the_dictionaries() {
    let mut fixture = Fixture::new(settings());
    let has_sample = |fixture: &Fixture| {
        let sample = &random(1, VALUE_BYTES)[..64];
        fixture.dictionaries().iter().any(|content| content.windows(64).any(|bytes| bytes == sample))
    };
    for kind in [1, 2] {
        fixture.put_all("pod/", |number| similar(kind, number));
        fixture.settle();
    }
    fixture.store.compact(fixture.store.revision()).unwrap();
    fixture.settle();
    assert!(has_sample(&fixture));
    fixture.store.rewrite_values().unwrap();
    fixture.store.publish();
    fixture.settle();
    assert!(!has_sample(&fixture) && fixture.is_compressed("pod/100"));
}

/// Runs the rewrite of a start with one extent in each job, for at most `max_jobs` jobs. Returns their number.
fn probe(file: &Arc<dyn File>, max_jobs: u32) -> u32 {
    let Fixture { mut store, .. } = Fixture::open(Arc::clone(file), settings());
    let mut jobs = 0;
    while store.is_rewriting_values() && jobs < max_jobs {
        let done = store.begin_compression(1).unwrap().run(&mut |_| ()).unwrap();
        store.end_compression(done).unwrap();
        store.publish();
        jobs += 1;
    }
    store.checkpoint_now().unwrap();
    jobs
}

#[test]
fn a_long_history_that_does_not_compress_is_probed_once_and_to_its_end() {
    for ends_with_pods in [false, true] {
        let mut fixture = Fixture::new(None);
        for round in 0..4 {
            fixture.put_all("key/", |number| random(round * KEYS + number, VALUE_BYTES));
        }
        if ends_with_pods {
            fixture.put_all("pod/", |number| number.to_be_bytes().repeat(VALUE_BYTES / 8));
        }
        fixture.settle();
        let file = Arc::clone(&fixture.file);
        drop(fixture);
        let first = probe(&file, schedule::MAX_PROBES + 1);
        let rest = probe(&file, u32::MAX);
        println!("{first} + {rest} jobs");
        assert_eq!(probe(&file, u32::MAX), 0);
        assert_eq!(Fixture::open(file, None).store.saved_bytes() > 0, ends_with_pods);
    }
}

#[test]
fn a_compressed_value_is_read_in_the_destructor_of_a_thread_local() {
    struct ReadsOnDrop(crate::View);
    impl Drop for ReadsOnDrop {
        fn drop(&mut self) {
            assert_eq!(self.0.get(b"text/007", 0).unwrap().unwrap().copy_value().unwrap(), few_letters(7));
        }
    }
    /// Only zstd compresses it.
    fn few_letters(number: u64) -> Vec<u8> {
        random(number, VALUE_BYTES).iter().map(|byte| byte % 16).collect()
    }
    thread_local!(static LAST: std::cell::OnceCell<ReadsOnDrop> = const { std::cell::OnceCell::new() });
    let mut fixture = Fixture::new(settings());
    fixture.put_all("text/", few_letters);
    fixture.settle();
    assert!(fixture.is_compressed("text/007"));
    let reader = fixture.store.reader();
    let run = move || {
        // Destructors run in the reverse order of the first uses.
        LAST.with(|last| _ = last.set(ReadsOnDrop(reader.view())));
        drop(ReadsOnDrop(reader.view()));
    };
    std::thread::spawn(run).join().unwrap();
}

/// A store of 4.8 MB that was written without compression.
fn plain_history(mut fixture: Fixture) -> Arc<dyn File> {
    fixture.store.set_compression(None);
    for prefix in ["a/", "b/", "c/", "d/", "e/", "f/", "g/", "h/"] {
        fixture.put_all(prefix, |number| similar(1, number));
    }
    fixture.settle();
    fixture.file
}

#[test]
fn an_interrupted_rewrite_resumes_after_a_restart() {
    let file = plain_history(Fixture::new(None));
    // The first start, a defragmentation with a new prefix, and one without compression.
    let without_h = Some(Compression::except(["h/"]));
    for (settings, is_requested, key, ends_compressed) in
        [(settings(), false, "h/100", true), (without_h, true, "h/100", false), (None, true, "g/100", false)]
    {
        let mut fixture = Fixture::open(Arc::clone(&file), settings.clone());
        if is_requested {
            fixture.store.rewrite_values().unwrap();
            fixture.store.publish();
        }
        let done = fixture.store.begin_compression(1).unwrap().run(&mut |_| ()).unwrap();
        fixture.store.end_compression(done).unwrap();
        fixture.store.checkpoint_now().unwrap();
        drop(fixture);
        let mut fixture = Fixture::open(Arc::clone(&file), settings);
        assert!(fixture.is_compressed(key) != ends_compressed);
        fixture.settle();
        assert!(fixture.is_compressed(key) == ends_compressed);
    }
}

#[test]
fn history_that_a_checkpoint_has_stored_plain_is_compressed_after_a_restart() {
    let mut fixture = Fixture::new(settings());
    fixture.put_all("pod/", |number| similar(1, number));
    fixture.settle();
    let mut fixture = Fixture::open(plain_history(fixture), settings());
    fixture.settle();
    assert!(fixture.is_compressed("a/100") && fixture.is_compressed("h/100"));
}

#[test]
fn a_range_reads_values_of_alternating_dictionaries() {
    let mut fixture = Fixture::new(settings());
    // Each value occurs twice, so it joins a dictionary. The probe sees only the zeros.
    let value = |number: u64| [vec![0; 4096], random(number / 2, 56_000)].concat();
    let mut write = fixture.store.begin();
    for number in 0..48_u8 {
        write.put(&[number % 3, number], &value(number.into()), 0).unwrap();
    }
    write.finish().unwrap();
    fixture.store.publish();
    fixture.settle();
    assert!(fixture.dictionaries().len() > 1);
    let view = fixture.store.reader().view();
    let found = Vec::from_iter(view.range(&KeyRange::all(), 0).key_values().map(Result::unwrap));
    assert_eq!(found.len(), 48);
    assert!(found.iter().all(|found| found.value == value(found.key[1].into())));
}

#[test]
fn the_backlog_lasts_until_old_values_are_compressed() {
    let mut fixture = Fixture::new(None);
    fixture.put_all("pod/", |number| similar(1, number));
    fixture.settle();
    assert!(!fixture.store.has_compression_backlog());
    fixture.store.set_compression(settings());
    assert!(fixture.store.has_compression_backlog());
    fixture.settle();
    assert!(!fixture.store.has_compression_backlog() && fixture.is_compressed("pod/100"));
}

/// A dictionary grows and loses records, and a compaction runs during a job. `settle` audits the store.
fn compress_beside_compactions() {
    let mut fixture = Fixture::new(settings());
    for kind in [1, 2] {
        fixture.put_all("pod/", |number| similar(kind, number));
        fixture.settle();
    }
    fixture.put_all("pod/", |number| similar(2, number));
    fixture.put_all("pod/", |number| similar(2, number + 1));
    let store = &mut fixture.store;
    let done = store.begin_compression(usize::MAX).unwrap().run(&mut |_| ()).unwrap();
    store.compact(store.revision() - KEYS as i64 / 2).unwrap();
    while store.compaction_pending() {
        store.compact_slice(1000).unwrap();
    }
    let records = store.contents().changes(0).count();
    store.end_compression(done).unwrap();
    assert_eq!(store.contents().changes(0).count(), records, "dropped records stay dropped");
    store.publish();
    fixture.settle();
    fixture.store.compact(fixture.store.revision()).unwrap();
    fixture.settle();
}

#[test]
fn planted_faults_are_found() {
    use EngineFault::{DictionaryFreedEarly, DictionaryNotStored, StaleCompressionAdopted};
    compress_beside_compactions();
    for fault in [DictionaryFreedEarly, DictionaryNotStored, StaleCompressionAdopted] {
        base::mutants::plant_fault(Some(fault.into()));
        let result = std::panic::catch_unwind(compress_beside_compactions);
        base::mutants::plant_fault(None);
        assert!(result.is_err(), "{fault:?} was not found");
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_full_dictionary_is_followed_by_a_new_one() {
        let mut fixture = Fixture::new(settings());
        for round in 0..3 {
            // Six kinds of 60,000 bytes, each in a row, so that the probe sees repeats.
            fixture.put_all("pod/", |number| random(round * 10 + number / 34, 60_000));
            fixture.settle();
        }
        assert_eq!(fixture.dictionaries().len(), 2);
        assert!(fixture.store.saved_bytes() * 10 > fixture.store.data_bytes() * 9);
    }
}

//! Copies of stores in every kind of state, and streams that are damaged or forged.

use std::sync::Arc;

use harness::test_size;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::tests::memory_file;
use crate::{BaseShape, Compression, File, Options, Store, SystemBucket};

const SECRET: &[u8] = b"a password";

fn open(file: &Arc<dyn File>) -> Store {
    Store::open(Arc::clone(file), Options::default()).unwrap()
}

/// A store whose keys are short, long, secret or leased, and whose compaction may be unfinished.
fn random_store(seed: u64, writes: usize) -> Store {
    fill(open(&(Arc::new(memory_file()) as _)), seed, writes, 1)
}

fn random_store_with_deltas(seed: u64, writes: usize) -> Store {
    let mut store = open(&(Arc::new(memory_file()) as _));
    store.set_base_shape(BaseShape::TINY);
    store.set_blind_puts(true);
    let mut store = fill(store, seed, writes, 1);
    while !store.compact_slice(50).unwrap().done {}
    fill(store, seed, writes / 4, 1)
}

/// `slices` of compaction run from time to time.
fn fill(mut store: Store, seed: u64, writes: usize, slices: usize) -> Store {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    store
        .set_compression(Some(Compression { min_batch_bytes: 32 << 10, ..Compression::except(["secret/"]) }));
    store.system_put(SystemBucket::AuthUsers, b"root", SECRET).unwrap();
    let mut text = vec![0; 2000];
    rng.fill(&mut text[..]);
    for _ in 0..writes {
        let number = rng.random_range(0..100_u32);
        let (key, value) = match number {
            0 => (format!("secret/{seed}"), SECRET.to_vec()),
            1..3 => (format!("{}{number}", "long".repeat(600)), Vec::new()),
            _ => (format!("key/{number}"), [&text[..], &rng.random::<[u8; 8]>()].concat()),
        };
        let mut write = store.begin();
        match rng.random_range(0..10) {
            0 => _ = write.delete(key.as_bytes()).unwrap(),
            lease => _ = write.put(key.as_bytes(), &value, i64::from(lease == 1)).unwrap(),
        }
        write.finish().unwrap();
        store.publish();
        match rng.random_range(0..200) {
            0 => store.checkpoint_now().unwrap(),
            1 => _ = store.compact(store.revision() - 1),
            2 => (0..slices).for_each(|_| _ = store.compact_slice(50).unwrap()),
            3..12 => {
                if let Some(extents) = store.begin_extents(1 << 20) {
                    store.end_extents(extents.run(&mut |_| ()).unwrap()).unwrap();
                }
            }
            _ => {}
        }
    }
    store.publish();
    store
}

/// The stream, and its bytes that are not marked as secret.
fn export(store: &Store) -> (Vec<u8>, Vec<u8>) {
    let form = StoredForm::of(store.reader().view()).unwrap();
    let mut all = Vec::new();
    let mut public = Vec::new();
    let sink = |bytes: &[u8], is_secret: bool| {
        all.extend(bytes);
        public.extend(if is_secret { &[] } else { bytes });
        Ok(())
    };
    form.write::<ImportError>(&[b"secret/".to_vec()], sink).unwrap();
    assert_eq!([form.bytes(), StoredForm::declared_bytes(&all).unwrap()], [all.len() as u64; 2]);
    (all, public)
}

fn import(stream: &[u8]) -> Result<(Store, Arc<dyn File>), ImportError> {
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut store = open(&file);
    let mut import = StoredImport::begin(stream)?;
    while import.import_next(&mut store)? {}
    import.finish(&mut store).map(|()| (store, file))
}

#[test]
fn a_copy_equals_its_original_and_continues_like_it() {
    let mut compressed = 0;
    let mut compacting = 0;
    for seed in test_size::seeds(0..12) {
        let mut original = random_store(seed, [0, 1, 30, 800][(seed as usize).min(3)]);
        let (stream, public) = export(&original);
        for hidden in [SECRET, b"secret/"] {
            assert!(!public.windows(hidden.len()).any(|bytes| bytes == hidden), "seed {seed}");
        }
        let (mut copy, file) = import(&stream).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        copy.checkpoint_now().unwrap();
        drop(copy);
        assert_eq!(crate::check(&*file).unwrap().findings, [], "seed {seed}");
        let mut copy = open(&file);
        // The partitions of a copy lack the generations of their runs.
        let without_partitions = |stream: &[u8]| {
            let parts = parts(stream).into_iter().filter(|part| stream[part.start] != schema::PARTITIONS.0);
            (stream.len(), Vec::from_iter(parts.flat_map(|part| stream[part].to_vec())))
        };
        assert!(without_partitions(&export(&copy).0) == without_partitions(&stream), "seed {seed}");
        let is_compressed = (stream.len() as u64) < original.data_bytes() / 2;
        assert_eq!(StoredForm::of(original.reader().view()).unwrap().is_compressed(), is_compressed);
        compressed += u32::from(is_compressed);
        compacting += u32::from(copy.compaction_pending());
        let [expected, found] = [&mut original, &mut copy].map(|store| {
            let mut write = store.begin();
            write.put(b"key/7", b"later", 0).unwrap();
            write.finish().unwrap();
            while store.compaction_pending() {
                store.compact_slice(1000).unwrap();
            }
            assert_eq!(store.contents().audit().unwrap(), [""; 0], "seed {seed}");
            (store.revision(), store.contents().hash_all().unwrap())
        });
        assert_eq!(found, expected, "seed {seed}");
    }
    if test_size::has_usual_seeds() {
        assert!(compressed > 0 && compacting > 0, "{compressed} compressed, {compacting} compacting");
    }
}

#[test]
fn the_runs_of_a_sorted_base_do_not_reveal_a_secret() {
    let mut store = random_store_with_deltas(3, 800);
    let mut write = store.begin();
    write.put(b"secret/swept", SECRET, 0).unwrap();
    write.finish().unwrap();
    let mut store = fill(store, 4, 10, 1);
    store.compact(store.revision()).unwrap();
    while !store.compact_slice(50).unwrap().done {}
    store.publish();
    let (stream, public) = export(&store);
    for hidden in [SECRET, b"secret/"] {
        assert!(!public.windows(hidden.len()).any(|bytes| bytes == hidden));
    }
    assert!(public.len() > stream.len() / 4);
}

/// The ranges of the header and of each entry, with their checksums.
fn parts(stream: &[u8]) -> Vec<std::ops::Range<usize>> {
    let next = |last: &std::ops::Range<usize>| {
        let &[_, _, a, b, c, d, e, f] = stream[last.end..].first_chunk()?;
        let bytes = usize::from(u16::from_le_bytes([a, b])) + u32::from_le_bytes([c, d, e, f]) as usize;
        Some(last.end..last.end + ENTRY_HEADER_BYTES + bytes + CHECKSUM_BYTES)
    };
    std::iter::successors(Some(0..HEADER_BYTES + CHECKSUM_BYTES), next).collect()
}

fn with_checksum(stream: &mut [u8], part: &std::ops::Range<usize>) {
    let (data, checksum) = stream[part.clone()].split_last_chunk_mut().unwrap();
    *checksum = crc32fast::hash(data).to_le_bytes();
}

#[test]
fn rejects_a_damaged_stream_and_survives_a_forged_one() {
    damage_and_forge(export(&random_store(5, 200)).0);
    damage_and_forge(export(&random_store_with_deltas(5, 400)).0);
}

fn damage_and_forge(stream: Vec<u8>) {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let parts = parts(&stream);
    assert!(import(&[&stream[..], &[0]].concat()).is_err());
    for round in 0..200 {
        let part = &parts[if round < 40 { 0 } else { rng.random_range(0..parts.len()) }];
        assert!(matches!(import(&stream[..part.end - 1]), Err(ImportError::Read(_))));
        let mut changed = stream.clone();
        changed[rng.random_range(part.clone())] ^= 1 << rng.random_range(0..8);
        assert!(import(&changed).is_err(), "round {round}");
        with_checksum(&mut changed, part);
        // Some changes give another valid store.
        drop(import(&changed));
    }
}

/// The stream of a member that has no base yet, and the same store as this release opens it.
fn with_dropped_records() -> (Vec<u8>, Store) {
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut store = fill(open(&file), 5, 800, 0);
    store.compact(store.revision()).unwrap();
    let scanned = store.revision() * 3 / 4;
    store.close_as_earlier_release(scanned).unwrap();

    let store = open(&file);
    assert!(store.contents().dropped_bytes() > 0);
    let mut stream = export(&store).0;
    stream[STATE_FIELD].copy_from_slice(&crate::btree::newest_meta(&*file).unwrap().unwrap().user);
    with_checksum(&mut stream, &(0..HEADER_BYTES + CHECKSUM_BYTES));
    (stream, store)
}

#[test]
fn the_copy_of_a_store_without_a_base_gets_one() {
    let (stream, original) = with_dropped_records();
    assert_eq!(stream[STATE_FIELD.start], 6);
    let (mut copy, _) = import(&stream).unwrap();
    assert_eq!(copy.working.state, original.working.state);
    while !copy.compact_slice(50).unwrap().done {}
    assert_eq!(copy.contents().audit().unwrap(), [""; 0]);
    assert_eq!(copy.contents().hash_all().unwrap(), original.contents().hash_all().unwrap());
}

#[test]
fn rejects_dropped_records_that_do_not_match_an_extent() {
    let stream = with_dropped_records().0;
    let part = parts(&stream).swap_remove(1);
    assert_eq!(stream[part.start], schema::DROPPED.0);
    let key_end = part.start + ENTRY_HEADER_BYTES + usize::from(stream[part.start + 2]);
    // The sub revision of the extent, and the sum of the dropped bytes.
    for (at, reason) in
        [(key_end - 1, "disagree on the dropped records"), (key_end + 4, "does not match Dropped")]
    {
        let mut forged = stream.clone();
        forged[at] ^= 1;
        with_checksum(&mut forged, &part);
        let error = import(&forged).err().expect(reason);
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn rejects_a_stream_without_a_bucket_that_others_refer_to() {
    let buckets = [schema::REVISIONS, schema::LEASE_KEYS, schema::DICTIONARIES, schema::DROPPED];
    assert_missed(&with_dropped_records().0, &buckets);
    assert_missed(
        &export(&random_store_with_deltas(5, 800)).0,
        &[schema::PARTITIONS, schema::RUNS, schema::LEASE_KEYS],
    );
}

fn assert_missed(stream: &[u8], buckets: &[Bucket]) {
    for bucket in buckets {
        let kept = parts(stream).into_iter().filter(|part| part.start == 0 || stream[part.start] != bucket.0);
        let mut forged: Vec<u8> = kept.flat_map(|part| stream[part].to_vec()).collect();
        let bytes = forged.len() as u64;
        forged[12..20].copy_from_slice(&bytes.to_le_bytes());
        with_checksum(&mut forged, &(0..HEADER_BYTES + CHECKSUM_BYTES));
        let error = import(&forged).err().unwrap_or_else(|| panic!("{} is not missed", bucket.name()));
        assert!(!matches!(error, ImportError::Read(_)), "{error}");
    }
}

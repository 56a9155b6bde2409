//! Sorted files agree with a map, stay few, and report the faults of their storage.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt as _;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::Error;

thread_local! {
    /// The blocks that this thread has read.
    pub(in crate::store::transaction) static READ_BLOCKS: Cell<u32> = const { Cell::new(0) };
}

fn put(value: impl Into<Vec<u8>>) -> Write<'static> {
    Write { value: Some(value.into().into()), lease: None }
}

fn add_file(sorted_files: &mut SortedFiles, store: &Store, writes: &BTreeMap<Vec<u8>, Write<'_>>) {
    let mut file = sorted_files.begin_file(store);
    writes.iter().for_each(|(key, write)| file.push(key, write).unwrap());
    file.finish().unwrap();
}

/// Some keys fill a block, so that files have several levels.
fn random_key(rng: &mut ChaCha8Rng) -> Vec<u8> {
    let number = rng.random_range(0..2000_u16);
    let padding = if number.is_multiple_of(9) { 5000 } else { 0 };
    [&number.to_be_bytes()[..], &vec![b'k'; padding]].concat()
}

#[test]
fn files_agree_with_a_map_and_their_number_is_logarithmic() {
    let dir = harness::test_support::memory_dir();
    let store = Store::open(&dir).unwrap();
    for seed in harness::test_size::seeds(0..2) {
        println!("seed {seed}");
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut sorted_files = SortedFiles::default();
        let mut expected = BTreeMap::new();
        for number in 1..300_usize {
            // With this key, no buffer continues a file.
            let mut writes = BTreeMap::from([(vec![0], Write::DELETION)]);
            for _ in 0..rng.random_range(1..20) {
                let value = vec![number as u8; [0, 10, 2000][rng.random_range(0..3)]];
                writes.insert(
                    random_key(rng),
                    if rng.random_ratio(1, 4) { Write::DELETION } else { put(value) },
                );
            }
            add_file(&mut sorted_files, &store, &writes);
            expected.extend(writes.into_iter().map(|(key, write)| (key, write.value)));
            assert_eq!(sorted_files.files.len(), number % 16 + number / 16 % 16 + number / 256);

            let key = random_key(rng);
            assert_eq!(sorted_files.get(&key).unwrap().map(|write| write.value).as_ref(), expected.get(&key));
            let end = [&key[..], b"\0"].concat().max(random_key(rng));
            let side = if rng.random() { Side::Front } else { Side::Back };
            let mut merge = sorted_files.range(&crate::KeyRange::from(&key..&end).0, side).unwrap();
            let mut wanted = expected.range(key..end);
            for _ in 0..50 {
                let next = if side == Side::Front { wanted.next() } else { wanted.next_back() };
                assert_eq!(merge.key(), next.map(|(key, _)| &key[..]));
                let Some((_, value)) = next else { break };
                assert_eq!(&merge.write().unwrap().value, value);
                merge.advance().unwrap();
            }
        }
    }
}

#[test]
fn ascending_buffers_continue_one_file_and_need_no_filter() {
    let dir = harness::test_support::memory_dir();
    let store = Store::open(&dir).unwrap();
    let rng = &mut ChaCha8Rng::seed_from_u64(1);
    let all =
        BTreeMap::from_iter((0..1000).map(|_| (random_key(rng), put(vec![1; rng.random_range(0..2000)]))));
    let assert_has_first = |mut merge: Merge, keys: usize| {
        for (key, write) in all.iter().take(keys) {
            assert_eq!((merge.key(), &merge.write().unwrap().value), (Some(&key[..]), &write.value));
            merge.advance().unwrap();
        }
        assert_eq!(merge.key(), None);
    };

    let mut sorted_files = SortedFiles::default();
    let mut keys = 0;
    while keys < all.len() {
        let older = sorted_files.range(&KeyRange::all(), Side::Front).unwrap();
        let buffer = all.iter().skip(keys).take(rng.random_range(1..40));
        let buffer = BTreeMap::from_iter(buffer.map(|(key, write)| (key.clone(), write.clone())));
        add_file(&mut sorted_files, &store, &buffer);
        assert_has_first(older, keys);
        keys += buffer.len();
    }
    assert!(sorted_files.get(b"z").unwrap().is_none());
    assert!(sorted_files.files.len() == 1 && sorted_files.filter.get().is_none());
    assert!(all.iter().all(|(key, write)| sorted_files.get(key).unwrap().unwrap().value == write.value));
    assert_has_first(sorted_files.into_merge().unwrap(), keys);
}

#[test]
fn only_many_searches_in_several_files_merge_them() {
    let dir = harness::test_support::memory_dir();
    let store = Store::open(&dir).unwrap();
    let mut sorted_files = SortedFiles::default();
    for number in 1..=5 {
        add_file(&mut sorted_files, &store, &b"az".map(|first| (vec![first, number], put("v"))).into());
    }
    let mut read = |key: &[u8]| {
        for _ in 0..100 {
            sorted_files.get(key).unwrap();
            sorted_files.merge_for_reads(&store);
        }
        sorted_files.files.len()
    };
    assert_eq!(read(b"not written"), 5);
    assert_eq!(read(b"z\x01"), 1);
}

#[test]
fn a_changed_byte_is_found() {
    let dir = harness::test_support::memory_dir();
    let store = Store::open(&dir).unwrap();
    for value_bytes in [1000, 10_000] {
        let mut sorted_files = SortedFiles::default();
        add_file(
            &mut sorted_files,
            &store,
            &(1..20).map(|key| (vec![key], put(vec![0; value_bytes]))).collect(),
        );
        sorted_files.files[0].storage.file.write_all_at(b"x", 100).unwrap();
        assert!(matches!(sorted_files.get(&[1]), Err(Error::Io { kind: io::ErrorKind::InvalidData, .. })));
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_full_disk_is_no_space() {
    let dir = harness::test_support::memory_dir();
    let mut file = TemporaryFile::create(&Store::open(&dir).unwrap()).unwrap();
    file.file = std::fs::File::options().write(true).open("/dev/full").unwrap().into();
    assert!(matches!(file.append(b"block").and_then(|_| file.flush()), Err(Error::NoSpace { .. })));
}

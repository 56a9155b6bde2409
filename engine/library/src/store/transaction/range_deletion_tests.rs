//! Deleted ranges in sorted files: they agree with a map, and take bounded memory and linear work.

use std::collections::BTreeMap;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tempfile::TempDir;

use super::Transaction;
use super::sorted_files::tests::READ_BLOCKS;
use super::tests::STEPS;
use crate::{Batch, KeyRange, Options, Retention, Store};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn store_with(buffer_bytes: usize, contents: &Model) -> (TempDir, Store) {
    let dir = harness::test_support::memory_dir();
    let store = Options::new()
        .member_options(|member| member.buffer_bytes = Some(buffer_bytes))
        .retention(Retention::All)
        .open(&dir)
        .unwrap();
    let mut batch = Batch::new();
    contents.iter().for_each(|(key, value)| _ = batch.put(key, value));
    store.write(&batch).unwrap();
    (dir, store)
}

/// Some keys directly follow others. Some fill a block, so that files have several levels.
fn random_key(rng: &mut ChaCha8Rng, number: u8) -> Vec<u8> {
    let zeros = [0, 0, 0, 1, 1, 1500][rng.random_range(0..6)];
    [&[number][..], &vec![0; zeros]].concat()
}

fn random_range(rng: &mut ChaCha8Rng) -> KeyRange {
    let first = rng.random_range(1..60);
    let last = first + [0, 1, 1, 2, 5, 20][rng.random_range(0..6)];
    let [start, end] = [first, last].map(|number| random_key(rng, number));
    match rng.random_range(0..40) {
        0 => (start..).into(),
        1 => (..end).into(),
        2..20 => (start..=end).into(),
        _ => (start..end).into(),
    }
}

fn assert_same_range(txn: &Transaction, model: &Model, range: &KeyRange) {
    let pairs = || model.clone().into_iter().filter(|(key, _)| range.contains(key));
    assert!(txn.range(range).map(Result::unwrap).eq(pairs()), "forward in {range:?}");
    assert!(txn.range(range).rev().map(Result::unwrap).eq(pairs().rev()), "backward in {range:?}");
    assert_eq!(txn.count(range), Ok(pairs().count() as u64), "{range:?}");
}

#[test]
fn reads_and_the_commit_agree_with_a_map() {
    for seed in harness::test_size::seeds(0..40) {
        println!("seed {seed}");
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let before = Model::from_iter((0..150).map(|at| (random_key(rng, 1 + at % 70), b"old".to_vec())));
        let (_dir, store) = store_with([500, 3000, 10_000][rng.random_range(0..3)], &before);
        let mut watcher = store.watch(..).unwrap();
        let mut model = before.clone();
        let mut txn = store.begin_exclusive().unwrap();
        // Reads merge all files, so some seeds have few of them.
        let steps_per_read = [3, 20, 200][rng.random_range(0..3)];
        for step in 0..rng.random_range(20..400) {
            let number = rng.random_range(1..70);
            let key = random_key(rng, number);
            match rng.random_range(0..10) {
                0..3 => {
                    let range = random_range(rng);
                    model.retain(|key, _| !range.contains(key));
                    txn.delete_range(range).unwrap();
                }
                3 => {
                    model.remove(&key);
                    txn.delete(key).unwrap();
                }
                _ => {
                    txn.put(&key, step.to_string()).unwrap();
                    model.insert(key, step.to_string().into());
                }
            }
            if rng.random_ratio(1, steps_per_read) {
                for number in 1..70 {
                    let key = random_key(rng, number);
                    assert_eq!(txn.get(&key).unwrap().as_ref(), model.get(&key));
                }
                assert_same_range(&txn, &model, &random_range(rng));
                assert_same_range(&txn, &model, &KeyRange::from(..));
            }
        }
        txn.commit().unwrap();

        let stored = store.range(..).unwrap().map(Result::unwrap);
        assert!(stored.map(|entry| (entry.key, entry.value)).eq(model.clone()));
        let events = watcher.recv().unwrap();
        let mut changed = Vec::from_iter(events.iter().map(|event| event.key().to_vec()));
        let deleted = before.keys().filter(|key| !model.contains_key(*key));
        let put = model.iter().filter(|(_, value)| *value != b"old").map(|(key, _)| key);
        let mut expected = Vec::from_iter(deleted.chain(put).cloned());
        changed.sort();
        expected.sort();
        assert!(changed == expected, "each changed key has one event");
    }
}

const DOCUMENTS: u32 = 3000;
const BUFFER_BYTES: usize = 16 << 10;

fn row(document: u32, row: u8) -> Vec<u8> {
    [&document.to_be_bytes()[..], &[row]].concat()
}

fn old_rows() -> Model {
    Model::from_iter((0..DOCUMENTS).map(|document| (row(document, 9), Vec::new())))
}

#[test]
fn many_ranges_take_bounded_memory_and_read_each_block_about_once() {
    type Range = fn(u32) -> KeyRange;
    let ranges: [(&str, Range, u64); 3] = [
        ("one document", |document| KeyRange::prefix(document.to_be_bytes()), 2 * u64::from(DOCUMENTS)),
        ("all documents", |_| KeyRange::from(..), 2),
        ("no rows", |document| (row(document, 3)..row(document, 4)).into(), 3 * u64::from(DOCUMENTS)),
    ];
    for (name, range, keys_afterward) in ranges {
        let (_dir, store) = store_with(BUFFER_BYTES, &old_rows());
        let mut txn = store.begin_exclusive().unwrap();
        READ_BLOCKS.set(0);
        for step in 0..DOCUMENTS {
            let document = step * 1013 % DOCUMENTS;
            txn.delete_range(range(document)).unwrap();
            txn.put(row(document, 0), [0; 20]).unwrap();
            txn.put(row(document, 1), [1; 20]).unwrap();
            // This fills the buffer.
            txn.put("large", vec![0; if step % 50 == 0 { BUFFER_BYTES } else { 0 }]).unwrap();

            let state = txn.state();
            let memory_bytes = state.writes.memory_bytes() + state.skipped.memory_bytes();
            assert!(memory_bytes <= 2 * BUFFER_BYTES, "{name}: {memory_bytes} bytes after {step} documents");
        }
        txn.delete("large").and_then(|()| txn.commit()).unwrap();

        // All cells together fill about 100 blocks.
        assert!(READ_BLOCKS.get() <= 300, "{name}: {} blocks", READ_BLOCKS.get());
        assert_eq!(store.view().unwrap().count(..), Ok(keys_afterward), "{name}");
    }
}

#[test]
fn iterators_pass_deleted_ranges_in_linear_work() {
    // One range has all keys, or each range has one key, or none has a key.
    for (step, first_row, has_old_rows) in [(DOCUMENTS, 0, true), (1, 9, true), (1, 9, false)] {
        let mut contents = if has_old_rows { old_rows() } else { Model::new() };
        contents.insert(b"last".into(), Vec::new());
        let (_dir, store) = store_with(BUFFER_BYTES, &contents);
        let mut txn = store.begin_exclusive().unwrap();
        for document in (0..DOCUMENTS).step_by(step as usize) {
            txn.delete_range(row(document, first_row)..row(document + step - 1, 10)).unwrap();
        }

        STEPS.set(0);
        READ_BLOCKS.set(0);
        for _ in 0..100 {
            // This moves the buffer to a file, which ends all cursors.
            txn.put("z", vec![0; BUFFER_BYTES]).unwrap();
            assert_eq!(txn.keys(..).next(), Some(Ok(b"last".to_vec())));
        }
        assert!(STEPS.get() <= 2 * DOCUMENTS, "{} steps", STEPS.get());
        assert!(READ_BLOCKS.get() <= 1000, "{} blocks", READ_BLOCKS.get());
    }
}

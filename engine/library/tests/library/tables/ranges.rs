//! Ranges and prefixes select what they select in a sorted map.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds as _};

use graven::{Batch, Store, Table, TableDefinition, TableRange};
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::{from_hex, keys_of};
use crate::setup::{new_store, small};

type Triple = (String, i64, Vec<u8>);

const TRIPLES: TableDefinition<Triple, u32> = TableDefinition::new("t");

#[test]
fn a_tuple_prefix_matches_whole_elements() {
    const PAIRS: TableDefinition<(String, i32), ()> = TableDefinition::new("pairs");
    let (_dir, store) = new_store(&small());
    let pairs = store.table(PAIRS).unwrap();
    for key in [("", 1), ("a", i32::MIN), ("a", 1), ("a", i32::MAX), ("a\0", 1), ("a\0b", 1), ("ab", 1)] {
        pairs.put(key, ()).unwrap();
    }
    let numbers_of_a = [i32::MIN, 1, i32::MAX].map(|number| ("a".to_owned(), number));
    assert_eq!(keys_of(pairs.prefix(("a",)).unwrap()), numbers_of_a);
    assert_eq!(keys_of(pairs.prefix(("a", 1)).unwrap()), [("a".into(), 1)]);
    assert_eq!(keys_of(pairs.prefix(("",)).unwrap()), [("".into(), 1)]);
    assert_eq!(keys_of(pairs.prefix(("a\0",)).unwrap()), [("a\0".into(), 1)]);

    const SINGLES: TableDefinition<(String,), ()> = TableDefinition::new("singles");
    const NESTED: TableDefinition<((String,), u8), ()> = TableDefinition::new("nested");
    let singles = store.table(SINGLES).unwrap();
    let nested = store.table(NESTED).unwrap();
    for name in ["a", "a\0", "ab"] {
        singles.put((name,), ()).unwrap();
        nested.put(((name,), 0), ()).unwrap();
    }
    assert_eq!(keys_of(singles.prefix(("a",)).unwrap()), [("a".into(),)]);
    assert_eq!(keys_of(nested.prefix((("a",),)).unwrap()), [(("a".into(),), 0)]);
}

#[test]
fn a_prefix_of_a_string_or_of_bytes_matches_their_beginning() {
    const NAMES: TableDefinition<String, ()> = TableDefinition::new("names");
    const BLOBS: TableDefinition<Vec<u8>, ()> = TableDefinition::new("blobs");
    let (_dir, store) = new_store(&small());
    let names = store.table(NAMES).unwrap();
    for name in ["", "a", "a\0", "a\0b", "a\x01", "ab", "b"] {
        names.put(name, ()).unwrap();
    }
    assert_eq!(keys_of(names.prefix("a").unwrap()), ["a", "a\0", "a\0b", "a\x01", "ab"]);
    assert_eq!(keys_of(names.prefix("a\0").unwrap()), ["a\0", "a\0b"]);
    assert_eq!(names.count(TableRange::prefix("")), Ok(7));
    assert_eq!(keys_of(names.range(..="a").unwrap()), ["", "a"]);

    let blobs = store.table(BLOBS).unwrap();
    for blob in [&b"\xfe"[..], b"\xff", b"\xff\0", b"\xff\xff\xff"] {
        blobs.put(blob, ()).unwrap();
    }
    assert_eq!(keys_of(blobs.prefix(b"\xff").unwrap()), [&b"\xff"[..], b"\xff\0", b"\xff\xff\xff"]);
}

fn random_key(rng: &mut ChaCha8Rng) -> Triple {
    let name = ["", "\0", "a", "a\0", "a\0b", "a\x01", "ab", "\u{10ffff}"].choose(rng).unwrap();
    let number = [i64::MIN, -256, -255, -1, 0, 255, 256, i64::MAX].choose(rng).unwrap();
    let bytes = ["", "00", "00ff", "ff", "ffff"].choose(rng).unwrap();
    (name.to_string(), *number, from_hex(bytes))
}

fn random_bound(rng: &mut ChaCha8Rng) -> Bound<Triple> {
    match rng.random_range(0..5) {
        0 => Bound::Unbounded,
        1 | 2 => Bound::Included(random_key(rng)),
        _ => Bound::Excluded(random_key(rng)),
    }
}

/// Compares a range of the keys' first elements, and a prefix of that length, with the model.
fn compare<P: graven::KeyPrefix<Triple> + Ord + Clone + std::fmt::Debug>(
    store: &Store,
    model: &BTreeMap<Triple, u32>,
    rng: &mut ChaCha8Rng,
    first_elements: fn(Triple) -> P,
) {
    let selected = |is_selected: &dyn Fn(P) -> bool| {
        let mut pairs = Vec::from_iter(model.clone());
        pairs.retain(|(key, _)| is_selected(first_elements(key.clone())));
        pairs
    };
    let bounds = (random_bound(rng).map(first_elements), random_bound(rng).map(first_elements));
    compare_reads(store, bounds.clone().into(), selected(&|elements| bounds.contains(&elements)));
    let prefix = first_elements(random_key(rng));
    compare_reads(store, TableRange::prefix(prefix.clone()), selected(&|elements| elements == prefix));
}

fn compare_reads(store: &Store, range: TableRange<Triple>, expected: Vec<(Triple, u32)>) {
    let table = store.table(TRIPLES).unwrap();
    let view = store.view().unwrap();
    let txn = store.begin().unwrap();
    let mut backward: Vec<_> = table.range(range.clone()).unwrap().rev().collect();
    backward.reverse();
    let scans = [
        backward,
        view.table(&table).range(range.clone()).collect(),
        txn.table(&table).range(range.clone()).collect(),
    ];
    for scan in scans {
        assert_eq!(scan.into_iter().map(Result::unwrap).collect::<Vec<_>>(), expected, "{range:?}");
    }
    let last = view.table(&table).range(range.clone()).last();
    assert_eq!(last.transpose().unwrap().as_ref(), expected.last());

    let count = Ok(expected.len() as u64);
    assert_eq!(table.count(range.clone()), count);
    assert_eq!(view.table(&table).count(range.clone()), count);
    assert_eq!(txn.table(&table).count(range), count);
}

fn fill(store: &Store, table: &Table<Triple, u32>, rng: &mut ChaCha8Rng) -> BTreeMap<Triple, u32> {
    let model: BTreeMap<_, _> = (0..150).map(|value: u32| (random_key(rng), value)).collect();
    let mut batch = Batch::new();
    // No range of the table has its neighbors' keys.
    batch.put("t.", "").put("t0", "");
    for (key, value) in &model {
        batch.put(table.key(key), value.to_be_bytes());
    }
    store.write(&batch).unwrap();
    model
}

#[test]
fn ranges_and_prefixes_of_any_length_agree_with_a_sorted_map() {
    for seed in harness::test_size::seeds(0..harness::test_size::sized(2, 50)) {
        println!("seed {seed}");
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let (_dir, store) = new_store(&small());
        let table = store.table(TRIPLES).unwrap();
        let mut model = fill(&store, &table, rng);
        for _ in 0..20 {
            compare(&store, &model, rng, |key| (key.0,));
            compare(&store, &model, rng, |key| (key.0, key.1));
            compare(&store, &model, rng, |key| key);

            let (name, number, _) = random_key(rng);
            let before = model.len();
            model.retain(|key, _| key.0 != name || key.1 != number);
            let deleted = table.delete_range(TableRange::prefix((name, number))).unwrap();
            assert_eq!(deleted as usize, before - model.len());
        }
    }
}

//! Reads through the table of spans, while the store appends, frees and moves extents.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::{Defragment, KeyRange, Options, Revision, Store, View};
use harness::test_size;
use harness::test_size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::memory_file;
use crate::maintenance::Defragmentation;
use crate::schema;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn open() -> Store {
    Store::open(Arc::new(memory_file()), Options { reserve_bytes: 1 << 30, grow_bytes: 1 << 20 }).unwrap()
}

/// Puts `count` of `keys` keys at random, in writes of random size.
fn put(store: &mut Store, model: &mut Model, keys: u32, count: usize, rng: &mut ChaCha8Rng) {
    let numbers: Vec<u32> = (0..count).map(|_| rng.random_range(0..keys)).collect();
    for numbers in numbers.chunks([1, 7, 500][rng.random_range(0..3)]) {
        let mut write = store.begin();
        for number in numbers {
            let value = rng.random::<u64>().to_le_bytes().repeat(rng.random_range(0..500));
            write.put(&number.to_be_bytes(), &value, 0).unwrap();
            model.insert(number.to_be_bytes().to_vec(), value);
        }
        write.finish().unwrap();
    }
    store.publish();
}

fn checkpoint(store: &mut Store) {
    store.publish();
    let Some(checkpoint) = store.begin_checkpoint() else { return };
    store.end_checkpoint(checkpoint.run(&mut |_| ()).unwrap()).unwrap();
    store.publish();
}

fn compact(store: &mut Store) {
    // It may be compacted at this revision already.
    if store.compact(store.revision()).is_ok() {
        while !store.compact_slice(1000).unwrap().done {}
    }
    store.publish();
}

fn defragment(store: &mut Store) {
    let mut run = Defragmentation::default();
    while !matches!(run.slice(store, 1000).unwrap(), Defragment::Done) {
        if run.wants_checkpoint() {
            checkpoint(store);
            run.checkpoint_completed();
        }
    }
    store.publish();
}

fn assert_contents(view: &View, model: &Model) {
    let found = view.range(&KeyRange::all(), 0).key_values().map(Result::unwrap);
    assert!(
        found.map(|found| (found.key, found.value)).eq(model.iter().map(|(k, v)| (&k[..], v[..].into())))
    );
    for (key, value) in model {
        assert!(view.get_key_value(key, 0).unwrap().unwrap().value == *value, "{key:?}");
    }
}

fn has_table(view: &View) -> bool {
    view.txn().bucket(schema::REVISIONS).span_table().is_some()
}

#[test]
fn a_table_serves_later_views_until_many_runs_are_retired() {
    let mut store = open();
    let mut model = Model::new();
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    put(&mut store, &mut model, 1500, 3000, &mut rng);
    checkpoint(&mut store);
    let older = store.reader().view();
    let older_model = model.clone();
    put(&mut store, &mut model, 1500, 100, &mut rng);
    let view = store.reader().view();
    assert!(!has_table(&view), "only reads build a table");
    assert_contents(&view, &model);
    assert!(has_table(&view));
    assert_contents(&older, &older_model);
    assert!(!has_table(&older), "it does not pin the spans of a newer view");

    put(&mut store, &mut model, 1500, 100, &mut rng);
    assert!(has_table(&store.reader().view()));
    assert_contents(&store.reader().view(), &model);
    compact(&mut store);
    assert!(!has_table(&store.reader().view()));
}

#[test]
fn a_table_stays_in_use_without_a_few_retired_runs() {
    let mut store = open();
    let mut model = Model::new();
    let mut put_each = |store: &mut Store, numbers: &mut dyn Iterator<Item = u32>, byte: u8| {
        for number in numbers {
            let mut write = store.begin();
            write.put(&number.to_be_bytes(), &[byte; 1000], 0).unwrap();
            write.finish().unwrap();
            model.insert(number.to_be_bytes().to_vec(), vec![byte; 1000]);
        }
        checkpoint(store);
        model.clone()
    };
    let loaded = put_each(&mut store, &mut (0..2000), 1);
    assert_contents(&store.reader().view(), &loaded);

    // The sweep frees the first extents, and the later puts reuse their pages.
    let is_listed = |store: &Store, main: i64| {
        let view = store.reader().view();
        view.txn()
            .bucket(schema::REVISIONS)
            .span_table()
            .unwrap()
            .floor(Revision::new(main, 0).to_number())
            .is_some()
    };
    assert!(is_listed(&store, 2));
    store.compact(100).unwrap();
    while !store.compact_slice(1000).unwrap().done {}
    checkpoint(&mut store);
    let changed = put_each(&mut store, &mut (2000..2200), 3);
    assert!(!is_listed(&store, 2) && is_listed(&store, 1000));
    assert_contents(&store.reader().view(), &changed);
}

#[test]
fn the_table_of_the_runs_follows_their_moves() {
    let mut store = open();
    let mut model = Model::new();
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let has_table = |view: &View| view.txn().bucket(schema::RUNS).span_table().is_some();
    put(&mut store, &mut model, 1500, 6000, &mut rng);
    checkpoint(&mut store);
    compact(&mut store);
    checkpoint(&mut store);
    assert_contents(&store.reader().view(), &model);
    put(&mut store, &mut model, 1500, 1, &mut rng);
    assert!(has_table(&store.reader().view()));

    // The runs lie behind the freed extents, so they move to the front. Later puts take their pages.
    let file_bytes = store.sizes().file_bytes;
    defragment(&mut store);
    assert!(store.sizes().file_bytes < file_bytes / 2);
    put(&mut store, &mut Model::new(), 1, 8000, &mut rng);
    checkpoint(&mut store);
    let view = store.reader().view();
    for (key, value) in model.iter().filter(|(key, _)| **key != [0; 4]) {
        assert!(view.get_key_value(key, 0).unwrap().unwrap().value == *value, "{key:?}");
    }
    assert!(has_table(&view));
}

#[test]
fn held_and_new_views_agree_with_a_model() {
    let mut with_table = 0;
    for seed in test_size::seeds(0..sized(1, 4)) {
        println!("seed {seed}");
        let mut store = open();
        let mut model = Model::new();
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut held = Vec::new();
        for _ in 0..60 {
            match rng.random_range(0..10) {
                0 => compact(&mut store),
                1 => defragment(&mut store),
                2..5 => checkpoint(&mut store),
                _ => put(&mut store, &mut model, 2000, rng.random_range(1..600), &mut rng),
            }
            held.push((store.reader().view(), model.clone()));
            let (view, expected) = &held[rng.random_range(0..held.len())];
            assert_contents(view, expected);
            with_table += usize::from(has_table(view));
            if held.len() > 3 {
                held.remove(rng.random_range(0..held.len()));
            }
        }
    }
    if test_size::has_usual_seeds() {
        assert!(with_table > sized(15, 60), "only {with_table} views had a table");
    }
}

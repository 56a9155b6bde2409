//! The sizes and the partitions of the base. `tests/store` compares its reads with a model.

mod read_costs;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::sweep::SEARCHED_RECORDS;
use super::{BaseShape, SweepPurpose};
use crate::tests::memory_file;
use crate::{Compression, End, Error, KeyRange, KeySizes, Options, OsFile, Store};

fn open(shape: BaseShape) -> Store {
    let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
    store.set_base_shape(shape);
    store
}

fn change(store: &mut Store, changes: impl IntoIterator<Item = (Vec<u8>, Option<usize>)>) {
    let mut write = store.begin();
    for (key, len) in changes {
        match len {
            Some(len) => _ = write.put(&key, &vec![b'v'; len], 0).unwrap(),
            None => _ = write.delete(&key).unwrap(),
        }
    }
    write.finish().unwrap();
    store.publish();
}

/// Compacts above all changes so far.
fn compact(store: &mut Store) {
    change(store, [(b"~".to_vec(), Some(0))]);
    store.compact(store.revision()).unwrap();
}

fn sweep_all(store: &mut Store) {
    compact(store);
    while !store.compact_slice(1000).unwrap().done {}
    store.publish();
}

fn key(number: u32) -> Vec<u8> {
    format!("{number:06}").into_bytes()
}

fn walked_sizes(store: &Store, range: &KeyRange) -> KeySizes {
    let mut sum = KeySizes::default();
    let add = |_: &[u8], sizes: KeySizes| {
        sum.keys += sizes.keys;
        sum.live_bytes += sizes.live_bytes;
        sum.history_bytes += sizes.history_bytes;
        ControlFlow::Continue(())
    };
    _ = store.contents().key_sizes(range, add).unwrap();
    sum
}

#[test]
fn the_space_of_a_removed_large_value_returns_in_the_next_rotation() {
    for (replacement, is_blind) in [(None, false), (Some(1), false), (Some(1), true)] {
        let mut store = open(BaseShape { min_delta_base_bytes: 0, ..BaseShape::default() });
        change(&mut store, (0..2000).map(|number| (key(number), Some(100))));
        change(&mut store, [(key(1000), Some(1 << 20))]);
        sweep_all(&mut store);
        while store.sweep_here(SweepPurpose::Fold).unwrap() {}
        let before = store.data_bytes();
        store.set_blind_puts(is_blind);
        change(&mut store, [(key(1000), replacement)]);
        sweep_all(&mut store);
        assert!(
            store.data_bytes() < before - 1_000_000,
            "{replacement:?}: {} of {before}",
            store.data_bytes()
        );
    }
}

#[test]
fn keys_with_a_long_common_prefix_fill_many_partitions() {
    let long = |number: u32| [vec![b'p'; 2000], key(number)].concat();
    for seed in 0..3 {
        println!("seed {seed}");
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut store = open(BaseShape { window_bytes: u64::MAX, ..BaseShape::TINY });
        let mut model = BTreeMap::from([(b"~".to_vec(), 0)]);
        for round in 0..6 {
            store.set_blind_puts(round == 2);
            // The first round puts the highest key, so the labels of the next partitions get ever closer.
            let numbers = if round == 0 { vec![999] } else { Vec::new() };
            let numbers = numbers.into_iter().chain((0..250).map(|_| rng.random_range(0..400)));
            let keys: BTreeMap<_, _> = numbers.map(|number| (long(number), number as usize % 7)).collect();
            let changes = Vec::from_iter(
                keys.into_iter().map(|(key, len)| (key, (round < 3 || round == 5).then_some(len))),
            );
            for (key, len) in changes.clone() {
                _ = if let Some(len) = len { model.insert(key, len) } else { model.remove(&key) };
            }
            change(&mut store, changes);
            sweep_all(&mut store);
            if round == 4 {
                store.sweep.begin_erasing();
                while store.sweep.is_erasing() {
                    assert!(store.sweep_here(SweepPurpose::Erase).unwrap());
                }
                store.publish();
            }

            let view = store.reader().view();
            assert_eq!(view.audit().unwrap(), [""; 0]);
            assert!(
                round > 2 || store.working.count_partitions() > 30,
                "{} partitions",
                store.working.count_partitions()
            );
            for number in 0..400 {
                let len = view.get(&long(number), 0).unwrap().map(|item| item.value_len().unwrap());
                assert_eq!(len, model.get(&long(number)).copied());
            }
            let (start, end) = (long(rng.random_range(0..200)), long(rng.random_range(200..400)));
            let expected =
                Vec::from_iter(model.range(start.clone()..end.clone()).map(|(key, _)| key.clone()));
            let range = KeyRange::from_etcd(start.into(), end.into());
            assert_eq!(view.count(&range, 0).unwrap(), expected.len() as u64);
            let mut cursor = super::cursor::BaseCursor::new(
                range,
                crate::btree::Direction::Back,
                super::cursor::Tombstones::Needed,
            );
            let mut found = Vec::new();
            while let Some(entry) = cursor.peek(&view.contents()).unwrap() {
                cursor.advance();
                found.extend((!entry.is_tombstone()).then(|| entry.key.to_vec()));
            }
            assert!(found.into_iter().rev().eq(expected), "round {round}");
        }
    }
}

#[test]
fn the_put_of_a_new_key_and_a_short_range_verify_no_whole_index() {
    let mut store = open(BaseShape::default());
    // The store is so large that the one partition of the small keys is not split.
    change(&mut store, (0..100).map(|number| ([b"z", &key(number)[..]].concat(), Some(1 << 20))));
    change(&mut store, (0..4000).map(|number| (key(2 * number), Some(300))));
    sweep_all(&mut store);
    store.checkpoint_now().unwrap();
    let mut put = |number| crate::count_pages(|| change(&mut store, [(key(number), Some(0))])).base;
    assert!(put(1001) > 4, "the first read verifies the index");
    for number in [1, 2001, 3001, 5001] {
        assert!((1..=2).contains(&put(number)), "{number}");
    }

    let view = store.reader().view();
    let range = KeyRange { start: key(4000).into(), ..KeyRange::all() };
    let keys = view.contents().verifying_again().range(&range, 0).key_values();
    let pages = crate::count_pages(|| assert_eq!(keys.take(5).flatten().count(), 5));
    assert!((1..=2).contains(&pages.base), "{pages:?}");
}

#[test]
fn a_range_returns_the_right_keys_or_fails_if_a_row_is_corrupt() {
    let file = harness::fake_disk::memory_file();
    let opened = OsFile::new(file.try_clone().unwrap());
    let mut store = Store::open(Arc::new(opened), Options::default()).unwrap();
    change(&mut store, (0..4000).map(|number| (key(number), Some(300))));
    sweep_all(&mut store);
    store.checkpoint_now().unwrap();
    let view = store.reader().view();
    let keys_from = |number, is_descending| {
        let contents = view.contents().verifying_again();
        let bound = bytes::Bytes::from(key(number));
        let range = match is_descending {
            true => contents.range(&KeyRange { end: End::Before(bound), ..KeyRange::all() }, 0).descending(),
            false => contents.range(&KeyRange { start: bound, ..KeyRange::all() }, 0),
        };
        range.key_values().take(14).map(|found| Ok(found?.key.to_vec())).collect::<Result<Vec<_>, Error>>()
    };
    let expected = [Vec::from_iter((2000..2014).map(key)), Vec::from_iter((1986..2000).rev().map(key))];
    assert_eq!([false, true].map(|back| keys_from(2000, back).unwrap()), expected);

    // A row that seems to begin earlier would be skipped.
    let id = view.contents().partition_of(&key(2000)).unwrap().runs().next().unwrap().id;
    let run = view.contents().run(id).unwrap();
    let mut stored = vec![0; file.metadata().unwrap().len() as usize];
    file.read_exact_at(&mut stored, 0).unwrap();
    for (is_descending, keys) in [false, true].into_iter().zip(expected) {
        let mut failures = 0;
        for row in keys.iter().map(|key| run.row_of(key)) {
            let fields = [run.start_of(row).position as u32, run.rank_of(row) as u32].map(u32::to_le_bytes);
            // The runs of other partitions may have the same row.
            let places = (0..).zip(stored.windows(8)).filter(|(_, bytes)| *bytes == fields.as_flattened());
            let places = Vec::from_iter(places.map(|(at, _)| at));
            let write = |bytes: [u8; 4]| places.iter().for_each(|at| file.write_all_at(&bytes, *at).unwrap());
            write((run.start_of(row - 1).position as u32).to_le_bytes());
            match keys_from(2000, is_descending) {
                Err(Error::Damaged { .. }) => failures += 1,
                found => assert_eq!(found.unwrap(), keys),
            }
            write(fields[0]);
        }
        assert!(failures > 0, "descending: {is_descending}, {} rows", run.rows());
    }
}

#[test]
fn partitions_between_two_long_starts_get_new_labels() {
    let long = |number: u32| [vec![b'p'; 2000], key(number)].concat();
    let mut store = open(BaseShape { window_bytes: u64::MAX, ..BaseShape::TINY });
    for numbers in [900..920, 0..400] {
        change(&mut store, numbers.map(|number| (long(number), Some(1))));
        sweep_all(&mut store);
    }
    assert!(store.working.count_partitions() > 70, "{} partitions", store.working.count_partitions());
    assert_eq!(store.reader().view().audit().unwrap(), [""; 0]);
}

#[test]
fn compression_in_the_base_counts_as_saved() {
    let mut store = open(BaseShape::default());
    let mut compression = Compression::except(["secret"]);
    compression.min_batch_bytes = 4 << 10;
    store.set_compression(Some(compression));
    (0..600).for_each(|number| change(&mut store, [(key(number), Some(1000))]));
    while let Some(extents) = store.begin_extents(1 << 20) {
        store.end_extents(extents.run(&mut |_| ()).unwrap()).unwrap();
        store.publish();
    }
    sweep_all(&mut store);
    assert!(store.saved_bytes() > 400_000, "{} of {}", store.saved_bytes(), store.data_bytes());
    assert_eq!(store.contents().range_sizes(&KeyRange::all()).unwrap().live_bytes, 600 * 1006 + 1);
    change(&mut store, (0..600).map(|number| (key(number), None)));
    sweep_all(&mut store);
    assert_eq!(store.saved_bytes(), 0);
}

#[test]
fn unswept_bytes_are_the_compacted_history_until_the_sweep_has_passed_it() {
    let mut store = open(BaseShape::default());
    (0..1000).for_each(|number| change(&mut store, [(key(number), Some(1000))]));
    store.measure_unswept().unwrap();
    assert_eq!(store.unswept_bytes(), 0);
    compact(&mut store);
    store.measure_unswept().unwrap();
    assert!((900_000..1_100_000).contains(&store.unswept_bytes()), "{}", store.unswept_bytes());
    sweep_all(&mut store);
    assert_eq!(store.unswept_bytes(), 0);
}

#[test]
fn the_sizes_of_a_range_are_those_of_its_keys_at_every_position_of_the_sweep() {
    for seed in 0..4 {
        println!("seed {seed}");
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut store = open(BaseShape { window_bytes: 1 << 20, ..BaseShape::TINY });
        let name = |number: u32| [key(number), vec![b'x'; if number % 50 == 7 { 2000 } else { 0 }]].concat();
        for round in 0..40 {
            for _ in 0..40 {
                store.set_blind_puts(rng.random_bool(0.5));
                let len = [None, Some(0), Some(90), Some(300), Some(300), Some(700), Some(40_000)];
                let len = len[if rng.random_bool(0.03) { 6 } else { rng.random_range(0..6) }];
                change(&mut store, [(name(rng.random_range(0..300)), len)]);
            }
            if round % 2 == 1 {
                store.compact(store.revision() - rng.random_range(0..20)).unwrap();
            }
            (0..rng.random_range(0..30)).for_each(|_| _ = store.compact_slice(4).unwrap());

            let [start, end] = [(); 2].map(|()| name(rng.random_range(0..300)));
            let part = KeyRange::from_etcd(start.clone().into(), end.into());
            for range in [KeyRange::all(), KeyRange::single(start), part] {
                let (found, expected) =
                    (store.contents().range_sizes(&range).unwrap(), walked_sizes(&store, &range));
                assert_eq!(found, KeySizes { live_bytes: found.live_bytes, ..expected }, "round {round}");
                let error = found.live_bytes.abs_diff(expected.live_bytes).cast_signed();
                assert!(error <= 4 + expected.keys / 2, "round {round}: {found:?} for {expected:?}");
            }
        }
    }
}

#[test]
fn a_sample_estimates_the_sizes_after_many_changes() {
    let mut store = open(BaseShape { min_delta_base_bytes: 0, ..BaseShape::default() });
    change(&mut store, (0..30_000).map(|number| (key(2 * number), Some(200))));
    sweep_all(&mut store);
    store.set_blind_puts(true);
    // Half of these keys are new.
    change(&mut store, (0..60_000).step_by(7).map(|number| (key(number), Some(number as usize % 50))));
    sweep_all(&mut store);
    change(&mut store, (0..60_000).step_by(3).map(|number| (key(number), (number % 4 > 0).then_some(20))));
    let expected = walked_sizes(&store, &KeyRange::all());
    assert_eq!(store.contents().range_sizes(&KeyRange::all()).unwrap().keys, expected.keys);

    let small = super::range_sizes::Budget { pages: 64, lookups: 512 };
    let found = store.contents().range_sizes_within(&KeyRange::all(), small).unwrap();
    assert_ne!(found, expected);
    let pairs = [
        (found.keys, expected.keys),
        (found.live_bytes, expected.live_bytes),
        (found.history_bytes, expected.history_bytes),
    ];
    assert!(
        pairs.iter().all(|(found, exact)| (found - exact).abs() < exact / 10),
        "{found:?} for {expected:?}"
    );
}

#[test]
fn the_long_keys_of_an_older_store_count_as_copied() {
    let file = Arc::new(memory_file());
    let mut store = Store::open(file.clone(), Options::default()).unwrap();
    change(&mut store, [(1, 0), (2, 40_000), (3, 40_000)].map(|(byte, len)| (vec![byte; 5000], Some(len))));
    change(&mut store, [(vec![3; 5000], None), (key(0), Some(40_000))]);
    let written = store.working.state.base;
    store.close_as_earlier_release(0).unwrap();

    let counted = Store::open(file, Options::default()).unwrap().working.state.base;
    assert_eq!([written.copied_key_bytes, counted.copied_key_bytes], [5000 - 1792; 2]);
    assert!(counted.longest_keys.pages >= written.longest_keys.pages);
}

#[test]
fn the_search_for_hidden_values_continues_over_several_calls() {
    let mut store = open(BaseShape::default());
    change(&mut store, [(b"old".to_vec(), Some(10_000))]);
    sweep_all(&mut store);
    let new_keys = (0..3 * SEARCHED_RECORDS as u32).map(|number| (key(number), Some(0)));
    change(&mut store, new_keys.chain([(b"old".to_vec(), None)]));
    store.compact(store.revision()).unwrap();
    while !store.compact_slice(1000).unwrap().done {}
    store.publish();

    store.reclaim_base();
    for _ in 0..3 {
        assert!(store.begin_urgent_sweep().unwrap().is_none() && store.is_reclaiming_base());
    }
    let step = store.begin_urgent_sweep().unwrap().unwrap();
    store.end_sweep(step.run()).unwrap();
    store.publish();
    assert!(store.working.state.base.data_bytes < 1000);
    assert!(store.begin_urgent_sweep().unwrap().is_none() && !store.is_reclaiming_base());
}

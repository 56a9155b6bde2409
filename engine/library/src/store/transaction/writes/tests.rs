//! The writes agree with a map, and their memory follows their size.

use std::collections::BTreeMap;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::*;

type Model = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Keys share prefixes of many lengths, are prefixes of each other, and differ only in zeros or after their hints.
fn key_of(number: u32) -> Vec<u8> {
    let prefix =
        ["a", "a/long/shared/prefix/", "a/long/shared/prefix/\0\0\0\0\0", "z"][number as usize / 1000 % 4];
    let digits = (number % 1000 / 2).to_string();
    [prefix, &digits, &"\0".repeat(number as usize % 2)].concat().into()
}

fn assert_same_range(writes: &Writes, model: &Model, range: &KeyRange) {
    let expected = Vec::from_iter(model.range::<[u8], _>(bounds(range)));
    assert_eq!(writes.in_range(range).count(), expected.len());
    let puts = Vec::from_iter(expected.iter().filter_map(|(key, value)| Some((&key[..], value.as_deref()?))));
    assert!(writes.put_keys(range).eq(puts.iter().map(|(key, _)| *key)));
    assert_eq!(writes.first_put(range, Side::Front), puts.first().copied());
    assert_eq!(writes.first_put(range, Side::Back), puts.last().copied());
}

#[test]
fn writes_in_any_order_agree_with_a_map() {
    for seed in harness::test_size::seeds(0..3) {
        println!("seed {seed}");
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut keys = Vec::from_iter((0..4000).map(key_of));
        keys.sort();
        let mut writes = Writes::default();
        let mut model = Model::new();
        for step in 0..12_000_usize {
            // A seed begins with ascending, descending or random keys.
            let number = match (step / 3000, seed % 3) {
                (0, 0) => step,
                (0, 1) => keys.len() - 1 - step,
                _ => rng.random_range(0..keys.len()),
            };
            let key = &keys[number];
            let value = rng.random_ratio(3, 4).then(|| step.to_string().into_bytes());
            writes.set(key, value.as_deref(), None).unwrap();
            model.insert(key.clone(), value);

            let other = &keys[rng.random_range(0..keys.len())];
            let expected = model.get(other).cloned().or(writes.deleted.contains(other).then_some(None));
            assert_eq!(writes.get(other).map(|write| write.value.map(Vec::from)), expected);

            if step.is_multiple_of(100) {
                let range = match keys.get(number + rng.random_range(1..700)) {
                    Some(end) => crate::KeyRange::from(key..end).0,
                    None => crate::KeyRange::from(key..).0,
                };
                assert_same_range(&writes, &model, &range);
                if rng.random_ratio(1, 8) {
                    model.retain(|key, _| !range.contains(key));
                    writes.delete_range(range).unwrap();
                }
            }
        }
        assert!(
            writes.in_key_order().map(|(key, write)| (key.to_vec(), write.value.map(Vec::from))).eq(model)
        );
        assert_eq!(writes.to_batch().size_bytes(), writes.bytes);
    }
}

#[test]
fn a_key_takes_little_more_memory_than_its_bytes_however_often_it_is_written() {
    const KEYS: usize = 1000;
    const BYTES: usize = 108;
    let mut writes = Writes::default();
    for number in 0..20 * KEYS {
        writes.set(&(number % KEYS).to_be_bytes(), Some(&[0; 100]), None).unwrap();
        let max_bytes_per_key = if number < KEYS { BYTES + 32 } else { 2 * BYTES };
        assert!(writes.memory_bytes() <= KEYS * max_bytes_per_key, "after {number} writes");
    }
    writes.delete_range(crate::KeyRange::from([0_u8]..).0).unwrap();
    assert!(writes.memory_bytes() < 2 * BYTES);
}

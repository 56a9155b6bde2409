//! Keys that FoundationDB's Python package has encoded.
//!
//! `tests/release/library/tuples` writes `vectors.txt`. It also runs this test with many more keys, in the file that
//! `GRAVEN_TUPLE_VECTORS` names.

use std::fmt::Debug;
use std::path::PathBuf;

use graven::{Key, Store, Table};

use super::from_hex;
use crate::setup::{new_store, small};

#[test]
fn keys_are_encoded_as_by_the_python_package() {
    let vectors = match test_size::variable::<PathBuf>("GRAVEN_TUPLE_VECTORS") {
        Some(path) => std::fs::read_to_string(path).unwrap(),
        None => include_str!("vectors.txt").to_owned(),
    };
    let (_dir, store) = new_store(&small());

    let mut compared = 0;
    macro_rules! compare {
        ($($type:ty),*) => {$(
            compared += compare::<$type>(&store, stringify!($type), &vectors);
        )*};
    }
    compare!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128, String, Vec<u8>, [u8; 2]);
    compare!((String,), (String, i32), (Vec<u8>, String, u64), ((String, i64), (Vec<u8>, (u8,)), i8));
    compare!((u8, i16, String, u32, Vec<u8>, i128, [u8; 2], String));
    assert_eq!(compared, vectors.lines().filter(|line| !line.starts_with('#')).count());
    println!("compared {compared} keys");
}

/// Checks the vectors of one type in both directions, and their order. Returns their number.
fn compare<K: Key + Debug + Ord>(store: &Store, type_name: &str, vectors: &str) -> usize {
    let table = Table::<K, ()>::new(store.keyspace("t").unwrap());
    let first_column = format!("{type_name}\t");
    let mut keys = Vec::new();
    for line in vectors.lines().filter_map(|line| line.strip_prefix(&first_column)) {
        let (shown, hex) = line.split_once('\t').unwrap();
        let stored = table.keyspace().key(from_hex(hex));
        let key = table.decode_key(&stored).unwrap();
        assert_eq!(show(&key), shown, "{hex}");
        assert_eq!(table.key(&key), stored, "{shown}");
        keys.push(key);
    }
    assert!(!keys.is_empty(), "no vector has the type {type_name}");
    assert_eq!(keys.windows(2).find(|pair| pair[0] >= pair[1]), None);
    keys.len()
}

/// The key as `Debug` shows it, in ASCII.
fn show(key: &impl Debug) -> String {
    let mut shown = String::new();
    for letter in format!("{key:?}").chars() {
        if letter.is_ascii() {
            shown.push(letter);
        } else {
            shown.extend(letter.escape_unicode());
        }
    }
    shown
}

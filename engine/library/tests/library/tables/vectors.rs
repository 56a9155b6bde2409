//! Keys that FoundationDB's Python package has encoded.
//!
//! `tests/release/library/tuples` writes `vectors.txt`. It also runs this test with many more keys, in the file that
//! `GRAVEN_TUPLE_VECTORS` names.

use std::cmp::Ordering;
use std::fmt::{self, Debug};
use std::path::PathBuf;

use graven::{AsKey, FromTuple, Key, Store, Table, Uuid, ValueError};

use super::from_hex;
use crate::setup::{new_store, small};

#[test]
fn keys_are_encoded_as_by_the_python_package() {
    let vectors = match harness::test_size::variable::<PathBuf>("GRAVEN_TUPLE_VECTORS") {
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
    compare!(bool, Uuid, (), Option<String>, Option<Option<u8>>, Option<(u8, Option<bool>)>);
    compare!((Option<Vec<u8>>, (Option<String>, Option<i16>, ()), Option<Uuid>));
    compared += compare::<F32>(&store, "f32", &vectors);
    compared += compare::<F64>(&store, "f64", &vectors);
    compared += compare::<(bool, F64, (F32, Uuid))>(&store, "(bool, f64, (f32, Uuid))", &vectors);
    assert_eq!(compared, vectors.lines().filter(|line| !line.starts_with('#')).count());
    println!("compared {compared} keys");
}

/// A float that has the order of `total_cmp`, and shows its bits.
macro_rules! ordered_float {
    ($name:ident, $float:ty) => {
        struct $name($float);

        impl AsKey<$name> for $name {
            type Tuple = $float;

            fn to_tuple(&self) -> impl AsKey<$float> {
                self.0
            }
        }

        impl FromTuple for $name {
            fn from_tuple(number: $float) -> Result<$name, ValueError> {
                Ok($name(number))
            }
        }

        impl PartialEq for $name {
            fn eq(&self, other: &$name) -> bool {
                self.0.total_cmp(&other.0).is_eq()
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &$name) -> Option<Ordering> {
                Some(self.0.total_cmp(&other.0))
            }
        }

        impl Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:#x}", self.0.to_bits())
            }
        }
    };
}

ordered_float!(F32, f32);
ordered_float!(F64, f64);

/// Checks the vectors of one type in both directions, and their order. Returns their number.
fn compare<K: Key + Debug + PartialOrd>(store: &Store, type_name: &str, vectors: &str) -> usize {
    let table = Table::<K, ()>::new(store.keyspace("t").unwrap());
    // `stringify!` breaks a long type into lines.
    let first_column = format!("{}\t", Vec::from_iter(type_name.split_whitespace()).join(" "));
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

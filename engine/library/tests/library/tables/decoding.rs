//! Bytes that do not have a table's types.

use std::borrow::Cow;
use std::fmt::Debug;
use std::io;

use graven::{AsKey, Batch, Error, FromTuple, Key, Store, Table, TableDefinition, Uuid, Value, ValueError};
use harness::test_size;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::from_hex;
use crate::setup::{new_store, small};

const COUNTS: TableDefinition<String, u32> = TableDefinition::new("counts");

fn table<K: Key, V: Value>(store: &Store) -> Table<K, V> {
    Table::new(store.keyspace("t").unwrap())
}

#[track_caller]
fn assert_undecodable<T: Debug>(result: graven::Result<T>, store_key: &[u8], words: &str) {
    match result {
        Err(Error::Decode { key, reason, .. }) => {
            assert_eq!(key, store_key);
            assert!(reason.contains(words), "{reason}");
        }
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_rejected<K: Key + Debug>(store: &Store, hex: &str, words: &str) {
    let table = table::<K, ()>(store);
    let stored = table.keyspace().key(from_hex(hex));
    assert_undecodable(table.decode_key(&stored), &stored, words);
}

#[test]
fn keys_that_the_encoder_does_not_write_are_rejected() {
    let (_dir, store) = new_store(&small());
    // Leading zeros, a negative zero, and each form where the other one is due.
    for hex in [
        "1500",
        "160001",
        "13ff",
        "12fffe",
        "1d00",
        "0bff",
        "1d0101",
        "0bfefe",
        "1d08fffffffffffffffe",
        "1d0900ffffffffffffffff",
        "1cffffffffffffffff",
        "0c0000000000000000",
    ] {
        assert_rejected::<i128>(&store, hex, "canonical");
    }

    assert_rejected::<u8>(&store, "160100", "out of range");
    assert_rejected::<u128>(&store, "13fe", "out of range");
    assert_rejected::<i8>(&store, "1580", "out of range");
    assert_rejected::<i8>(&store, "137e", "out of range");
    assert_rejected::<i128>(&store, "1d1080000000000000000000000000000000", "out of range");
    assert_rejected::<i128>(&store, "0bef7ffffffffffffffffffffffffffffffe", "out of range");
    assert_rejected::<u128>(&store, "1d110100000000000000000000000000000000", "out of range");

    assert_rejected::<u16>(&store, "1601", "ends too early");
    assert_rejected::<String>(&store, "0261", "ends too early");
    assert_rejected::<String>(&store, "026100ff", "ends too early");
    assert_rejected::<(u8, u8)>(&store, "14", "ends too early");
    assert_rejected::<((u8,),)>(&store, "0514", "ends too early");
    assert_rejected::<u8>(&store, "1414", "continues");
    assert_rejected::<((u8,),)>(&store, "051400ff00", "continues");
    assert_rejected::<((u8,),)>(&store, "05141400", "the end of a nested tuple");
    assert_rejected::<String>(&store, "016100", "expected a string");
    assert_rejected::<Vec<u8>>(&store, "026100", "expected bytes");
    assert_rejected::<u8>(&store, "00", "expected an integer");
    assert_rejected::<String>(&store, "02c08000", "UTF-8");
    assert_rejected::<[u8; 2]>(&store, "016100", "expected 2 bytes, but found 1");
    assert_rejected::<bool>(&store, "25", "expected a bool");
    assert_rejected::<f32>(&store, "218000000000000000", "32 bits");
    assert_rejected::<f64>(&store, "2180000000", "ends too early");
    assert_rejected::<Uuid>(&store, "3000", "ends too early");
    assert_rejected::<Option<u8>>(&store, "00ff", "continues");
    assert_rejected::<((Option<u8>,),)>(&store, "050000", "expected an integer");
    assert_rejected::<Option<Option<u8>>>(&store, "14", "expected a nested tuple");
    assert_rejected::<()>(&store, "0500", "continues");
    assert_undecodable(table::<u8, ()>(&store).decode_key(b"u/\x14"), b"u/\x14", "not in the table");
}

/// The bytes at which the decoder branches.
const SPECIAL_BYTES: &[u8] = b"\x00\x01\x02\x05\x08\x0b\x0c\x10\x13\x14\x15\x1c\x1d\x7f\x80\xef\xf7\xfe\xff";

fn mutate(rng: &mut ChaCha8Rng, bytes: &mut Vec<u8>) {
    let byte = if rng.random() { rng.random() } else { *SPECIAL_BYTES.choose(rng).unwrap() };
    let at = rng.random_range(0..=bytes.len());
    match rng.random_range(0..8) {
        0 => bytes.truncate(at),
        1 | 2 if at < bytes.len() => drop(bytes.drain(at..=at)),
        3..6 if at < bytes.len() => bytes[at] = byte,
        _ => bytes.insert(at, byte),
    }
}

/// A mutated key either is rejected, or is the one encoding of the key that it decodes to.
fn fuzz<K: Key + Debug>(store: &Store, rng: &mut ChaCha8Rng, keys: &[K]) {
    let table = table::<K, ()>(store);
    let rounds = test_size::sized(2_000, 100_000);
    let mut accepted = 0;
    for _ in 0..rounds {
        let mut bytes = table.key(keys.choose(rng).unwrap()).split_off("t/".len());
        for _ in 0..rng.random_range(1..=3) {
            mutate(rng, &mut bytes);
        }
        let stored = [b"t/", &bytes[..]].concat();
        match table.decode_key(&stored) {
            Ok(key) => {
                assert_eq!(table.key(&key), stored, "{key:?}");
                accepted += 1;
            }
            rejected => assert_undecodable(rejected, &stored, "the key is not"),
        }
    }
    assert!(0 < accepted && accepted < rounds, "{accepted} mutations of {keys:?} were accepted");
}

#[test]
fn a_mutated_key_is_rejected_or_canonical() {
    let (_dir, store) = new_store(&small());
    for seed in test_size::seeds(0..3) {
        println!("seed {seed}");
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let long = i128::from(u64::MAX);
        fuzz(&store, rng, &[0, 1, 255_u8]);
        fuzz(&store, rng, &[i16::MIN, -256, -1, 0, 256, i16::MAX]);
        fuzz(&store, rng, &[0, 1 << 56, u64::MAX - 1, u64::MAX]);
        fuzz(&store, rng, &[i128::MIN, -long - 1, -long, -long + 1, long - 1, long, long + 1, i128::MAX]);
        fuzz(&store, rng, &["", "a\0", "\0\u{ff}\u{10ffff}"].map(String::from));
        fuzz(&store, rng, &[(vec![0, 0xff], [0, 0_u8], -1_i32), (vec![], [0xff, 1], 70_000)]);
        fuzz(&store, rng, &[((String::from("a\0"), (0_u8,)), (vec![0_u8],), 1_u32)]);
        fuzz(&store, rng, &[(true, -0.0_f32, f64::NAN, Uuid([0; 16]))]);
        fuzz(&store, rng, &[(None, (None, ())), (Some(None::<u8>), (Some(String::new()), ()))]);
    }
}

#[test]
fn a_read_of_other_bytes_names_the_key_and_leaves_the_store_usable() {
    let (_dir, store) = new_store(&small());
    let counts = store.table(COUNTS).unwrap();
    let bad_value = counts.key("b");
    let bad_key = b"counts/\x02c";
    let mut watcher = counts.watch(..).unwrap().with_previous();
    let mut batch = Batch::new();
    batch.put(counts.key("a"), [0, 0, 0, 1]).put(&bad_value, "one").put(bad_key, [0; 4]);
    store.write(batch.put(counts.key("d"), [0, 0, 0, 4])).unwrap();

    let error = counts.get("b").unwrap_err();
    assert_eq!(
        error.to_string(),
        r#"cannot decode the entry "counts/\x02b\x00": the value is not a valid u32: expected 4 bytes, but found 3"#
    );
    assert_eq!(io::Error::from(error).kind(), io::ErrorKind::InvalidData);

    let view = store.view().unwrap();
    let txn = store.begin().unwrap();
    assert_undecodable(view.table(&counts).get("b"), &bad_value, "the value");
    assert_undecodable(txn.table(&counts).get("b"), &bad_value, "the value");
    let events = watcher.recv().unwrap();
    let scans: [Vec<_>; 4] = [
        counts.range(..).unwrap().collect(),
        view.table(&counts).range(..).collect(),
        txn.table(&counts).range(..).collect(),
        events.iter().map(|event| Ok((event.key()?, event.value()?.unwrap()))).collect(),
    ];
    for scan in scans {
        let [first, second, third, fourth] = scan.try_into().unwrap();
        assert_eq!(first, Ok(("a".into(), 1)));
        assert_undecodable(second, &bad_value, "the value");
        assert_undecodable(third, bad_key, "the key");
        assert_eq!(fourth, Ok(("d".into(), 4)));
    }

    // The transaction that has seen the errors repairs both entries.
    txn.table(&counts).put("b", 2).unwrap();
    txn.keyspace(counts.keyspace()).delete(b"\x02c").unwrap();
    txn.commit().unwrap();
    assert_eq!(counts.range(..).unwrap().map(|pair| pair.unwrap().1).collect::<Vec<_>>(), [1, 2, 4]);
    let events = watcher.recv().unwrap();
    let repair = events.iter().find(|event| event.key().is_ok()).unwrap();
    assert_eq!(repair.value(), Ok(Some(2)));
    assert_undecodable(repair.previous(), &bad_value, "the value");
}

#[test]
fn values_have_their_documented_bytes_and_reject_others() {
    fn check<V: Value + Debug + PartialEq>(store: &Store, value: V, bytes: &[u8], rejected: &[&[u8]]) {
        let table = table::<u8, V>(store);
        store.delete_range(..).unwrap();
        table.put(0, &value).unwrap();
        assert_eq!(store.get(table.key(0)).unwrap().unwrap(), bytes);
        assert_eq!(table.get(0).unwrap(), Some(value));
        for bytes in rejected {
            store.put(table.key(0), bytes).unwrap();
            assert_undecodable(table.get(0), b"t/\x14", "the value");
        }
    }

    let (_dir, store) = new_store(&small());
    check(&store, (), b"", &[b"\0"]);
    check(&store, 258_u16, b"\x01\x02", &[b"", b"\x01", b"\0\x01\x02"]);
    check(&store, -2_i32, b"\xff\xff\xff\xfe", &[b"\xfe"]);
    check(&store, u128::MAX, &[0xff; 16], &[&[0xff; 8]]);
    check(&store, String::from("a\0\u{e9}"), b"a\0\xc3\xa9", &[b"\xc3"]);
    check(&store, vec![0_u8, 0xff], b"\0\xff", &[]);
    check(&store, [1_u8, 2], b"\x01\x02", &[b"\x01"]);
    check(&store, true, b"\x01", &[b"", b"\x02"]);
    check(&store, -1.5_f32, b"\xbf\xc0\0\0", &[&[0; 8]]);
    check(&store, 2.0_f64, b"\x40\0\0\0\0\0\0\0", &[&[0; 4]]);
    check(&store, Uuid([7; 16]), &[7; 16], &[&[7; 17]]);
    check(&store, None::<u8>, b"\0", &[b""]);
    check(&store, Some(String::new()), b"\x02\0", &[b"\x02"]);
    check(&store, (1_u8, String::from("a"), (false,)), b"\x15\x01\x02a\0\x05\x26\0", &[b"\x15\x01"]);
}

/// Only even numbers can be encoded.
struct Even(u8);

impl Value for Even {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        if self.0.is_multiple_of(2) { self.0.encode() } else { Err("it is odd".into()) }
    }

    fn decode(bytes: &[u8]) -> Result<Even, ValueError> {
        u8::decode(bytes).map(Even)
    }
}

#[test]
fn a_value_that_cannot_be_encoded_fails_its_whole_transaction() {
    let (_dir, store) = new_store(&small());
    let numbers = table::<u8, Even>(&store);
    let error = numbers.put(1, Even(1)).unwrap_err();
    assert!(matches!(error, Error::InvalidArgument { .. }), "{error:?}");
    assert_eq!(error.to_string(), r#"cannot encode the value for the key "t/\x15\x01": it is odd"#);

    let txn = store.begin().unwrap();
    txn.table(&numbers).put(2, Even(2)).unwrap();
    assert_eq!(txn.table(&numbers).put(1, Even(1)), Err(error.clone()));
    assert_eq!(txn.commit(), Err(error));
    assert_eq!(store.revision(), Ok(1));
}

/// A type that contains itself.
#[derive(Clone, Debug, PartialEq)]
struct List(Option<Box<List>>);

impl AsKey<List> for List {
    type Tuple = (Option<List>,);

    fn to_tuple(&self) -> impl AsKey<Self::Tuple> {
        (self.0.as_deref().cloned(),)
    }
}

impl FromTuple for List {
    fn from_tuple((rest,): Self::Tuple) -> Result<List, ValueError> {
        Ok(List(rest.map(Box::new)))
    }
}

#[test]
fn a_recursive_type_has_a_limit_for_its_depth_and_a_name() {
    let nested = |depth: usize| (0..depth).fold(List(None), |rest, _| List(Some(Box::new(rest))));
    let (_dir, store) = new_store(&small());
    let lists = table::<List, List>(&store);
    let deep = vec![5; 100_000];
    let stored = lists.keyspace().key(&deep);
    assert_undecodable(lists.decode_key(&stored), &stored, "more than 64");
    store.put(lists.key(nested(0)), &deep).unwrap();
    assert_undecodable(lists.get(nested(0)), b"t/\0", "more than 64");

    for (key, value) in [(nested(65), nested(0)), (nested(0), nested(65))] {
        for result in [
            lists.put(&key, &value).map(drop),
            store.transaction(|txn| txn.table(&lists).put(&key, &value)),
            store.loader().table(&lists).put(&key, &value),
            Batch::new().table(&lists).put(&key, &value).map(drop),
        ] {
            assert!(matches!(result, Err(Error::InvalidArgument { .. })), "{result:?}");
        }
    }

    lists.clear().unwrap();
    lists.put(nested(64), nested(64)).unwrap();
    assert_eq!(lists.range(..).unwrap().next_back(), Some(Ok((nested(64), nested(64)))));
    let error = table::<u8, u8>(&store).get(0).unwrap_err();
    assert!(
        error
            .to_string()
            .replace("crate::tables::decoding::", "")
            .contains("<List as (Option<List>,), List as"),
        "{error}"
    );
}

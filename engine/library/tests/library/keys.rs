//! Reads of keys without their values. The model test compares their results with those of the other reads.

use std::fs;
use std::time::Duration;

use graven::{Error, KeyRange, Result, Transaction};

use crate::setup::{new_store, small, text};

fn names(keys: impl Iterator<Item = Result<Vec<u8>>>) -> Vec<String> {
    keys.map(|key| text(&key.unwrap())).collect()
}

/// Any read of these values would find their checksums wrong.
#[test]
fn keys_are_listed_and_found_without_reading_their_values() {
    let options = small().compression(false).member_options(|options| options.scrub_interval = None);
    let (dir, store) = new_store(&options);
    let value = b"a line of a document, 32 bytes.\n".repeat(4000);
    for name in ["docs/a", "docs/b", "docs/c"] {
        store.put(name, &value).unwrap();
    }
    store.put("later", harness::test_support::incompressible(value.len())).unwrap();
    store.close().unwrap();
    let database = base::files::database(dir.path());
    let mut bytes = fs::read(&database).unwrap();
    for offset in 0..bytes.len() {
        if bytes[offset..].starts_with(b"a line of") {
            bytes[offset] = b'A';
        }
    }
    fs::write(&database, bytes).unwrap();

    let store = options.open(&dir).unwrap();
    let docs = store.keyspace("docs").unwrap();
    let view = store.view().unwrap();
    let txn = store.begin().unwrap();
    let range = &KeyRange::prefix("docs/");
    for found in [names(store.keys(range).unwrap()), names(view.keys(range)), names(txn.keys(range))] {
        assert_eq!(found, ["docs/a", "docs/b", "docs/c"]);
    }
    assert_eq!(names(docs.keys(..).unwrap().rev()), ["c", "b", "a"]);
    assert_eq!(names(view.keyspace(&docs).keys("b"..).rev()), ["c", "b"]);
    assert_eq!(names(txn.keyspace(&docs).keys(.."c").rev()), ["b", "a"]);
    for (name, exists) in [("b", true), ("bb", false)] {
        let key = &docs.key(name);
        assert_eq!(
            [store.contains(key), view.contains(key), txn.contains(key)].map(Result::unwrap),
            [exists; 3]
        );
        let found =
            [docs.contains(name), view.keyspace(&docs).contains(name), txn.keyspace(&docs).contains(name)];
        assert_eq!(found.map(Result::unwrap), [exists; 3]);
    }
    assert!(matches!(store.get("docs/b"), Err(Error::Corrupt { .. })));
}

#[test]
fn the_two_ends_of_a_list_of_keys_meet_exactly() {
    let (_dir, store) = new_store(&small());
    let mut loader = store.loader();
    (0..700_u32).for_each(|key| loader.put(key.to_be_bytes(), "v").unwrap());
    loader.finish().unwrap();
    let number = |key: Result<Vec<u8>>| u32::from_be_bytes(key.unwrap().try_into().unwrap());
    for from_front in [0, 1, 350, 699, 700] {
        let mut keys = store.keys(..).unwrap();
        assert!(keys.by_ref().take(from_front as usize).map(number).eq(0..from_front));
        assert!(keys.by_ref().rev().map(number).eq((from_front..700).rev()));
        assert!(keys.next().is_none());
    }
}

#[test]
fn a_transaction_lists_its_own_writes() {
    let (_dir, store) = new_store(&small());
    for key in ["a", "b", "c", "d"] {
        store.put(key, "old").unwrap();
    }
    let mut txn = store.begin().unwrap();
    txn.delete("a").unwrap();
    txn.delete_range("c"..).unwrap();
    txn.put("cc", "new").unwrap();
    assert_eq!(names(txn.keys(..)), ["b", "cc"]);
    let found = ["", "a", "b", "c", "cc"].map(|key| txn.contains(key).unwrap());
    assert_eq!(found, [false, false, true, false, true]);
}

#[test]
fn reads_of_keys_have_the_conflicts_of_reads_of_values() {
    type Read = fn(&Transaction);
    // Each read without values, its counterpart, and the keys whose change is a conflict. The store has b, d and f.
    let reads: [(Read, Read, &str); 6] = [
        (|txn| drop(txn.contains("b")), |txn| drop(txn.get("b")), "b"),
        (|txn| drop(txn.contains("c")), |txn| drop(txn.get("c")), "c"),
        (|txn| drop(txn.contains("z")), |txn| drop(txn.get("z")), ""),
        (|txn| drop(txn.keys(..).nth(1)), |txn| drop(txn.range(..).nth(1)), "abcd"),
        (|txn| drop(txn.keys(.."g").next_back()), |txn| drop(txn.range(.."g").next_back()), "f"),
        (|txn| drop(txn.keys("g".."h").next()), |txn| drop(txn.range("g".."h").next()), "g"),
    ];
    let (_dir, store) = new_store(&small());
    let has_conflict = |read: Read, changed: char| {
        store.write(graven::Batch::new().delete_range(..).put("b", "").put("d", "").put("f", "")).unwrap();
        let mut txn = store.begin().unwrap();
        txn.put("z", "own").unwrap();
        read(&txn);
        store.put(changed.to_string(), "changed").unwrap();
        txn.commit() == Err(Error::Conflict)
    };
    for (of_keys, of_values, expected) in reads {
        for read in [of_keys, of_values] {
            let conflicts = String::from_iter("abcdefgz".chars().filter(|key| has_conflict(read, *key)));
            assert_eq!(conflicts, expected);
        }
    }
}

#[test]
fn the_end_of_the_lease_of_a_found_key_is_a_conflict() {
    let (_dir, store) = new_store(&small());
    let lease = store.grant_lease(Duration::from_secs(3600)).unwrap();
    store.put_with_lease("lock", "", lease).unwrap();
    let found = store.begin().unwrap();
    let listed = store.begin().unwrap();
    assert_eq!((found.contains("lock"), names(listed.keys(..))), (Ok(true), vec!["lock".into()]));
    store.revoke_lease(lease).unwrap();
    for mut txn in [found, listed] {
        txn.put("guarded", "").unwrap();
        assert_eq!(txn.commit(), Err(Error::Conflict));
    }
}

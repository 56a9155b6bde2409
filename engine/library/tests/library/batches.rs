//! Batches and conditions.

use std::time::Duration;

use graven::{Batch, Condition, Error, KeyRange, Options};
use harness::test_size::sized;

use crate::setup::{contents, new_store, small, text};

#[test]
fn the_last_write_of_a_key_wins_and_is_its_only_event() {
    let (_dir, store) = new_store(&small());
    store.write(Batch::new().put("a", "0").put("b", "0").put("c", "0").put("d", "0").put("e", "0")).unwrap();
    let mut watcher = store.watch(..).unwrap();
    let mut batch = Batch::new();
    batch.put("a", "1").put("a", "2").put("b", "1").delete("b").delete("c").put("c", "1");
    batch.put("x", "1").delete_range("d"..).put("e", "1");
    assert_eq!(store.write(&batch), Ok(3));

    let mut events: Vec<_> =
        watcher.recv().unwrap().iter().map(|e| (text(e.key()), e.value().map(text))).collect();
    events.sort();
    let expected = [("a", Some("2")), ("b", None), ("c", Some("1")), ("d", None), ("e", Some("1"))];
    assert_eq!(events, expected.map(|(key, value)| (key.to_owned(), value.map(str::to_owned))));
    let view = store.view().unwrap();
    for key in ["a", "c", "e"] {
        let entry = view.entry(key).unwrap().unwrap();
        assert_eq!((entry.create_revision, entry.version), (2, 2), "{key}");
    }
}

#[test]
fn a_batch_that_fails_changes_nothing() {
    let (_dir, store) = new_store(&small());
    let lease = store.grant_lease(Duration::from_secs(3600)).unwrap();
    store.revoke_lease(lease).unwrap();
    assert_eq!(
        store.write(Batch::new().put("a", "1").put_with_lease("b", "1", lease)),
        Err(Error::LeaseNotFound)
    );
    assert_eq!(store.write(Batch::new().put("a", "1").put("a", "2").delete("")), Err(Error::EmptyKey));
    assert_eq!(store.write_if([Condition::absent("")], Batch::new().put("a", "1")), Err(Error::EmptyKey));
    assert_eq!(store.write_if([Condition::exists("b")], Batch::new().put("a", "1")), Ok(None));
    assert_eq!((contents(&store), store.revision()), (vec![], Ok(1)));
}

/// In etcd's requests these ends mean "one key" and "no end".
#[test]
fn ranges_that_end_at_the_lowest_keys_are_empty() {
    let (_dir, store) = new_store(&small());
    store.write(Batch::new().put("\0", "").put("\x01", "").put("a", "")).unwrap();
    for range in [KeyRange::from("a"..""), ("a".."\0").into(), (.."\0").into(), (..="").into()] {
        assert_eq!(store.delete_range(&range), Ok(0), "{range:?}");
        assert_eq!(
            store.write_if([Condition::empty(&range)], Batch::new().delete_range(&range)),
            Ok(Some(2))
        );
    }
    assert_eq!(store.delete_range(..="\0"), Ok(1));
    assert_eq!(store.delete_range(KeyRange::prefix("")), Ok(2));
}

/// A quadratic step would take hours here.
#[test]
fn loads_many_keys_in_one_batch() {
    let keys = sized(5000, 50_000);
    let (dir, store) = new_store(&Options::new().retention(graven::Retention::All));
    let key = |number: u32| format!("{:048}", number.wrapping_mul(2_654_435_761));
    let mut batch = Batch::new();
    for number in 0..keys {
        batch.put(key(number), [b'v'; 256]);
    }
    assert_eq!(store.write(&batch), Ok(2));

    // Every operation overlaps with earlier ones.
    batch.clear();
    for number in 0..keys / 2 {
        batch.delete_range(key(number)..).put(key(number), "first");
    }
    for number in 0..keys / 2 {
        batch.put(key(number), "second");
    }
    assert_eq!(store.write(&batch), Ok(3));
    drop(store);
    let store = graven::Store::open(&dir).unwrap();
    assert_eq!(store.view_at(2).unwrap().count(..), Ok(u64::from(keys)));
    let contents = contents(&store);
    assert!(contents.len() == keys as usize / 2 && contents.iter().all(|(_, value)| value == "second"));
}

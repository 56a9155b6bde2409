//! The stated limits: what is within them works, and the rest is rejected before it reaches the log.

use std::time::Duration;

use graven::{Batch, Condition, Error, MAX_BATCH_OPERATIONS, MAX_WRITE_BYTES, Options, Retention, Store};

use crate::setup::{new_store, small};

fn applied_index(store: &Store) -> u64 {
    store.member().reader().view().applied().index
}

#[test]
fn the_largest_write_is_stored_and_one_more_byte_is_rejected() {
    let (dir, store) = new_store(&Options::new());
    let value = vec![b'v'; MAX_WRITE_BYTES];
    let overhead = Batch::new().put("k", &value[100..]).size_bytes() - (value.len() - 100);
    let mut batch = Batch::new();
    assert_eq!(batch.put("k", &value[overhead..]).size_bytes(), MAX_WRITE_BYTES);
    assert_eq!(store.write(&batch), Ok(2));

    let error = store.write(Batch::new().put("k", &value[overhead - 1..])).unwrap_err();
    assert!(
        error
            .to_string()
            .starts_with("the write has 20971521 bytes, and the limit is 20971520; Store::transaction")
    );
    assert!(matches!(store.write_if([Condition::exists("k")], &batch), Err(Error::TooLarge { .. })));
    drop(store);
    assert!(Store::open(&dir).unwrap().get("k").unwrap().unwrap() == value[overhead..]);
}

#[test]
fn oversized_writes_do_not_reach_the_log() {
    let (_dir, store) = new_store(&small());
    store.put(vec![b'k'; 2 << 20], "a long key").unwrap();
    let before = applied_index(&store);

    // Its pages are never touched, and copying it a thousand times would exhaust the memory.
    let huge = vec![0; 1 << 30];
    let mut batch = Batch::new();
    for _ in 0..1000 {
        batch.put("k", &huge);
    }
    let errors = [
        store.write(&batch).err(),
        store.put("k", &huge).err(),
        store.put(&huge, "v").err(),
        store.put("k", &huge[..MAX_WRITE_BYTES]).err(),
        store.delete(&huge).err(),
        store.delete_range(&huge[..MAX_WRITE_BYTES]..).err(),
        store.write_if([Condition::value("k", &huge[..MAX_WRITE_BYTES])], &Batch::new()).err(),
    ];
    for error in errors {
        assert!(matches!(error, Some(Error::TooLarge { limit: MAX_WRITE_BYTES, .. })), "{error:?}");
    }
    assert_eq!(store.put("", "v"), Err(Error::EmptyKey));
    assert_eq!(store.delete(""), Err(Error::EmptyKey));
    assert_eq!(store.get(""), Ok(None));
    assert_eq!(applied_index(&store), before);
}

#[test]
fn too_many_operations_are_rejected() {
    let (_dir, store) = new_store(&Options::new());
    let mut batch = Batch::new();
    for _ in 0..=MAX_BATCH_OPERATIONS {
        batch.delete("k");
    }
    let error = store.write(&batch).unwrap_err();
    let text = "the write has 1000001 operations or conditions, and the limit is 1000000; Store::transaction";
    assert!(error.to_string().starts_with(text), "{error}");
    batch.clear();
    assert_eq!(store.write(batch.put("k", "v")), Ok(2));
}

#[test]
fn arguments_out_of_range_are_rejected() {
    let (dir, store) = new_store(&small());
    let longest = Duration::from_secs(9_000_000_000);
    assert_eq!(store.keep_alive(store.grant_lease(longest).unwrap()), Ok(longest));
    for ttl in [longest + Duration::from_nanos(1), Duration::MAX] {
        assert!(matches!(store.grant_lease(ttl), Err(Error::InvalidArgument { .. })));
    }
    assert!(matches!(store.view_at(i64::MIN), Err(Error::Compacted { oldest: 1, .. })));
    assert!(matches!(store.watch_after(.., i64::MAX), Err(Error::FutureRevision { current: 1, .. })));

    let other = dir.path().join("other");
    let no_period = small().retention(Retention::Period(Duration::ZERO)).open(&other);
    assert!(matches!(no_period, Err(Error::InvalidArgument { .. })), "{no_period:?}");
    assert!(!other.exists());
    for retention in
        [Retention::Bytes(u64::MAX), Retention::Revisions(u64::MAX), Retention::Period(Duration::MAX)]
    {
        let store = small().retention(retention).open(&other).unwrap();
        store.put("k", "v").unwrap();
        assert_eq!(store.oldest_revision(), Ok(1));
    }
}

mod long {
    use super::*;

    /// Each put splits the deleted range, so the log entry has its key three times.
    #[test]
    #[ignore = "long: run by .ci/run full"]
    fn the_largest_batch_may_put_keys_into_a_range_that_it_deletes() {
        let (_dir, store) = new_store(&small());
        store.put("old", "").unwrap();
        let mut batch = Batch::new();
        batch.delete_range(..);
        while batch.size_bytes() + 1032 <= MAX_WRITE_BYTES {
            batch.put(format!("{:<1000}", batch.len()), "");
        }
        assert_eq!(store.write(&batch), Ok(3));
        assert_eq!(store.view().unwrap().count(..), Ok(batch.len() as u64 - 1));
    }
}

//! The stated limits: what is within them works, and the rest is rejected before it reaches the log.

use std::time::Duration;

use graven::{Batch, Condition, Error, MAX_BATCH_OPERATIONS, MAX_WRITE_BYTES, Options, Retention, Store};

use crate::setup::{new_store, small};

fn applied_index(store: &Store) -> u64 {
    store.member().reader().view().applied().index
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

//! Bulk loads and temporary stores.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use graven::{Error, MAX_WRITE_BYTES, Store};

use crate::setup::{new_store, small};

#[test]
fn a_load_is_written_in_batches_and_continues_after_invalid_puts() {
    let (dir, store) = new_store(&small());
    let mut loader = store.loader();
    let keys = 3000_u32;
    let value = |key: u32| key.to_be_bytes().repeat(2000);
    for key in (0..keys).rev() {
        loader.put(key.to_be_bytes(), "overwritten").unwrap();
        loader.put(key.to_be_bytes(), value(key)).unwrap();
    }
    assert_eq!(loader.put("", "v"), Err(Error::EmptyKey));
    assert!(matches!(loader.put("k", vec![0; MAX_WRITE_BYTES]), Err(Error::TooLarge { .. })));
    assert!((10..20).contains(&loader.finish().unwrap()), "{:?} batches", store.revision());
    drop(store);
    let values = small().open(&dir).unwrap().range(..).unwrap().map(|entry| entry.unwrap().value);
    assert!(values.eq((0..keys).map(value)));
}

#[test]
fn every_end_of_a_load_writes_its_accepted_puts() {
    let (dir, store) = new_store(&small());
    store.loader().put("dropped", "").unwrap();
    store.load(|loader| loader.put("finished", "")).unwrap();
    assert_eq!(store.load(|loader| loader.put("failed", "").and(loader.put("", ""))), Err(Error::EmptyKey));
    let mut open = store.loader();
    open.put("open", "").unwrap();
    store.close().unwrap();
    assert_eq!(open.put("late", ""), Err(Error::Closed));

    let store = small().read_only(true).open(&dir).unwrap();
    assert_eq!(store.view().unwrap().count(..), Ok(4));
    assert!(matches!(store.loader().put("k", ""), Err(Error::ReadOnly { .. })));
}

#[test]
fn the_error_of_a_dropped_loader_is_returned_once() {
    let (_dir, store) = new_store(&small());
    // The closure of a transaction cannot write through the store.
    let lose_a_put = || store.transaction(|_| store.loader().put("k", "")).unwrap();
    lose_a_put();
    assert!(matches!(store.sync(), Err(Error::InvalidArgument { .. })));
    assert_eq!(store.sync(), Ok(()));
    lose_a_put();
    assert!(matches!(store.close(), Err(Error::InvalidArgument { .. })));
}

/// Each put may copy a page of 4 KiB, and writes wait only between batches, at half of the limit.
#[test]
fn a_batch_of_a_load_fits_into_the_memory_limit() {
    const MEMORY_BYTES: usize = 4 << 20;
    for value_bytes in [0, 20_000] {
        let (_dir, store) = new_store(&small().memory_bytes(MEMORY_BYTES));
        let mut loader = store.loader();
        let keys = 2 * MEMORY_BYTES / (4096 + value_bytes);
        let mut watcher = store.watch(..).unwrap();
        (0..keys).for_each(|key| loader.put(key.to_le_bytes(), vec![0; value_bytes]).unwrap());
        loader.finish().unwrap();
        let batches: Vec<_> =
            std::iter::from_fn(|| watcher.try_recv().unwrap()).map(|puts| puts.len()).collect();
        assert_eq!(batches.iter().sum::<usize>(), keys);
        let largest_bytes = batches.iter().max().unwrap() * (4096 + value_bytes);
        assert!((MEMORY_BYTES / 32..=MEMORY_BYTES / 4).contains(&largest_bytes), "{batches:?}");
    }
}

#[test]
fn a_temporary_store_is_private_and_removed_with_its_last_clone() {
    let store = Store::temporary().unwrap();
    let other = Store::temporary().unwrap();
    store.put("k", "v").unwrap();
    assert_eq!(other.get("k"), Ok(None));
    let dir = store.path().to_owned();
    let clone = store.clone();
    let view = store.view().unwrap();
    drop(store);
    assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
    drop(clone);
    assert!(!dir.exists());
    assert_eq!(view.get("k"), Ok(Some(b"v".into())));
    assert!(matches!(small().wal_dir(dir).open_temporary(), Err(Error::InvalidArgument { .. })));
}

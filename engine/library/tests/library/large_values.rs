//! Values of 60 MiB, and writes at the size limit.

use std::io::Write as _;

use graven::{Batch, Condition, Error, MAX_WRITE_BYTES, Options, Store};
use harness::test_support::{Process, child_argument, child_command, memory_dir};

use crate::setup::{new_store, small};

const VALUE_BYTES: usize = 60 << 20;

/// A value of 60 MiB. It repeats only after a prime number of bytes, more than compression looks back.
fn large_value() -> Vec<u8> {
    const PERIOD: usize = 8_388_617;
    let mut part = vec![0; PERIOD];
    let mut state = 1_u64;
    for word in part.as_chunks_mut::<8>().0 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *word = state.to_le_bytes();
    }
    let mut value = part.repeat(VALUE_BYTES.div_ceil(PERIOD));
    value.truncate(VALUE_BYTES);
    value
}

#[track_caller]
fn assert_has(store: &Store, key: &str, value: &[u8]) {
    // `assert_eq!` would print the value.
    assert!(store.view().unwrap().get(key).unwrap().as_deref() == Some(value), "{key} differs");
}

/// Each put splits the deleted range, so the log entry has its key three times.
fn puts_into_a_deleted_range(bytes: usize) -> Batch {
    let mut batch = Batch::new();
    batch.delete_range(..);
    let padding = " ".repeat(10_000);
    while batch.size_bytes() + padding.len() + 64 <= bytes {
        batch.put(format!("{}{padding}", batch.len()), "");
    }
    batch
}

#[test]
fn a_batch_that_exceeds_the_limit_once_its_range_is_split_changes_nothing() {
    let (_dir, store) = new_store(&small());
    store.put("old", "").unwrap();
    let error = store.write(&puts_into_a_deleted_range(MAX_WRITE_BYTES / 3 + (100 << 10))).unwrap_err();
    let Error::TooLarge { bytes, limit: MAX_WRITE_BYTES, .. } = error else { panic!("{error:?}") };
    assert!((MAX_WRITE_BYTES + 1..MAX_WRITE_BYTES + (300 << 10)).contains(&bytes), "{bytes}");
    assert_has(&store, "old", b"");
    assert_eq!(store.put("new", ""), Ok(3));
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_value_of_60_mib_survives_a_kill_a_snapshot_and_a_restore() {
        let value = large_value();
        if let Some(dir) = child_argument() {
            // Without a checkpoint, the value is only in the log.
            let options = Options::new().member_options(|member| member.checkpoints.dirty_bytes = 1 << 30);
            let store = options.open(dir).unwrap();
            store.put("large", &value).unwrap();
            std::io::stdout().write_all(b"\nwritten\n").unwrap();
            return std::thread::sleep(harness::test_support::TIMEOUT);
        }

        let dir = memory_dir();
        let first = dir.path().join("first");
        let test = "large_values::long::a_value_of_60_mib_survives_a_kill_a_snapshot_and_a_restore";
        let mut child = Process::spawn(&mut child_command(test, &first)).unwrap();
        child.wait_for_line("written").unwrap();
        child.kill().unwrap();

        let options = small().memory_bytes(16 << 20);
        let store = options.open(&first).unwrap();
        assert_has(&store, "large", &value);
        let snapshot = dir.path().join("snapshot");
        assert_eq!(store.snapshot(&snapshot), Ok(2));
        store.close().unwrap();
        assert_has(&options.open(&first).unwrap(), "large", &value);
        assert_has(&options.restore(&snapshot, dir.path().join("second")).unwrap(), "large", &value);
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn every_kind_of_write_takes_a_value_of_60_mib() {
        type Write<'a> = &'a dyn Fn(&Store) -> graven::Result<()>;
        let value = large_value();
        let key = "files/large";
        let writes: [Write<'_>; 5] = [
            &|store| store.write(Batch::new().put(key, "overwritten").put(key, &value)).map(drop),
            &|store| store.keyspace("files")?.put("large", &value).map(drop),
            &|store| store.transaction(|txn| txn.put(key, &value)),
            &|store| {
                let mut txn = store.begin()?;
                txn.put(key, &value)?;
                txn.commit().map(drop)
            },
            &|store| {
                let mut loader = store.loader();
                loader.put("before", "")?;
                loader.put(key, &value)?;
                loader.put("later", "")?;
                loader.finish().map(drop)
            },
        ];
        for (number, write) in writes.iter().enumerate() {
            println!("write {number}");
            let (_dir, store) = new_store(&small().memory_bytes(16 << 20));
            let mut watcher = store.watch(key..=key).unwrap();
            write(&store).unwrap();
            assert_has(&store, key, &value);
            let events = watcher.recv_timeout(harness::test_support::TIMEOUT).unwrap().unwrap();
            assert!(events[0].value() == Some(&value[..]));
        }
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn the_largest_write_is_stored_and_one_more_byte_is_rejected() {
        let (dir, store) = new_store(&Options::new());
        let value = vec![b'v'; MAX_WRITE_BYTES];
        let overhead = Batch::new().put("k", &value[100..]).size_bytes() - (value.len() - 100);
        let mut batch = Batch::new();
        assert_eq!(batch.put("k", &value[overhead..]).size_bytes(), MAX_WRITE_BYTES);
        assert_eq!(store.write(&batch), Ok(2));

        let too_long = &value[overhead - 1..];
        let error = store.write(Batch::new().put("k", too_long)).unwrap_err();
        let text = error.to_string();
        assert!(text.starts_with("the write has 63963137 bytes, and the limit is 63963136"), "{text}");
        assert_eq!(store.transaction(|txn| txn.put("k", too_long)).as_ref(), Err(&error));
        assert_eq!(store.loader().put("k", too_long), Err(error));
        assert!(matches!(store.write_if([Condition::exists("k")], &batch), Err(Error::TooLarge { .. })));
        drop(store);
        assert_has(&Store::open(&dir).unwrap(), "k", &value[overhead..]);
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_third_of_the_limit_may_put_keys_into_a_range_that_it_deletes() {
        let (_dir, store) = new_store(&small());
        store.put("old", "").unwrap();
        let batch = puts_into_a_deleted_range(MAX_WRITE_BYTES / 3);
        assert_eq!(store.write(&batch), Ok(3));
        assert_eq!(store.view().unwrap().count(..), Ok(batch.len() as u64 - 1));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_transaction_commits_although_its_split_range_would_exceed_an_entry() {
        let (_dir, store) = new_store(&small().memory_bytes(1 << 30));
        store.put("old", "").unwrap();
        let padding = " ".repeat(1 << 20);
        let written = store.transaction(|txn| {
            txn.delete_range(..)?;
            (0..21).try_for_each(|number| txn.put(format!("{number}{padding}"), ""))
        });
        assert_eq!(written, Ok(()));
        assert_eq!(store.revision(), Ok(3));
        assert_eq!(store.view().unwrap().count(..), Ok(21));
    }
}

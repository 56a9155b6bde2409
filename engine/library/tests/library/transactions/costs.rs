//! The memory and the writes of large requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use graven::{Batch, Options, Store};
use harness::fake_disk::{DATABASE, Disk, Image, Op};
use harness::test_support::{incompressible, memory_dir, wait_until};

use crate::setup::Clock;

fn on(disk: &Disk, options: Options) -> Options {
    options.member_options(|member| {
        member.wal.fill = wal::Fill::Allocate;
        member.wal_io = Arc::new(disk.clone());
        member.database = Some(Arc::new(disk.database()));
    })
}

/// The bytes that were written to the database, and to the log.
fn written_bytes(disk: &Disk) -> [usize; 2] {
    let mut written = [0; 2];
    for op in disk.journal() {
        if let Op::Write { file, bytes, .. } | Op::WriteDurable { file, bytes, .. } = op {
            written[usize::from(file != DATABASE)] += bytes.len();
        }
    }
    written
}

#[test]
fn a_large_batch_of_random_keys_writes_as_little_as_a_transaction() {
    let keys = || {
        (0..12_000_u64).map(|number| [number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes(); 50].concat())
    };
    let database_bytes = |write: &dyn Fn(&Store)| {
        let (dir, disk) = (memory_dir(), Disk::recording(Image::default()));
        let store = on(&disk, Options::new().memory_bytes(4 << 20)).open(&dir).unwrap();
        write(&store);
        assert_eq!(store.view().unwrap().count(..), Ok(keys().count() as u64));
        store.close().unwrap();
        written_bytes(&disk)[0]
    };
    let by_transaction = database_bytes(&|store| {
        store.transaction(|txn| keys().try_for_each(|key| txn.put(key, ""))).unwrap()
    });
    let by_batch = database_bytes(&|store| {
        let mut batch = Batch::new();
        keys().for_each(|key| _ = batch.put(key, ""));
        store.write(&batch).unwrap();
    });
    assert!(by_batch < by_transaction / 4 * 5, "{by_batch} bytes, and {by_transaction} in a transaction");
}

#[test]
fn the_default_limit_follows_a_small_memory_also_after_the_opening() {
    let memory = Arc::new(AtomicU64::new(32 << 20));
    let read_memory = Arc::clone(&memory);
    let (dir, disk, clock) = (memory_dir(), Disk::recording(Image::default()), Clock::default());
    let options = on(&disk, clock.options()).member_options(|member| {
        member.read_memory = Arc::new(move || read_memory.load(Ordering::SeqCst));
    });
    let store = options.open(&dir).unwrap();

    // A write of more than a quarter of the limit bypasses the log.
    let value = incompressible(3 << 19);
    let is_logged = || {
        let before = written_bytes(&disk)[1];
        store.put("large", &value).unwrap();
        written_bytes(&disk)[1] - before > value.len()
    };
    assert!(!is_logged());
    for (bytes, is_large) in [(1 << 30, true), (32 << 20, false)] {
        memory.store(bytes, Ordering::SeqCst);
        wait_until("the limit follows", || {
            clock.advance(2);
            is_logged() == is_large
        });
    }
}

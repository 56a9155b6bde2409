//! Exclusive transactions, on the fake disk and with so little memory that they spill every few writes.

mod faults;
mod large_leases;
mod model;
mod waiting;

use std::collections::BTreeMap;

use engine::{KeyRange, View};
use harness::fake_disk::{Disk, Image};
use harness::test_support::memory_dir;

use super::*;
use crate::member::{Exclusive, KeyWriter};

/// With this limit, every spill writes all changes.
const MEMORY_BYTES: usize = 256 << 10;
/// With this one, another thread writes each closed extent.
const MEMORY_BYTES_FOR_EXTENTS: usize = 384 << 10;

/// The value and the lease of each key.
type Model = BTreeMap<Vec<u8>, (Vec<u8>, i64)>;

/// The clock stands still, so no checkpoint becomes due and no lease expires.
fn options_on(disk: &Disk) -> Settings {
    let mut options = Settings {
        wal_io: Arc::new(disk.clone()),
        database: Some(Arc::new(disk.database())),
        max_changed_bytes: Some(MEMORY_BYTES),
        scrub_interval: None,
        ..options()
    };
    drop(manual_clock(&mut options));
    options
}

fn open_on(disk: &Disk, dir: &Path) -> Member {
    try_open(dir, options_on(disk)).unwrap()
}

fn open_with_memory(disk: &Disk, dir: &Path, memory_bytes: usize) -> Member {
    try_open(dir, Settings { max_changed_bytes: Some(memory_bytes), ..options_on(disk) }).unwrap()
}

fn contents(view: &View) -> Model {
    let mut found = Model::new();
    let mut items = view.range(&KeyRange::all(), view.revision());
    while let Some(item) = items.try_next().unwrap() {
        found.insert(item.key.to_vec(), (item.copy_value().unwrap(), item.head.lease));
    }
    found
}

fn count(member: &Member) -> u64 {
    member.reader().view().count(&KeyRange::all(), 0).unwrap()
}

/// Puts keys of 1 KB, so that every 50 or so cause a spill.
fn put_many(transaction: &mut Exclusive, prefix: &str, keys: usize) -> Result<(), Error> {
    transaction.write_keys(|writer| {
        (0..keys)
            .try_for_each(|key| writer.put(format!("{prefix}/{key:05}").as_bytes(), &incompressible(1000), 0))
    })?
}

fn commit_many(member: &Member, prefix: &str, keys: usize) -> Result<i64, Error> {
    let mut transaction = member.begin_exclusive()?;
    put_many(&mut transaction, prefix, keys)?;
    transaction.commit()
}

/// Closes the member after a further write, so that its last free map is what it has in memory, and checks the file.
fn assert_no_leak(member: Member, disk: &Disk) {
    put(&member, "last", b"").unwrap();
    assert_eq!(member.reader().view().audit().unwrap(), [""; 0]);
    member.close().unwrap();
    assert_eq!(engine::check(&disk.database()).unwrap().findings, []);
}

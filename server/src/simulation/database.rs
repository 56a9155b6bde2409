//! The database on a fake disk. It is opened and checked at each start, and replaced by snapshots in etcd's format.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, ensure};
use engine::{Reader, Store, View};
use peers::SnapshotHeader;
use replication::Snapshot;
use wal::Io as _;

use super::disk_faults::Disk;
use crate::apply::Received;
use crate::transport;

pub(super) const DATABASE: &str = "db";

fn open_file(disk: &Disk, name: &str) -> Result<Store> {
    let options = engine::Options { reserve_bytes: 256 << 20, grow_bytes: 64 << 10 };
    let (file, number) = (disk.fake.file(name), disk.fake.image().names[name]);
    disk.faults().database_files.insert(number);
    Ok(Store::open(Arc::new(file), options)?)
}

pub(super) fn open(disk: &Disk) -> Result<Store> {
    disk.fake.remove_files(|name| name.starts_with("received"));
    let store = open_file(disk, DATABASE)?;
    disk.fake.sync_dir(Path::new("/"))?;
    let findings = engine::check(&disk.fake.file(DATABASE))?.findings;
    ensure!(findings.is_empty(), "the database is corrupt: {findings:?}");
    Ok(store)
}

/// A snapshot in transit.
pub(super) struct Sent {
    head: SnapshotHeader,
    database: Vec<u8>,
}

/// A snapshot from etcd does not state where its history is.
pub(super) fn save(snapshot: Snapshot<View>, as_etcd: bool) -> Sent {
    let (head, saving) = transport::prepare(snapshot).unwrap();
    let head = if as_etcd { SnapshotHeader { history: 0..0, ..head } } else { head };
    Sent { head, database: saving.write(Vec::new()).unwrap() }
}

/// `number` makes the file name unique.
pub(super) fn receive(disk: &Disk, sent: &Sent, own: &Reader, number: u64) -> Result<Snapshot<Received>> {
    let name = format!("received-{number}");
    let mut store = open_file(disk, &name)?;
    let members = snapshot::restore_stream(
        &sent.database[..],
        sent.head.history.clone(),
        fake_disk::memory_file(),
        &mut store,
    )?;
    let disk = disk.clone();
    let keep = Box::new(move || {
        disk.fake.rename(Path::new(&name), Path::new(DATABASE))?;
        disk.fake.sync_dir(Path::new("/"))
    });
    Ok(transport::complete(Received { store, keep }, members, &sent.head, own)?)
}

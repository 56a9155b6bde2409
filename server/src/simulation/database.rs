//! The engine's file on a simulated disk: opened and checked at each start, and replaced by snapshots in etcd's format.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, ensure};
use engine::{Applied, File as _, Store, SystemBucket, View};
use replication::Snapshot;
use snapshot::{Compacted, Membership, Saving};
use wal::Io as _;

use super::disk::{Disk, memory_file};
use super::mutants::Mutant;
use crate::apply::Received;
use crate::cluster;

pub(super) const DATABASE: &str = "db";

fn open_file(disk: &Disk, name: &str) -> Result<Store> {
    let options = engine::Options { reserve_bytes: 256 << 20, grow_bytes: 64 << 10 };
    Ok(Store::open(Arc::new(disk.file(name)), options)?)
}

pub(super) fn open(disk: &Disk, mutant: Option<Mutant>) -> Result<Store> {
    disk.discard(|name| name.starts_with("received"));
    let is_new = disk.file(DATABASE).len()? == 0;
    let mut store = open_file(disk, DATABASE)?;
    disk.sync_dir(Path::new("/"))?;
    let findings = engine::check(&disk.file(DATABASE))?.findings;
    ensure!(findings.is_empty(), "the database is damaged: {findings:?}");
    match mutant {
        Some(Mutant::AuthRevisionDrifts) if !is_new => {
            store.system_put(SystemBucket::Auth, b"authRevision", &99u64.to_be_bytes())?
        }
        Some(Mutant::IndexStoredEarly) if store.applied().index > 0 => {
            store.set_applied(Applied { index: store.applied().index + 1, ..store.applied() });
            store.publish();
        }
        Some(Mutant::RevisionFromRecords) => return from_records(store, disk),
        _ => {}
    }
    Ok(store)
}

/// As if compaction had dropped the last deletions, and nothing else remembered their revision.
fn from_records(store: Store, disk: &Disk) -> Result<Store> {
    let view = store.reader().view();
    let (mut records, mut rebuilt) = (view.etcd_records(), open_file(disk, "received")?);
    while let Some(record) = records.try_next()? {
        if !record.tombstone || record.revision.main != view.compact_revision() {
            rebuilt.take_record(record)?;
        }
    }
    rebuilt.set_applied(view.applied());
    rebuilt.publish();
    Ok(if rebuilt.revision() < view.revision() { rebuilt } else { store })
}

pub(super) fn save(snapshot: Snapshot<View>) -> Snapshot<std::fs::File> {
    let Snapshot { at, conf_state, state } = snapshot;
    Snapshot { at, conf_state, state: Saving::begin(state).unwrap().write(memory_file()).unwrap() }
}

/// `number` tells it from others that were received.
pub(super) fn receive(
    disk: &Disk,
    snapshot: Snapshot<std::fs::File>,
    number: u64,
) -> Result<Snapshot<Received>> {
    let Snapshot { at, conf_state, state } = snapshot;
    let (file, name) = (bolt::Reader::open(state)?, format!("received-{number}"));
    let mut store = open_file(disk, &name)?;
    snapshot::take(&file, &mut store, Compacted::AsSaved)?;
    Membership::read(&file)?.put_into(&mut store)?;
    cluster::store_conf_state(&mut store, &conf_state)?;
    store.set_applied(Applied { index: at.index, term: at.term });
    store.store_all()?;
    let disk = disk.clone();
    let keep = Box::new(move || {
        disk.rename(Path::new(&name), Path::new(DATABASE))?;
        disk.sync_dir(Path::new("/"))
    });
    Ok(Snapshot { at, conf_state, state: Received { store, keep } })
}

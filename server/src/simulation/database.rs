//! The database on a fake disk. It is opened and checked at each start, and replaced by snapshots.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, ensure};
use engine::{Store, View};
use peers::SnapshotHeader;
use replication::Snapshot;
use state::apply::Received;
use wal::Io as _;

use super::disk_faults::Disk;
use crate::transport::{self, FAKE_DISK_OPTIONS, StagingDir};

pub(super) const DATABASE: &str = "db";

pub(super) fn open(disk: &Disk) -> Result<(Store, StagingDir)> {
    let staging = StagingDir::clear_on(Arc::new(disk.fake.clone()), Path::new("/").join(DATABASE));
    let mut store = Store::open(Arc::new(disk.fake.file(DATABASE)), FAKE_DISK_OPTIONS)?;
    let mut compression = engine::Compression::except(["/registry/secrets/"]);
    compression.min_batch_bytes = 16 << 10;
    store.set_compression(Some(compression));
    store.set_base_shape(engine::BaseShape::TINY);
    disk.fake.sync_dir(Path::new("/"))?;
    let findings = engine::check(&disk.fake.file(DATABASE))?.findings;
    ensure!(findings.is_empty(), "the database is corrupt: {findings:?}");
    Ok((store, staging))
}

/// A snapshot in transit.
pub(super) struct Sent {
    head: SnapshotHeader,
    database: Vec<u8>,
}

impl Sent {
    pub(super) fn bytes(&self) -> usize {
        self.database.len()
    }
}

/// A snapshot from etcd does not state where its history is.
pub(super) fn save(snapshot: Snapshot<View>, as_etcd: bool) -> Result<Sent> {
    let (head, saving) = transport::prepare(snapshot)?;
    let head = if as_etcd { SnapshotHeader { history: 0..0, ..head } } else { head };
    Ok(Sent { head, database: saving.write(Vec::new())? })
}

pub(super) fn save_stored(snapshot: Snapshot<View>) -> Result<Sent> {
    let ((head, form), mut database) = (transport::prepare_stored(snapshot)?, Vec::new());
    form.write::<state::snapshot::Error>(&[], |bytes, _| std::io::Write::write_all(&mut database, bytes))?;
    Ok(Sent { head, database })
}

pub(super) fn receive(staging: &StagingDir, sent: &Sent) -> Result<Snapshot<Received>> {
    let is_stored = engine::StoredForm::declared_bytes(&sent.database).is_some();
    let receive = if is_stored { transport::receive_stored } else { transport::receive };
    Ok(receive(staging, &sent.head, &mut &sent.database[..])?)
}

//! Snapshots: files `<term>-<index>.snap`, numbers in 16 hexadecimal digits. They contain the membership at that index;
//! the keys are in the database.
//!
//! A file is a `snappb.Snapshot { crc, data }`: a `raftpb.Snapshot` with its CRC-32C.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message as _;
use replication::Position;

use crate::etcd::Error;
use crate::etcd::members::Member;
use crate::etcd::record::MAX_RECORD_BYTES;
use crate::etcd::v2_store::{self, V2Store, encode_v2_store};
use crate::etcd::wire::{ConfState, Snapshot, SnapshotFile, SnapshotMetadata};

pub(crate) struct LoadedSnapshot {
    pub(crate) path: PathBuf,
    pub(crate) at: Position,
    data: Bytes,
    conf_state: ConfState,
}

/// The newest snapshot that the log knows. Like etcd, this skips a corrupt one.
pub(crate) fn newest(
    dir: &Path,
    is_known: impl Fn(Position) -> bool,
) -> Result<Option<LoadedSnapshot>, Error> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).map_err(Error::io("list", dir))? {
        let path = entry.map_err(Error::io("list", dir))?.path();
        if path.extension().is_some_and(|extension| extension == "snap") {
            paths.push(path);
        }
    }
    paths.sort_unstable();
    for path in paths.into_iter().rev() {
        if let Some(found) = read(path)?.filter(|found| is_known(found.at)) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

fn read(path: PathBuf) -> Result<Option<LoadedSnapshot>, Error> {
    let file = File::open(&path).map_err(Error::io("open", &path))?;
    let mut bytes = Vec::new();
    file.take(MAX_RECORD_BYTES + 1).read_to_end(&mut bytes).map_err(Error::io("read", &path))?;
    if bytes.len() as u64 > MAX_RECORD_BYTES {
        return Err(Error::foreign(&path, format!("it has more than {MAX_RECORD_BYTES} bytes")));
    }
    let decoded = SnapshotFile::decode(Bytes::from(bytes)).ok().and_then(|file| {
        let data = file.data?;
        let valid = !data.is_empty() && file.crc == Some(crc32c::crc32c(&data));
        valid.then(|| Snapshot::decode(data).ok())?
    });
    Ok(decoded.map(|Snapshot { data, metadata }| {
        let SnapshotMetadata { conf_state, index, term } = metadata.unwrap_or_default();
        let at = Position { index: index.unwrap_or_default(), term: term.unwrap_or_default() };
        LoadedSnapshot {
            path,
            at,
            data: data.unwrap_or_default(),
            conf_state: conf_state.unwrap_or_default(),
        }
    }))
}

impl LoadedSnapshot {
    pub(crate) fn v2_store(&self) -> Result<V2Store, Error> {
        let mut store = v2_store::decode(&self.data).map_err(|reason| Error::foreign(&self.path, reason))?;
        // Raft's `ConfState` decides who votes, because old versions did not record promotions in the v2 store.
        for member in store.members.known.values_mut() {
            member.is_learner = self.conf_state.learners.contains(&member.id);
        }
        Ok(store)
    }
}

/// The `ConfState` for the snapshot file and for its record in the log.
pub(crate) fn conf_state_of(members: &[Member]) -> ConfState {
    let ids = |learners: bool| {
        members.iter().filter(|member| member.is_learner == learners).map(|member| member.id).collect()
    };
    ConfState { voters: ids(false), learners: ids(true), auto_leave: Some(false) }
}

pub(crate) fn write(
    dir: &Path,
    at: Position,
    members: &[Member],
    removed: &[u64],
    version: &str,
) -> Result<(), Error> {
    let metadata = SnapshotMetadata {
        conf_state: Some(conf_state_of(members)),
        index: Some(at.index),
        term: Some(at.term),
    };
    let snapshot =
        Snapshot { data: Some(encode_v2_store(members, removed, version).into()), metadata: Some(metadata) };
    let data: Bytes = snapshot.encode_to_vec().into();
    let file = SnapshotFile { crc: Some(crc32c::crc32c(&data)), data: Some(data) };
    let path = dir.join(format!("{:016x}-{:016x}.snap", at.term, at.index));
    base::files::create_synced(&path, MODE, &file.encode_to_vec()).map_err(Error::io("write", &path))
}

/// Only the owner can access the files.
const MODE: u32 = 0o600;

/// Fails if the file exists.
pub(crate) fn create_new(path: &Path) -> Result<File, Error> {
    File::options().write(true).create_new(true).mode(MODE).open(path).map_err(Error::io("create", path))
}

//! Snapshots: files `<term>-<index>.snap`, numbers in 16 hexadecimal digits. They hold who belonged to the cluster at that
//! place of the log; the keys are in the database.
//!
//! A file is a `snappb.Snapshot { crc, data }`: a `raftpb.Snapshot` with its CRC-32C.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message as _;

use crate::Error;
use crate::members::{Member, Members};
use crate::record::LONGEST;
use crate::v2_store::{members_in, store_of};
use crate::wire::{ConfState, Snapshot, SnapshotFile, SnapshotMetadata};

/// A place of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Index of the entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
}

/// A snapshot that was read.
pub(crate) struct Found {
    pub(crate) path: PathBuf,
    pub(crate) at: Position,
    data: Bytes,
    conf_state: ConfState,
}

/// All sound ones, the newest first. etcd puts one that isn't aside and takes the one before it.
pub(crate) fn snapshots(dir: &Path) -> Result<Vec<Found>, Error> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).map_err(Error::io("list", dir))? {
        let path = entry.map_err(Error::io("list", dir))?.path();
        if path.extension().is_some_and(|extension| extension == "snap") {
            paths.push(path);
        }
    }
    paths.sort_unstable();
    let mut found = Vec::new();
    for path in paths.into_iter().rev() {
        found.extend(read(path)?);
    }
    Ok(found)
}

fn read(path: PathBuf) -> Result<Option<Found>, Error> {
    let file = File::open(&path).map_err(Error::io("open", &path))?;
    let mut bytes = Vec::new();
    file.take(LONGEST + 1).read_to_end(&mut bytes).map_err(Error::io("read", &path))?;
    if bytes.len() as u64 > LONGEST {
        return Err(Error::foreign(&path, format!("it has more than {LONGEST} bytes")));
    }
    let decoded = SnapshotFile::decode(Bytes::from(bytes)).ok().and_then(|file| {
        let data = file.data?;
        let sound = !data.is_empty() && file.crc == Some(crc32c::crc32c(&data));
        sound.then(|| Snapshot::decode(data).ok())?
    });
    Ok(decoded.map(|Snapshot { data, metadata }| {
        let SnapshotMetadata { conf_state, index, term } = metadata.unwrap_or_default();
        let at = Position { index: index.unwrap_or_default(), term: term.unwrap_or_default() };
        Found { path, at, data: data.unwrap_or_default(), conf_state: conf_state.unwrap_or_default() }
    }))
}

impl Found {
    /// Who belonged to the cluster.
    pub(crate) fn members(&self) -> Result<Members, Error> {
        let mut members = members_in(&self.data).map_err(|reason| Error::foreign(&self.path, reason))?;
        // Who votes is raft's to say: promotions have passed by old versions of the store.
        for member in members.known.values_mut() {
            member.is_learner = self.conf_state.learners.contains(&member.id);
        }
        Ok(members)
    }
}

/// As [`write`] needs it, and the log's record of it.
pub(crate) fn conf_state_of(members: &[Member]) -> ConfState {
    let ids = |learners: bool| {
        members.iter().filter(|member| member.is_learner == learners).map(|member| member.id).collect()
    };
    ConfState { voters: ids(false), learners: ids(true), auto_leave: Some(false) }
}

/// Writes a snapshot into a directory that has none.
pub(crate) fn write(dir: &Path, at: Position, members: &[Member], version: &str) -> Result<(), Error> {
    let metadata = SnapshotMetadata {
        conf_state: Some(conf_state_of(members)),
        index: Some(at.index),
        term: Some(at.term),
    };
    let snapshot = Snapshot { data: Some(store_of(members, &[], version).into()), metadata: Some(metadata) };
    let data: Bytes = snapshot.encode_to_vec().into();
    let file = SnapshotFile { crc: Some(crc32c::crc32c(&data)), data: Some(data) };
    let path = dir.join(format!("{:016x}-{:016x}.snap", at.term, at.index));
    crate::files::write_new(&path, &file.encode_to_vec())
}

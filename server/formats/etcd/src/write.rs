//! A log and a snapshot on which etcd goes on.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::Error;
use crate::files;
use crate::log::Identity;
use crate::members::Member;
use crate::record::{self, append};
use crate::request::NORMAL;
use crate::snapshot::{self, Position, conf_state_of};
use crate::wire::{Entry, HardState, Metadata, SnapshotRecord};

/// Bytes that are gathered before they are written.
const PIECE_BYTES: usize = 1 << 20;

/// Where a log begins.
#[derive(Clone, Debug)]
pub struct Beginning {
    /// Whose it is.
    pub identity: Identity,
    /// The cluster's members.
    pub members: Vec<Member>,
    /// The cluster's version.
    pub version: String,
    /// The last entry whose effects the database has.
    pub at: Position,
}

/// A log in the making. etcd starts on it once [`NewLog::finish`] has returned.
#[derive(Debug)]
pub struct NewLog {
    path: PathBuf,
    file: File,
    waiting: Vec<u8>,
    crc: u32,
    last: Position,
    vote: u64,
}

impl NewLog {
    /// Writes the snapshot and the log's first records into two directories that are there and have neither.
    pub fn begin(snap_dir: &Path, wal_dir: &Path, beginning: &Beginning) -> Result<NewLog, Error> {
        let Beginning { identity, members, version, at } = beginning;
        snapshot::write(snap_dir, *at, members, version)?;
        let path = wal_dir.join(format!("{:016x}-{:016x}.wal", 0, 0));
        let file = files::create(&path)?;
        let vote = identity.member_id;
        let mut log = NewLog { path, file, waiting: Vec::new(), crc: 0, last: *at, vote };
        append(&mut log.waiting, record::CHECKSUM, 0, None);
        log.add(record::METADATA, &Metadata { node_id: Some(vote), cluster_id: Some(identity.cluster_id) })?;
        log.add(record::SNAPSHOT, &SnapshotRecord { index: Some(0), term: Some(0), conf_state: None })?;
        log.add_state()?;
        let snapshot = SnapshotRecord {
            index: Some(at.index),
            term: Some(at.term),
            conf_state: Some(conf_state_of(members)),
        };
        log.add(record::SNAPSHOT, &snapshot)?;
        Ok(log)
    }

    /// Adds an entry that was agreed: an `InternalRaftRequest`, or nothing. At the place of another it takes the place of that
    /// one and of all after it.
    pub fn add_entry(&mut self, at: Position, data: Bytes) -> Result<(), Error> {
        self.last = at;
        let data = (!data.is_empty()).then_some(data);
        let entry = Entry { kind: Some(NORMAL), term: Some(at.term), index: Some(at.index), data };
        self.add(record::ENTRY, &entry)
    }

    /// Makes all of it durable.
    pub fn finish(mut self) -> Result<(), Error> {
        self.add_state()?;
        self.write()?;
        self.file.sync_all().map_err(Error::io("write", &self.path))
    }

    fn add_state(&mut self) -> Result<(), Error> {
        let Position { index, term } = self.last;
        let state = HardState { term: Some(term), vote: Some(self.vote), commit: Some(index) };
        self.add(record::STATE, &state)
    }

    fn add(&mut self, kind: i64, message: &impl prost::Message) -> Result<(), Error> {
        self.crc = append(&mut self.waiting, kind, self.crc, Some(message.encode_to_vec().into()));
        if self.waiting.len() >= PIECE_BYTES { self.write() } else { Ok(()) }
    }

    fn write(&mut self) -> Result<(), Error> {
        self.file.write_all(&self.waiting).map_err(Error::io("write", &self.path))?;
        self.waiting.clear();
        Ok(())
    }
}

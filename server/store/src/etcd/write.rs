//! Writes a log and a snapshot on which etcd can start.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use replication::{Identity, Position};

use crate::etcd::members::Member;
use crate::etcd::record::{self, append};
use crate::etcd::request::{MEMBERSHIP, NORMAL};
use crate::etcd::snapshot::{self, conf_state_of};
use crate::etcd::wire::{self, Entry, Metadata, SnapshotRecord};
use crate::etcd::{Error, HardState, LogEntry};

const BUFFER_BYTES: usize = 1 << 20;

/// The state at which a new log starts.
#[derive(Clone, Debug)]
pub struct LogStart {
    /// The cluster and member ids.
    pub identity: Identity,
    /// The cluster's members.
    pub members: Vec<Member>,
    /// The ids of its removed members.
    pub removed: Vec<u64>,
    /// The cluster's version.
    pub version: String,
    /// The last entry applied to the database.
    pub at: Position,
}

/// Writes a new log. etcd can start on it once [`LogWriter::finish`] has returned.
#[derive(Debug)]
pub struct LogWriter {
    path: PathBuf,
    file: File,
    buffer: Vec<u8>,
    crc: u32,
    last: Position,
    vote: u64,
}

impl LogWriter {
    /// Writes the snapshot and the log's first records. Both directories must exist and contain neither.
    pub fn begin(snap_dir: &Path, wal_dir: &Path, start: &LogStart) -> Result<LogWriter, Error> {
        let LogStart { identity, members, removed, version, at } = start;
        snapshot::write(snap_dir, *at, members, removed, version)?;
        let path = wal_dir.join(format!("{:016x}-{:016x}.wal", 0, 0));
        let file = snapshot::create_new(&path)?;
        let vote = identity.member_id;
        let mut log = LogWriter { path, file, buffer: Vec::new(), crc: 0, last: *at, vote };
        append(&mut log.buffer, record::CHECKSUM, 0, None);
        log.add(record::METADATA, &Metadata { node_id: Some(vote), cluster_id: Some(identity.cluster_id) })?;
        log.add(record::SNAPSHOT, &SnapshotRecord { index: Some(0), term: Some(0), conf_state: None })?;
        log.add_state(log.all_committed())?;
        let snapshot = SnapshotRecord {
            index: Some(at.index),
            term: Some(at.term),
            conf_state: Some(conf_state_of(members)),
        };
        log.add(record::SNAPSHOT, &snapshot)?;
        Ok(log)
    }

    /// Appends an entry. At an existing index it replaces that entry and all later ones.
    pub fn add_entry(&mut self, LogEntry { at, is_membership, data }: LogEntry) -> Result<(), Error> {
        self.last = at;
        let kind = if is_membership { MEMBERSHIP } else { NORMAL };
        let data = (!data.is_empty()).then_some(data);
        let entry = Entry { kind: Some(kind), term: Some(at.term), index: Some(at.index), data };
        self.add(record::ENTRY, &entry)
    }

    /// Marks all entries as committed, and syncs the log.
    pub fn finish(self) -> Result<(), Error> {
        let state = self.all_committed();
        self.finish_with(state)
    }

    /// Writes the hard state and syncs the log.
    pub fn finish_with(mut self, state: HardState) -> Result<(), Error> {
        self.add_state(state)?;
        self.write()?;
        self.file.sync_all().map_err(Error::io("write", &self.path))
    }

    fn all_committed(&self) -> HardState {
        HardState { term: self.last.term, vote: self.vote, commit: self.last.index }
    }

    fn add_state(&mut self, HardState { term, vote, commit }: HardState) -> Result<(), Error> {
        let state = wire::HardState { term: Some(term), vote: Some(vote), commit: Some(commit) };
        self.add(record::STATE, &state)
    }

    fn add(&mut self, kind: i64, message: &impl prost::Message) -> Result<(), Error> {
        self.crc = append(&mut self.buffer, kind, self.crc, Some(message.encode_to_vec().into()));
        if self.buffer.len() >= BUFFER_BYTES { self.write() } else { Ok(()) }
    }

    fn write(&mut self) -> Result<(), Error> {
        self.file.write_all(&self.buffer).map_err(Error::io("write", &self.path))?;
        self.buffer.clear();
        Ok(())
    }
}

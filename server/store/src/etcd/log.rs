//! The log: files `<sequence>-<index>.wal`, numbers in 16 hexadecimal digits.
//!
//! etcd removes old files from the front and never overwrites: an entry that a new leader replaced precedes its
//! replacement. So the whole log is read once, and only the locations of the needed requests are kept.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write as _;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use replication::{Identity, Position};

use crate::etcd::members::{Change, Member};
use crate::etcd::record::{self, Location, Next, Records, append};
use crate::etcd::request::{Effect, MEMBERSHIP, NORMAL, effect_of, is_v2, version_set_by};
use crate::etcd::snapshot::{self, conf_state_of};
use crate::etcd::wire::{self, Entry, Metadata, SnapshotRecord};
use crate::etcd::{Error, HardState, LogEntry};

/// An incomplete last write, which was never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The log's last file.
    pub path: PathBuf,
    /// Data from this offset on is discarded.
    pub offset: u64,
}

/// A log that was read to its end.
#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(crate) identity: Identity,
    pub(crate) hard_state: HardState,
    /// The index before the first entry.
    pub(crate) before: u64,
    pub(crate) last: u64,
    /// The indexes of snapshots, with their terms.
    snapshots: BTreeMap<u64, u64>,
    /// A snapshot from the leader that has not replaced the entries yet. etcd logs it before the hard state that
    /// commits it, and ignores it after a crash between the two.
    received: Option<Position>,
    /// Membership changes by index.
    pub(crate) changes: BTreeMap<u64, Change>,
    /// The cluster versions that entries set, by index.
    pub(crate) versions: BTreeMap<u64, String>,
    /// The indexes of the entries that change keys of the v2 API.
    pub(crate) v2_writes: BTreeSet<u64>,
    /// Whether all members that published their attributes used the v3 request, as etcd does since 3.6. `None` if no
    /// member did.
    pub(crate) has_only_v3_attributes: Option<bool>,
    /// The locations of the entries after the applied index.
    requests: BTreeMap<u64, Request>,
    /// The first known index of each term.
    terms: BTreeMap<u64, u64>,
    /// Entries that can't be interpreted. They are an error only if they must be applied.
    invalid: BTreeMap<u64, String>,
    has_entries: bool,
    pub(crate) torn_tail: Option<TornTail>,
    files: Vec<PathBuf>,
    /// The offset after the last valid record of the last file.
    end: u64,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    file: usize,
    location: Location,
    changes_state: bool,
}

impl Log {
    /// Reads the log. Of the entries up to `applied`, only membership changes are kept.
    pub(crate) fn read(dir: &Path, applied: u64) -> Result<Log, Error> {
        let mut log = Log { files: list_files(dir)?, ..Log::default() };
        let (mut crc, mut has_metadata) = (None, false);
        for (number, path) in log.files.clone().iter().enumerate() {
            let mut records = Records::open(path, crc)?;
            loop {
                let start = records.offset;
                match records.next()? {
                    Next::End => break,
                    Next::Torn if number + 1 == log.files.len() => {
                        log.torn_tail = Some(TornTail { path: path.clone(), offset: start });
                        break;
                    }
                    Next::Torn => return Err(records.corrupt("the record is incomplete")),
                    Next::Record { kind, data, location } => {
                        let at = Request { file: number, location, changes_state: false };
                        let taken = log.add_record(kind, data, at, applied);
                        has_metadata |= taken.map_err(|reason| Error::Damaged {
                            path: path.clone(),
                            offset: start,
                            reason,
                        })?;
                    }
                }
            }
            (crc, log.end) = (Some(records.crc), records.offset);
        }
        if !has_metadata {
            return Err(Error::foreign(dir, "its log has no metadata record"));
        }
        log.install_received(applied);
        let commit = log.hard_state.commit;
        if commit > log.last {
            let reason = format!("the log ends with entry {}, but entry {commit} was committed", log.last);
            return Err(Error::foreign(dir, reason));
        }
        Ok(log)
    }

    /// The requests that change the state, after index `after` up to `last`, in order.
    pub(crate) fn requests(&self, after: u64, last: u64) -> Result<Vec<Bytes>, Error> {
        self.check_entries(after, last)?;
        let mut reader = EntryReader { files: &self.files, open: None };
        let requests = self.requests.range(between(after, last)).filter(|(_, request)| request.changes_state);
        requests.map(|(_, request)| Ok(reader.read(request)?.data)).collect()
    }

    /// All entries after index `after`. Changes of the v2 API's keys become empty entries.
    pub(crate) fn entries(&self, after: u64) -> Result<Vec<LogEntry>, Error> {
        let mut reader = EntryReader { files: &self.files, open: None };
        let read = |(index, request): (&u64, &Request)| {
            let entry = reader.read(request)?;
            Ok(if self.v2_writes.contains(index) { LogEntry { data: Bytes::new(), ..entry } } else { entry })
        };
        self.requests.range(between(after, self.last)).map(read).collect()
    }

    /// Fails if an entry after index `after` up to `last` can't be interpreted.
    pub(crate) fn check_entries(&self, after: u64, last: u64) -> Result<(), Error> {
        match self.invalid.range(between(after, last)).next() {
            Some((index, reason)) => Err(Error::Entry { index: *index, reason: reason.clone() }),
            None => Ok(()),
        }
    }

    /// `None` if the log has neither that entry nor a snapshot of it.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        let of_entry =
            self.terms.range(..=index).next_back().filter(|_| (self.before + 1..=self.last).contains(&index));
        of_entry.map(|(_, term)| *term).or_else(|| self.snapshots.get(&index).copied())
    }

    /// Whether the log records a snapshot at this position, and agrees with it.
    pub(crate) fn has_snapshot(&self, at: Position) -> bool {
        self.snapshots.get(&at.index) == Some(&at.term) && self.contains(at)
    }

    pub(crate) fn newest_snapshot(&self) -> Position {
        let mut all = self.snapshots.iter().rev().map(|(&index, &term)| Position { index, term });
        all.find(|at| self.contains(*at)).unwrap_or_default()
    }

    pub(crate) fn contains(&self, at: Position) -> bool {
        at.index <= self.last && self.term_at(at.index) == Some(at.term)
    }

    /// Whether the log ends as after a crash. Otherwise a file or a part of one may have been lost.
    pub(crate) fn has_open_end(&self) -> Result<bool, Error> {
        Ok(self.end > 0 && record::is_open_end(self.files.last().expect("a log has a file"), self.end)?)
    }

    /// Replaces all entries by a snapshot.
    pub(crate) fn restart_at(&mut self, at: Position) {
        self.truncate(at.index.saturating_add(1));
        (self.before, self.last) = (at.index, at.index);
        self.snapshots.insert(at.index, at.term);
    }

    /// Installs the received snapshot if it is committed, unless the log has got its entries since.
    fn install_received(&mut self, committed: u64) {
        if let Some(at) = self.received.take_if(|at| at.index <= committed)
            && !self.contains(at)
        {
            self.restart_at(at);
        }
    }

    fn add_record(&mut self, kind: i64, data: Bytes, at: Request, applied: u64) -> Result<bool, String> {
        match kind {
            record::METADATA => {
                let Metadata { node_id, cluster_id } = decode(data)?;
                let identity = Identity { cluster_id, member_id: node_id };
                if self.identity != Identity::default() && self.identity != identity {
                    return Err("it belongs to another member".into());
                }
                self.identity = identity;
                return Ok(true);
            }
            record::ENTRY => self.add_entry(decode(data)?, at, applied)?,
            record::STATE => {
                let wire::HardState { term, vote, commit } = decode(data)?;
                let commit = self.hard_state.commit.max(commit);
                self.hard_state = HardState { term, vote, commit };
                self.install_received(commit);
            }
            record::SNAPSHOT => {
                let SnapshotRecord { index, term, .. } = decode(data)?;
                if index == u64::MAX {
                    return Err(format!("a snapshot has index {index}"));
                }
                self.snapshots.insert(index, term);
                if !self.contains(Position { index, term }) {
                    self.received = Some(Position { index, term });
                    self.install_received(self.hard_state.commit);
                }
            }
            other => return Err(format!("etcd writes no record of type {other} there")),
        }
        Ok(false)
    }

    fn add_entry(&mut self, entry: Entry, at: Request, applied: u64) -> Result<(), String> {
        let index = entry.index;
        // etcd writes the entries after a received snapshot before the hard state.
        if let Some(at) = self.received.filter(|at| at.index + 1 == index) {
            self.install_received(at.index);
        }
        if index == 0 || index == u64::MAX || self.has_entries && index > self.last + 1 {
            return Err(format!("entry {index} follows entry {}", self.last));
        }
        if !self.has_entries {
            // Files before this one may have been removed.
            (self.before, self.has_entries) = (index - 1, true);
        }
        // Existing entries from this index on were uncommitted, and are replaced.
        if index <= self.last {
            self.truncate(index);
        }
        (self.before, self.last) = (self.before.min(index - 1), index);
        let term = entry.term;
        if self.terms.last_key_value().is_none_or(|(_, last)| *last != term) {
            self.terms.insert(index, term);
        }
        let mut changes_state = false;
        let data = entry.data.unwrap_or_default();
        match effect_of(entry.kind, &data) {
            Ok(Effect::Members(change)) => {
                if matches!(change, Change::Attributes { .. }) {
                    *self.has_only_v3_attributes.get_or_insert(true) &= !is_v2(&data);
                }
                self.changes.insert(index, change);
            }
            Ok(Effect::State) => changes_state = true,
            Ok(Effect::V2Keys) => _ = self.v2_writes.insert(index),
            Ok(Effect::Nothing) => {
                self.versions.extend(version_set_by(&data).map(|version| (index, version)))
            }
            Err(reason) => _ = self.invalid.insert(index, reason),
        }
        if index > applied {
            self.requests.insert(index, Request { changes_state, ..at });
        }
        Ok(())
    }

    /// Forgets the entries from this index on.
    fn truncate(&mut self, index: u64) {
        self.requests.split_off(&index);
        self.changes.split_off(&index);
        self.versions.split_off(&index);
        self.v2_writes.split_off(&index);
        self.invalid.split_off(&index);
        self.terms.split_off(&index);
    }
}

pub(crate) fn between(after: u64, last: u64) -> (Bound<u64>, Bound<u64>) {
    (Bound::Excluded(after), Bound::Included(last.max(after)))
}

/// Reads entries again, and keeps the last file open.
struct EntryReader<'l> {
    files: &'l [PathBuf],
    open: Option<(usize, File)>,
}

impl EntryReader<'_> {
    fn read(&mut self, request: &Request) -> Result<LogEntry, Error> {
        let Request { file: number, location, .. } = *request;
        let path = &self.files[number];
        let file = match self.open.take() {
            Some((open, file)) if open == number => file,
            _ => File::open(path).map_err(Error::io("open", path))?,
        };
        let data = record::data_at(&file, path, location)?;
        self.open = Some((number, file));
        let entry: Entry = decode(data).map_err(|reason| Error::foreign(path, reason))?;
        let at = Position { index: entry.index, term: entry.term };
        Ok(LogEntry { at, is_membership: entry.kind == MEMBERSHIP, data: entry.data.unwrap_or_default() })
    }
}

fn decode<M: prost::Message + Default>(data: Bytes) -> Result<M, String> {
    M::decode(data).map_err(|error| format!("the record is garbled: {error}"))
}

/// The log's files in order. Other files are ignored, as in etcd.
fn list_files(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).map_err(Error::io("list", dir))? {
        let path = entry.map_err(Error::io("list", dir))?.path();
        if let Some(sequence) = path.file_name().and_then(|name| sequence_of(name.to_str()?)) {
            found.insert(sequence, path);
        }
    }
    let (Some((first, _)), Some((last, _))) = (found.first_key_value(), found.last_key_value()) else {
        return Err(Error::foreign(dir, "it holds no log"));
    };
    if last - first != found.len() as u64 - 1 {
        let missing = (*first..).find(|sequence| !found.contains_key(sequence)).unwrap_or_default();
        return Err(Error::foreign(dir, format!("the log's file {missing:016x} is missing")));
    }
    Ok(found.into_values().collect())
}

fn sequence_of(name: &str) -> Option<u64> {
    let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
    let number = |digits: &str| u64::from_str_radix(digits, 16).ok().filter(|_| digits.len() == 16);
    number(index).and(number(sequence))
}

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

/// Writes a new log and its snapshot. etcd can start on it once [`LogWriter::finish`] has returned.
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
        let file = base::files::private().write(true).create_new(true).open(&path);
        let file = file.map_err(Error::io("create", &path))?;
        let vote = identity.member_id;
        let mut log = LogWriter { path, file, buffer: Vec::new(), crc: 0, last: *at, vote };
        append(&mut log.buffer, record::CHECKSUM, 0, None);
        log.add(record::METADATA, &Metadata { node_id: vote, cluster_id: identity.cluster_id })?;
        log.add(record::SNAPSHOT, &SnapshotRecord { index: 0, term: 0, conf_state: None })?;
        log.add_state(log.all_committed())?;
        let snapshot =
            SnapshotRecord { index: at.index, term: at.term, conf_state: Some(conf_state_of(members)) };
        log.add(record::SNAPSHOT, &snapshot)?;
        Ok(log)
    }

    /// Appends an entry. At an existing index it replaces that entry and all later ones.
    pub fn add_entry(&mut self, LogEntry { at, is_membership, data }: LogEntry) -> Result<(), Error> {
        self.last = at;
        let kind = if is_membership { MEMBERSHIP } else { NORMAL };
        let data = (!data.is_empty()).then_some(data);
        let entry = Entry { kind, term: at.term, index: at.index, data };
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
        let state = wire::HardState { term, vote, commit };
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

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[derive(Clone, Copy)]
    enum Write {
        /// The first and the last index, and the term.
        Entries(u64, u64, u64),
        /// The index and the term.
        Snapshot(u64, u64),
        Commit(u64),
    }
    use Write::{Commit, Entries, Snapshot};

    /// Returns the index before the first entry, the last index, and the index of the newest snapshot.
    fn read(writes: &[Write]) -> (u64, u64, u64) {
        let dir = tempfile::tempdir().unwrap();
        let mut file = Vec::new();
        let mut crc = record::append(&mut file, record::CHECKSUM, 0, None);
        let mut add = |kind, data: Vec<u8>| crc = record::append(&mut file, kind, crc, Some(data.into()));
        add(record::METADATA, Metadata { node_id: 1, cluster_id: 1 }.encode_to_vec());
        for write in writes {
            match *write {
                Entries(first, last, term) => (first..=last).for_each(|index| {
                    let entry = Entry { term, index, ..Entry::default() };
                    add(record::ENTRY, entry.encode_to_vec());
                }),
                Snapshot(index, term) => {
                    let snapshot = SnapshotRecord { index, term, conf_state: None };
                    add(record::SNAPSHOT, snapshot.encode_to_vec());
                }
                Commit(commit) => {
                    let state = wire::HardState { term: 2, vote: 0, commit };
                    add(record::STATE, state.encode_to_vec());
                }
            }
        }
        fs::write(dir.path().join(format!("{0:016x}-{0:016x}.wal", 0)), file).unwrap();
        let log = Log::read(dir.path(), 0).unwrap();
        assert_eq!(log.entries(log.before).unwrap().len() as u64, log.last - log.before);
        (log.before, log.last, log.newest_snapshot().index)
    }

    #[test]
    fn a_snapshot_of_another_term_replaces_the_entries() {
        assert_eq!(read(&[Entries(1, 5, 1), Snapshot(3, 1), Commit(3)]), (0, 5, 3));
        assert_eq!(read(&[Entries(1, 5, 1), Snapshot(3, 2), Commit(3)]), (3, 3, 3));
        assert_eq!(read(&[Entries(1, 5, 1), Snapshot(9, 2), Entries(10, 11, 2)]), (9, 11, 9));
    }

    #[test]
    fn a_snapshot_that_was_never_committed_is_ignored() {
        let crashed = [Entries(1, 5, 1), Commit(4), Snapshot(9, 2)];
        assert_eq!(read(&crashed), (0, 5, 0));
        assert_eq!(read(&[&crashed[..], &[Entries(6, 7, 2), Commit(7)]].concat()), (0, 7, 0));
        assert_eq!(read(&[&crashed[..], &[Entries(6, 11, 2), Commit(11)]].concat()), (0, 11, 9));
    }

    #[test]
    fn a_new_leader_replaces_entries_of_a_removed_file() {
        assert_eq!(read(&[Entries(8, 9, 1), Entries(6, 7, 2), Snapshot(6, 2), Commit(7)]), (5, 7, 6));
    }
}

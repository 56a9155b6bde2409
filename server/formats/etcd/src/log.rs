//! The log: files `<sequence>-<index>.wal`, numbers in 16 hexadecimal digits.
//!
//! etcd removes old files from the front and never overwrites: an entry that a new leader replaced precedes its
//! replacement. So the whole log is read once, and only the locations of the needed requests are kept.

use std::collections::{BTreeMap, btree_map};
use std::fs::{self, File};
use std::ops::Bound;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::Error;
use crate::members::Change;
use crate::record::{self, Location, Next, Records};
use crate::request::{Effect, effect_of};
use crate::wire::{Entry, HardState, Metadata, SnapshotRecord};

/// The ids in a log's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The member's id.
    pub member_id: u64,
}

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
    pub(crate) commit: u64,
    /// The index before the first entry.
    pub(crate) before: u64,
    pub(crate) last: u64,
    /// The indexes of snapshots, with their terms.
    pub(crate) snapshots: BTreeMap<u64, u64>,
    /// Membership changes by index.
    pub(crate) changes: BTreeMap<u64, Change>,
    /// The locations of requests that change the state, after the applied index.
    requests: BTreeMap<u64, Request>,
    /// Entries that can't be interpreted. They are an error only if they must be applied.
    invalid: BTreeMap<u64, String>,
    has_entries: bool,
    pub(crate) torn_tail: Option<TornTail>,
    files: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    file: usize,
    location: Location,
}

impl Log {
    /// Reads the log. Of the entries up to `applied`, only membership changes are kept.
    pub(crate) fn read(dir: &Path, applied: u64) -> Result<Log, Error> {
        let mut log = Log { files: list_files(dir)?, ..Log::default() };
        let (mut crc, mut has_metadata) = (None, false);
        for (number, path) in log.files.clone().iter().enumerate() {
            let mut records = Records::open(path, crc)?;
            loop {
                let start = records.offset();
                match records.next()? {
                    Next::End => break,
                    Next::Torn { offset } if number + 1 == log.files.len() => {
                        log.torn_tail = Some(TornTail { path: path.clone(), offset });
                        break;
                    }
                    Next::Torn { .. } => {
                        return Err(records.corrupt("the record is incomplete"));
                    }
                    Next::Record { kind, data, location } => {
                        let taken = log.add_record(kind, data, Request { file: number, location }, applied);
                        has_metadata |= taken.map_err(|reason| Error::Damaged {
                            path: path.clone(),
                            offset: start,
                            reason,
                        })?;
                    }
                }
            }
            crc = Some(records.crc());
        }
        if !has_metadata {
            return Err(Error::foreign(dir, "its log has no metadata record"));
        }
        if log.commit > log.last {
            let reason =
                format!("the log ends with entry {}, but entry {} was committed", log.last, log.commit);
            return Err(Error::foreign(dir, reason));
        }
        Ok(log)
    }

    /// The requests after index `after` up to `last`, in order.
    pub(crate) fn requests(&self, after: u64, last: u64) -> Result<Requests<'_>, Error> {
        let range = (Bound::Excluded(after), Bound::Included(last.max(after)));
        if let Some((index, reason)) = self.invalid.range(range).next() {
            return Err(Error::Entry { index: *index, reason: reason.clone() });
        }
        Ok(Requests { files: &self.files, left: self.requests.range(range), open: None })
    }

    fn add_record(&mut self, kind: i64, data: Bytes, at: Request, applied: u64) -> Result<bool, String> {
        match kind {
            record::METADATA => {
                let Metadata { node_id, cluster_id } = decode(data)?;
                let identity = Identity {
                    cluster_id: cluster_id.unwrap_or_default(),
                    member_id: node_id.unwrap_or_default(),
                };
                if self.identity != Identity::default() && self.identity != identity {
                    return Err("it belongs to another member".into());
                }
                self.identity = identity;
                return Ok(true);
            }
            record::ENTRY => self.add_entry(decode(data)?, at, applied)?,
            record::STATE => {
                let HardState { commit, .. } = decode(data)?;
                self.commit = self.commit.max(commit.unwrap_or_default());
            }
            record::SNAPSHOT => {
                let SnapshotRecord { index, term, .. } = decode(data)?;
                let index = index.unwrap_or_default();
                self.snapshots.insert(index, term.unwrap_or_default());
                // A snapshot from the leader replaced entries that this member never received.
                if index > self.last {
                    (self.before, self.last) = (index, index);
                }
            }
            other => return Err(format!("etcd writes no record of type {other} there")),
        }
        Ok(false)
    }

    fn add_entry(&mut self, entry: Entry, at: Request, applied: u64) -> Result<(), String> {
        let index = entry.index.unwrap_or_default();
        if index == 0 || self.has_entries && index > self.last + 1 {
            return Err(format!("entry {index} follows entry {}", self.last));
        }
        if !self.has_entries {
            // Files before this one may have been removed.
            (self.before, self.has_entries) = (index - 1, true);
        }
        // Existing entries from this index on were uncommitted, and are replaced.
        self.requests.split_off(&index);
        self.changes.split_off(&index);
        self.invalid.split_off(&index);
        self.last = index;
        match effect_of(entry.kind.unwrap_or_default(), &entry.data.unwrap_or_default()) {
            Ok(Effect::Members(change)) => _ = self.changes.insert(index, change),
            _ if index <= applied => {}
            Ok(Effect::State) => _ = self.requests.insert(index, at),
            Ok(Effect::Nothing) => {}
            Err(reason) => _ = self.invalid.insert(index, reason),
        }
        Ok(())
    }
}

/// See [`Log::requests`].
pub(crate) struct Requests<'l> {
    files: &'l [PathBuf],
    left: btree_map::Range<'l, u64, Request>,
    open: Option<(usize, File)>,
}

impl Iterator for Requests<'_> {
    type Item = Result<Bytes, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let (_, Request { file, location }) = self.left.next()?;
        Some(self.read(*file, *location))
    }
}

impl Requests<'_> {
    fn read(&mut self, number: usize, location: Location) -> Result<Bytes, Error> {
        let path = &self.files[number];
        let file = match self.open.take() {
            Some((open, file)) if open == number => file,
            _ => File::open(path).map_err(Error::io("open", path))?,
        };
        let data = record::data_at(&file, path, location)?;
        self.open = Some((number, file));
        let entry: Entry = decode(data).map_err(|reason| Error::foreign(path, reason))?;
        Ok(entry.data.unwrap_or_default())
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

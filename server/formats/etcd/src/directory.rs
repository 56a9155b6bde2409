//! Reads a stopped etcd member's data directory.

use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use bolt::{Entry, Reader};
use bytes::Bytes;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::Error;
use crate::log::{Identity, Log, TornTail};
use crate::members::{Member, Members};
use crate::raft_state::RaftState;
use crate::request::{Effect, MEMBERSHIP, effect_of};
use crate::snapshot::{LoadedSnapshot, Position, snapshots};

/// A stopped member's directory, read-only. Its lock prevents etcd from starting while this value exists.
///
/// etcd syncs its log with every request, but its database only periodically. So the member's state is the database
/// plus the later requests in the log.
pub struct Directory {
    database: PathBuf,
    applied: u64,
    log: Log,
    /// The newest snapshot that the log references.
    snapshot: Option<LoadedSnapshot>,
    _lock: File,
}

/// How to treat the cluster's other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cluster {
    /// Keep the membership, which must be a single-member cluster.
    AsIs,
    /// Keep only this member, and drop uncommitted entries, like etcd's `--force-new-cluster`.
    Forced,
}

/// The part of a member's state that is not in its database.
#[derive(Debug)]
pub struct State {
    /// The member's own record.
    pub member: Member,
    /// The `InternalRaftRequest`s still to apply, in order. They change keys, leases, alarms, users or roles.
    pub requests: Vec<Bytes>,
}

impl Directory {
    /// Reads a data directory's log, from `wal_dir` if it is stored separately.
    pub fn open(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Directory, Error> {
        let member = data_dir.join("member");
        let snap_dir = member.join("snap");
        let database = snap_dir.join("db");
        let wal_dir = wal_dir.map_or_else(|| member.join("wal"), Path::to_owned);
        if !database.exists() || !wal_dir.is_dir() {
            let reason = "it is no data directory of etcd's: member/snap/db or the log is missing";
            return Err(Error::foreign(data_dir, reason));
        }
        let lock = lock(&database)?;
        let applied = consistent_index(&database)?;
        let log = Log::read(&wal_dir, applied)?;
        let known = |found: &LoadedSnapshot| {
            log.snapshots.get(&found.at.index) == Some(&found.at.term) && found.at.index <= log.last
        };
        let snapshot = snapshots(&snap_dir)?.into_iter().find(known);
        let mut directory = Directory { database, applied, log, snapshot, _lock: lock };
        directory.use_received_database(&snap_dir)?;
        directory.check()?;
        Ok(directory)
    }

    /// Uses a snapshot from the leader that was received but, because of a crash, not yet renamed to the database.
    fn use_received_database(&mut self, snap_dir: &Path) -> Result<(), Error> {
        let newest = self.snapshot_index();
        if newest <= self.applied {
            return Ok(());
        }
        let received = snap_dir.join(format!("{newest:016x}.snap.db"));
        if !received.exists() {
            let reason =
                format!("it ends with entry {}, before the snapshot of entry {newest}", self.applied);
            return Err(Error::foreign(&self.database, reason));
        }
        self.applied = consistent_index(&received)?.max(newest);
        self.database = received;
        Ok(())
    }

    fn check(&self) -> Result<(), Error> {
        let Log { before, last, .. } = self.log;
        let begins = self.snapshot_index();
        let reason = if begins < before {
            format!("the log begins after entry {before}, and the newest snapshot is of entry {begins}")
        } else if self.applied > last {
            format!(
                "it has entry {}, and the log ends with entry {last}: they do not belong together",
                self.applied
            )
        } else {
            return Ok(());
        };
        Err(Error::foreign(&self.database, reason))
    }

    /// The directory's cluster and member ids.
    pub fn identity(&self) -> Identity {
        self.log.identity
    }

    /// The bbolt file to start from.
    pub fn database(&self) -> &Path {
        &self.database
    }

    /// The log's last write, if it was torn.
    pub fn torn_tail(&self) -> Option<&TornTail> {
        self.log.torn_tail.as_ref()
    }

    /// Reads the state that is not in the database.
    pub fn state(&self, cluster: Cluster) -> Result<State, Error> {
        let id = self.log.identity.member_id;
        // Applied entries are committed, even if the log does not record that.
        let committed = self.log.hard_state.commit.max(self.applied);
        let mut members = self.members_at(committed)?;
        let mut last = committed;
        if members.is_only_voter(id) {
            // The only voter commits its whole log as soon as it starts.
            self.log.changes.range(after(committed)).for_each(|(_, change)| members.apply(change, None));
            last = self.log.last;
        }
        let member = as_single_member(id, &members, cluster)?;
        Ok(State { member, requests: self.log.requests(self.applied, last)? })
    }

    /// Reads what the member needs besides its database to go on in its cluster.
    pub fn raft_state(&self) -> Result<RaftState, Error> {
        let id = self.log.identity.member_id;
        // Keys of the v2 API that were written after the snapshot are only in the log.
        self.log.check_entries(self.snapshot_index(), self.log.last)?;
        let term_at = |index| {
            let term = self.log.term_at(index).or((index == 0).then_some(0));
            term.ok_or_else(|| Error::foreign(&self.database, format!("the log has no entry {index}")))
        };
        let applied = Position { index: self.applied, term: term_at(self.applied)? };
        let hard_state = self.log.hard_state.covering(self.applied, term_at(self.log.last)?);
        let members = self.members_at(self.applied)?;
        if members.removed.contains(&id) {
            return Err(Error::Removed(id));
        }
        // A founder that has applied nothing is added by the first entries.
        let is_founder = self.applied == 0 && self.members_at(hard_state.commit)?.known.contains_key(&id);
        if !members.known.contains_key(&id) && !is_founder {
            let reason = format!("member {id:x} has not finished joining: run etcd until it has caught up");
            return Err(Error::foreign(&self.database, reason));
        }
        let entries = self.log.entries(self.applied)?;
        if !entries.iter().map(|entry| entry.at.index).eq(self.applied + 1..=self.log.last) {
            return Err(Error::foreign(
                &self.database,
                format!("the log has a gap after entry {}", self.applied),
            ));
        }
        let Members { known, removed } = members;
        let (members, removed) = (known.into_values().collect(), removed.into_iter().collect());
        Ok(RaftState { applied, members, removed, hard_state, entries })
    }

    fn snapshot_index(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.at.index)
    }

    /// The membership after the entry with index `last`.
    fn members_at(&self, last: u64) -> Result<Members, Error> {
        let mut members = match &self.snapshot {
            Some(snapshot) => snapshot.members()?,
            None => Members::default(),
        };
        let id = self.log.identity.member_id;
        let ever_added = Some(member_ids(&self.database)?).filter(|ids| ids.contains(&id));
        let changes = self.log.changes.range(after(self.snapshot_index()));
        for (index, change) in changes.take_while(|(index, _)| **index <= last) {
            members.apply(change, ever_added.as_ref().filter(|_| *index <= self.applied));
        }
        Ok(members)
    }
}

fn after(index: u64) -> (Bound<u64>, Bound<u64>) {
    (Bound::Excluded(index), Bound::Unbounded)
}

/// The record of member `id` as a single-member cluster. Starts from a database's members, and applies the later
/// `raftpb.ConfChange`s from the log at `log`.
pub fn single_member<'l>(
    id: u64,
    stored: impl Iterator<Item = Member>,
    changes: impl Iterator<Item = &'l Bytes>,
    cluster: Cluster,
    log: &Path,
) -> Result<Member, Error> {
    let mut members = Members::default();
    members.known.extend(stored.map(|member| (member.id, member)));
    for change in changes {
        let invalid = |reason| Error::foreign(log, format!("a change of the members {reason}"));
        if let Effect::Members(change) = effect_of(MEMBERSHIP, change).map_err(invalid)? {
            members.apply(&change, None);
        }
    }
    as_single_member(id, &members, cluster)
}

fn as_single_member(id: u64, members: &Members, cluster: Cluster) -> Result<Member, Error> {
    let Some(member) = members.known.get(&id) else { return Err(Error::Removed(id)) };
    if cluster == Cluster::AsIs && (members.known.len() > 1 || member.is_learner) {
        let others = members.known.values().filter(|other| other.id != id);
        let names = others.map(|other| match other.name.as_str() {
            "" => format!("{:x}", other.id),
            name => format!("{name} ({:x})", other.id),
        });
        return Err(Error::Others(names.collect::<Vec<_>>().join(", ")));
    }
    Ok(Member { is_learner: false, ..member.clone() })
}

/// bbolt locks the file while a member has it open.
fn lock(database: &Path) -> Result<File, Error> {
    let file = File::open(database).map_err(Error::io("open", database))?;
    match flock(&file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(file),
        Err(Errno::WOULDBLOCK) => Err(Error::InUse(database.to_owned())),
        Err(error) => Err(Error::io("lock", database)(error.into())),
    }
}

/// The ids of a database's current and removed members.
fn member_ids(path: &Path) -> Result<BTreeSet<u64>, Error> {
    let failed = |source| Error::Database { path: path.to_owned(), source };
    let reader = Reader::open(File::open(path).map_err(Error::io("open", path))?).map_err(failed)?;
    let mut ids = BTreeSet::new();
    for name in [&b"members"[..], b"members_removed"] {
        let Some(bucket) = reader.bucket(name).map_err(failed)? else { continue };
        let mut cursor = reader.cursor(bucket).map_err(failed)?;
        while let Some(Entry::Record { key, .. }) = cursor.next().map_err(failed)? {
            ids.extend(u64::from_str_radix(&String::from_utf8_lossy(key), 16));
        }
    }
    Ok(ids)
}

/// The index of the last entry applied to a database.
fn consistent_index(path: &Path) -> Result<u64, Error> {
    let failed = |source| Error::Database { path: path.to_owned(), source };
    let reader = Reader::open(File::open(path).map_err(Error::io("open", path))?).map_err(failed)?;
    let Some(meta) = reader.bucket(b"meta").map_err(failed)? else { return Ok(0) };
    let mut cursor = reader.cursor(meta).map_err(failed)?;
    while let Some(entry) = cursor.next().map_err(failed)? {
        if let Entry::Record { key: b"consistent_index", value } = entry {
            let index = value.first_chunk().map(|index| u64::from_be_bytes(*index));
            return index.ok_or_else(|| Error::foreign(path, "its consistent index is too short"));
        }
    }
    Ok(0)
}

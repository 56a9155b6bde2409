//! Reads a stopped etcd member's data directory.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Bound;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use replication::{Identity, Position};
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::io::Errno;
use state::bolt::{Entry, Reader};
use state::recovery::Revisions;

use super::snapshot::V2Store;
use crate::etcd::log::{Log, TornTail, between};
use crate::etcd::members::{Member, Members};
use crate::etcd::{Error, RaftState, covering, snapshot};

/// A stopped member's directory, read-only. Its lock prevents etcd from starting while this value exists.
///
/// etcd syncs its log with every request, but its database only periodically. So the member's state is the database
/// plus the later requests in the log.
pub struct Directory {
    database: Database,
    log: Log,
    base: BaseState,
    is_ahead_of_log: bool,
    /// `None` until [`Directory::lock`] if there is no database file.
    lock: Option<File>,
}

/// The cluster's state at one index, which the log continues: that of a snapshot file or of the database.
#[derive(Default)]
struct BaseState {
    index: u64,
    members: Members,
    cluster_version: Option<String>,
    has_v2_keys: bool,
}

impl BaseState {
    /// etcd 3.7 reads no snapshot files, and also starts on the directory of a cluster of version 3.6.
    fn read(snap_dir: &Path, database: &Database, log: &Log) -> Result<BaseState, Error> {
        let of_database = || BaseState {
            index: database.applied.index,
            members: database.members.clone(),
            cluster_version: database.cluster_version.clone(),
            has_v2_keys: false,
        };
        if database.has_members_since(7) {
            return Ok(of_database());
        }
        let snapshot = snapshot::newest(snap_dir, |at| log.has_snapshot(at))?;
        let index = snapshot.as_ref().map_or(0, |snapshot| snapshot.at.index);
        if index < log.before && database.has_members_since(6) {
            return Ok(of_database());
        }
        let Some(snapshot) = snapshot else { return Ok(BaseState::default()) };
        let V2Store { members, cluster_version, has_keys } = snapshot.v2_store()?;
        Ok(BaseState { index, members, cluster_version, has_v2_keys: has_keys })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LostDatabase {
    Rejected,
    Replayed,
}

/// How to treat the cluster's other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cluster {
    /// Keep the membership, which must be a single-member cluster.
    AsIs,
    /// Keep only this member, with its whole log.
    Forced,
}

/// The part of a member's state that is not in its database.
#[derive(Debug)]
pub struct State {
    /// The member's own record.
    pub member: Member,
    /// The `InternalRaftRequest`s still to apply, in order. They change keys, leases, alarms, users or roles.
    pub requests: Vec<Bytes>,
    /// How many of the last requests are not known to be committed.
    pub uncommitted: u64,
    /// Whether other voters may have later writes.
    pub revisions: Revisions,
}

impl Directory {
    /// Reads a data directory's log, from `wal_dir` if it is stored separately.
    pub fn open(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Directory, Error> {
        Directory::read(data_dir, wal_dir, LostDatabase::Rejected)
    }

    /// Also accepts a missing or empty database if the log begins with the first entry, as etcd does. Call
    /// [`Directory::lock`] before changing any file.
    pub(crate) fn open_for_replay(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Directory, Error> {
        Directory::read(data_dir, wal_dir, LostDatabase::Replayed)
    }

    fn read(data_dir: &Path, wal_dir: Option<&Path>, lost: LostDatabase) -> Result<Directory, Error> {
        let member = data_dir.join("member");
        let snap_dir = member.join("snap");
        let database = snap_dir.join("db");
        let wal_dir = wal_dir.map_or_else(|| member.join("wal"), Path::to_owned);
        let exists = database.symlink_metadata().is_ok();
        if !exists && lost == LostDatabase::Rejected || !wal_dir.is_dir() {
            let reason = "it is no data directory of etcd's: member/snap/db or the log is missing";
            return Err(Error::foreign(data_dir, reason));
        }
        let lock = if exists { Some(lock(&database)?) } else { check_unused(&wal_dir).map(|()| None)? };
        let database = match lost == LostDatabase::Replayed && is_empty(&database) {
            true => Database { path: database, is_lost: true, ..Database::default() },
            false => Database::read(database)?,
        };
        let mut log = Log::read(&wal_dir, database.applied.index)?;
        let database = or_received(database, &snap_dir, log.newest_snapshot())?;
        let is_ahead_of_log = is_ahead(&database, &log) && log.has_open_end()?;
        if is_ahead_of_log {
            log.restart_at(database.applied);
        }
        let base = BaseState::read(&snap_dir, &database, &log)?;
        let directory = Directory { database, log, base, is_ahead_of_log, lock };
        directory.check()?;
        Ok(directory)
    }

    fn check(&self) -> Result<(), Error> {
        let (Log { before, last, .. }, applied, base) = (&self.log, self.applied(), self.base.index);
        let reason = if self.database.is_lost && self.log.newest_snapshot().index.max(*before) > 0 {
            "it is missing or empty, and the log begins with a snapshot: replace this member".to_owned()
        } else if applied < base.max(*before) {
            format!("it ends with entry {applied}, before the snapshot of entry {}", base.max(*before))
        } else if base < *before {
            format!(
                "the log begins after entry {before}, and the newest snapshot is of entry {base}: put the missing \
                 .snap file back, or replace this member"
            )
        } else if applied > *last {
            format!("it has entry {applied}, and the log ends with entry {last}: they do not belong together")
        } else {
            return Ok(());
        };
        Err(Error::foreign(self.database(), reason))
    }

    /// Whether the database is missing or empty, so that the log has the whole state.
    pub fn has_lost_database(&self) -> bool {
        self.database.is_lost
    }

    /// Keeps etcd from starting on a directory without a database. Like etcd, it creates an empty file to lock.
    pub fn lock(&mut self) -> Result<(), Error> {
        if self.lock.is_some() {
            return Ok(());
        }
        let path = self.database.path.with_file_name("db");
        let create = || {
            path.parent().map(fs::create_dir_all).transpose()?;
            base::files::private().append(true).create(true).open(&path)
        };
        create().map_err(Error::io("create", &path))?;
        self.lock = Some(lock(&path)?);
        // Otherwise etcd has started since the log was read.
        if is_empty(&path) { Ok(()) } else { Err(Error::InUse(path)) }
    }

    /// The directory's cluster and member ids.
    pub fn identity(&self) -> Identity {
        self.log.identity
    }

    /// The bbolt file to start from.
    pub fn database(&self) -> &Path {
        &self.database.path
    }

    /// The log's last write, if it was torn.
    pub fn torn_tail(&self) -> Option<&TornTail> {
        self.log.torn_tail.as_ref()
    }

    /// Whether the database has applied entries that a crash has kept from reaching the log.
    pub fn is_ahead_of_log(&self) -> bool {
        self.is_ahead_of_log
    }

    /// Whether clients have written keys by the v2 API. No conversion keeps them.
    pub fn has_v2_keys(&self) -> bool {
        self.base.has_v2_keys || self.log.v2_writes.range(after(self.base.index)).next().is_some()
    }

    /// The cluster version after the database's last entry. etcd 3.5 reads it from the snapshot file and the log, and
    /// its database may have none.
    pub fn cluster_version(&self) -> Option<&str> {
        let stored = self.database.cluster_version.as_ref();
        let logged = self.log.versions.range(between(self.base.index, self.applied())).next_back();
        let replayed = logged.map(|(_, version)| version).or(self.base.cluster_version.as_ref());
        stored.filter(|_| self.database.has_members_since(6)).or(replayed).or(stored).map(String::as_str)
    }

    /// The lowest version that the etcd of this directory can have, if the files show it.
    pub fn min_etcd_version(&self) -> Option<&str> {
        let stored = self.database.storage_version.as_deref().filter(|version| !version.is_empty());
        stored.or((self.log.has_only_v3_attributes == Some(true)).then_some("3.6.0"))
    }

    /// Reads the state that is not in the database.
    pub fn state(&self, cluster: Cluster) -> Result<State, Error> {
        let id = self.log.identity.member_id;
        // Applied entries are committed, even if the log does not record that.
        let committed = self.log.hard_state.commit.max(self.applied());
        let mut members = self.members_at(committed);
        if members.is_only_voter(id) {
            // The only voter commits its whole log as soon as it starts.
            self.log.changes.range(after(committed)).for_each(|(_, change)| members.apply(change, None));
        }
        let (member, revisions) = as_single_member(id, &members, cluster)?;
        // etcd stores its commit index late, so the entries after it may have been acknowledged.
        let requests = self.log.requests(self.applied(), self.log.last)?;
        let uncommitted = self.log.requests(committed.min(self.log.last), self.log.last)?.len() as u64;
        Ok(State { member, requests, uncommitted, revisions })
    }

    /// Whether the member has not yet applied the entry that adds it. Its files may name none of its peers.
    pub fn is_joining(&self) -> bool {
        // A founder that has applied nothing is added by the first entries.
        let index = if self.applied() == 0 { self.log.hard_state.commit } else { self.applied() };
        !self.members_at(index).known.contains_key(&self.log.identity.member_id)
    }

    /// Reads what the member needs besides its database to go on in its cluster, also if it is joining.
    pub fn raft_state(&self) -> Result<RaftState, Error> {
        let (id, index) = (self.log.identity.member_id, self.applied());
        self.log.check_entries(self.base.index, self.log.last)?;
        let term_at = |index| {
            let term = self.log.term_at(index).or((index == 0).then_some(0));
            term.ok_or_else(|| Error::foreign(self.database(), format!("the log has no entry {index}")))
        };
        let applied = Position { index, term: term_at(index)? };
        let hard_state = covering(self.log.hard_state, index, term_at(self.log.last)?);
        let members = self.members_at(index);
        if members.is_removed(id) || index == 0 && self.members_at(hard_state.commit).is_removed(id) {
            return Err(Error::Removed(id));
        }
        let entries = self.log.entries(index)?;
        if !entries.iter().map(|entry| entry.at.index).eq(index + 1..=self.log.last) {
            return Err(Error::foreign(self.database(), format!("the log has a gap after entry {index}")));
        }
        let Members { known, removed } = members;
        let (members, removed) = (known.into_values().collect(), removed.into_iter().collect());
        Ok(RaftState { applied, members, removed, hard_state, entries })
    }

    fn applied(&self) -> u64 {
        self.database.applied.index
    }

    /// The membership after the entry with index `last`.
    fn members_at(&self, last: u64) -> Members {
        let mut members = self.base.members.clone();
        let id = self.log.identity.member_id;
        let ever_added = Some(&self.database.member_ids).filter(|ids| ids.contains(&id));
        for (index, change) in self.log.changes.range(between(self.base.index, last)) {
            members.apply(change, ever_added.filter(|_| *index <= self.applied()));
        }
        members
    }
}

/// Prefers a database from the leader that was received but, because of a crash, not yet renamed.
fn or_received(database: Database, snap_dir: &Path, snapshot: Position) -> Result<Database, Error> {
    let path = snap_dir.join(format!("{:016x}.snap.db", snapshot.index));
    if snapshot.index <= database.applied.index || !path.exists() {
        return Ok(database);
    }
    let received = Database::read(path)?;
    Ok(Database { applied: received.applied.max(snapshot), ..received })
}

/// Whether the database has applied entries that the log lacks. Since etcd 3.6 a follower applies committed entries
/// while it writes them, so a crash can leave that state. The only voter commits nothing that is not in its log.
fn is_ahead(database: &Database, log: &Log) -> bool {
    let (id, applied) = (log.identity.member_id, database.applied);
    let has_other_voters = database.members.known.contains_key(&id) && !database.members.is_only_voter(id);
    let is_missing = applied.index > log.last || log.term_at(applied.index) < Some(applied.term);
    database.has_members_since(6)
        && has_other_voters
        && applied.term > 0
        && (log.hard_state.commit.max(log.before) + 1..u64::MAX).contains(&applied.index)
        && is_missing
}

fn after(index: u64) -> (Bound<u64>, Bound<u64>) {
    (Bound::Excluded(index), Bound::Unbounded)
}

/// The record of member `id` as a single-member cluster.
pub(crate) fn as_single_member(
    id: u64,
    members: &Members,
    cluster: Cluster,
) -> Result<(Member, Revisions), Error> {
    let Some(member) = members.known.get(&id) else { return Err(Error::Removed(id)) };
    if cluster == Cluster::AsIs && (members.known.len() > 1 || member.is_learner) {
        let others = members.known.values().filter(|other| other.id != id);
        let names = others.map(|other| match other.name.as_str() {
            "" => format!("{:x}", other.id),
            name => format!("{name} ({:x})", other.id),
        });
        return Err(Error::Others(names.collect::<Vec<_>>().join(", ")));
    }
    let voters = members.current().filter(|member| !member.is_learner).map(|member| member.id);
    Ok((Member { is_learner: false, ..member.clone() }, Revisions::of_member(id, voters)))
}

fn is_empty(database: &Path) -> bool {
    !database.metadata().is_ok_and(|file| file.len() > 0)
}

/// A running etcd whose database was deleted still has a lock on the files of its log.
fn check_unused(wal_dir: &Path) -> Result<(), Error> {
    for entry in fs::read_dir(wal_dir).map_err(Error::io("list", wal_dir))?.flatten() {
        let is_locked = |file| fcntl_lock(file, FlockOperation::NonBlockingLockShared) == Err(Errno::AGAIN);
        if File::open(entry.path()).is_ok_and(is_locked) {
            return Err(Error::InUse(entry.path()));
        }
    }
    Ok(())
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

/// What etcd's database records about its member: the last applied entry, the versions and the membership.
#[derive(Default)]
struct Database {
    path: PathBuf,
    /// The file is missing or empty, or etcd was killed before it created the bucket of keys.
    is_lost: bool,
    /// etcd 3.4 records no term.
    applied: Position,
    cluster_version: Option<String>,
    /// etcd records it since 3.6.
    storage_version: Option<String>,
    /// Up to etcd 3.5, this may include removed members and miss promotions.
    members: Members,
    /// The ids of the current and the removed members.
    member_ids: BTreeSet<u64>,
}

impl Database {
    fn read(path: PathBuf) -> Result<Database, Error> {
        let failed = |source| Error::Database { path: path.clone(), source };
        let reader = Reader::open(File::open(&path).map_err(Error::io("open", &path))?).map_err(failed)?;
        let mut database = Database { path: path.clone(), ..Database::default() };
        database.is_lost = reader.bucket(b"key").map_err(failed)?.is_none();
        for name in ["meta", "cluster", "members", "members_removed"] {
            let Some(bucket) = reader.bucket(name.as_bytes()).map_err(failed)? else { continue };
            let mut cursor = reader.cursor(bucket).map_err(failed)?;
            while let Some(entry) = cursor.next().map_err(failed)? {
                if let Entry::Record { key, value } = entry {
                    let key = String::from_utf8_lossy(key);
                    database.add(name, &key, value).ok_or_else(|| {
                        Error::foreign(&path, format!("its bucket \"{name}\" has an invalid {key:?}"))
                    })?;
                }
            }
        }
        database.is_lost &= database.applied.index == 0;
        Ok(database)
    }

    /// `None` if the record is invalid.
    fn add(&mut self, bucket: &str, key: &str, value: &[u8]) -> Option<()> {
        let number = || value.first_chunk().copied().map(u64::from_be_bytes);
        let text = || Some(String::from_utf8_lossy(value).into_owned());
        match (bucket, key, u64::from_str_radix(key, 16)) {
            ("meta", "consistent_index", _) => self.applied.index = number()?,
            ("meta", "term", _) => self.applied.term = number()?,
            ("meta", "storageVersion", _) => self.storage_version = text(),
            ("cluster", "clusterVersion", _) => self.cluster_version = text(),
            ("members", _, Ok(id)) => {
                self.members.known.insert(id, Member { id, ..serde_json::from_slice(value).ok()? });
                self.member_ids.insert(id);
            }
            ("members_removed", _, Ok(id)) => {
                self.members.removed.insert(id);
                self.member_ids.insert(id);
            }
            _ => {}
        }
        Some(())
    }

    /// Whether it lists the members of a cluster whose version is at least 3.`minor`.
    fn has_members_since(&self, minor: u32) -> bool {
        let found = || self.cluster_version.as_deref()?.strip_prefix("3.")?.split('.').next()?.parse().ok();
        !self.members.known.is_empty() && found() >= Some(minor)
    }
}

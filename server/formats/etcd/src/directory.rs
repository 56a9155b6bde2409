//! A data directory that etcd has left behind.

use std::fs::File;
use std::path::{Path, PathBuf};

use bolt::{Entry, Reader};
use bytes::Bytes;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::Error;
use crate::log::{Cut, Identity, Log};
use crate::members::{Member, Members};
use crate::request::{Asked, MEMBERSHIP, asked};
use crate::snapshot::{Found, snapshots};

/// A stopped member's directory. As long as this value lives no etcd starts on it; nothing in it is changed.
///
/// etcd brings the database to disk now and then, the log with every request. So the state is that of the database, and
/// what the requests make of it that the log has after that.
pub struct Directory {
    database: PathBuf,
    applied: u64,
    log: Log,
    /// The newest snapshot that the log knows.
    snapshot: Option<Found>,
    _lock: File,
}

/// Which members the state is to go on with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cluster {
    /// Those there are. Only a member that is alone can go on by itself.
    AsIs,
    /// This one alone, whoever else there was. What the others had not agreed to is left out, as by etcd's
    /// `--force-new-cluster`.
    Forced,
}

/// A member's state, next to its database.
#[derive(Debug)]
pub struct State {
    /// The member itself, as the cluster knows it.
    pub member: Member,
    /// What is still to be done, in this order: `InternalRaftRequest`s that change keys, leases, alarms, users or roles.
    pub requests: Vec<Bytes>,
}

impl Directory {
    /// Reads the log of a data directory. `wal_dir` says where that is if not in it.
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
        let known = |found: &Found| {
            log.snapshots.get(&found.at.index) == Some(&found.at.term) && found.at.index <= log.last
        };
        let snapshot = snapshots(&snap_dir)?.into_iter().find(known);
        let mut directory = Directory { database, applied, log, snapshot, _lock: lock };
        directory.take_newer_database(&snap_dir)?;
        directory.check()?;
        Ok(directory)
    }

    /// A crash may have come between another member's state and its taking the place of the database.
    fn take_newer_database(&mut self, snap_dir: &Path) -> Result<(), Error> {
        let newest = self.snapshot.as_ref().map_or(0, |snapshot| snapshot.at.index);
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
        let begins = self.snapshot.as_ref().map_or(0, |snapshot| snapshot.at.index);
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

    /// Whose directory it is.
    pub fn identity(&self) -> Identity {
        self.log.identity
    }

    /// The bbolt file to begin with.
    pub fn database(&self) -> &Path {
        &self.database
    }

    /// The log's last write, if it was cut short.
    pub fn cut(&self) -> Option<&Cut> {
        self.log.cut.as_ref()
    }

    /// What there is besides the database.
    pub fn state(&self, cluster: Cluster) -> Result<State, Error> {
        let id = self.log.identity.member_id;
        let begins = self.snapshot.as_ref().map_or(0, |snapshot| snapshot.at.index);
        let mut members = match &self.snapshot {
            Some(snapshot) => snapshot.members()?,
            None => Members::default(),
        };
        // What the database has was agreed, whether or not the log got to say so.
        let agreed = self.log.commit.max(self.applied);
        let after = |index: u64| (std::ops::Bound::Excluded(index), std::ops::Bound::Unbounded);
        for (_, change) in self.log.changes.range(after(begins)).take_while(|(index, _)| **index <= agreed) {
            members.apply(change);
        }
        let mut last = agreed;
        if members.is_only(id) {
            // What is in its log is agreed as soon as it starts.
            self.log.changes.range(after(agreed)).for_each(|(_, change)| members.apply(change));
            last = self.log.last;
        }
        let member = alone(id, &members, cluster)?;
        let requests = self.log.requests(self.applied, last)?.collect::<Result<_, _>>()?;
        Ok(State { member, requests })
    }
}

/// The member `id` as it goes on alone, from the members that a database has and the `raftpb.ConfChange`s that the log at
/// `log` has after that.
pub fn sole_member<'l>(
    id: u64,
    stored: impl Iterator<Item = Member>,
    changes: impl Iterator<Item = &'l Bytes>,
    cluster: Cluster,
    log: &Path,
) -> Result<Member, Error> {
    let mut members = Members::default();
    members.known.extend(stored.map(|member| (member.id, member)));
    for change in changes {
        let strange = |reason| Error::foreign(log, format!("a change of the members {reason}"));
        if let Asked::Members(change) = asked(MEMBERSHIP, change).map_err(strange)? {
            members.apply(&change);
        }
    }
    alone(id, &members, cluster)
}

fn alone(id: u64, members: &Members, cluster: Cluster) -> Result<Member, Error> {
    let Some(member) = members.known.get(&id) else { return Err(Error::Removed(id)) };
    if cluster == Cluster::AsIs && !members.is_only(id) {
        let others = members.known.values().filter(|other| other.id != id);
        let names = others.map(|other| match other.name.as_str() {
            "" => format!("{:x}", other.id),
            name => format!("{name} ({:x})", other.id),
        });
        return Err(Error::Others(names.collect::<Vec<_>>().join(", ")));
    }
    Ok(Member { is_learner: false, ..member.clone() })
}

/// bbolt locks the file for as long as a member has it open.
fn lock(database: &Path) -> Result<File, Error> {
    let file = File::open(database).map_err(Error::io("open", database))?;
    match flock(&file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(file),
        Err(Errno::WOULDBLOCK) => Err(Error::InUse(database.to_owned())),
        Err(error) => Err(Error::io("lock", database)(error.into())),
    }
}

/// The last entry whose effects a database has.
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

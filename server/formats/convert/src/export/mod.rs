//! Converts a member's directory for etcd.
//!
//! The database holds the member's last checkpoint, and etcd applies the later log entries when it starts.

mod log;
mod target;

use std::fs::{File, OpenOptions};
use std::io::BufWriter;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::{Options, OsFile, Store, SystemBucket, View};
use etcd::{Cluster, LogStart, LogWriter, Position};
use files::OsDisk;
use snapshot::{LeaseTimes, SnapshotMeta, SnapshotWriter};

use self::log::Log;
use self::target::Target;
use crate::members::member_of;
use crate::space::RequiredSpace;
use crate::{Directories, Error, Release, Swap};

/// etcd extends the last file of its log to 64 MB, and preallocates the next.
const ETCD_LOG_BYTES: u64 = 128_000_000;

/// The files of a stopped member. The caller holds the lock on its marker.
pub struct Export {
    dirs: Directories,
    database: PathBuf,
}

/// The result of an export in place.
#[derive(Debug)]
#[non_exhaustive]
pub struct Exported {
    /// The revision of the database. The log may have later ones.
    pub revision: i64,
    /// The cluster version, if it is decided.
    pub release: Option<Release>,
    /// The directories in which Graven's files are kept.
    pub replaced: Vec<PathBuf>,
}

impl Export {
    /// Reads nothing yet.
    pub fn of(dirs: &Directories) -> Export {
        Export { dirs: dirs.clone(), database: files::database(dirs.data_dir()) }
    }

    /// Creates the directory of a single-member cluster of version `release`. Returns the revision of the database.
    pub fn to_new_directory(&self, to: &Path, release: Release, cluster: Cluster) -> Result<i64, Error> {
        let target = Target::begin(to)?;
        let view = match self.checkpoint()? {
            Some(view) => view,
            // Opening a file without a checkpoint writes to it.
            None => {
                let copy = target.scratch(&self.database)?;
                self.view(OsFile::open(&copy).map_err(Error::io("open", &copy))?)?
            }
        };
        let mut meta = SnapshotMeta::of(&view).map_err(Error::at(&self.database))?;
        (meta.version, meta.leases) = (release.with_patch(), LeaseTimes::Whole);
        let log = Log::read(&self.dirs.wal(), meta.applied)?;
        meta.members = vec![log.sole_member(&meta.members, cluster)?];
        if meta.applied.index == 0 {
            // etcd's files cannot represent a state before the first entry, which adds a member.
            meta.applied = log.first_entry()?;
        }
        let start = log_start(&log, &meta);
        let writer = SnapshotWriter::with_meta(view, meta).map_err(Error::at(&self.database))?;
        write_database(&writer, &target.snap())?;
        let mut new = LogWriter::begin(&target.snap(), &target.wal(), &start)?;
        log.copy_requests(start.at.index, &mut new)?;
        new.finish()?;
        target.complete()?;
        Ok(writer.revision())
    }

    /// Replaces the member's files by etcd's, for the same member of the same cluster. Fails if an etcd of `release`
    /// could not start on them.
    pub fn in_place(&self, release: Option<Release>) -> Result<Exported, Error> {
        let not_listed = || {
            let reason = "it does not list this member yet: run the member until it is ready, and stop it with SIGTERM";
            Error::unusable(&self.database, reason)
        };
        let view = self.checkpoint()?.ok_or_else(not_listed)?;
        let meta = SnapshotMeta::of(&view).map_err(Error::at(&self.database))?;
        let (log, removed) = (Log::read(&self.dirs.wal(), meta.applied)?, self.removed(&view)?);
        let member_id = log.identity.member_id;
        if removed.contains(&member_id) {
            return Err(etcd::Error::Removed(member_id).into());
        }
        if meta.members.iter().all(|member| member.id != member_id) {
            return Err(not_listed());
        }
        let stored = Release::parse(&meta.version);
        let cluster = stored.max(log.release);
        if let Some(release) = release {
            [cluster, stored]
                .into_iter()
                .flatten()
                .try_for_each(|found| self.check_release(release, found))?;
        }
        let start = log_start(&log, &meta);
        let writer = SnapshotWriter::with_meta(view, meta).map_err(Error::at(&self.database))?;
        RequiredSpace { database_bytes: writer.file_bytes(), log_bytes: log.bytes + ETCD_LOG_BYTES }
            .check(&self.dirs)?;

        let swap = Swap::begin(Arc::new(OsDisk), &self.dirs)?;
        let snap_dir = swap.create_dir("snap")?;
        write_database(&writer, &snap_dir)?;
        let mut new = LogWriter::begin_with_removed(&snap_dir, &swap.new_wal_dir(), &start, &removed)?;
        log.each_entry(start.at.index, |entry| Ok(new.add_log_entry(entry)?))?;
        new.finish_with(log.hard_state)?;
        Ok(Exported { revision: writer.revision(), release: cluster, replaced: swap.commit("graven")? })
    }

    fn check_release(&self, release: Release, cluster: Release) -> Result<(), Error> {
        if release.can_open(cluster) {
            return Ok(());
        }
        let advice = match release < cluster {
            true => "lower it first with `gravenctl downgrade enable`, and stop the member with SIGTERM",
            false => "go back to that version of etcd, and upgrade from there",
        };
        let reason = format!("etcd {release} does not start in a cluster of version {cluster}: {advice}");
        Err(Error::unusable(self.dirs.data_dir(), reason))
    }

    /// The last checkpoint, unless it has applied no entry.
    fn checkpoint(&self) -> Result<Option<View>, Error> {
        let file = OsFile::open_read_only(&self.database).map_err(Error::io("open", &self.database))?;
        let applied = engine::applied(&file).map_err(Error::at(&self.database))?;
        (applied.index > 0).then(|| self.view(file)).transpose()
    }

    fn view(&self, file: OsFile) -> Result<View, Error> {
        let store = Store::open(Arc::new(file), Options::default()).map_err(Error::at(&self.database))?;
        Ok(store.reader().view())
    }

    fn removed(&self, view: &View) -> Result<Vec<u64>, Error> {
        let mut removed = Vec::new();
        let listed = view.system_entries::<engine::Error>(SystemBucket::MembersRemoved, |id, _| {
            removed.extend(id.first_chunk().copied().map(u64::from_be_bytes));
            Ok(())
        });
        listed.map(|()| removed).map_err(Error::at(&self.database))
    }
}

fn log_start(log: &Log, meta: &SnapshotMeta) -> LogStart {
    LogStart {
        identity: etcd::Identity { cluster_id: log.identity.cluster_id, member_id: log.identity.member_id },
        members: meta.members.iter().map(member_of).collect(),
        version: meta.version.clone(),
        at: Position { index: meta.applied.index, term: meta.applied.term },
    }
}

fn write_database(writer: &SnapshotWriter, snap_dir: &Path) -> Result<(), Error> {
    let path = snap_dir.join("db");
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    let file = BufWriter::with_capacity(1 << 20, file.map_err(Error::io("create", &path))?);
    let written = writer.write(file).map_err(Error::at(&path))?.into_inner();
    written
        .map_err(|error| error.into_error())
        .and_then(|file: File| file.sync_all())
        .map_err(Error::io("write", &path))
}

//! Converts a member's directory for etcd.
//!
//! The database holds the member's last checkpoint, and etcd applies the later log entries when it starts. An export that
//! skips revisions applies them itself, to a copy.

mod log;
mod quota;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use self::log::Log;
use self::quota::Forecast;
pub use self::quota::record_quota;
use api::graven::MemberRecord;
use base::files::{self, Contents, OsDisk};
use base::text::{Counted, Progress, ProgressReport, since_epoch};
use engine::{Applied, Options, OsFile, Store, SystemBucket, View};
use replication::witness::is_witness;
use state::apply::StateMachine;
use state::lost_revisions;
use state::recovery::{self, Revisions};
use state::snapshot::{LeaseTimes, SnapshotMeta, SnapshotWriter};

use crate::convert::{Directories, Error, Release, RequiredSpace, Swap};
use crate::etcd::{
    Cluster, DEFAULT_MAX_LEARNERS, LogEntry, LogStart, LogWriter, Members, Position, covering, member_of,
    record_of,
};

/// etcd extends the last file of its log to 64 MB, and preallocates the next.
const ETCD_LOG_BYTES: u64 = 128_000_000;

/// The files of a stopped member. The caller holds the lock on its marker.
pub struct Export {
    dirs: Directories,
    database: PathBuf,
    /// The `--quota-backend-bytes` that etcd will have. By default it is that of the member's last start.
    pub quota: Option<i64>,
    /// The `--max-learners` that etcd will have. By default it is 1.
    pub max_learners: usize,
    /// Gets the reports while a large database is written.
    pub on_progress: fn(ProgressReport),
}

/// The result of an export.
#[derive(Debug)]
pub struct Exported {
    /// The revision of the database. The log may have later ones.
    pub revision: i64,
    /// The cluster version, if it is decided.
    pub release: Option<Release>,
    /// The directories in which Graven's files are kept.
    pub replaced: Vec<PathBuf>,
    /// The smallest `--quota-backend-bytes` with which etcd accepts writes.
    pub min_quota_bytes: u64,
    /// The names of the active alarms, which etcd keeps.
    pub alarms: Vec<&'static str>,
}

impl Export {
    /// Reads nothing yet.
    pub fn of(dirs: &Directories) -> Export {
        let database = files::database(dirs.data_dir());
        Export {
            dirs: dirs.clone(),
            database,
            quota: None,
            max_learners: DEFAULT_MAX_LEARNERS,
            on_progress: |_| (),
        }
    }

    /// Creates the directory of a single-member cluster of version `release`. Fails if the data exceeds etcd's quota.
    /// `apply_log` applies the whole log to a copy of the database.
    pub fn create_directory(
        &self,
        to: &Path,
        release: Release,
        cluster: Cluster,
        apply_log: impl FnOnce(File) -> Result<Box<StateMachine>, String>,
    ) -> Result<Exported, Error> {
        let target = Target::begin(to)?;
        let mut view = match self.checkpoint()? {
            Some(view) => view,
            // Opening a file without a checkpoint writes to it.
            None => self.view(OsFile::new(target.copy(&self.database)?))?,
        };
        let mut meta = SnapshotMeta::of(&view).map_err(Error::at(&self.database))?;
        (meta.version, meta.leases) = (release.with_patch(), LeaseTimes::Whole);
        let mut log = Log::read(&self.dirs.wal(), meta.applied)?;
        let (member, revisions) = log.sole_member(&meta.members, cluster)?;
        meta.members = vec![member];
        if revisions == Revisions::Skipped {
            let mut machine =
                apply_log(target.copy(&self.database)?).map_err(Error::at(self.dirs.data_dir()))?;
            let store = machine.store_mut();
            log.identity = recovery::begin_etcd(store, log.identity, since_epoch())
                .map_err(Error::at(&self.database))?;
            store.checkpoint_now().map_err(Error::at(&self.database))?;
            (view, meta.applied) = (store.reader().view(), store.applied());
        }
        if meta.applied.index == 0 {
            // etcd's files cannot represent a state before the first entry, which adds a member.
            meta.applied = log.first_entry()?;
        }
        let start = log_start(&log, &meta, Vec::new());
        let (writer, exported) = self.measure(&view, meta, &log)?;
        write_database(&writer, &target.snap(), self.on_progress)?;
        let mut new = LogWriter::begin(&target.snap(), &target.wal(), &start)?;
        log.copy_requests(start.at.index, &mut new)?;
        new.finish()?;
        target.complete()?;
        Ok(Exported { release: Some(release), ..exported })
    }

    /// Replaces the member's files by etcd's, for the same member of the same cluster. Fails if an etcd of `release`
    /// could not start on them, or if they exceed etcd's limits.
    pub fn in_place(&self, release: Option<Release>) -> Result<Exported, Error> {
        let not_listed = || {
            let reason = "it does not list this member yet: run the member until it is ready, and stop it with SIGTERM";
            Error::unusable(&self.database, reason)
        };
        let file = OsFile::open_read_only(&self.database).map_err(Error::io("open", &self.database))?;
        let view = self.view(file)?;
        let mut meta = SnapshotMeta::of(&view).map_err(Error::at(&self.database))?;
        meta.leases = LeaseTimes::Whole;
        let (log, removed) = (Log::read(&self.dirs.wal(), meta.applied)?, self.removed(&view)?);
        if meta.applied.index == 0 {
            self.check_restored(&view)?;
            (meta.applied, meta.members) = founders(&log)?.ok_or_else(not_listed)?;
        }
        let membership = ExportedMembership::of(&log, meta.applied.index, &meta.members, &removed)?;
        if membership.has_witness || self.stores_witness(&view)? {
            let reason = "etcd cannot run with a witness: remove the witness first (gravenctl witness remove), and stop \
                          the member with SIGTERM";
            return Err(Error::unusable(self.dirs.data_dir(), reason));
        }
        if !membership.is_listed {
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
        membership.check_learners(self.max_learners, cluster).map_err(Error::at(self.dirs.data_dir()))?;
        let start = log_start(&log, &meta, removed);
        let (writer, exported) = self.measure(&view, meta, &log)?;
        RequiredSpace { database_bytes: writer.file_bytes(), log_bytes: log.bytes + ETCD_LOG_BYTES }
            .check(&self.dirs)?;

        let swap = Swap::begin(Arc::new(OsDisk), &self.dirs)?;
        let snap_dir = swap.create_dir("snap")?;
        write_database(&writer, &snap_dir, self.on_progress)?;
        let mut new = LogWriter::begin(&snap_dir, &swap.new_wal_dir(), &start)?;
        log.copy_entries(start.at.index, &mut new)?;
        new.finish_with(covering(log.hard_state, start.at.index, start.at.term))?;
        Ok(Exported { release: cluster, replaced: swap.commit("graven")?, ..exported })
    }

    /// Prepares etcd's database, and checks that it stays within the quota when etcd applies the log.
    fn measure(
        &self,
        view: &View,
        meta: SnapshotMeta,
        log: &Log,
    ) -> Result<(SnapshotWriter, Exported), Error> {
        if lost_revisions::is_pending(view.contents()).map_err(Error::at(&self.database))? {
            let reason = "it was just restored or imported, and etcd would use its revisions again: run the member until \
                          it is ready, and stop it with SIGTERM";
            return Err(Error::unusable(&self.database, reason));
        }
        let unsynced = files::member(self.dirs.data_dir()).join("unsynced");
        if unsynced.metadata().is_ok_and(|file| file.len() > 0) {
            let reason = "it has writes of a killed program that the log lacks: first run `gravenutl defrag`";
            return Err(Error::unusable(&unsynced, reason));
        }
        let mut forecast = Forecast::of(view).map_err(Error::at(&self.database))?;
        if log.bytes > 0 {
            log.each_entry(meta.applied.index, |entry| match entry.is_membership {
                true => Ok(()),
                false => forecast.add(&entry.data).map_err(Error::at(&self.database)),
            })?;
        }
        let writer = SnapshotWriter::with_meta(view.clone(), meta).map_err(Error::at(&self.database))?;
        let (min_quota_bytes, alarms) = (forecast.quota_bytes(writer.file_bytes()), forecast.alarms());
        quota::check(min_quota_bytes, self.quota, self.dirs.data_dir())?;
        let revision = writer.revision();
        Ok((writer, Exported { revision, release: None, replaced: Vec::new(), min_quota_bytes, alarms }))
    }

    /// Restored revisions are not in the log, so a database that has applied no entry must have exactly those.
    fn check_restored(&self, view: &View) -> Result<(), Error> {
        let (wal, revision) = (self.dirs.wal(), view.revision());
        let restored = files::restored(&wal).map_err(Error::io("read", &wal.join(files::RESTORED)))?;
        if files::is_of_another_restore(0, revision, restored) || restored > Some(revision) {
            let reason = format!(
                "it has revision {revision}, and the log begins at revision {}: they do not belong together",
                restored.unwrap_or(1)
            );
            return Err(Error::unusable(&self.database, reason));
        }
        Ok(())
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

    fn stores_witness(&self, view: &View) -> Result<bool, Error> {
        let members =
            view.contents().system_range(SystemBucket::Members).map_err(Error::at(&self.database))?;
        Ok(members
            .iter()
            .any(|(id, _)| id.first_chunk().is_some_and(|id| is_witness(u64::from_be_bytes(*id)))))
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

fn log_start(log: &Log, meta: &SnapshotMeta, removed: Vec<u64>) -> LogStart {
    LogStart {
        identity: log.identity,
        members: meta.members.iter().map(member_of).collect(),
        removed,
        version: meta.version.clone(),
        at: Position { index: meta.applied.index, term: meta.applied.term },
    }
}

fn write_database(
    writer: &SnapshotWriter,
    snap_dir: &Path,
    on_progress: fn(ProgressReport),
) -> Result<(), Error> {
    let path = snap_dir.join("db");
    let file = files::private().write(true).create_new(true).open(&path);
    let file: File = file.map_err(Error::io("create", &path))?;
    let mut progress = Progress::new(writer.file_bytes(), Instant::now());
    let counted =
        Counted::new(&file, |done| progress.poll(done, Instant::now()).into_iter().for_each(on_progress));
    let written =
        writer.write(BufWriter::with_capacity(1 << 20, counted)).map_err(Error::at(&path))?.into_inner();
    written
        .map_err(|error| error.into_error())
        .and_then(|_| file.sync_all())
        .map_err(Error::io("write", &path))
}

/// Creates etcd's data directory atomically.
///
/// Builds `member.part` and finally renames it to `member`. Cleans up if dropped before [`Target::complete`].
struct Target {
    dir: PathBuf,
    part: PathBuf,
    /// Whether `dir` itself was created here.
    is_new: bool,
    is_complete: bool,
}

impl Target {
    /// Fails if the directory holds a member's files. Other entries do not matter.
    fn begin(dir: &Path) -> Result<Target, Error> {
        let (is_new, part) = (dir.symlink_metadata().is_err(), dir.join("member.part"));
        // A rename replaces only an empty directory.
        let has_entries = |dir: &Path| fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
        let contents = Contents::of(dir, None).map_err(Error::io("list", &files::member(dir)))?;
        if contents != Contents::Vacant || has_entries(&files::member(dir)) || part.exists() {
            return Err(Error::NotEmpty(dir.to_owned()));
        }
        let target = Target { dir: dir.to_owned(), part, is_new, is_complete: false };
        for dir in [target.snap(), target.wal()] {
            files::create_dirs_on(&files::OsDisk, &dir).map_err(Error::io("create", &dir))?;
        }
        Ok(target)
    }

    fn snap(&self) -> PathBuf {
        self.part.join("snap")
    }

    fn wal(&self) -> PathBuf {
        self.part.join("wal")
    }

    /// Makes a writable copy of `file`, which has no name.
    fn copy(&self, file: &Path) -> Result<File, Error> {
        let path = self.part.join("scratch");
        let copy = || {
            fs::copy(file, &path)?;
            let copy = File::options().read(true).write(true).open(&path)?;
            fs::remove_file(&path).map(|()| copy)
        };
        copy().map_err(Error::io("write", &path))
    }

    /// Publishes the directory. After this, etcd can start on it.
    fn complete(mut self) -> Result<(), Error> {
        let finished = || {
            [self.snap(), self.wal(), self.part.clone()].iter().try_for_each(|dir| files::sync_dir(dir))?;
            files::rename_synced(&self.part, &self.dir.join("member"))
        };
        finished().map_err(Error::io("write", &self.dir))?;
        self.is_complete = true;
        Ok(())
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if !self.is_complete {
            let _ = fs::remove_dir_all(&self.part);
            if self.is_new {
                let _ = fs::remove_dir(&self.dir);
            }
        }
    }
}

/// Applies the committed entries at the start of the log that only add members, and returns the last one's position.
/// etcd's files need that for a database that has applied nothing: if its log began with entry 1, etcd would send a new
/// member that log instead of a snapshot, and restored keys are not in it.
fn founders(log: &Log) -> Result<Option<(Applied, Vec<MemberRecord>)>, Error> {
    let (mut members, mut found) = (Members::default(), None);
    for (index, change) in (1..=log.hard_state.commit.max(1)).zip(&log.changes) {
        apply(&mut members, change, &log.dir)?;
        if change.at.index != index || members.current().count() as u64 != index {
            break;
        }
        found = Some((Applied { index, term: change.at.term }, members.current().map(record_of).collect()));
    }
    Ok(found)
}

/// What the membership changes after the exported database lead to.
struct ExportedMembership {
    /// Whether the member is in the database, or an entry adds it.
    is_listed: bool,
    /// Whether an entry adds a witness.
    has_witness: bool,
    stored_learners: usize,
    /// The most learners at any entry.
    max_learners: usize,
}

impl ExportedMembership {
    /// Fails if the member was removed.
    fn of(
        log: &Log,
        after: u64,
        stored: &[MemberRecord],
        removed: &[u64],
    ) -> Result<ExportedMembership, Error> {
        let (id, mut members) = (log.identity.member_id, Members::new(stored.iter().map(member_of), removed));
        let is_listed = |members: &Members| members.current().any(|member| member.id == id);
        let learners = |members: &Members| members.current().filter(|member| member.is_learner).count();
        let (stored_learners, mut is_removed) = (learners(&members), members.is_removed(id));
        let mut membership = ExportedMembership {
            is_listed: is_listed(&members),
            has_witness: stored.iter().any(|member| is_witness(member.id)),
            stored_learners,
            max_learners: stored_learners,
        };
        for change in log.changes.iter().filter(|change| change.at.index > after) {
            apply(&mut members, change, &log.dir)?;
            is_removed |= members.is_removed(id) && change.at.index <= log.hard_state.commit;
            membership.is_listed |= is_listed(&members);
            membership.has_witness |= members.current().any(|member| is_witness(member.id));
            membership.max_learners = membership.max_learners.max(learners(&members));
        }
        if is_removed { Err(crate::etcd::Error::Removed(id).into()) } else { Ok(membership) }
    }

    /// With more learners than its `limit`, etcd does not start, or rejects an entry that its peers have applied. The
    /// error says what to do.
    fn check_learners(&self, limit: usize, cluster: Option<Release>) -> Result<(), String> {
        let learners = self.max_learners;
        if cluster == Some(Release::OLDEST) && learners > self.stored_learners.max(DEFAULT_MAX_LEARNERS) {
            return Err(
                "its log adds a second learner, which etcd 3.5 would reject: run the member until it is \
                        ready, and stop it with SIGTERM"
                    .into(),
            );
        }
        if learners > limit {
            return Err(format!(
                "the cluster has {learners} learners, and etcd's limit is {limit}. Give --max-learners={learners} to \
                 this command and, from version 3.6 on, to etcd, or promote or remove learners first"
            ));
        }
        Ok(())
    }
}

fn apply(members: &mut Members, change: &LogEntry, log_dir: &Path) -> Result<(), Error> {
    let invalid = |reason| Error::unusable(log_dir, format_args!("entry {} {reason}", change.at.index));
    members.apply_entry(&change.data).map_err(invalid)
}

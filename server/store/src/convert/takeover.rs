//! Converts etcd's directory in place, into that of the same member.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use base::files::{self, OsDisk};
use base::threads;
use engine::{Applied, OsFile, Store, SystemBucket};
use replication::EntryKind;
use state::snapshot::{CONF_STATE_KEY, Membership};

use super::Database;
use crate::convert::{Directories, Error, Release, RequiredSpace, Swap};
use crate::etcd::{self, Directory, RaftState, record_of};

const SYNC_INTERVAL: Duration = Duration::from_millis(100);
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The log's header of an entry, rounded up.
const ENTRY_OVERHEAD_BYTES: usize = 32;
/// For the store's free pages, and the small files of a member.
const SPARE_BYTES: u64 = 64 << 20;

/// etcd creates a directory of this name before it reads or writes any data, so it fails if there is a file.
const GUARD: &str = "snap";
const GUARD_TEXT: &str = "This directory holds Graven's data, and this file keeps etcd from starting on it.
To return to etcd, stop the member and run: gravenutl export --in-place --data-dir DIR
";

/// The file with the version of etcd that a member reports unless `--reported-version` is set. Only a member that has
/// taken over etcd's directory has it.
pub fn reported_version_file(data_dir: &Path) -> PathBuf {
    files::member(data_dir).join(REPORTED_VERSION)
}

const REPORTED_VERSION: &str = "reported-version";

/// The directory of a stopped etcd, read and validated. etcd cannot start while this value exists.
pub struct Takeover {
    dirs: Directories,
    /// etcd's files.
    pub directory: Directory,
    /// `None` if the log has the whole state.
    database: Option<Database>,
    /// The membership, the hard state and the entries that the database has not applied.
    pub state: RaftState,
    membership: Membership,
    /// The cluster version, if it is decided.
    pub release: Option<Release>,
    /// The version that the member will report: the cluster version, or else the lowest version that its etcd can have.
    /// A higher one could raise the cluster version, and that etcd would not start again.
    pub reported: Release,
    /// Whether to install a handler for SIGBUS; see [`OsFile::without_signal_handler`].
    pub handles_signals: bool,
    /// The text of `member/first-peers`, from which a joining member learns its peers. Such a member needs it.
    pub first_peers: Option<String>,
}

impl Takeover {
    /// Reads etcd's log and the head of its database. Changes nothing.
    pub fn open(dirs: &Directories) -> Result<Takeover, Error> {
        let directory = Directory::open_for_replay(dirs.data_dir(), dirs.wal_dir())?;
        let state = directory.raft_state()?;
        let database =
            (!directory.has_lost_database()).then(|| Database::open(directory.database())).transpose()?;
        let mut membership = database.as_ref().map(Database::membership).transpose()?.unwrap_or_default();
        // Old versions of etcd keep the members correct only in the snapshot file and the log.
        membership.members = state.members.iter().map(record_of).collect();
        membership.removed.extend(&state.removed);
        membership.removed.retain(|id| state.members.iter().all(|member| member.id != *id));
        directory.cluster_version().into_iter().for_each(|version| membership.set_version(version));
        let later = state.entries.iter().filter_map(etcd::LogEntry::cluster_version);
        let release = later.chain(membership.version()).filter_map(|version| Release::parse(&version)).max();
        if let Some(release) = release.filter(|found| !(Release::OLDEST..=Release::NEWEST).contains(found)) {
            let (oldest, newest) = (Release::OLDEST, Release::NEWEST);
            let reason =
                format!("the cluster version is {release}, and a takeover needs {oldest} to {newest}");
            return Err(Error::unusable(directory.database(), reason));
        }
        let lowest = directory.min_etcd_version().and_then(Release::parse).unwrap_or(Release::OLDEST);
        Ok(Takeover {
            dirs: dirs.clone(),
            directory,
            database,
            state,
            membership,
            release,
            reported: release.unwrap_or(lowest.clamp(Release::OLDEST, Release::NEWEST)),
            handles_signals: true,
            first_peers: None,
        })
    }

    /// Reports the cluster version that the peers know, if the directory has none.
    #[must_use]
    pub fn with_release_of_peers(self, release: Release) -> Takeover {
        Takeover { reported: self.release.unwrap_or(release.clamp(Release::OLDEST, Release::NEWEST)), ..self }
    }

    /// The length of etcd's database, with its free pages.
    pub fn database_bytes(&self) -> u64 {
        self.database.as_ref().map_or(0, Database::file_bytes)
    }

    /// Converts the directory. `progress` gets the number of bytes of the database that have been read. Returns the
    /// directories in which etcd's files are kept.
    pub fn run(mut self, segment_bytes: u64, progress: &dyn Fn(u64)) -> Result<Vec<PathBuf>, Error> {
        if self.directory.is_joining() && self.first_peers.is_none() {
            return Err(Error::unusable(self.dirs.data_dir(), "its member has not finished joining"));
        }
        self.check_space(segment_bytes)?;
        self.directory.lock()?;
        let swap = Swap::begin(Arc::new(OsDisk), &self.dirs)?;
        self.write_files(&swap.new_member_dir().join("db"), &swap.new_wal_dir(), segment_bytes, progress)?;
        swap.write(files::MARKER, &files::new_marker())?;
        swap.write(GUARD, GUARD_TEXT)?;
        swap.write(REPORTED_VERSION, &format!("{}\n", self.reported))?;
        self.first_peers.iter().try_for_each(|text| swap.write(files::FIRST_PEERS, text))?;
        swap.commit("etcd")
    }

    fn check_space(&self, segment_bytes: u64) -> Result<(), Error> {
        let entry_bytes: usize = self.state.entries.iter().map(size_in_log).sum();
        // The member preallocates a segment after the one that it writes.
        let log_bytes =
            (entry_bytes as u64).next_multiple_of(segment_bytes).max(segment_bytes) + segment_bytes;
        let check = |store_bytes| {
            RequiredSpace { database_bytes: store_bytes + SPARE_BYTES, log_bytes }.check(&self.dirs)
        };
        // The exact estimate reads the whole file, so it is made only if space may be short.
        check(2 * self.database_bytes())
            .or_else(|_| check(self.database.as_ref().map_or(Ok(0), Database::store_bytes)?))
    }

    /// Building the database is bound by the CPU. Meanwhile a second thread keeps the disk busy: it writes the log, and
    /// then syncs the database again and again, so that the last sync has little to wait for.
    fn write_files(
        &self,
        database: &Path,
        wal_dir: &Path,
        segment_bytes: u64,
        progress: &dyn Fn(u64),
    ) -> Result<(), Error> {
        // Creates the file as a member does.
        OsFile::open(database).map_err(Error::io("create", database))?;
        thread::scope(|scope| {
            let (is_building, ended) = mpsc::channel::<()>();
            let write = move || {
                self.write_log(wal_dir, segment_bytes)?;
                let file = File::open(database).map_err(Error::io("open", database))?;
                while ended.recv_timeout(SYNC_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    file.sync_data().map_err(Error::io("sync", database))?;
                }
                Ok(())
            };
            let Ok(writer) = threads::spawn_scoped(threads::Kind::Job, scope, write) else {
                self.write_log(wal_dir, segment_bytes)?;
                return self.write_database(database, progress);
            };
            let built = self.write_database(database, progress);
            drop(is_building);
            built.and(writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    fn write_database(&self, path: &Path, progress: &dyn Fn(u64)) -> Result<(), Error> {
        // Writes through the page cache, where the member will find the pages.
        let file = File::options().read(true).write(true).open(path);
        let file = OsFile::new(file.map_err(Error::io("open", path))?).named(path);
        let file = if self.handles_signals { file } else { file.without_signal_handler() };
        let mut store = Store::open(Arc::new(file), engine::Options::default()).map_err(Error::at(path))?;
        self.database.iter().try_for_each(|database| database.restore_into(&mut store, progress))?;
        let etcd::Position { index, term } = self.state.applied;
        if index == 0 {
            // All entries are in the log, and the first ones add the members.
            return match store.revision() {
                ..=1 => Ok(()),
                _ => Err(Error::unusable(self.directory.database(), "it has keys, but no consistent index")),
            };
        }
        let ids = |learners: bool| {
            let members = self.state.members.iter().filter(|member| member.is_learner == learners);
            members.map(|member| member.id).collect()
        };
        let conf_state = replication::Membership { voters: ids(false), learners: ids(true) }.encode();
        let mut complete = || {
            self.membership.put_into(&mut store)?;
            store.system_put(SystemBucket::Cluster, CONF_STATE_KEY, &conf_state)?;
            store.set_applied(Applied { index, term });
            store.checkpoint_now()
        };
        complete().map_err(Error::at(path))
    }

    fn write_log(&self, dir: &Path, segment_bytes: u64) -> Result<(), Error> {
        let RaftState { applied, hard_state, ref entries, .. } = self.state;
        let write = || {
            let metadata = wal::Metadata(replication::encode_identity(self.directory.identity()));
            let start = wal::Position { index: applied.index, term: applied.term };
            let options = wal::Options { segment_bytes, ..wal::Options::default() };
            let mut log = wal::Wal::create(dir, Arc::new(wal::OsIo::new()), metadata, start, options)?;
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for entry in entries {
                if bytes + size_in_log(entry) > MAX_BATCH_BYTES {
                    log.append(&wal::Batch { entries: &batch, hard_state: None })?;
                    (batch, bytes) = (Vec::new(), 0);
                }
                bytes += size_in_log(entry);
                let kind = if entry.is_membership { EntryKind::Membership } else { EntryKind::Proposal };
                let etcd::Position { index, term } = entry.at;
                batch.push(wal::Entry { index, term, kind: kind as u8, data: entry.data.clone() });
            }
            log.append(&wal::Batch { entries: &batch, hard_state: Some(hard_state) })?;
            log.close()
        };
        write().map_err(Error::at(dir))
    }
}

fn size_in_log(entry: &etcd::LogEntry) -> usize {
    entry.data.len() + ENTRY_OVERHEAD_BYTES
}

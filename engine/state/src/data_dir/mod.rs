//! The data directory: its layout, lock and format version.
//!
//! ```text
//! <data-dir>/            created with mode 0700; a directory writable by others is accepted with a warning
//!   member/GRAVEN        marker with the format version; locked while a member runs
//!   member/db            the engine's file
//!   member/wal-method    the fastest WAL write method on this disk; safe to delete
//!   member/quota         whether the default quota applies to this store
//!   member/quota-bytes   `--quota-backend-bytes` at the last start, for an export; safe to delete
//!   member/first-peers   the initial peers, until the database has the membership
//!   member/release       with peers: the last version that has checked their releases; safe to delete
//!   member/learner-limits the `--max-learners` with which etcd's entries were applied
//!   member/reported-version, member/snap, member/replaced/   after a takeover of etcd's directory (see `convert`)
//!   member/revision-times when revisions were applied; safe to delete
//!   member/replica       the age of a replica's data, and whether its hash has differed
//!   member/record        figures and events of the last 48 hours; safe to delete
//!   member/stopped       the last entry of a server that has stopped in order; safe to delete
//!   member/unsynced      writes of the library that are not yet in the log (see `storage::unsynced`)
//!   member/lease-clock   when a read of the library last hid an expired key (see `lease::ClockFile`)
//!   member/witness       the last record of the witness that this member has seen
//!   member/two-copies    with a witness: the peer has every committed entry; safe to delete
//!   member/.wal-dir      `--wal-dir` at the last start, for the tools; safe to delete
//!   member/wal/          WAL segments (unless --wal-dir is set)
//!   member/wal/committed with peers: the last entry shown to clients, for a start after a kill; safe to delete
//! ```
//!
//! `member/` is the whole state ([`Contents`]). A directory that belongs to etcd or a newer Graven, or that is not
//! writable, is rejected unchanged.
//!
//! The directory may be moved while it is locked, and another one may take its path. So `member/` and the log's
//! directory are kept open, their files are reached through those descriptors, and the member stops as soon as
//! [`DataDir::check`] fails.
//!
//! Earlier releases have the marker beside `member/`. Once a member has read such a directory, it adds
//! `member/GRAVEN` with one rename and removes nothing, so after a crash at any point a valid marker exists.
//!
//! | format | |
//! |---|---|
//! | 1 | each log entry holds many requests, in Graven's own encoding |
//! | 2 | log entries use etcd's encoding (see `graven-entries`); entries of format 1 may precede them |
//! | 3 | the log and the database may hold compressed data |
//! | 4, 5 | like 2 and 3, while the member has a witness, and from the forcing of a learner to its next checkpoint |
//! | 6 | like 3, with a sorted base; the library may have stored deadlines of keys, options, lost revisions and feeds |
//! | 7 | like 6, with a witness |
//!
//! A member opens all formats. It raises the number to 6 or 7 before it writes to the log or the database, so that an
//! older release rejects the directory. Only 7 is ever lowered, to 6.

mod error;
mod format;
mod log_location;
mod old_copies;
mod owner;
#[cfg(test)]
mod power_cut_tests;
mod read_only;
mod stop_record;
#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::fs::{self, File, TryLockError};
use std::io;
use std::ops::Deref;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use base::files;
use base::files::{Contents, Disk, MARKER, OsDisk};
use tracing::warn;
use wal::{Directory, Unavailable};

use error::{failed, not_locked};
use format::{check_format, earlier_writers};

pub use error::DataDirError;
pub use log_location::{find_wal_dir, reject_log_of_other};
pub use old_copies::old_copies;
pub use owner::{ID_FILE, Ownership};
pub use read_only::Writers;
pub use stop_record::has_stopped_at;

/// A wait for the writes of an earlier process is reported after a second, and then at this interval.
const WAIT_WARNING_SECONDS: u64 = 10;

/// A data directory, locked until this value is dropped.
#[derive(Debug)]
pub struct DataDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Locked too, if the file system can lock a directory.
    member: Arc<Directory>,
    wal: Arc<Directory>,
    /// A check has found the database, so the later ones require it.
    has_database: AtomicBool,
    /// The markers that existed when the directory was opened.
    markers: Vec<(PathBuf, HeldLock)>,
    /// The marker in `member/`, if this process has created it.
    created_marker: OnceLock<HeldLock>,
    /// Held while a marker is read or changed.
    format_lock: Mutex<()>,
    /// See [`files::outside_locks`].
    outside_locks: Vec<HeldLock>,
}

impl Drop for DataDir {
    fn drop(&mut self) {
        drop(HeldLock(self.member.file()));
    }
}

/// A locked file, which is unlocked when this is dropped, also by a failed opening. Closing it is not enough: a child
/// process that another thread is starting has a copy of it until it executes.
#[derive(Debug)]
pub(crate) struct HeldLock<F: Borrow<File> = File>(pub(crate) F);

impl<F: Borrow<File>> Drop for HeldLock<F> {
    fn drop(&mut self) {
        // If this fails, closing the last copy unlocks the file.
        let _ = self.0.borrow().unlock();
    }
}

impl Deref for HeldLock {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl DataDir {
    /// Locks `path`, and creates it if it does not exist. Waits for the writes that a killed process has left in flight.
    pub fn open(path: &Path, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        Self::open_on(Arc::new(OsDisk), path, wal_dir)
    }

    /// Like [`DataDir::open`], on any disk.
    pub fn open_on(disk: Arc<dyn Disk>, path: &Path, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        let lock = |file: &Path| files::lock_existing(file).map_err(|error| not_locked(path, error));
        Self::open_with(disk, path, wal_dir, lock)
    }

    fn open_with(
        disk: Arc<dyn Disk>,
        path: &Path,
        wal_dir: Option<&Path>,
        lock_marker: impl Fn(&Path) -> Result<File, DataDirError>,
    ) -> Result<Self, DataDirError> {
        let mode = match fs::metadata(path) {
            Ok(meta) if !meta.is_dir() => return Err(DataDirError::NotADirectory { path: path.to_owned() }),
            Ok(meta) => Some(meta.mode()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed("open data directory", path)(error)),
        };

        // Nothing is created before the contents are accepted, so a rejected directory stays unchanged.
        let markers = lock_markers(path, lock_marker)?;
        if let Some(mode) = mode {
            warn_if_open_to_others(path, mode);
        }
        let is_marked = check_contents(path, wal_dir, &markers)?;

        let create_dirs = |dir| files::create_dirs_on(&*disk, dir).map_err(failed("create directory", dir));
        let member = files::member(path);
        let is_new = !member.is_dir();
        if is_new {
            create_dirs(&member)?;
        }
        let member_dir = lock_member_dir(path)?;
        let member_lock = HeldLock(member_dir.file());
        // This syncs its name. It comes after the locks, because a process that waits for them repeats the earlier steps.
        if !is_new {
            create_dirs(&member)?;
        }
        let created_marker = if is_marked {
            OnceLock::new()
        } else {
            let marker =
                files::create_marker(&*disk, path, files::FORMAT).map_err(|error| not_locked(path, error))?;
            OnceLock::from(HeldLock(marker))
        };

        let wal = log_path(path, wal_dir);
        if wal_dir.is_none() && wal.is_dir() {
            // A killed process may have left a name in `member/` without a sync.
            disk.sync_dir(&member).map_err(failed("sync directory", &member))?;
        } else {
            create_dirs(&wal)?;
        }
        let log_dir = Directory::open(&wal).map_err(failed("open", &wal))?;
        // Two members must not write to the same segments or the same database.
        let lock = |file: &PathBuf| {
            files::lock_or_create(file)
                .map(HeldLock)
                .map_err(|error| not_locked(wal_dir.unwrap_or(path), error))
        };
        let outside_locks = files::outside_locks(path, wal_dir).iter().map(lock).collect::<Result<_, _>>()?;
        let writers = earlier_writers(&markers);
        log_dir
            .await_earlier_writes(writers, &warn_of_wait)
            .map_err(failed("wait for earlier writes to", &wal))?;
        warn_of_other_entries(path, &wal);

        std::mem::forget(member_lock);
        let data_dir = Self {
            disk,
            path: path.to_owned(),
            member: Arc::new(member_dir),
            wal: Arc::new(log_dir),
            has_database: AtomicBool::new(false),
            markers,
            created_marker,
            format_lock: Mutex::default(),
            outside_locks,
        };
        data_dir.check().map_err(failed("use data directory", path))?;
        Ok(data_dir)
    }

    /// For a process with many stores: keeps fewer descriptors, and gives the log's files `file_mode`. New files get the
    /// owner of their directory.
    pub fn for_library(mut self, file_mode: Option<u32>) -> Result<Self, DataDirError> {
        if self.has_witness_format()? {
            let why = "its member has a witness; remove the witness first (gravenctl witness remove). If the \
                       member was just forced, run it for a few seconds";
            return Err(failed("open", &self.path)(io::Error::new(io::ErrorKind::InvalidData, why)));
        }
        Arc::get_mut(&mut self.member).expect("the directory was just opened").keep_owner();
        let log = Arc::get_mut(&mut self.wal).expect("the directory was just opened");
        log.keep_owner();
        log.set_file_mode(file_mode);
        log.save_descriptors(&self.member).map_err(failed("open", log.path()))?;
        Ok(self)
    }

    /// Replaces the mode of [`DataDir::for_library`].
    pub fn set_file_mode(&self, mode: Option<u32>) {
        self.wal.set_file_mode(mode);
    }

    /// See [`Directory::tolerate_lost_permissions`].
    pub fn tolerate_lost_permissions(&self) {
        self.member.tolerate_lost_permissions();
        self.wal.tolerate_lost_permissions();
    }

    /// Why the log could not reach one of its files, if that has happened from `since` on.
    pub fn log_unavailable_since(&self, since: Instant) -> Option<Unavailable> {
        self.wal.unavailable_since(since)
    }

    /// Fails if `member/`, the log's directory or the database is no longer at its path. The error names it. It also
    /// restores the file `committed`.
    pub fn check(&self) -> io::Result<()> {
        self.member.check()?;
        self.wal.check()?;
        self.wal.restore_unsynced_file();
        let database = self.engine_file();
        match self.member.has_file(&database) {
            Ok(true) => self.has_database.store(true, Ordering::Relaxed),
            Ok(false) if self.has_database.load(Ordering::Relaxed) => {
                return Err(io::Error::other(format!(
                    "{} was moved or deleted while it was in use: put it back, or restore the data",
                    database.display()
                )));
            }
            // An error of the disk shows in the next write.
            Ok(false) | Err(_) => {}
        }
        Ok(())
    }

    /// Releases all locks before this value is dropped. No file of the directory may be used afterward.
    pub fn unlock(&self) {
        let outside = self.outside_locks.iter().map(Deref::deref);
        for file in outside.chain([self.member.file()]).chain(self.open_markers()) {
            drop(HeldLock(file));
        }
    }

    /// The locked `member/`.
    pub fn member(&self) -> &Arc<Directory> {
        &self.member
    }

    /// Turns a path in `member/` or in the log's directory into one that leads through the descriptor of that directory.
    /// It is valid while this value lives. Messages show it with [`base::files::shown`].
    pub fn locked(&self, path: &Path) -> Result<PathBuf, DataDirError> {
        // Either directory may contain the other.
        let containing = [&self.wal, &self.member].into_iter().filter(|dir| path.starts_with(dir.path()));
        let dir = containing.max_by_key(|dir| dir.path().components().count()).unwrap_or(&self.member);
        dir.resolve(path).map_err(failed("use", path))
    }

    /// Makes `io` reach the log through the descriptor of its directory.
    pub fn log_io(&self, io: Arc<dyn wal::Io>) -> Arc<dyn wal::Io> {
        io.for_directory(&self.wal).unwrap_or(io)
    }

    /// The total length of the files in the log's directory.
    pub fn log_bytes(&self) -> io::Result<u64> {
        self.wal.total_bytes()
    }

    /// Syncs the directories. Without this, a synced file can lose its name in a crash.
    pub fn sync_entries(&self) -> Result<(), DataDirError> {
        let sync = |dir: &Path| self.disk.sync_dir(dir).map_err(failed("sync directory", dir));
        sync(&files::member(&self.path))?;
        sync(self.wal_dir())
    }

    /// Whether the log or the database is outside `member/`.
    pub(crate) fn has_separate_log(&self) -> bool {
        !self.outside_locks.is_empty()
    }

    /// The database file.
    pub fn engine_file(&self) -> PathBuf {
        files::database(&self.path)
    }

    fn open_markers(&self) -> impl Iterator<Item = &File> {
        self.markers.iter().map(|(_, file)| file).chain(self.created_marker.get()).map(Deref::deref)
    }

    /// The file that caches the fastest durable-write method of the log.
    pub fn wal_method_file(&self) -> PathBuf {
        self.path.join("member/wal-method")
    }

    /// The file that records whether the default quota is enforced.
    pub fn quota_file(&self) -> PathBuf {
        self.path.join("member/quota")
    }

    /// The file in which a new member keeps its initial peers.
    pub fn first_peers_file(&self) -> PathBuf {
        files::first_peers(&self.path)
    }

    /// The log's directory.
    pub fn wal_dir(&self) -> &Path {
        self.wal.path()
    }
}

/// Whether the directory has a log. Also true on an error, so that opening the directory reports it.
pub fn has_wal(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    wal::exists(&log_path(data_dir, wal_dir), &wal::OsIo::new()).unwrap_or(true)
}

/// The log's directory: `wal_dir`, or else the default one.
fn log_path(data_dir: &Path, wal_dir: Option<&Path>) -> PathBuf {
    wal_dir.map_or_else(|| files::wal(data_dir), Path::to_owned)
}

/// The wait has no limit: the member could not write to that disk either.
fn warn_of_wait(file: &Path, seconds: u64) -> io::Result<()> {
    if seconds % WAIT_WARNING_SECONDS == 1 {
        warn!(path = %file.display(), seconds, "waiting for a write of an earlier process; check the disk if this lasts");
    }
    Ok(())
}

/// Only a warning: orchestrators give volumes their own modes, and reset them at every start.
fn warn_if_open_to_others(path: &Path, mode: u32) {
    let mode = mode & 0o7777;
    if mode & 0o077 != 0 {
        warn!(
            name: "routine",
            path = %path.display(),
            mode = %format_args!("{mode:04o}"),
            "the data directory is open to group or others; 0700 keeps them from reading and changing the data"
        );
    }
}

/// etcd's warning. `fixtures` has the certificates of `--auto-tls`.
fn warn_of_other_entries(path: &Path, wal: &Path) {
    let Ok(entries) = fs::read_dir(path) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let is_expected =
            ["member", MARKER, "fixtures", "lost+found", "set-aside"].iter().any(|known| name == *known);
        let belongs_to_log = path == wal || wal.starts_with(entry.path());
        if !is_expected && !belongs_to_log {
            warn!(filename = %name.display(), data_dir = %path.display(), "found invalid file under data directory");
        }
    }
}

/// Rejects a directory that is not Graven's, or too new. Returns whether it has a marker.
fn check_contents(
    path: &Path,
    wal_dir: Option<&Path>,
    markers: &[(PathBuf, HeldLock)],
) -> Result<bool, DataDirError> {
    let member = files::member(path);
    let wal = log_path(path, wal_dir);
    let has_own_marker = markers.iter().any(|(file, _)| *file == files::marker(path));
    let is_marked = match Contents::of(path, wal_dir).map_err(failed("list", &member))? {
        Contents::Member { .. } => true,
        Contents::Vacant | Contents::Unmarked { .. } => has_own_marker,
        Contents::Etcd { found } => {
            let found = found.strip_prefix(path).unwrap_or(&found).display().to_string();
            return Err(DataDirError::Foreign { path: path.to_owned(), found, owner: "etcd" });
        }
        Contents::Unusable(reason) => {
            let why = io::Error::new(io::ErrorKind::InvalidData, format!("it {reason}: {}", reason.remedy()));
            return Err(failed("use data directory", path)(why));
        }
    };

    // The last marker takes precedence.
    let deciding_marker = if is_marked { markers.last() } else { None };
    if let Some((file, marker)) = deciding_marker {
        check_format(path, file, marker)?;
    }
    if files::database(path).exists() && !wal.is_dir() {
        return Err(DataDirError::NoLog { engine: files::database(path), wal });
    }
    Ok(deciding_marker.is_some())
}

fn lock_markers(
    path: &Path,
    lock: impl Fn(&Path) -> Result<File, DataDirError>,
) -> Result<Vec<(PathBuf, HeldLock)>, DataDirError> {
    let mut markers = Vec::new();
    for file in files::markers(path) {
        let marker = lock(&file)?;
        markers.push((file, HeldLock(marker)));
    }
    Ok(markers)
}

/// Keeps a second member out even if the marker is deleted under the first, unless the file system can't lock a
/// directory.
fn lock_member_dir(path: &Path) -> Result<Directory, DataDirError> {
    let member = files::member(path);
    let dir = Directory::open(&member).map_err(failed("open", &member))?;
    match dir.file().try_lock() {
        Ok(()) | Err(TryLockError::Error(_)) => Ok(dir),
        Err(TryLockError::WouldBlock) => Err(DataDirError::Locked { path: path.to_owned(), file: member }),
    }
}

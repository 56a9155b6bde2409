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
//!   member/learner-limits the `--max-learners` with which etcd's entries were applied
//!   member/reported-version, member/snap, member/replaced/   after a takeover of etcd's directory (see `convert`)
//!   member/revision-times when revisions were applied; safe to delete
//!   member/replica       the age of a replica's data, and whether its hash has differed
//!   member/record        figures and events of the last 48 hours; safe to delete
//!   member/unsynced      writes of the library that are not yet in the log (see `storage::unsynced`)
//!   member/witness       the last record of the witness that this member has seen
//!   member/two-copies    with a witness: the peer has every committed entry; safe to delete
//!   member/wal/          WAL segments (unless --wal-dir is set)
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
//! | 2 | log entries use etcd's encoding (see `replication`); entries of format 1 may precede them |
//! | 3 | the log and the database may hold compressed data |
//! | 4, 5 | like 2 and 3, while the member has a witness, and from the forcing of a learner to its next checkpoint |
//!
//! A member opens all formats. It raises the number before it writes to the log or the database, so that an older
//! version rejects the directory: to 3 if it compresses, otherwise to 2. Only 4 and 5 are ever
//! lowered. An import, a takeover and a restore without `--compression` write nothing compressed, and create
//! format 2.

use std::fmt;
use std::fs::{self, File, TryLockError};
use std::io::{self, Seek as _};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use files::{
    COMPRESSED_FORMAT, Contents, Disk, FORMAT, LockError, MARKER, MAX_FORMAT, MarkerError, OsDisk,
    raise_marker,
};
use tracing::{info, warn};
use wal::Directory;

use crate::compression::Compression;

/// Why a data directory cannot be used. The directory is unchanged.
#[derive(Debug)]
pub enum DataDirError {
    /// The path exists and is not a directory.
    NotADirectory {
        /// The path given.
        path: PathBuf,
    },
    /// Another process uses it.
    Locked {
        /// The path given.
        path: PathBuf,
        /// The locked file.
        file: PathBuf,
    },
    /// It contains etcd's data.
    Foreign {
        /// The path given.
        path: PathBuf,
        /// The first foreign entry.
        found: String,
        /// The likely owner.
        owner: &'static str,
    },
    /// The marker file is corrupt.
    DamagedMarker {
        /// The marker's path.
        file: PathBuf,
        /// The reason.
        reason: String,
    },
    /// A newer Graven wrote it.
    Newer {
        /// The path given.
        path: PathBuf,
        /// The format found.
        found: u32,
    },
    /// The database exists, but its log does not.
    NoLog {
        /// The database file.
        engine: PathBuf,
        /// The expected log directory.
        wal: PathBuf,
    },
    /// A system call failed, or the files are not the complete state of a member.
    Io {
        /// The operation.
        action: &'static str,
        /// Its path.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

impl fmt::Display for DataDirError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotADirectory { path } => {
                write!(f, "data directory {path} is not a directory", path = path.display())
            }
            Self::Locked { path, file } => write!(
                f,
                "data directory {path} is in use by another process (lock on {file} is held)",
                path = path.display(),
                file = file.display()
            ),
            Self::Foreign { path, found, owner } => write!(
                f,
                "data directory {path} holds {found}: it belongs to {owner}; take over what is in it with: gravenutl import \
                 --from {path} --data-dir NEW, or start with --adopt-etcd-data to convert it in place and go on as the same \
                 member, or choose another directory with --data-dir",
                path = path.display()
            ),
            Self::DamagedMarker { file, reason } => {
                write!(f, "{file} is corrupt: {reason}", file = file.display())
            }
            Self::Newer { path, found } => write!(
                f,
                "data directory {path} has format {found}; this version reads up to format {MAX_FORMAT}",
                path = path.display()
            ),
            Self::NoLog { engine, wal } => write!(
                f,
                "{engine} is there, but {wal} holds no log: the member's state is incomplete; restore the log or start from an empty directory",
                engine = engine.display(),
                wal = wal.display()
            ),
            Self::Io { action, path, source } => {
                write!(f, "cannot {action} {path}: {source}", path = path.display())
            }
        }
    }
}

impl std::error::Error for DataDirError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            _ => None,
        }
    }
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |source| DataDirError::Io { action, path, source }
}

fn not_locked(data_dir: &Path, error: LockError) -> DataDirError {
    match error {
        LockError::Held(file) => DataDirError::Locked { path: data_dir.to_owned(), file },
        LockError::Io { action, path, source } => DataDirError::Io { action, path, source },
    }
}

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
    markers: Vec<(PathBuf, File)>,
    /// The marker in `member/`, if this process has created it.
    created_marker: OnceLock<File>,
    /// Only in a separate log directory.
    wal_lock: Option<File>,
}

/// Closing the files is not enough: a child process that another thread is starting has copies of them until it executes.
impl Drop for DataDir {
    fn drop(&mut self) {
        // If this fails, closing the last copy unlocks the file.
        self.open_markers()
            .chain(&self.wal_lock)
            .chain([self.member.file()])
            .for_each(|file| _ = file.unlock());
    }
}

impl DataDir {
    /// Locks `path`, and creates it if it does not exist. Waits for the writes that a killed process has left in flight.
    pub fn open(path: &Path, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        Self::open_on(Arc::new(OsDisk), path, wal_dir)
    }

    /// Like [`DataDir::open`], on any disk.
    pub fn open_on(disk: Arc<dyn Disk>, path: &Path, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        match fs::metadata(path) {
            Ok(meta) if !meta.is_dir() => return Err(DataDirError::NotADirectory { path: path.to_owned() }),
            Ok(meta) => warn_if_open_to_others(path, meta.mode()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed("open data directory", path)(error)),
        }
        let markers = lock_markers(path)?;
        let member = files::member(path);
        let wal = wal_dir.map_or_else(|| files::wal(path), Path::to_owned);
        let is_marked = check_contents(path, wal_dir, &markers)?;
        let create_dirs = |dir| files::create_dirs_on(&*disk, dir).map_err(failed("create directory", dir));
        create_dirs(&member)?;
        let member_dir = lock_member_dir(path)?;
        let created_marker = match is_marked {
            true => OnceLock::new(),
            false => files::create_marker_on(&*disk, path).map_err(|error| not_locked(path, error))?.into(),
        };
        create_dirs(&wal)?;
        let log_dir = Directory::open(&wal).map_err(failed("open", &wal))?;
        // Two members must not append to the same segments.
        let wal_lock = wal_dir.map(|dir| files::lock_or_create(&dir.join(files::WAL_LOCK)));
        let wal_lock = wal_lock.transpose().map_err(|error| not_locked(&wal, error))?;
        log_dir.await_earlier_writes(&warn_of_wait).map_err(failed("wait for earlier writes to", &wal))?;
        warn_of_other_entries(path, &wal);
        let data_dir = Self {
            disk,
            path: path.to_owned(),
            member: Arc::new(member_dir),
            wal: Arc::new(log_dir),
            has_database: AtomicBool::new(false),
            markers,
            created_marker,
            wal_lock,
        };
        data_dir.check().map_err(failed("use data directory", path))?;
        Ok(data_dir)
    }

    /// For a process with many stores: keeps fewer descriptors, and gives the log's files `file_mode`.
    pub(crate) fn for_library(mut self, file_mode: Option<u32>) -> Result<Self, DataDirError> {
        if self.has_witness_format()? {
            let why = "its member has a witness; remove the witness first (gravenctl witness remove). If the \
                       member was just forced, run it for a few seconds";
            return Err(failed("open", &self.path)(io::Error::new(io::ErrorKind::InvalidData, why)));
        }
        let log = Arc::get_mut(&mut self.wal).expect("the directory was just opened");
        log.set_file_mode(file_mode);
        log.save_descriptors(&self.member).map_err(failed("open", log.path()))?;
        Ok(self)
    }

    /// Fails if `member/`, the log's directory or the database is no longer at its path. The error names it.
    #[doc(hidden)]
    pub fn check(&self) -> io::Result<()> {
        self.member.check()?;
        self.wal.check()?;
        let database = self.engine_file();
        match self.member.resolve(&database)?.try_exists() {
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

    /// The locked `member/`.
    #[doc(hidden)]
    pub fn member(&self) -> &Arc<Directory> {
        &self.member
    }

    /// Turns a path in `member/` or in the log's directory into one that leads through the descriptor of that directory.
    /// It is valid while this value lives. Messages show it with [`files::shown`].
    #[doc(hidden)]
    pub fn locked(&self, path: &Path) -> Result<PathBuf, DataDirError> {
        // Either directory may contain the other.
        let containing = [&self.wal, &self.member].into_iter().filter(|dir| path.starts_with(dir.path()));
        let dir = containing.max_by_key(|dir| dir.path().components().count()).unwrap_or(&self.member);
        dir.resolve(path).map_err(failed("use", path))
    }

    /// Makes `io` reach the log through the descriptor of its directory.
    #[doc(hidden)]
    pub fn log_io(&self, io: Arc<dyn wal::Io>) -> Arc<dyn wal::Io> {
        io.for_directory(&self.wal).unwrap_or(io)
    }

    /// Syncs the directories. Without this, a synced file can lose its name in a crash.
    pub fn sync_entries(&self) -> Result<(), DataDirError> {
        let sync = |dir: &Path| self.disk.sync_dir(dir).map_err(failed("sync directory", dir));
        sync(&files::member(&self.path))?;
        sync(self.wal_dir())
    }

    /// The database file.
    pub fn engine_file(&self) -> PathBuf {
        files::database(&self.path)
    }

    /// Raises the markers to format 2, which versions of an older format reject, and adds the one in `member/`
    /// to the directory of an earlier release.
    pub fn raise_format(&self) -> Result<(), DataDirError> {
        self.raise_format_to(FORMAT)
    }

    fn raise_format_to(&self, mut format: u32) -> Result<(), DataDirError> {
        let own = files::marker(&self.path);
        let existing = self.markers.iter().map(|(file, marker)| (file, marker));
        for (file, marker) in existing.chain(self.created_marker.get().map(|marker| (&own, marker))) {
            raise_marker(&*self.disk, marker, format).map_err(failed("write", file))?;
        }
        if self.created_marker.get().is_none() && self.markers.iter().all(|(file, _)| *file != own) {
            // The new marker takes precedence, so it must never state a lower format, even after a crash.
            for (file, marker) in &self.markers {
                format = format.max(stated_format(marker).map_err(failed("read", file))?);
            }
            // The earlier marker suffices, and a member with a full disk must start so that clients can delete data.
            match files::create_marker_with_format(&*self.disk, &self.path, format) {
                Ok(marker) => {
                    self.created_marker.get_or_init(|| marker);
                    info!(path = %own.display(), "added the marker to the member directory");
                }
                Err(error) => {
                    warn!(%error, "cannot add the marker to the member directory; the next start retries")
                }
            }
        }
        Ok(())
    }

    /// Like [`DataDir::raise_format`], but to format 3 if `compression` is on. Nothing compressed may be written to the
    /// directory before this returns.
    pub fn raise_format_for(&self, compression: &Compression) -> Result<(), DataDirError> {
        self.raise_format_to(if compression.is_enabled() { COMPRESSED_FORMAT } else { FORMAT })
    }

    /// Whether the format keeps out the releases that know no witness.
    #[doc(hidden)]
    pub fn has_witness_format(&self) -> Result<bool, DataDirError> {
        self.open_markers().try_fold(false, |found, marker| {
            Ok(found
                || stated_format(marker).map_err(failed("read the marker of", &self.path))?
                    > COMPRESSED_FORMAT)
        })
    }

    /// Raises the format for a witness, or lowers it. Lower it only after a checkpoint without the witness.
    #[doc(hidden)]
    pub fn set_witness_format(&self, has_witness: bool) -> Result<(), DataDirError> {
        let set = |marker| files::set_witness_format(&*self.disk, marker, has_witness);
        self.open_markers().try_for_each(set).map_err(failed("write the marker of", &self.path))
    }

    fn open_markers(&self) -> impl Iterator<Item = &File> {
        self.markers.iter().map(|(_, file)| file).chain(self.created_marker.get())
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
    let wal = wal_dir.map_or_else(|| data_dir.join("member/wal"), Path::to_owned);
    wal::exists(&wal, &wal::OsIo::new()).unwrap_or(true)
}

/// The wait has no limit: the member could not write to that disk either.
fn warn_of_wait(file: &Path, seconds: u64) -> io::Result<()> {
    if seconds % 10 == 1 {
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
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let is_expected =
            ["member", MARKER, "fixtures", "lost+found", "set-aside"].iter().any(|known| name == *known);
        if !is_expected && path != wal && !wal.starts_with(entry.path()) {
            warn!(filename = %name.display(), data_dir = %path.display(), "found invalid file under data directory");
        }
    }
}

/// Rejects a directory that is not Graven's, or too new. Returns whether it has a marker.
fn check_contents(
    path: &Path,
    wal_dir: Option<&Path>,
    markers: &[(PathBuf, File)],
) -> Result<bool, DataDirError> {
    let member = files::member(path);
    let wal = wal_dir.map_or_else(|| files::wal(path), Path::to_owned);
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
    let stated = markers.last().filter(|_| is_marked);
    if let Some((file, marker)) = stated {
        check_format(path, file, marker)?;
    }
    if files::database(path).exists() && !wal.is_dir() {
        return Err(DataDirError::NoLog { engine: files::database(path), wal });
    }
    Ok(stated.is_some())
}

fn lock_markers(path: &Path) -> Result<Vec<(PathBuf, File)>, DataDirError> {
    let lock = |file: PathBuf| files::lock_existing(&file).map(|marker| (file, marker));
    files::markers(path)
        .into_iter()
        .map(lock)
        .collect::<Result<_, _>>()
        .map_err(|error| not_locked(path, error))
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

fn check_format(path: &Path, file: &Path, marker: &File) -> Result<(), DataDirError> {
    files::check_marker(marker).map_err(|error| match error {
        MarkerError::Newer(found) => DataDirError::Newer { path: path.to_owned(), found },
        MarkerError::Damaged(reason) => {
            DataDirError::DamagedMarker { file: file.to_owned(), reason: reason.to_owned() }
        }
        MarkerError::Io(error) => failed("read", file)(error),
    })
}

/// 0 if the file is not a valid marker.
fn stated_format(mut marker: &File) -> io::Result<u32> {
    marker.rewind()?;
    match files::read_format(marker) {
        Err(MarkerError::Io(error)) => Err(error),
        format => Ok(format.unwrap_or(0)),
    }
}

#[cfg(test)]
mod power_cut_tests;
mod read_only;
#[cfg(test)]
mod tests;

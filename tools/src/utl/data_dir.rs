//! Opens the data directory of a stopped member: checks the marker file, takes its lock and locates the files.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use base::files::{self, Contents, MarkerError};
use rustix::fs::FlockOperation;

use super::lock::{EXCLUSIVE, LockTimeout, SHARED};
use super::report::{Finding, Severity, remedy};
use crate::cli::os_error;

/// A data directory opened for reading. A shared lock keeps members from starting on it.
#[derive(Debug)]
pub(crate) struct DataDir {
    pub(crate) database: PathBuf,
    pub(crate) wal: PathBuf,
    /// The database may not have applied the entry that adds this member yet.
    pub(crate) is_joining: bool,
    marker_locks: Vec<(PathBuf, File)>,
    member_lock: Option<File>,
    _locks: Vec<File>,
}

impl DataDir {
    /// Locks `path` and reads its marker. Problems that would keep a member from starting go to `findings`. Returns an
    /// error if the directory cannot be examined now.
    pub(crate) fn open(
        path: &Path,
        wal_dir: Option<&Path>,
        findings: &mut Vec<Finding>,
    ) -> Result<DataDir, String> {
        let mode = fs::metadata(path).map_err(|error| path_error(path, &error))?.mode() & 0o7777;
        if mode & 0o077 != 0 {
            let reason = format_args!("is open to group or others (mode {mode:04o})");
            findings.push(Finding::new(Severity::Note, path, reason, remedy::MODE));
        }
        let wal_dir = find_wal_dir(path, wal_dir)?;
        let wal_dir = wal_dir.as_deref();
        let wal = wal_dir.map_or_else(|| files::wal(path), Path::to_owned);
        let mut dir = DataDir {
            database: files::database(path),
            wal,
            is_joining: files::first_peers(path).exists(),
            marker_locks: Vec::new(),
            member_lock: None,
            _locks: Vec::new(),
        };
        let markers = files::markers(path);
        let mut of_markers = Vec::new();
        for marker in &markers {
            match open_regular(marker) {
                Ok(file) => {
                    LockTimeout::NONE.lock(path, &file, marker, SHARED)?;
                    of_markers.extend(read_marker(&file, marker).filter(|_| markers.last() == Some(marker)));
                    dir.marker_locks.push((marker.clone(), file));
                }
                Err(error) => of_markers.push(Finding::unreadable(marker, "open it", &error)),
            }
        }
        dir.member_lock = LockTimeout::NONE.lock_member(path, &files::member(path))?;
        findings.extend(match contents(path, wal_dir)? {
            Contents::Member { .. } => of_markers,
            Contents::Vacant if !files::log_files(&dir.wal).is_empty() => of_markers,
            Contents::Vacant => return Err(format!("there is no member in {}", path.display())),
            Contents::Unmarked { .. } => {
                let reason = "it is missing; the next start creates it";
                vec![Finding::new(Severity::Note, &files::marker(path), reason, remedy::NOTHING)]
            }
            Contents::Etcd { found } => {
                vec![Finding::new(
                    Severity::Rejection,
                    &found,
                    "the directory belongs to etcd",
                    remedy::IMPORT,
                )]
            }
            Contents::Unusable(reason) => {
                vec![Finding::new(Severity::Rejection, path, format_args!("it {reason}"), reason.remedy())]
            }
        });
        dir._locks = lock_outside(path, wal_dir, LockTimeout::NONE, SHARED)?;
        LockTimeout::NONE.await_earlier_writes(&dir.wal)?;
        Ok(dir)
    }

    /// Releases the lock on `member/`, which a conversion takes itself. Exclusive locks on the markers keep all other
    /// programs out in its place. `path` is as in `open`.
    pub(crate) fn lock_for_conversion(&mut self, path: &Path) -> Result<(), String> {
        for (marker, file) in &self.marker_locks {
            LockTimeout::NONE.lock(path, file, marker, EXCLUSIVE)?;
        }
        drop(self.member_lock.take());
        Ok(())
    }
}

/// A data directory opened for writing, under an exclusive lock.
#[derive(Debug)]
pub(crate) struct ExclusiveDataDir {
    pub(crate) database: PathBuf,
    markers: Vec<PathBuf>,
    _locks: Vec<File>,
}

impl ExclusiveDataDir {
    pub(crate) fn open(path: &Path, timeout: LockTimeout) -> Result<ExclusiveDataDir, String> {
        let mut locks = lock_markers(path, timeout, EXCLUSIVE)?;
        reject_half_converted(path)?;
        let dir = path.display();
        match Contents::of(path, None) {
            Ok(Contents::Etcd { .. }) => {
                return Err(format!("{dir} is an etcd data directory: convert it with `gravenutl import`"));
            }
            Ok(Contents::Unusable(reason)) => return Err(format!("{dir} {reason}: {}", reason.remedy())),
            // The next step reports a missing or inaccessible database as etcdutl does.
            _ => {}
        }
        opened("stat", &files::database(path))?;
        let Some(marker) = locks.last() else {
            let marker = files::marker(path);
            return Err(format!(
                "{} is missing: start a member on {dir} once to create it",
                marker.display()
            ));
        };
        files::check_marker(marker).map_err(|error| format!("the marker of {dir}: {error}"))?;
        locks.extend(lock_outside(path, None, timeout, EXCLUSIVE)?);
        Ok(ExclusiveDataDir { database: files::database(path), markers: files::markers(path), _locks: locks })
    }

    /// Call it before the database is written, which earlier releases then cannot read.
    pub(crate) fn raise_format(&self) -> Result<(), String> {
        for marker in &self.markers {
            let file = File::options().read(true).write(true).open(marker);
            file.and_then(|file| files::raise_marker(&files::OsDisk, &file))
                .map_err(|error| path_error(marker, &error))?;
        }
        Ok(())
    }
}

/// See [`state::data_dir::find_wal_dir`].
pub(crate) fn find_wal_dir(data_dir: &Path, given: Option<&Path>) -> Result<Option<PathBuf>, String> {
    state::data_dir::find_wal_dir(data_dir, given).map_err(|error| error.to_string())
}

pub(super) fn lock_markers(
    dir: &Path,
    timeout: LockTimeout,
    how: FlockOperation,
) -> Result<Vec<File>, String> {
    let lock = |marker: &PathBuf| timeout.open_and_lock(dir, marker, how);
    let mut locks = files::markers(dir).iter().map(lock).collect::<Result<Vec<_>, _>>()?;
    if how == SHARED {
        locks.extend(timeout.lock_member(dir, &files::member(dir))?);
        locks.extend(lock_outside(dir, None, timeout, SHARED)?);
    }
    // A command that needs the log reports the error.
    let wal_dir = find_wal_dir(dir, None).ok().flatten();
    timeout.await_earlier_writes(&wal_dir.unwrap_or_else(|| files::wal(dir)))?;
    Ok(locks)
}

/// Locks those of [`files::outside_locks`] that exist.
fn lock_outside(
    dir: &Path,
    wal_dir: Option<&Path>,
    timeout: LockTimeout,
    how: FlockOperation,
) -> Result<Vec<File>, String> {
    let mut locks = Vec::new();
    for path in files::outside_locks(dir, wal_dir) {
        if let Ok(file) = open_regular(&path) {
            timeout.lock(wal_dir.unwrap_or(dir), &file, &path, how)?;
            locks.push(file);
        }
    }
    Ok(locks)
}

pub(crate) fn contents(path: &Path, wal_dir: Option<&Path>) -> Result<Contents, String> {
    reject_half_converted(path)?;
    Contents::of(path, wal_dir).map_err(|error| path_error(&files::member(path), &error))
}

/// Such a directory has some files of etcd's and some of Graven's.
pub(crate) fn reject_half_converted(path: &Path) -> Result<(), String> {
    match etcd_store::convert::Directories::new(path, None).is_half_converted() {
        true => Err(format!(
            "a conversion of {} was interrupted: start the member, or run `gravenutl export --in-place`",
            path.display()
        )),
        false => Ok(()),
    }
}

/// Opens a regular file for reading. Rejects other files before opening them, because opening a pipe would block.
pub(crate) fn open_regular(path: &Path) -> io::Result<File> {
    match fs::metadata(path)?.is_file() {
        true => File::open(path),
        false => Err(io::Error::other("it is not a regular file")),
    }
}

/// Like [`open_regular`], with etcdutl's error text. `call` is the system call that the text names.
pub(crate) fn opened(call: &str, path: &Path) -> Result<File, String> {
    open_regular(path).map_err(|error| format!("{call} {}: {}", path.display(), os_error(&error)))
}

pub(crate) fn path_error(path: &Path, error: &io::Error) -> String {
    format!("{}: {error}", path.display())
}

pub(crate) fn path_of(argument: &[u8]) -> PathBuf {
    OsStr::from_bytes(argument).into()
}

fn read_marker(file: &File, path: &Path) -> Option<Finding> {
    Some(match files::check_marker(file).err()? {
        MarkerError::Io(error) => Finding::unreadable(path, "read it", &error),
        MarkerError::Damaged(reason) => Finding::new(Severity::Corruption, path, reason, remedy::MARKER),
        newer @ MarkerError::Newer(_) => Finding::new(Severity::Unknown, path, newer, remedy::NEWER),
    })
}

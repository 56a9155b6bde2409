//! Opens the data directory of a stopped member: checks the marker file, takes its lock and locates the files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use files::{MARKER, MarkerError, WAL_LOCK};

use super::finding::{Finding, Severity, remedy};
use super::lock::{EXCLUSIVE, LockTimeout, SHARED};
use crate::cli::os_error;

/// A data directory opened for reading. A shared lock keeps members from starting on it.
#[derive(Debug)]
pub(crate) struct DataDir {
    pub(crate) database: PathBuf,
    pub(crate) wal: PathBuf,
    /// The database may not have applied the entry that adds this member yet.
    pub(crate) is_joining: bool,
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
        let wal = wal_dir.map_or_else(|| files::wal(path), Path::to_owned);
        let mut dir = DataDir {
            database: files::database(path),
            wal,
            is_joining: files::first_peers(path).exists(),
            _locks: Vec::new(),
        };
        let marker = path.join(MARKER);
        match open_regular(&marker) {
            Ok(file) => {
                LockTimeout::NONE.lock(path, &file, &marker, SHARED)?;
                findings.extend(read_marker(&file, &marker));
                dir._locks.push(file);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                findings.push(without_marker(path, &marker)?);
            }
            Err(error) => findings.push(Finding::unreadable(&marker, "open it", &error)),
        }
        // A separate log directory has its own lock.
        if let Some(wal) = wal_dir
            && let Ok(file) = open_regular(&wal.join(WAL_LOCK))
        {
            LockTimeout::NONE.lock(wal, &file, &wal.join(WAL_LOCK), SHARED)?;
            dir._locks.push(file);
        }
        Ok(dir)
    }
}

/// A data directory opened for writing, under an exclusive lock.
#[derive(Debug)]
pub(crate) struct ExclusiveDataDir {
    pub(crate) database: PathBuf,
    _lock: File,
}

impl ExclusiveDataDir {
    pub(crate) fn open(path: &Path, timeout: LockTimeout) -> Result<ExclusiveDataDir, String> {
        if path.join("member/snap/db").exists() {
            return Err(format!(
                "{} is an etcd data directory: convert it with `gravenutl import`",
                path.display()
            ));
        }
        opened("stat", &files::database(path))?;
        let marker = path.join(MARKER);
        let file = open_regular(&marker).map_err(|error| path_error(&marker, &error))?;
        timeout.lock(path, &file, &marker, EXCLUSIVE)?;
        files::check_marker(&file).map_err(|error| format!("{}: {error}", marker.display()))?;
        Ok(ExclusiveDataDir { database: files::database(path), _lock: file })
    }
}

/// If `path` is the database of a data directory, returns a lock that keeps members from starting on it. Does not
/// validate the marker, because a corrupt directory is a reason to read its database.
pub(crate) fn lock_database(path: &Path, timeout: LockTimeout) -> Result<Option<File>, String> {
    // Try the unresolved path too, because `member` may be a symlink to another disk.
    for database in [std::path::absolute(path), fs::canonicalize(path)].into_iter().flatten() {
        let Some(dir) = database.ancestors().nth(2) else { continue };
        let marker = dir.join(MARKER);
        if files::database(dir) == database && marker.is_file() {
            let file = open_regular(&marker).map_err(|error| path_error(&marker, &error))?;
            timeout.lock(dir, &file, &marker, SHARED)?;
            return Ok(Some(file));
        }
    }
    Ok(None)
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

fn without_marker(path: &Path, marker: &Path) -> Result<Finding, String> {
    let mut found = None;
    for entry in fs::read_dir(path).map_err(|error| path_error(path, &error))? {
        let name = entry.map_err(|error| path_error(path, &error))?.file_name();
        if name != "lost+found" {
            found = Some(name.to_string_lossy().into_owned());
        }
    }
    match found {
        None => Err(format!("{} is empty: there is no member in it", path.display())),
        Some(name) => {
            let reason = format_args!(
                "the directory holds {name} and no {MARKER} file: it belongs to another program, or the file was lost"
            );
            Ok(Finding::new(Severity::Refusal, marker, reason, remedy::OTHER_DIRECTORY))
        }
    }
}

fn read_marker(file: &File, path: &Path) -> Option<Finding> {
    Some(match files::check_marker(file).err()? {
        MarkerError::Io(error) => Finding::unreadable(path, "read it", &error),
        MarkerError::Damaged(reason) => Finding::new(Severity::Damage, path, reason, remedy::MARKER),
        newer @ MarkerError::Newer(_) => Finding::new(Severity::Unknown, path, newer, remedy::NEWER),
    })
}

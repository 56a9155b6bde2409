//! The data directory looked at without touching it: the marker, its lock, and where the files are.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use files::{MARKER, MarkerError, WAL_LOCK};

use super::finding::{Finding, Severity, remedy};
use super::lock::{EXCLUSIVE, Patience, SHARED};
use crate::cli::os_error;

/// A data directory that no member runs on, and that none can begin to run on while this value lives.
#[derive(Debug)]
pub(crate) struct DataDir {
    pub(crate) database: PathBuf,
    pub(crate) wal: PathBuf,
    /// Its database may not have come to the entry that adds the member.
    pub(crate) is_joining: bool,
    _locks: Vec<File>,
}

impl DataDir {
    /// Locks `path` and reads its marker. What a member would not start on is among the findings; an error is for a
    /// directory that can't be looked into now.
    pub(crate) fn open(
        path: &Path,
        wal_dir: Option<&Path>,
        findings: &mut Vec<Finding>,
    ) -> Result<DataDir, String> {
        let mode = fs::metadata(path).map_err(|error| said(path, &error))?.mode() & 0o7777;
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
        match regular(&marker) {
            Ok(file) => {
                Patience::NONE.lock(path, &file, &marker, SHARED)?;
                findings.extend(read_marker(&file, &marker));
                dir._locks.push(file);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                findings.push(without_marker(path, &marker)?);
            }
            Err(error) => findings.push(Finding::unreadable(&marker, "open it", &error)),
        }
        // A log directory of its own has a lock of its own.
        if let Some(wal) = wal_dir
            && let Ok(file) = regular(&wal.join(WAL_LOCK))
        {
            Patience::NONE.lock(wal, &file, &wal.join(WAL_LOCK), SHARED)?;
            dir._locks.push(file);
        }
        Ok(dir)
    }
}

/// A data directory that nobody else even looks at while this value lives, to be changed.
#[derive(Debug)]
pub(crate) struct OwnDataDir {
    pub(crate) database: PathBuf,
    _lock: File,
}

impl OwnDataDir {
    pub(crate) fn open(path: &Path, patience: Patience) -> Result<OwnDataDir, String> {
        if path.join("member/snap/db").exists() {
            return Err(format!(
                "{} is etcd's: `gravenutl import` makes one of Graven's from it",
                path.display()
            ));
        }
        opened("stat", &files::database(path))?;
        let marker = path.join(MARKER);
        let file = regular(&marker).map_err(|error| said(&marker, &error))?;
        patience.lock(path, &file, &marker, EXCLUSIVE)?;
        files::check_marker(&file).map_err(|error| format!("{}: {error}", marker.display()))?;
        Ok(OwnDataDir { database: files::database(path), _lock: file })
    }
}

/// Where `path` leads to the database of a data directory, a lock that keeps members off that directory until it is
/// dropped. What the marker says does not matter: a damaged directory is a reason to read its database.
pub(crate) fn lock_database(path: &Path, patience: Patience) -> Result<Option<File>, String> {
    // As it is written, too: `member` may be a link to another disk.
    for database in [std::path::absolute(path), fs::canonicalize(path)].into_iter().flatten() {
        let Some(dir) = database.ancestors().nth(2) else { continue };
        let marker = dir.join(MARKER);
        if files::database(dir) == database && marker.is_file() {
            let file = regular(&marker).map_err(|error| said(&marker, &error))?;
            patience.lock(dir, &file, &marker, SHARED)?;
            return Ok(Some(file));
        }
    }
    Ok(None)
}

/// Opens a file to read it. Anything else, a pipe above all, is refused before it is opened.
pub(crate) fn regular(path: &Path) -> io::Result<File> {
    match fs::metadata(path)?.is_file() {
        true => File::open(path),
        false => Err(io::Error::other("it is not a regular file")),
    }
}

/// The same with etcdutl's words, which finds out by `call` that a file is not there.
pub(crate) fn opened(call: &str, path: &Path) -> Result<File, String> {
    regular(path).map_err(|error| format!("{call} {}: {}", path.display(), os_error(&error)))
}

pub(crate) fn said(path: &Path, error: &io::Error) -> String {
    format!("{}: {error}", path.display())
}

fn without_marker(path: &Path, marker: &Path) -> Result<Finding, String> {
    let mut found = None;
    for entry in fs::read_dir(path).map_err(|error| said(path, &error))? {
        let name = entry.map_err(|error| said(path, &error))?.file_name();
        if name != "lost+found" {
            found = Some(name.to_string_lossy().into_owned());
        }
    }
    match found {
        None => Err(format!("{} is empty: there is no member in it", path.display())),
        Some(name) => {
            let reason = format_args!(
                "the directory holds {name} and no {MARKER} file: it belongs to somebody else, or the file was lost"
            );
            Ok(Finding::new(Severity::Refusal, marker, reason, remedy::ANOTHER_PLACE))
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

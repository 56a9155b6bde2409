//! The data directory: its layout, lock and format version.
//!
//! ```text
//! <data-dir>/            created with mode 0700; a directory writable by others is accepted with a warning
//!   GRAVEN               marker with the format version; locked while a member runs
//!   member/db            the engine's file
//!   member/wal-method    the fastest WAL write method on this disk; safe to delete
//!   member/quota         whether the default quota applies to this store
//!   member/first-peers   the initial peers, until the database has the membership
//!   member/learner-limits the `--max-learners` with which etcd's entries were applied
//!   member/wal/          WAL segments (unless --wal-dir is set)
//! ```
//!
//! A directory that belongs to etcd, another program or a newer Graven, or that is not writable, is rejected unchanged.
//!
//! | format | |
//! |---|---|
//! | 1 | each log entry holds many requests, in Graven's own encoding |
//! | 2 | log entries use etcd's encoding (see `replication`); entries of format 1 may precede them |
//!
//! A member opens both formats and writes format 2. It raises the number before it writes to the log, so that an older
//! version rejects the directory.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use files::{FORMAT, FORMAT_AT, MARKER, MarkerError};
use rustix::fs::{FlockOperation, flock};

/// Why a data directory cannot be used. The directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The path exists and is not a directory.
    #[error("data directory {path} is not a directory")]
    NotADirectory {
        /// The path given.
        path: PathBuf,
    },
    /// Another process uses it.
    #[error("data directory {path} is in use by another process (lock on {file} is held)")]
    Locked {
        /// The path given.
        path: PathBuf,
        /// The locked file.
        file: PathBuf,
    },
    /// It contains files that are not Graven's.
    #[error(
        "data directory {path} holds {found} and no {MARKER} file: it belongs to {owner}; {}",
        hint(path)
    )]
    Foreign {
        /// The path given.
        path: PathBuf,
        /// The first foreign entry.
        found: String,
        /// The likely owner.
        owner: &'static str,
    },
    /// The marker file is corrupt.
    #[error("{file} is corrupt: {reason}")]
    DamagedMarker {
        /// The marker's path.
        file: PathBuf,
        /// The reason.
        reason: String,
    },
    /// A newer Graven wrote it.
    #[error("data directory {path} has format {found}; this version reads up to format {FORMAT}")]
    Newer {
        /// The path given.
        path: PathBuf,
        /// The format found.
        found: u32,
    },
    /// The database exists, but its log does not.
    #[error(
        "{engine} is there, but {wal} holds no log: the member's state is incomplete; restore the log or start from an empty directory"
    )]
    NoLog {
        /// The database file.
        engine: PathBuf,
        /// The expected log directory.
        wal: PathBuf,
    },
    /// A system call failed.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The operation.
        action: &'static str,
        /// Its path.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

/// Advice for the user about a foreign directory.
fn hint(path: &Path) -> String {
    match path.join("member/snap/db").exists() {
        true => {
            format!("take over what is in it with: gravenutl import --from {} --data-dir NEW", path.display())
        }
        false => "choose another directory".to_owned(),
    }
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |source| DataDirError::Io { action, path, source }
}

/// A data directory, locked until this value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    wal: PathBuf,
    _locks: Vec<File>,
}

impl DataDir {
    /// Locks `path`, and creates it if it does not exist.
    pub fn open(path: &Path, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        match fs::metadata(path) {
            Ok(meta) if !meta.is_dir() => return Err(DataDirError::NotADirectory { path: path.to_owned() }),
            Ok(meta) => warn_if_open_to_others(path, meta.mode()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => create_private_dir(path)?,
            Err(error) => return Err(failed("open data directory", path)(error)),
        }
        let lock = match OpenOptions::new().read(true).write(true).open(path.join(MARKER)) {
            Ok(marker) => open_existing(path, marker)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => initialize(path)?,
            Err(error) => return Err(failed("open", &path.join(MARKER))(error)),
        };
        let wal = wal_dir.map_or_else(|| files::wal(path), Path::to_owned);
        let mut dir = Self { path: path.to_owned(), wal, _locks: vec![lock] };
        if dir.engine_file().exists() && !dir.wal.is_dir() {
            return Err(DataDirError::NoLog { engine: dir.engine_file(), wal: dir.wal });
        }
        for private in [dir.path.join("member"), dir.wal.clone()] {
            if !private.is_dir() {
                create_private_dir(&private)?;
            }
        }
        if wal_dir.is_some() {
            dir._locks.push(lock_wal_dir(&dir.wal)?);
        }
        Ok(dir)
    }

    /// Syncs the directories. Without this, a synced file can lose its name in a crash.
    pub fn sync_entries(&self) -> Result<(), DataDirError> {
        sync_dir(&self.path.join("member"))?;
        sync_dir(&self.wal)
    }

    /// The database file.
    pub fn engine_file(&self) -> PathBuf {
        files::database(&self.path)
    }

    /// Sets the marker to the current format, which older versions reject. Only one byte changes, so a crash leaves the
    /// old or the new number.
    pub fn raise_format(&self) -> Result<(), DataDirError> {
        let file = self.path.join(MARKER);
        let marker = &self._locks[0];
        let mut text = vec![0; FORMAT_AT as usize + 2];
        marker.read_exact_at(&mut text, 0).map_err(failed("read", &file))?;
        let digit = b'0' + FORMAT as u8;
        if !text.ends_with(&[digit, b'\n']) {
            marker.write_all_at(&[digit], FORMAT_AT).map_err(failed("write", &file))?;
            marker.sync_all().map_err(failed("write", &file))?;
        }
        Ok(())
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
        &self.wal
    }
}

/// Whether the directory has a log. Also true on an error, so that opening the directory reports it.
pub(crate) fn has_wal(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    let wal = wal_dir.map_or_else(|| data_dir.join("member/wal"), Path::to_owned);
    wal::exists(&wal, &wal::OsIo::new()).unwrap_or(true)
}

/// Only a warning: orchestrators give volumes their own modes, and reset them at every start.
fn warn_if_open_to_others(path: &Path, mode: u32) {
    let mode = mode & 0o7777;
    if mode & 0o077 != 0 {
        tracing::warn!(
            path = %path.display(),
            mode = %format_args!("{mode:04o}"),
            "the data directory is open to group or others; 0700 keeps them from reading and changing the data"
        );
    }
}

/// Sets the mode at creation, because file systems without modes reject `chmod`.
fn create_private_dir(path: &Path) -> Result<(), DataDirError> {
    let absent = |p: &&Path| !p.as_os_str().is_empty() && !p.exists();
    let mut missing: Vec<_> = path.ancestors().take_while(absent).collect();
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(failed("create directory", path))?;
    // Sync the parent of every new directory.
    while let Some(made) = missing.pop() {
        if let Some(parent) = made.parent().filter(|p| !p.as_os_str().is_empty()) {
            sync_dir(parent)?;
        }
    }
    Ok(())
}

fn sync_dir(path: &Path) -> Result<(), DataDirError> {
    files::sync_dir(path).map_err(failed("sync directory", path))
}

/// Log files and sockets are opened before the data directory, and may be inside it.
fn is_open_in_this_process(file: &Path) -> bool {
    let Ok(found) = fs::symlink_metadata(file) else { return false };
    let is_same = |open: io::Result<fs::DirEntry>| {
        let open = open.and_then(|open| fs::metadata(open.path()));
        open.is_ok_and(|open| (open.dev(), open.ino()) == (found.dev(), found.ino()))
    };
    found.file_type().is_socket() || fs::read_dir("/proc/self/fd").is_ok_and(|mut open| open.any(is_same))
}

/// Creates the marker in a directory that has none. The directory must be empty.
fn initialize(path: &Path) -> Result<File, DataDirError> {
    let entries = fs::read_dir(path).map_err(failed("list", path))?;
    for entry in entries {
        let name = entry.map_err(failed("list", path))?.file_name().to_string_lossy().into_owned();
        if name == "lost+found" || is_open_in_this_process(&path.join(&name)) {
            continue;
        }
        let owner = if name == "member" { "etcd, or the file was lost" } else { "something else" };
        return Err(DataDirError::Foreign { path: path.to_owned(), found: name, owner });
    }
    let file = path.join(MARKER);
    let mut marker = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&file)
        .map_err(failed("create", &file))?;
    lock(path, &file, &marker)?;
    marker
        .write_all(files::new_marker().as_bytes())
        .and_then(|()| marker.sync_all())
        .map_err(failed("write", &file))?;
    sync_dir(path)?;
    Ok(marker)
}

/// The marker's lock does not cover a separate log directory, and two members must not append to the same segments.
fn lock_wal_dir(path: &Path) -> Result<File, DataDirError> {
    let file = path.join(files::WAL_LOCK);
    let taken =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&file);
    let taken = taken.map_err(failed("open", &file))?;
    lock(path, &file, &taken)?;
    Ok(taken)
}

fn open_existing(path: &Path, mut marker: File) -> Result<File, DataDirError> {
    let file = path.join(MARKER);
    lock(path, &file, &marker)?;
    marker.seek(SeekFrom::Start(0)).map_err(failed("read", &file))?;
    match files::check_marker(&marker) {
        Ok(()) => Ok(marker),
        Err(MarkerError::Newer(found)) => Err(DataDirError::Newer { path: path.to_owned(), found }),
        Err(MarkerError::Damaged(reason)) => {
            Err(DataDirError::DamagedMarker { file, reason: reason.to_owned() })
        }
        Err(MarkerError::Io(error)) => Err(failed("read", &file)(error)),
    }
}

fn lock(path: &Path, file: &Path, marker: &File) -> Result<(), DataDirError> {
    match flock(marker, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            Err(DataDirError::Locked { path: path.to_owned(), file: file.to_owned() })
        }
        Err(error) => Err(failed("lock", file)(error.into())),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>, u32)> {
        let mut all = Vec::new();
        let mut pending = vec![dir.to_owned()];
        while let Some(next) = pending.pop() {
            for entry in fs::read_dir(&next).unwrap() {
                let path = entry.unwrap().path();
                let mode = fs::metadata(&path).unwrap().mode();
                match path.is_dir() {
                    true => {
                        all.push((path.clone(), Vec::new(), mode));
                        pending.push(path);
                    }
                    false => all.push((path.clone(), fs::read(&path).unwrap(), mode)),
                }
            }
        }
        all.sort();
        all
    }

    #[test]
    fn creates_and_reopens_a_directory() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("deep/er");
        drop(DataDir::open(&path, None).unwrap());
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o700);
        let again = DataDir::open(&path, None).unwrap();
        assert!(again.wal_dir().is_dir());
    }

    #[test]
    fn raises_the_format_only_on_request() {
        let tmp = tempfile::tempdir().unwrap();
        let marker = tmp.path().join(MARKER);
        let text = |format| format!("graven data directory\nformat {format}\n");
        fs::write(&marker, text(1)).unwrap();
        let dir = DataDir::open(tmp.path(), None).unwrap();
        assert_eq!(fs::read_to_string(&marker).unwrap(), text(1));
        for _ in 0..2 {
            dir.raise_format().unwrap();
            assert_eq!(fs::read_to_string(&marker).unwrap(), text(2));
        }
    }

    #[test]
    fn accepts_own_log_file_and_sockets_in_the_directory() {
        let tmp = tempfile::tempdir().unwrap();
        let log = fs::File::create(tmp.path().join("graven.log")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(tmp.path().join("socket")).unwrap();
        DataDir::open(tmp.path(), None).unwrap();
        drop(log);
    }

    #[test]
    fn a_rejected_directory_is_unchanged() {
        type Prepare = fn(&Path);
        let cases: &[(&str, Prepare, &str)] = &[
            ("etcd's, perhaps", |d| fs::create_dir_all(d.join("member/snap")).unwrap(), "belongs to etcd"),
            (
                "etcd's",
                |d| {
                    fs::create_dir_all(d.join("member/snap")).unwrap();
                    fs::write(d.join("member/snap/db"), b"").unwrap();
                },
                "gravenutl import --from /",
            ),
            ("foreign", |d| fs::write(d.join("x"), b"1").unwrap(), "belongs to something else"),
            (
                "newer",
                |d| fs::write(d.join("GRAVEN"), "graven data directory\nformat 3\n").unwrap(),
                "has format 3",
            ),
            ("junk", |d| fs::write(d.join("GRAVEN"), "hello\n").unwrap(), "is corrupt: the first line"),
            ("binary", |d| fs::write(d.join("GRAVEN"), [0xff, 0xfe]).unwrap(), "is corrupt: not text"),
            (
                "no format",
                |d| fs::write(d.join("GRAVEN"), "graven data directory\n").unwrap(),
                "is corrupt: the second line",
            ),
        ];
        for (name, prepare, text) in cases {
            let tmp = tempfile::tempdir().unwrap();
            prepare(tmp.path());
            let before = contents(tmp.path());
            let error = DataDir::open(tmp.path(), None).unwrap_err().to_string();
            assert!(error.contains(text), "{name}: {error}");
            assert_eq!(contents(tmp.path()), before, "{name}");
        }
    }

    /// The modes of a Kubernetes emptyDir, of a volume with fsGroup, and of umask 0002.
    #[test]
    fn accepts_and_keeps_any_directory_mode() {
        for mode in [0o777, 0o1777, 0o2770, 0o2775, 0o775, 0o755] {
            let tmp = tempfile::tempdir().unwrap();
            let set = || fs::set_permissions(tmp.path(), fs::Permissions::from_mode(mode)).unwrap();
            set();
            let dir = DataDir::open(tmp.path(), None).unwrap_or_else(|e| panic!("{mode:o}, empty: {e}"));
            assert_eq!(fs::metadata(dir.wal_dir()).unwrap().mode() & 0o777, 0o700, "ours stay private");
            drop(dir);
            for path in ["member", "member/wal"] {
                fs::set_permissions(tmp.path().join(path), fs::Permissions::from_mode(mode)).unwrap();
            }
            DataDir::open(tmp.path(), None).unwrap_or_else(|e| panic!("{mode:o}, again: {e}"));
            assert_eq!(fs::metadata(tmp.path()).unwrap().mode() & 0o7777, mode);
        }
    }

    #[test]
    fn a_file_is_not_a_directory() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("f");
        fs::write(&path, b"data").unwrap();
        assert!(matches!(DataDir::open(&path, None), Err(DataDirError::NotADirectory { .. })));
        assert_eq!(fs::read(&path).unwrap(), b"data");
    }

    #[test]
    fn a_separate_wal_directory_is_locked_too() {
        let tmp = tempfile::tempdir().unwrap();
        let wal = tmp.path().join("wal");
        let _first = DataDir::open(&tmp.path().join("a"), Some(&wal)).unwrap();
        let second = DataDir::open(&tmp.path().join("b"), Some(&wal));
        assert!(matches!(second, Err(DataDirError::Locked { .. })), "{second:?}");
    }

    #[test]
    fn one_member_at_a_time() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("d");
        let first = DataDir::open(&path, None).unwrap();
        let before = contents(&path);
        assert!(matches!(DataDir::open(&path, None), Err(DataDirError::Locked { .. })));
        assert_eq!(contents(&path), before);
        drop(first);
        DataDir::open(&path, None).unwrap();
    }
}

//! The data directory: who may use it, and what lies where.
//!
//! ```text
//! <data-dir>/            0700 when it is made; a volume that others may write to is taken with a warning
//!   GRAVEN               marker: format version; locked while a member runs on it
//!   member/db            the engine's file
//!   member/wal-method    how the log writes fastest here; may be deleted at any time
//!   member/quota         whether the default quota holds for this store
//!   member/first-peers   who the others are, until the database knows
//!   member/wal/          log segments (unless --wal-dir says otherwise)
//! ```
//!
//! A directory that is somebody else's (etcd's, another program's, a newer Graven's) or that can't be written is
//! refused before a byte of it changes.
//!
//! | format | |
//! |---|---|
//! | 1 | the log's entries hold many requests each, in a form of their own |
//! | 2 | the log's entries are etcd's (see `replication`); those of format 1 may stand before them |
//!
//! A member writes format 2. It opens both, and raises the number before it writes to the log, so that an older version
//! refuses the directory by that number.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use files::{FORMAT, FORMAT_AT, MARKER, MarkerError};
use rustix::fs::{FlockOperation, flock};

/// Why a data directory can't be used. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The path exists and is something else.
    #[error("data directory {path} is not a directory")]
    NotADirectory {
        /// The path given.
        path: PathBuf,
    },
    /// Another process runs on it.
    #[error("data directory {path} is in use by another process (lock on {file} is held)")]
    Locked {
        /// The path given.
        path: PathBuf,
        /// The locked file.
        file: PathBuf,
    },
    /// It holds files that are not ours.
    #[error(
        "data directory {path} holds {found} and no {MARKER} file: it belongs to {owner}; {}",
        hint(path)
    )]
    Foreign {
        /// The path given.
        path: PathBuf,
        /// The entry that gave it away.
        found: String,
        /// Whose it looks like.
        owner: &'static str,
    },
    /// The marker can't be understood.
    #[error("{file} is damaged: {reason}")]
    DamagedMarker {
        /// The marker's path.
        file: PathBuf,
        /// What is wrong with it.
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
    /// The engine's file is there, its log is not.
    #[error(
        "{engine} is there, but {wal} holds no log: the member's state is incomplete; restore the log or start from an empty directory"
    )]
    NoLog {
        /// The engine's file.
        engine: PathBuf,
        /// Where the log should be.
        wal: PathBuf,
    },
    /// The operating system refused.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// What was tried.
        action: &'static str,
        /// On what.
        path: PathBuf,
        /// What came back.
        source: io::Error,
    },
}

/// What can be done about a directory that isn't ours.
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

/// A directory that is ours alone for as long as this value lives.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    wal: PathBuf,
    _locks: Vec<File>,
}

impl DataDir {
    /// Takes `path`, making it if it does not exist.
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

    /// Makes the names of the files in the directory durable: a file that was synced but is not found is lost.
    pub fn sync_entries(&self) -> Result<(), DataDirError> {
        sync_dir(&self.path.join("member"))?;
        sync_dir(&self.wal)
    }

    /// The engine's file.
    pub fn engine_file(&self) -> PathBuf {
        files::database(&self.path)
    }

    /// From here on only versions that know today's format may open the directory. One byte changes: a crash leaves the
    /// old number or the new one.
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

    /// Where the outcome of measuring the log's durable writes is kept.
    pub fn wal_method_file(&self) -> PathBuf {
        self.path.join("member/wal-method")
    }

    /// Where it is kept whether the default quota holds.
    pub fn quota_file(&self) -> PathBuf {
        self.path.join("member/quota")
    }

    /// Where a new member of several keeps who they are.
    pub fn first_peers_file(&self) -> PathBuf {
        files::first_peers(&self.path)
    }

    /// The log's directory.
    pub fn wal_dir(&self) -> &Path {
        &self.wal
    }
}

/// Whether a member was here before: its log is. Yes where that can't be looked up: opening the directory tells why.
pub(crate) fn has_wal(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    let wal = wal_dir.map_or_else(|| data_dir.join("member/wal"), Path::to_owned);
    wal::exists(&wal, &wal::OsIo::new()).unwrap_or(true)
}

/// Orchestrators hand out volumes with modes of their own, and set them again at every start: no reason not to serve.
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

/// The mode goes with the making: file systems without modes refuse to change one.
fn create_private_dir(path: &Path) -> Result<(), DataDirError> {
    let absent = |p: &&Path| !p.as_os_str().is_empty() && !p.exists();
    let mut missing: Vec<_> = path.ancestors().take_while(absent).collect();
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(failed("create directory", path))?;
    // Every directory that was made has to be found again through its parent.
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

/// Logs and sockets are opened before the data directory, and may lie in it.
fn is_open_in_this_process(file: &Path) -> bool {
    let Ok(found) = fs::symlink_metadata(file) else { return false };
    let is_same = |open: io::Result<fs::DirEntry>| {
        let open = open.and_then(|open| fs::metadata(open.path()));
        open.is_ok_and(|open| (open.dev(), open.ino()) == (found.dev(), found.ino()))
    };
    found.file_type().is_socket() || fs::read_dir("/proc/self/fd").is_ok_and(|mut open| open.any(is_same))
}

/// A directory without a marker: fine when it is empty.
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

/// A log directory of its own is outside the marker's lock: two members must not append to the same segments.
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
            ("junk", |d| fs::write(d.join("GRAVEN"), "hello\n").unwrap(), "is damaged: the first line"),
            ("binary", |d| fs::write(d.join("GRAVEN"), [0xff, 0xfe]).unwrap(), "is damaged: not text"),
            (
                "no format",
                |d| fs::write(d.join("GRAVEN"), "graven data directory\n").unwrap(),
                "is damaged: the second line",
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

    /// What Kubernetes makes of an emptyDir and of a volume with fsGroup, and a umask of 0002.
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

//! Access to a data directory without changing it, also beside a writer in another process. Its locks are shared, so
//! they keep out only processes that write.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use base::files;
use base::files::{Disk, OsDisk};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use wal::Directory;

use super::{DataDir, DataDirError, HeldLock, check_contents, failed, lock_markers, log_path};

/// Which writers a read-only process keeps out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Writers {
    All,
    /// Those that do not share the directory with readers.
    NotSharing,
}

impl DataDir {
    /// The directory must have a log. The caller must not call the methods that write.
    pub fn open_read_only(
        path: &Path,
        wal_dir: Option<&Path>,
        excluded: Writers,
    ) -> Result<DataDir, DataDirError> {
        let locked = |file: &Path| DataDirError::Locked { path: path.to_owned(), file: file.to_owned() };
        let lock = |file: &Path| {
            let opened = files::open_to_read(file).map_err(failed("open", file))?;
            match opened.try_lock_shared() {
                Ok(()) => Ok(opened),
                Err(TryLockError::WouldBlock) => Err(locked(file)),
                Err(TryLockError::Error(error)) => Err(failed("lock", file)(error)),
            }
        };

        let markers = lock_markers(path, lock)?;
        let is_marked = check_contents(path, wal_dir, &markers)?;
        // Such a reader locks only the markers, so nothing would keep out a writer that ignores it.
        if excluded == Writers::NotSharing && !is_marked {
            let why = "it is missing; open the store once for writing";
            return Err(failed("lock", &files::marker(path))(io::Error::new(
                io::ErrorKind::InvalidData,
                why,
            )));
        }

        let open = |dir: &Path| Directory::open(dir).map(Arc::new).map_err(failed("open", dir));
        let member = open(&files::member(path))?;
        if excluded == Writers::All
            && let Err(TryLockError::WouldBlock) = member.file().try_lock_shared()
        {
            return Err(locked(member.path()));
        }

        let member_lock = HeldLock(member.file());
        let mut outside_locks = Vec::new();
        for file in files::outside_locks(path, wal_dir) {
            if excluded == Writers::All && file.exists() {
                outside_locks.push(HeldLock(lock(&file)?));
            }
        }
        let wal = open(&log_path(path, wal_dir))?;
        std::mem::forget(member_lock);
        Ok(DataDir {
            disk: Arc::new(OsDisk),
            path: path.to_owned(),
            outside_locks,
            wal,
            member,
            has_database: AtomicBool::new(false),
            markers,
            created_marker: OnceLock::new(),
            format_lock: Default::default(),
        })
    }
}

/// The locks of a directory that one writer shares with readers in other processes.
///
/// | process | markers | `member/` |
/// |---|---|---|
/// | a server, or any other writer of any release | exclusive | exclusive |
/// | a read-only member | shared | shared |
/// | a sharing writer | shared | exclusive |
/// | a sharing reader | shared | none |
///
/// So the markers keep out all writers that would ignore the readers, and `member/` keeps out a second sharing writer,
/// and the read-only members that expect files that do not change.
impl DataDir {
    /// Like [`DataDir::open_on`], for a sharing writer. It must call [`DataDir::admit_readers`] once it is open.
    pub fn open_shared(
        disk: Arc<dyn Disk>,
        path: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<DataDir, DataDirError> {
        let data_dir = DataDir::open_with(disk, path, wal_dir, |file| share_marker(path, file))?;
        // Other writers do without this lock if the file system lacks it.
        let member = &data_dir.member;
        flock(member.file(), FlockOperation::NonBlockingLockExclusive).map_err(|error| {
            let why =
                format!("it cannot be shared, because its file system cannot lock a directory: {error}");
            failed("lock", member.path())(io::Error::new(io::ErrorKind::InvalidData, why))
        })?;
        Ok(data_dir)
    }

    /// Shares the marker that this process has created, if any.
    pub fn admit_readers(&self) -> Result<(), DataDirError> {
        let Some(marker) = self.created_marker.get() else { return Ok(()) };
        lock_shared(&self.path, &files::marker(&self.path), marker)
    }
}

/// Opens the marker for writing, because the format may have to be raised.
fn share_marker(path: &Path, file: &Path) -> Result<File, DataDirError> {
    let opened = files::open_above_stdio(|| File::options().read(true).write(true).open(file));
    let marker = opened.map_err(failed("open", file))?;
    lock_shared(path, file, &marker)?;
    Ok(marker)
}

/// Replaces an exclusive lock of the same descriptor.
fn lock_shared(path: &Path, file: &Path, marker: &File) -> Result<(), DataDirError> {
    match flock(marker, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(()),
        Err(Errno::WOULDBLOCK) => Err(DataDirError::Locked { path: path.to_owned(), file: file.to_owned() }),
        Err(error) => Err(failed("lock", file)(error.into())),
    }
}

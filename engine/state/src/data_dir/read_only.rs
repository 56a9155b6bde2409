//! Opens a data directory without changing it. Its locks are shared, so they keep out only processes that write.

use std::fs::TryLockError;
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use base::files;
use base::files::OsDisk;
use wal::Directory;

use super::{DataDir, DataDirError, check_contents, failed, log_path};

/// Which writers a read-only process keeps out. `shared.rs` has the locks.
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

        let mut markers = Vec::new();
        for file in files::markers(path) {
            let marker = lock(&file)?;
            markers.push((file, marker));
        }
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

        let mut outside_locks = Vec::new();
        for file in files::outside_locks(path, wal_dir) {
            if excluded == Writers::All && file.exists() {
                outside_locks.push(lock(&file)?);
            }
        }
        let wal = open(&log_path(path, wal_dir))?;
        Ok(DataDir {
            disk: Arc::new(OsDisk),
            path: path.to_owned(),
            outside_locks,
            wal,
            member,
            has_database: AtomicBool::new(false),
            markers,
            created_marker: OnceLock::new(),
        })
    }
}

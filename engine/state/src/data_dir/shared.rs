//! The locks of a directory that one writer shares with readers in other processes.
//!
//! | process | markers | `member/` |
//! |---|---|---|
//! | a server, or any other writer of any release | exclusive | exclusive |
//! | a read-only member | shared | shared |
//! | a sharing writer | shared | exclusive |
//! | a sharing reader | shared | none |
//!
//! So the markers keep out all writers that would ignore the readers, and `member/` keeps out a second sharing writer,
//! and the read-only members that expect files that do not change.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::files;
use base::files::Disk;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::{DataDir, DataDirError, failed};

impl DataDir {
    /// Like [`DataDir::open_on`], for a sharing writer. It must call [`DataDir::admit_readers`] once it is open.
    pub fn open_shared(
        disk: Arc<dyn Disk>,
        path: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<DataDir, DataDirError> {
        let data_dir = DataDir::open_with(disk, path, wal_dir, share_markers)?;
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

/// Opens the markers for writing, because the format may have to be raised.
fn share_markers(path: &Path) -> Result<Vec<(PathBuf, File)>, DataDirError> {
    let mut markers = Vec::new();
    for file in files::markers(path) {
        let marker = files::open_above_stdio(|| File::options().read(true).write(true).open(&file))
            .map_err(failed("open", &file))?;
        lock_shared(path, &file, &marker)?;
        markers.push((file, marker));
    }
    Ok(markers)
}

/// Replaces an exclusive lock of the same descriptor.
fn lock_shared(path: &Path, file: &Path, marker: &File) -> Result<(), DataDirError> {
    match flock(marker, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(()),
        Err(Errno::WOULDBLOCK) => Err(DataDirError::Locked { path: path.to_owned(), file: file.to_owned() }),
        Err(error) => Err(failed("lock", file)(error.into())),
    }
}

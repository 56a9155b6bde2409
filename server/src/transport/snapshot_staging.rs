//! The files of a snapshot that is received but not installed.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use engine::{OsFile, Store};

use crate::apply::Received;

/// A directory beside the database, so that a rename installs a snapshot.
pub(super) struct StagingDir {
    database: PathBuf,
    dir: PathBuf,
    lock_memory: bool,
    /// Numbers the files: one snapshot may wait for the driver while the next arrives.
    files: AtomicU64,
    /// The last transfer broke off while its history was streaming directly into a store.
    pub(super) was_interrupted: AtomicBool,
}

struct StagedFile(PathBuf);

impl StagingDir {
    pub(super) fn clear(database: PathBuf, lock_memory: bool) -> StagingDir {
        let dir = database.with_file_name("incoming");
        if let Err(error) = fs::remove_dir_all(&dir)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %dir.display(), %error, "cannot remove what is left of a received snapshot");
        }
        StagingDir {
            database,
            dir,
            lock_memory,
            files: AtomicU64::new(0),
            was_interrupted: AtomicBool::new(false),
        }
    }

    /// Its space is freed when it is closed.
    pub(super) fn unlinked_file(&self) -> io::Result<File> {
        File::create_new(&self.name()?.0)
    }

    pub(super) fn empty_state(&self) -> Result<Received, snapshot::Error> {
        let (staged, database) = (self.name()?, self.database.clone());
        let file = OsFile::open(&staged.0)?.named(&database);
        let file = if self.lock_memory { file.locked() } else { file };
        let store = Store::open(Arc::new(file), engine::Options::default())?;
        Ok(Received { store, keep: Box::new(move || staged.replace(database)) })
    }

    fn name(&self) -> io::Result<StagedFile> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let staged = StagedFile(self.dir.join(self.files.fetch_add(1, Ordering::Relaxed).to_string()));
        if staged.0.try_exists()? { Err(io::ErrorKind::AlreadyExists.into()) } else { Ok(staged) }
    }
}

impl StagedFile {
    fn replace(self, database: PathBuf) -> io::Result<()> {
        files::rename_synced(&self.0, &database)
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        // If this fails, the file was renamed, or the next start removes it.
        let _ = fs::remove_file(&self.0);
    }
}

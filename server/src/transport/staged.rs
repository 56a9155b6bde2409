//! The files of a state that is not the member's yet.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use engine::{OsFile, Store};

use crate::apply::Received;

/// A folder beside the database, so that a rename is enough.
pub(super) struct Stage {
    database: PathBuf,
    folder: PathBuf,
    lock_memory: bool,
    /// One state may wait for the driver while the next arrives.
    files: AtomicU64,
    /// The last snapshot broke off while its history went straight into a store.
    pub(super) was_cut_off: AtomicBool,
}

/// A name that is removed when it is dropped.
struct Staged(PathBuf);

impl Stage {
    pub(super) fn clear(database: PathBuf, lock_memory: bool) -> Stage {
        let folder = database.with_file_name("incoming");
        if let Err(error) = fs::remove_dir_all(&folder)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %folder.display(), %error, "cannot remove what is left of a received snapshot");
        }
        Stage { database, folder, lock_memory, files: AtomicU64::new(0), was_cut_off: AtomicBool::new(false) }
    }

    /// Its space is free again once it is closed.
    pub(super) fn nameless_file(&self) -> io::Result<File> {
        File::create_new(&self.name()?.0)
    }

    pub(super) fn empty_state(&self) -> Result<Received, snapshot::Error> {
        let (staged, database) = (self.name()?, self.database.clone());
        let file = OsFile::open(&staged.0)?.named(&database);
        let file = if self.lock_memory { file.locked() } else { file };
        let store = Store::open(Arc::new(file), engine::Options::default())?;
        Ok(Received { store, keep: Box::new(move || staged.replace(database)) })
    }

    fn name(&self) -> io::Result<Staged> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        let staged = Staged(self.folder.join(self.files.fetch_add(1, Ordering::Relaxed).to_string()));
        if staged.0.try_exists()? { Err(io::ErrorKind::AlreadyExists.into()) } else { Ok(staged) }
    }
}

impl Staged {
    fn replace(self, mut database: PathBuf) -> io::Result<()> {
        fs::rename(&self.0, &database)?;
        database.pop();
        File::open(database)?.sync_all()
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // It was renamed, or the next start removes it.
        let _ = fs::remove_file(&self.0);
    }
}

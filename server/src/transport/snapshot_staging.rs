//! The files of a snapshot that is received but not installed.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use base::mutants::fault;
use engine::{OsFile, Store};
use state::apply::Received;

/// The start of the name of every staged file.
const PREFIX: &str = "received-";

/// The disk of a [`StagingDir`]. Everything that must be durable goes through [`wal::Io`] or [`engine::File`], so tests
/// can cut the power at each operation.
pub(crate) trait StagingDisk: Send + Sync {
    /// Renames files and syncs directories.
    fn io(&self) -> &dyn wal::Io;
    /// Creates an empty store. Its errors name `database`.
    fn create_store(&self, path: &Path, database: &Path) -> Result<Store, state::snapshot::Error>;
    /// Creates a file that is never synced.
    fn create_spool(&self, path: &Path) -> io::Result<File>;
    /// Unlinks a file, which may still be open.
    fn unlink(&self, path: &Path) -> io::Result<()>;
    /// Removes all staged files.
    fn clear(&self, dir: &Path) -> io::Result<()>;
}

/// A directory beside the database, so that a rename installs a snapshot.
pub(crate) struct StagingDir {
    disk: Arc<dyn StagingDisk>,
    database: PathBuf,
    dir: PathBuf,
    /// Numbers the files: one snapshot may wait for the driver while the next arrives.
    files: AtomicU64,
    /// The last transfer broke off while its history was streaming directly into a store.
    pub(super) was_interrupted: AtomicBool,
}

struct StagedFile {
    disk: Arc<dyn StagingDisk>,
    path: PathBuf,
}

impl StagingDir {
    /// Like [`StagingDir::clear_on`], with the files of the operating system. `directory` has the database.
    pub(super) fn clear(directory: Arc<wal::Directory>, file_setup: fn(OsFile) -> OsFile) -> StagingDir {
        let (database, io) =
            (directory.path().join("db"), wal::OsIo::new().with_directory(Arc::clone(&directory)));
        StagingDir::clear_on(Arc::new(OsDisk { directory, io, file_setup }), database)
    }

    /// Removes the files of an earlier run.
    pub(crate) fn clear_on(disk: Arc<dyn StagingDisk>, database: PathBuf) -> StagingDir {
        let dir = database.with_file_name("incoming");
        if let Err(error) = disk.clear(&dir)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %dir.display(), %error, "cannot remove what is left of a received snapshot");
        }
        StagingDir { disk, database, dir, files: AtomicU64::new(0), was_interrupted: AtomicBool::new(false) }
    }

    /// Its space is freed when it is closed.
    pub(super) fn unlinked_file(&self) -> io::Result<File> {
        self.disk.create_spool(&self.next_file().path)
    }

    pub(super) fn empty_state(&self) -> Result<Received, state::snapshot::Error> {
        let (staged, database) = (self.next_file(), self.database.clone());
        let store = self.disk.create_store(&staged.path, &database)?;
        Ok(Received { store, keep: Box::new(move || staged.replace(&database)) })
    }

    /// Makes the error of a snapshot with `total_bytes` name this directory. A staged store names the database that it
    /// will replace.
    pub(super) fn explain(
        &self,
        mut error: state::snapshot::Error,
        total_bytes: u64,
    ) -> state::snapshot::Error {
        use engine::Error::{Damaged, Inconsistent, Io, NoSpace};
        let dir = self.dir.display();
        match &mut error {
            state::snapshot::Error::Store(NoSpace { source, .. } | Io { source, .. })
            | state::snapshot::Error::Write(source)
                if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                let size = base::text::byte_size(total_bytes);
                return state::snapshot::Error::Target(format!(
                    "{dir} has no space for a snapshot of {size}: {source}. It needs up to twice that beside the \
                     current database: free space or enlarge the disk, and the leader sends it again"
                ));
            }
            state::snapshot::Error::Store(
                Io { file, .. } | Damaged { file, .. } | Inconsistent { file, .. },
            ) => {
                *file = format!("the snapshot in {dir}");
            }
            _ => {}
        }
        error
    }

    fn next_file(&self) -> StagedFile {
        let name = format!("{PREFIX}{}", self.files.fetch_add(1, Ordering::Relaxed));
        StagedFile { disk: Arc::clone(&self.disk), path: self.dir.join(name) }
    }
}

impl StagedFile {
    /// The file's contents are already durable. If its old name survives a power cut too, the next start unlinks it.
    fn replace(self, database: &Path) -> io::Result<()> {
        let io = self.disk.io();
        io.rename(&self.path, database)?;
        fault!(EngineFault::InstallUnsynced, return Ok(()));
        io.sync_dir(database.parent().expect("the database is in the directory `member`"))
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        // If this fails, the file was renamed, or the next start removes it.
        let _ = self.disk.unlink(&self.path);
    }
}

/// Every path goes through the descriptor of `directory`: a snapshot must not replace the database of another one.
struct OsDisk {
    directory: Arc<wal::Directory>,
    io: wal::OsIo,
    file_setup: fn(OsFile) -> OsFile,
}

impl OsDisk {
    /// Creates the directory of a new file, and fails if the file exists.
    fn prepare(path: &Path) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path.parent().expect("the file is in a directory"))?;
        if path.try_exists()? { Err(io::ErrorKind::AlreadyExists.into()) } else { Ok(()) }
    }
}

impl StagingDisk for OsDisk {
    fn io(&self) -> &dyn wal::Io {
        &self.io
    }

    fn create_store(&self, path: &Path, database: &Path) -> Result<Store, state::snapshot::Error> {
        let path = &self.directory.resolve(path)?;
        OsDisk::prepare(path)?;
        let file = (self.file_setup)(OsFile::open(path)?.named(database));
        Ok(Store::open(Arc::new(file), engine::Options::default())?)
    }

    fn create_spool(&self, path: &Path) -> io::Result<File> {
        let path = &self.directory.resolve(path)?;
        OsDisk::prepare(path)?;
        base::files::private().read(true).write(true).create_new(true).open(path)
    }

    /// [`wal::Io::remove`] would truncate the file first, and pause between its steps.
    fn unlink(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(self.directory.resolve(path)?)
    }

    fn clear(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(self.directory.resolve(dir)?)
    }
}

/// Small steps and little address space, because a test opens thousands of stores.
#[cfg(test)]
pub(crate) const FAKE_DISK_OPTIONS: engine::Options =
    engine::Options { reserve_bytes: 256 << 20, grow_bytes: 64 << 10 };

/// The fake disk has one directory, and ignores all of a path but the file name.
#[cfg(test)]
impl StagingDisk for harness::fake_disk::Disk {
    fn io(&self) -> &dyn wal::Io {
        self
    }

    fn create_store(&self, path: &Path, _: &Path) -> Result<Store, state::snapshot::Error> {
        let file = self.file(&path.file_name().unwrap().to_string_lossy());
        Ok(Store::open(Arc::new(file), FAKE_DISK_OPTIONS)?)
    }

    fn create_spool(&self, _: &Path) -> io::Result<File> {
        Ok(harness::fake_disk::memory_file())
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        wal::Io::remove(self, path)
    }

    fn clear(&self, dir: &Path) -> io::Result<()> {
        self.names()
            .iter()
            .filter(|name| name.starts_with(PREFIX))
            .try_for_each(|name| self.unlink(&dir.join(name)))
    }
}

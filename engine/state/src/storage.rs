//! Opens a member's log and database, or creates both, and checks that they belong together.
//!
//! The log is created first, so a database without a log always means that the log was lost, along with the writes
//! acknowledged since the last checkpoint.
//!
//! A rejected member's state and entries stay unchanged. Opening a database that has a state writes nothing, and neither
//! does the replay, so such a database is opened first. Any other database file is written only after the log is
//! verified. An intact log may have its spare segments rearranged even if its state is rejected.

#![expect(clippy::result_large_err, reason = "these functions run once, at the start")]

pub mod unsynced;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::files;
use engine::{OsFile, Store, SystemBucket};
use entries::{LogOpener, Position};
use tracing::{info, warn};

use crate::compression::Compression;
use crate::data_dir::{DataDir, DataDirError};

/// Why the log and the database cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A file operation failed.
    #[error("cannot {action} {path}")]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// The database cannot be opened.
    #[error("cannot open {path}")]
    Database { path: PathBuf, source: engine::Error },
    /// The log cannot be opened.
    #[error(transparent)]
    Log(entries::Error),
    /// The database and the log do not fit together.
    #[error("{database} and {log}")]
    Mismatch { database: PathBuf, log: PathBuf, source: entries::Error },
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The database lacks restored data that the log does not have.
    #[error(
        "{database} is gone or ends at revision {revision}, but the member was restored up to revision {restored}, \
         which is not in its log: restore it again, or put the database back"
    )]
    DataLost { database: PathBuf, revision: i64, restored: i64 },
    /// The log is older than the restored database.
    #[error(
        "{database} was restored, but the log in {log} is from before: they do not belong together; move that log \
         away, and restore again with the member's --wal-dir"
    )]
    LogBeforeRestore { database: PathBuf, log: PathBuf },
    /// The database does not know the member that wrote the log.
    #[error(
        "{database} does not know member {member_id:x}, whose log is in {log}: they do not belong together"
    )]
    ForeignDatabase { database: PathBuf, member_id: u64, log: PathBuf },
}

impl StorageError {
    /// Adds both paths if the log and the database do not match, or one of them is malformed.
    pub fn of_log(error: entries::Error, data_dir: &DataDir) -> StorageError {
        use entries::Error::{LogBehindCommit, LogBehindState, Malformed, StateBehindLog, TermMismatch};
        match error {
            LogBehindCommit { .. }
            | LogBehindState { .. }
            | Malformed { .. }
            | StateBehindLog { .. }
            | TermMismatch { .. } => StorageError::Mismatch {
                database: data_dir.engine_file(),
                log: data_dir.wal_dir().to_owned(),
                source: error,
            },
            error => StorageError::Log(error),
        }
    }
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    move |source| StorageError::Io { action, path: path.to_owned(), source }
}

fn unreadable(path: &Path) -> impl FnOnce(engine::Error) -> StorageError {
    move |source| StorageError::Database { path: path.to_owned(), source }
}

/// Where the database is.
#[derive(Clone)]
pub enum DatabaseFile {
    /// In the data directory. The function sets the file's options.
    InDirectory(fn(OsFile) -> OsFile),
    /// Elsewhere, for tests. An empty file counts as a missing one.
    Given(Arc<dyn engine::File>),
}

impl DatabaseFile {
    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self {
            DatabaseFile::Given(file) => Ok(file.len()? > 0),
            DatabaseFile::InDirectory(_) => match path.symlink_metadata() {
                Ok(_) => Ok(true),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
                Err(error) => Err(error),
            },
        }
    }

    /// `open` is used only for a file in the data directory.
    fn open(
        &self,
        data_dir: &DataDir,
        open: fn(&Path) -> io::Result<OsFile>,
    ) -> Result<OpenFile, StorageError> {
        let configure = match self {
            DatabaseFile::Given(file) => return Ok(OpenFile { file: Arc::clone(file), is_direct: None }),
            DatabaseFile::InDirectory(configure) => configure,
        };
        let path = data_dir.engine_file();
        let resolved = data_dir.member().resolve(&path).map_err(failed("open", &path))?;
        let file = open(&resolved).map_err(failed("open", &path))?;
        let file = configure(file.named(&path));
        Ok(OpenFile { is_direct: Some(file.is_direct()), file: Arc::new(file) })
    }
}

struct OpenFile {
    file: Arc<dyn engine::File>,
    /// Whether it uses direct I/O. `None` for [`DatabaseFile::Given`].
    is_direct: Option<bool>,
}

/// The state of the files before the log is opened.
pub struct Stored<'d> {
    data_dir: &'d DataDir,
    io: Arc<dyn wal::Io>,
    file: DatabaseFile,
    /// The database, unless it must be created or initialized.
    existing: Option<(OpenFile, Box<Store>)>,
    /// False for a new member.
    pub has_log: bool,
    /// The last entry in the database.
    pub applied: Position,
    /// The data up to this revision came from a restore, and is not in the log.
    restored: Option<i64>,
    /// What the log and the database compress; by default nothing.
    pub compression: Compression,
    /// How the caller will use the log: see [`LogOpener::begin_with`].
    pub log_access: wal::Access,
    /// Whether opening the database syncs `member/` and the log's directory.
    syncs_directories: bool,
}

impl<'d> Stored<'d> {
    /// Opens the database if it has a state. Fails if it is unreadable or the log is missing. Writes nothing.
    pub fn find(
        data_dir: &'d DataDir,
        io: Arc<dyn wal::Io>,
        file: DatabaseFile,
    ) -> Result<Stored<'d>, StorageError> {
        let path = data_dir.engine_file();
        let log = data_dir.wal_dir();
        let has_log = wal::exists(log, &*io).map_err(failed("list", log))?;
        let restored = files::restored(log).map_err(failed("read", &log.join(files::RESTORED)))?;
        let has_database = file.exists(&path).map_err(failed("open", &path))?;

        if has_database && !has_log {
            return Err(DataDirError::NoLog { engine: path, wal: log.to_owned() }.into());
        }
        let mut existing = None;
        if has_database {
            let opened = file.open(data_dir, OsFile::open_existing)?;
            let store = Store::open_existing(Arc::clone(&opened.file), engine::Options::default());
            existing = store.map_err(unreadable(&path))?.map(|store| (opened, Box::new(store)));
        } else {
            check_restored(&path, 0, restored)?;
            if has_log {
                warn!(path = %path.display(), "the database is missing; rebuilding it if the log is complete");
            }
        }

        let applied = existing.as_ref().map(|(_, store)| store.applied()).unwrap_or_default();
        let applied = Position { index: applied.index, term: applied.term };
        let compression = Compression::default().enabled(false);
        Ok(Stored {
            data_dir,
            io,
            file,
            existing,
            has_log,
            applied,
            restored,
            compression,
            log_access: wal::Access::Read,
            syncs_directories: true,
        })
    }

    /// For a caller that opens the log before it writes anything, which syncs the log's directory. Locking has synced
    /// `member/` if that holds the log. So only a database that may be new needs further syncs.
    pub fn without_repeated_syncs(self) -> Stored<'d> {
        let syncs_directories = self.applied.index == 0 || self.data_dir.has_separate_log();
        Stored { syncs_directories, ..self }
    }

    /// Moves the unsynced writes that a program with the library has left to the log. Call it before the log is opened.
    pub fn recover_unsynced(&self, options: &wal::Options) -> Result<(), StorageError> {
        let Some(contents) = unsynced::read(self.data_dir)? else { return Ok(()) };
        if self.has_log && !contents.is_empty() {
            unsynced::append_to_log(self.data_dir, &self.io, options, contents)?;
        }
        // The file goes last, so after an error or a crash the next opening finds it again.
        unsynced::remove(self.data_dir)?;
        // No later sync of `member/` may follow, and a power cut must not bring back values that were erased since.
        Ok(self.data_dir.sync_entries()?)
    }

    /// Reads the headers of the log, or creates it.
    pub fn begin_log(&self, config: &entries::Config) -> Result<LogOpener, StorageError> {
        LogOpener::begin_with(self.log_access, config, Arc::clone(&self.io), self.applied)
            .map_err(StorageError::Log)
    }

    /// Opens the database, or creates it. The caller must call [`DataDir::raise_format`] before the first checkpoint.
    pub fn open_database(self, mut opener: LogOpener) -> Result<(Store, LogOpener), StorageError> {
        // Opening a database without a state writes to it, which must not happen beside a corrupt log.
        if self.applied.index == 0 {
            opener = opener.verify().map_err(|error| StorageError::of_log(error, self.data_dir))?;
        }
        let store = self.open_database_unverified()?;
        Ok((store, opener))
    }

    /// Does not open the log first, so the database must have a state or be read-only.
    pub fn open_database_unverified(self) -> Result<Store, StorageError> {
        let data_dir = self.data_dir;
        let path = self.data_dir.engine_file();
        let (OpenFile { file, is_direct }, existing) = match self.existing {
            Some((file, store)) => (file, Some(store)),
            None => (self.file.open(data_dir, OsFile::open)?, None),
        };
        if let Some(direct_io) = is_direct {
            // The file may be new, and a crash must not lose its name.
            if self.syncs_directories {
                data_dir.sync_entries()?;
            }
            info!(path = %path.display(), direct_io, compression = self.compression.is_enabled(), "opened the database's file");
        }
        let mut store = match existing {
            Some(store) => *store,
            None => Store::open(file, engine::Options::default()).map_err(unreadable(&path))?,
        };
        store.set_compression(self.compression.of_database());

        check_restored(&path, store.revision(), self.restored)?;
        if files::is_of_another_restore(self.applied.index, store.revision(), self.restored) {
            return Err(StorageError::LogBeforeRestore {
                database: path,
                log: data_dir.wal_dir().to_owned(),
            });
        }
        if let Some(reason) = store.open_info().fell_back {
            let generation = store.open_info().generation;
            warn!(path = %path.display(), generation, reason, "one of the two states in the database can't be read; opened the other");
        }
        Ok(store)
    }
}

/// Fails if the database ends before the revision up to which a restore has filled it.
fn check_restored(path: &Path, revision: i64, restored: Option<i64>) -> Result<(), StorageError> {
    match restored {
        Some(restored) if revision < restored => {
            Err(StorageError::DataLost { database: path.to_owned(), revision, restored })
        }
        _ => Ok(()),
    }
}

/// Whether the database lists the member as current or removed.
pub fn lists_member(store: &Store, member_id: u64) -> Result<bool, engine::Error> {
    let has = |bucket| store.system_get(bucket, &member_id.to_be_bytes()).map(|found| found.is_some());
    Ok(has(SystemBucket::Members)? || has(SystemBucket::MembersRemoved)?)
}

/// The log and the database must belong to the same member. The database lists the member after the first applied
/// entry, so this does not hold for a member that joined and is still applying older entries.
pub fn reject_foreign_database(
    store: &Store,
    opener: LogOpener,
    data_dir: &DataDir,
) -> Result<LogOpener, StorageError> {
    let member_id = opener.identity().member_id;
    let database = data_dir.engine_file();
    if store.applied().index == 0 || lists_member(store, member_id).map_err(unreadable(&database))? {
        return Ok(opener);
    }
    // A log that contains a foreign segment is reported as corrupt instead.
    opener.verify().map_err(|error| StorageError::of_log(error, data_dir))?;
    Err(StorageError::ForeignDatabase { database, member_id, log: data_dir.wal_dir().to_owned() })
}

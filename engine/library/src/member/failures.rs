//! Sorts the errors of the log and the database into the variants of [`Error`], with the file that they concern.

use std::io;
use std::path::{Path, PathBuf};

use base::files;
use state::storage::StorageError;

use super::{Error, directory};

/// The files that errors name.
#[derive(Clone)]
pub(crate) struct Paths {
    pub(crate) dir: PathBuf,
    pub(super) database: PathBuf,
    pub(super) log: PathBuf,
}

impl Paths {
    pub(super) fn new(dir: &Path, wal_dir: Option<&Path>) -> Paths {
        let log = wal_dir.map_or_else(|| files::wal(dir), Path::to_owned);
        Paths { dir: dir.to_owned(), database: files::database(dir), log }
    }

    pub(super) fn of_engine(&self, error: engine::Error) -> Error {
        self.of_engine_cause(&error).with(&error)
    }

    /// Replaces the error that only says that the database has stopped by the failure that has stopped it. A writer can
    /// meet the former before a checkpoint has reported the latter.
    pub(super) fn with_first_cause(&self, error: Error, reader: &engine::Reader) -> Error {
        if error == self.of_engine(engine::Error::Poisoned)
            && let Some(first) = reader.write_failure()
        {
            return self.of_engine_cause(&first).with(&*first);
        }
        error
    }

    pub(super) fn of_log(&self, error: entries::Error) -> Error {
        self.of_log_cause(&error).with(&error)
    }

    pub(super) fn of_wal(&self, error: wal::Error) -> Error {
        self.of_log(error.into())
    }

    pub(super) fn of_storage(&self, error: StorageError) -> Error {
        match error {
            StorageError::Io { path, source, .. } => io_error(&path)(source),
            StorageError::Database { source, .. } => self.of_engine(source),
            StorageError::Log(source) | StorageError::Mismatch { source, .. } => self.of_log(source),
            StorageError::DataDir(error) => directory::error(self, error),
            StorageError::DataLost { .. } => Kind::Corrupt(self.database.clone()).with(&error),
            StorageError::LogBeforeRestore { .. } | StorageError::ForeignDatabase { .. } => {
                Kind::Unusable(self.dir.clone()).with(&error)
            }
        }
    }

    fn of_engine_cause(&self, error: &engine::Error) -> Kind {
        let path = self.database.clone();
        match error {
            engine::Error::Damaged { .. }
            | engine::Error::Inconsistent { .. }
            | engine::Error::Foreign(_) => Kind::Corrupt(path),
            engine::Error::NewerFormat { .. } | engine::Error::OlderFormat { .. } => Kind::Unusable(path),
            engine::Error::NoSpace { .. } => Kind::NoSpace(path),
            engine::Error::OutOfMemory { limit_bytes } => Kind::OutOfMemory(self.dir.clone(), *limit_bytes),
            engine::Error::Io { .. } | engine::Error::Poisoned | engine::Error::Limit { .. } => {
                Kind::Io(path)
            }
        }
    }

    fn of_log_cause(&self, error: &entries::Error) -> Kind {
        match error {
            entries::Error::Wal(error) => self.of_wal_cause(error),
            entries::Error::Wiped { .. } | entries::Error::NotMember { .. } => {
                Kind::Unusable(self.log.clone())
            }
            entries::Error::StateBehindLog { .. } => Kind::Corrupt(self.database.clone()),
            entries::Error::Config(_) => Kind::Io(self.dir.clone()),
            _ => Kind::Corrupt(self.log.clone()),
        }
    }

    fn of_wal_cause(&self, error: &wal::Error) -> Kind {
        match error {
            wal::Error::Io { path, .. }
            | wal::Error::Poisoned(wal::Poison { path, .. })
            | wal::Error::NoSegment { path, .. } => Kind::Io(path.clone()),
            wal::Error::Damaged(corruption) => Kind::Corrupt(corruption.path.clone()),
            wal::Error::MissingSegment { path, .. }
            | wal::Error::Misplaced { path, .. }
            | wal::Error::Foreign { path, .. } => Kind::Corrupt(path.clone()),
            wal::Error::NewerVersion { path, .. } => Kind::Unusable(path.clone()),
            _ => Kind::Io(self.log.clone()),
        }
    }
}

/// The variant and the path of an error.
enum Kind {
    Unusable(PathBuf),
    Corrupt(PathBuf),
    Io(PathBuf),
    NoSpace(PathBuf),
    OutOfMemory(PathBuf, usize),
}

impl Kind {
    fn with(self, cause: &(dyn std::error::Error + 'static)) -> Error {
        match self {
            Kind::Unusable(path) => Error::Unusable { path, reason: cause.to_string() },
            Kind::Corrupt(path) => Error::Corrupt { path, reason: cause.to_string() },
            Kind::Io(path) => Error::io(path, cause),
            Kind::NoSpace(path) => Error::NoSpace { path },
            Kind::OutOfMemory(path, limit) => Error::OutOfMemory { path, limit },
        }
    }
}

/// For `map_err`.
pub(super) fn io_error(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::io(path.to_owned(), &error)
}

/// The error for a file that the process cannot open now.
pub(super) fn unavailable(path: &Path, cause: wal::Unavailable) -> Error {
    Error::Unavailable { path: path.to_owned(), kind: cause.kind(), reason: cause.to_string() }
}

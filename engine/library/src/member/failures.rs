//! Sorts the errors of the log and the database into the variants of [`Error`], with the file that they concern.

use std::borrow::Borrow;
use std::fmt::Display;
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

    /// Replaces the error that only says that the database has stopped by the failure that has stopped it. A writer can
    /// meet the former before a checkpoint has reported the latter.
    pub(super) fn with_first_cause(&self, error: Error, reader: &engine::Reader) -> Error {
        if error == self.of_engine(engine::Error::Poisoned)
            && let Some(first) = reader.write_failure()
        {
            return self.of_engine(first);
        }
        error
    }

    pub(super) fn of_log(&self, error: entries::Error) -> Error {
        match error {
            entries::Error::Wal(error) => self.of_wal(error),
            entries::Error::Wiped { .. } | entries::Error::NotMember { .. } => unusable(&self.log, error),
            entries::Error::StateBehindLog { .. } => corrupt(&self.database, error),
            entries::Error::Config(_) => Error::io(&self.dir, &error),
            _ => corrupt(&self.log, error),
        }
    }

    pub(super) fn of_wal(&self, error: wal::Error) -> Error {
        match &error {
            wal::Error::Io { path, .. }
            | wal::Error::Poisoned(wal::Poison { path, .. })
            | wal::Error::NoSegment { path, .. } => Error::io(path, &error),
            wal::Error::Damaged(corruption) => corrupt(&corruption.path, &error),
            wal::Error::MissingSegment { path, .. }
            | wal::Error::Misplaced { path, .. }
            | wal::Error::Foreign { path, .. } => corrupt(path, &error),
            wal::Error::NewerVersion { path, .. } => unusable(path, &error),
            _ => Error::io(&self.log, &error),
        }
    }

    pub(super) fn of_storage(&self, error: StorageError) -> Error {
        match error {
            StorageError::Io { path, source, .. } => io_error(&path)(source),
            StorageError::Database { source, .. } => self.of_engine(source),
            StorageError::Log(source) | StorageError::Mismatch { source, .. } => self.of_log(source),
            StorageError::DataDir(error) => directory::error(self, error),
            StorageError::DataLost { .. } => corrupt(&self.database, error),
            StorageError::LogBeforeRestore { .. } | StorageError::ForeignDatabase { .. } => {
                unusable(&self.dir, error)
            }
        }
    }

    pub(super) fn of_engine(&self, error: impl Borrow<engine::Error>) -> Error {
        use engine::Error as Engine;
        let error = error.borrow();
        let path = &self.database;
        match error {
            Engine::Damaged { .. } | Engine::Inconsistent { .. } | Engine::Foreign(_) => corrupt(path, error),
            Engine::NewerFormat { .. } | Engine::OlderFormat { .. } => unusable(path, error),
            Engine::NoSpace { .. } => Error::NoSpace { path: path.clone() },
            &Engine::OutOfMemory { limit_bytes: limit } => {
                Error::OutOfMemory { path: self.dir.clone(), limit }
            }
            Engine::Io { .. } | Engine::Poisoned | Engine::Limit { .. } => Error::io(path, error),
        }
    }
}

pub(super) fn unusable(path: impl Into<PathBuf>, reason: impl Display) -> Error {
    Error::Unusable { path: path.into(), reason: reason.to_string() }
}

pub(super) fn corrupt(path: &Path, reason: impl Display) -> Error {
    Error::Corrupt { path: path.to_owned(), reason: reason.to_string() }
}

/// For `map_err`.
pub(super) fn io_error(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::io(path, &error)
}

/// The error for a file that the process cannot open now.
pub(super) fn unavailable(path: &Path, cause: wal::Unavailable) -> Error {
    Error::Unavailable { path: path.to_owned(), kind: cause.kind(), reason: cause.to_string() }
}

//! Errors of saving and restoring.

use std::fmt;

use crate::bolt;

/// A snapshot can't be saved or restored.
#[derive(Debug)]
pub enum Error {
    /// The store failed.
    Store(engine::Error),
    /// The snapshot file can't be read or written.
    File(bolt::Error),
    /// A write to the sink or the spool file failed.
    Write(std::io::Error),
    /// Creating the new member's log failed.
    Log(entries::Error),
    /// The target directory or revision is unusable.
    Target(String),
    /// A valid bbolt file, but not an etcd snapshot.
    Foreign(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(error) => fmt::Display::fmt(error, f),
            Self::File(error) => fmt::Display::fmt(error, f),
            Self::Write(error) => fmt::Display::fmt(error, f),
            Self::Log(error) => fmt::Display::fmt(error, f),
            Self::Target(reason) => write!(f, "{reason}"),
            Self::Foreign(reason) => write!(f, "not a snapshot of etcd's: {reason}"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Store(error) => error.source(),
            Self::File(error) => error.source(),
            Self::Write(error) => error.source(),
            Self::Log(error) => error.source(),
            _ => None,
        }
    }
}

impl From<engine::Error> for Error {
    fn from(error: engine::Error) -> Error {
        Error::Store(error)
    }
}

impl From<bolt::Error> for Error {
    fn from(error: bolt::Error) -> Error {
        Error::File(error)
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::Write(error)
    }
}

impl From<entries::Error> for Error {
    fn from(error: entries::Error) -> Error {
        Error::Log(error)
    }
}

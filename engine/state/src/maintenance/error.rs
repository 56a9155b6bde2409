//! Maintenance errors, which stop the member.

use std::fmt;

/// Storage cannot be trusted.
#[derive(Debug)]
pub enum Error {
    /// The database has failed.
    Engine(engine::Error),
    /// The log has failed.
    Log(wal::Error),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Engine(error) => fmt::Display::fmt(error, f),
            Self::Log(error) => fmt::Display::fmt(error, f),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Engine(error) => error.source(),
            Self::Log(error) => error.source(),
        }
    }
}

impl From<engine::Error> for Error {
    fn from(error: engine::Error) -> Error {
        Error::Engine(error)
    }
}

impl From<wal::Error> for Error {
    fn from(error: wal::Error) -> Error {
        Error::Log(error)
    }
}

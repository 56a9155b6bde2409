//! Why a proxy does not start.

use std::fmt::Display;
use std::io;

/// Why a proxy does not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A flag has a value that cannot be used.
    #[error("--{flag}: {reason}")]
    Flag {
        /// Without the dashes.
        flag: &'static str,
        /// What is wrong with the value.
        reason: String,
    },
    /// The system has no resources for a thread or an event loop.
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
}

impl Error {
    pub(crate) fn flag(flag: &'static str, reason: impl Display) -> Error {
        Error::Flag { flag, reason: reason.to_string() }
    }
}

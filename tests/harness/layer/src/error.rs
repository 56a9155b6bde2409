//! Errors of mounting and controlling a layer.

use std::io;
use std::path::PathBuf;

/// Result of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// These errors are for a person to read; a retry does not help.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// FUSE is unavailable. Tests that need the layer fail with this rather than pass silently.
    #[error(
        "/dev/fuse cannot be opened ({0}): load the module `fuse`, or pass the device into the container"
    )]
    NoFuse(#[source] io::Error),
    /// The kernel rejected the mount, usually because the user is not root.
    #[error("{path} cannot be mounted on ({source}): run as root")]
    Mount {
        /// The mount point.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The backing directory or the mount point is unusable.
    #[error("{path} cannot be used: {source}")]
    Directory {
        /// Its path.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// An unknown setting, or an invalid value.
    #[error("{0}")]
    Setting(String),
    /// A power cut without the setting `volatile`, or a second one.
    #[error("{0}")]
    Cut(&'static str),
}

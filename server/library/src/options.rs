//! The settings of a store.

use std::fmt;
use std::path::PathBuf;

use state::local::{self, AutoCompaction};

use crate::{Error, Result, Retention};

/// The settings of a [`Store`](crate::Store). They are not stored, and may differ each time it is opened.
///
/// ```
/// use graven::{Options, Retention};
/// # let dir = tempfile::tempdir()?;
///
/// let store = Options::new().retention(Retention::Revisions(10_000)).open(&dir)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[must_use]
pub struct Options {
    pub(crate) retention: Retention,
    member: local::Options,
}

impl Options {
    /// The defaults, which [`Store::open`](crate::Store::open) uses.
    pub fn new() -> Options {
        let mut member = local::Options::default();
        member.max_request_bytes = state::limits::MAX_REQUEST_BYTES;
        Options { retention: Retention::default(), member }
    }

    /// Sets how much history is kept.
    pub fn retention(mut self, retention: Retention) -> Options {
        self.retention = retention;
        self
    }

    /// Keeps the log in a directory of its own, such as on a faster disk, like the server's `--wal-dir`. It must be
    /// given each time the store is opened. The log of another store is rejected with [`Error::Unusable`].
    pub fn wal_dir(mut self, dir: impl Into<PathBuf>) -> Options {
        self.member.wal_dir = Some(dir.into());
        self
    }

    /// Turns compression of the log and the database on or off, like the server's `--compression`. It is on by default.
    /// Releases without compression reject a directory that was once opened with it.
    pub fn compression(mut self, is_enabled: bool) -> Options {
        self.member.compression = self.member.compression.enabled(is_enabled);
        self
    }

    /// Never compresses the keys with this prefix, so that sizes reveal nothing about their values, like the server's
    /// `--uncompressed-prefixes`. Each call adds a prefix to `/registry/secrets/`.
    pub fn uncompressed_prefix(mut self, prefix: impl AsRef<[u8]>) -> Options {
        self.member.compression = self.member.compression.with_uncompressed_prefix(prefix.as_ref());
        self
    }

    /// For Graven's own tests and benchmarks: replaces the disk or the clock. This is not part of the stable API.
    #[doc(hidden)]
    pub fn member_options(mut self, change: impl FnOnce(&mut local::Options)) -> Options {
        change(&mut self.member);
        self
    }

    /// Validates the options, and converts them.
    pub(crate) fn for_member(&self) -> Result<local::Options> {
        let mut member = self.member.clone();
        if let Retention::Period(period) = self.retention {
            if period.is_zero() {
                return Err(Error::InvalidArgument {
                    reason: "the retention period must not be zero".into(),
                });
            }
            member.auto_compaction = AutoCompaction::Periodic(period);
        }
        Ok(member)
    }
}

impl Default for Options {
    fn default() -> Options {
        Options::new()
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("retention", &self.retention)
            .field("wal_dir", &self.member.wal_dir)
            .field("compression", &self.member.compression.is_enabled())
            .finish_non_exhaustive()
    }
}

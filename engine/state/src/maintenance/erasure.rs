//! The order of a requested defragmentation: the engine erases the database, and then the owner of the log erases that.
//!
//! The log is second, because it can release only what a checkpoint has, and because on a full disk it may need the
//! space that the database has given back.

use std::fmt;

/// Why a defragmentation has left deleted data in the member's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErasureFailure {
    /// The disk of the database is too full.
    Database,
    /// With the log's reason.
    Log(String),
}

impl fmt::Display for ErasureFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Database => {
                f.write_str("deleted data remains in the database, whose disk is too full to rewrite it")
            }
            Self::Log(reason) => write!(f, "deleted data remains in the log ({reason})"),
        }?;
        f.write_str("; free space on the disk, and defragment again")
    }
}

impl std::error::Error for ErasureFailure {}

/// A new request may arrive at any stage, so several can be in progress at once.
#[derive(Default)]
pub(super) struct Erasure {
    /// A request waits for the end of the engine's defragmentation.
    awaits_database: bool,
    /// The database is done, and the log's owner has not taken the request yet.
    wants_log: bool,
    /// The log's owner is erasing the log.
    awaits_log: bool,
    /// Why the last erasure of the log has failed, if it has.
    pub(super) log_failure: Option<String>,
}

impl Erasure {
    pub(super) fn request(&mut self) {
        self.awaits_database = true;
    }

    /// An erasure of the log that has begun goes on.
    pub(super) fn stop(&mut self) {
        self.awaits_database = false;
        self.wants_log = false;
    }

    pub(super) fn is_running(&self) -> bool {
        self.awaits_database || self.needs_checkpoints()
    }

    /// Whether the log waits for checkpoints, to release its segments.
    pub(super) fn needs_checkpoints(&self) -> bool {
        self.wants_log || self.awaits_log
    }

    /// A run of the engine has ended, which may have been an automatic one.
    pub(super) fn database_defragmented(&mut self) {
        if self.awaits_database {
            self.awaits_database = false;
            self.wants_log = true;
        }
    }

    /// Whether the log's owner must begin an erasure now. A new one waits until the running one has ended.
    pub(super) fn take_log_request(&mut self) -> bool {
        if !self.wants_log || self.awaits_log {
            return false;
        }
        self.wants_log = false;
        self.awaits_log = true;
        true
    }

    pub(super) fn log_erased(&mut self, result: Result<(), String>) {
        self.awaits_log = false;
        self.log_failure = result.err();
    }
}

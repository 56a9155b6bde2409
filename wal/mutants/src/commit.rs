//! Faults of the library's commits, which `engine/library/tests/library/disk_faults.rs` must find.

/// A mistake in the use of the log.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitFault {
    /// A write is acknowledged although its append has failed.
    IgnoresFailedAppend,
}

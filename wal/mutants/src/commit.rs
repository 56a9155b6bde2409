//! Faults of the library's commits, which `disk_faults.rs` and `power_cuts.rs` among its tests must find.

/// A mistake in the use of the log.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitFault {
    /// A write is acknowledged although its append has failed.
    IgnoresFailedAppend,
    /// The log releases entries that are applied, but are in no checkpoint yet.
    ReleasesApplied,
    /// The replay applies its entries twice.
    RepeatsEntries,
}

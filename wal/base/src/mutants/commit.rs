//! Faults of the library's commits, which `disk_faults.rs`, `power_cuts.rs` and `model/large_writes` among its tests
//! must find.

/// A mistake in the use of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitFault {
    /// A write is acknowledged although its append has failed.
    IgnoresFailedAppend,
    /// The log releases entries that are applied, but are in no checkpoint yet.
    ReleasesApplied,
    /// The replay applies its entries twice.
    RepeatsEntries,
    /// The cost of a write with puts does not include its deleted ranges.
    IgnoresRangesBesidePuts,
    /// The end of a lease goes through the log, whatever memory it takes.
    LogsLargeLease,
    /// The log takes a write that adds data although the database has no room for it.
    AddsWithoutRoom,
}

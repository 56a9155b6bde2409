//! Fault tests: power cuts, disk failures, corruption and planted faults. `docs/development/RELIABILITY.md`
//! says how to run larger campaigns.
//!
//! A state that a power cut leaves passes if:
//!
//! - opening finds exactly the last complete checkpoint or the one in progress: keys, records, leases and history;
//! - opening writes nothing, unless it creates a file, and then a second opening writes nothing. It may sync;
//! - `engine::check` has no findings, and in a sample of the states `View::audit` has none.
//!
//! After a failed write or sync, views must return the same data even if the kernel has dropped unsynced pages. Their
//! only permitted error is that an extent written ahead of its checkpoint is lost. Lack of space is no failure: the
//! script continues if the file cannot grow, or if its free pages cannot be written.
//!
//! The other faults have these criteria:
//!
//! - After a kill, a restart and then a power cut, the store is never older than the state that the restart opened.
//! - After a failed write or sync, the store rejects every change, and the file opens as after a power cut.
//! - After corruption, a full read returns a typed error or the stored data, and `check` reports the corruption.
//!
//! The library's `power_cuts.rs` and `disk_faults.rs` test the store together with the log.

mod corruption;
mod disk_failures;
mod erasure;
mod full_disk;
mod live_corruption;
mod planted;
mod power_cuts;
mod readers;
mod replay;
mod restart;
mod script;
mod scripts;

/// Settings that compress even the little data of a test.
pub(crate) fn compression() -> engine::Compression {
    let mut settings = engine::Compression::except(["/registry/secrets/"]);
    settings.min_batch_bytes = 16 << 10;
    settings
}

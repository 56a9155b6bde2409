//! Fault tests: power cuts, disk failures, corruption and planted faults. `docs/development/RELIABILITY.md`
//! lists what they cover and how to run larger campaigns.

mod corruption;
mod disk_failures;
mod full_disk;
mod live_corruption;
mod planted;
mod power_cuts;
mod readers;
mod replay;
mod restart;
mod script;
mod scripts;
mod with_wal;

/// Settings that compress even the little data of a test.
pub(crate) fn compression() -> engine::Compression {
    let mut settings = engine::Compression::except(["/registry/secrets/"]);
    settings.min_batch_bytes = 16 << 10;
    settings
}

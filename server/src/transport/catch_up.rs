//! How much of its log a leader keeps on disk for followers that lag.

use std::path::PathBuf;
use std::sync::Arc;

use replication::{DiskCatchUp, Limits};

/// At 20 MB of writes a second, this covers a transfer of seven minutes. A restart verifies all of it.
const MAX_BYTES: u64 = 8 << 30;
/// A follower that is down may never return.
const MAX_BYTES_IF_DOWN: u64 = 512 << 20;
const MIN_FREE_BYTES: u64 = 1 << 30;

/// An operator who lowers `--snapshot-catchup-entries` expects a snapshot for a follower that has missed more.
pub(crate) fn disk_catch_up(wal_dir: PathBuf, catch_up_entries: u64) -> DiskCatchUp {
    DiskCatchUp {
        max_bytes: MAX_BYTES,
        max_bytes_if_down: MAX_BYTES_IF_DOWN,
        min_free_bytes: MIN_FREE_BYTES,
        serves_returning_followers: catch_up_entries >= Limits::default().catch_up_entries,
        free_bytes: Arc::new(move || {
            rustix::fs::statvfs(&wal_dir).ok().map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
        }),
    }
}

//! The log's options.

use std::time::Instant;

use crate::io::Method;
use crate::monitor::SyncMonitor;

/// A value of [`Options::segment_bytes`] for a log that starts small: see [`Wal::grow_segments`](crate::Wal::grow_segments).
pub const SMALL_SEGMENT_BYTES: u64 = 64 << 10;

/// The log's configuration. The defaults are for production.
#[derive(Clone, Debug)]
pub struct Options {
    /// Length of a segment file, a multiple of 4096, at least two blocks. A batch must fit into one, unless
    /// [`Wal::allow_longer_segments`](crate::Wal::allow_longer_segments) is called.
    pub segment_bytes: u64,
    /// How appends are made durable.
    pub method: Method,
    /// Where maintenance runs: preallocating the next segment and recycling released ones.
    pub upkeep: Maintenance,
    /// Whether new segments are written with zeros before use.
    pub fill: Fill,
    /// The minimum number of released segments kept for reuse. A log that grows longer between two releases keeps as
    /// many as it used, until [`Wal::trim_spares`](crate::Wal::trim_spares), because a recycled segment needs no zeros.
    pub spares: usize,
    /// The clock for the times of syncs and compression, the log's only use of time. The pace of zeros depends on them.
    /// With an adaptive write depth, so do the depth and the use of compression.
    pub clock: fn() -> Instant,
    /// Exposes the log's progress to other threads; keep a clone.
    pub watch: SyncMonitor,
}

/// Where segments are preallocated and recycled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Maintenance {
    /// On the log's own thread. Appends wait for it only if no segment is ready.
    Thread,
    /// In the calling thread, in a fixed order: for simulation and fault tests.
    Inline,
}

/// How new segment files are initialized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fill {
    /// Written with zeros, so that appends change no file system metadata. Skipped on copy-on-write file systems, where
    /// it is useless.
    Zeros {
        /// The limit in bytes a second once the appends catch up with the fill, and an eighth of it before. A slow
        /// disk gets less, and its first segment gets zeros for only a second. 0 means none of these limits.
        pace: u64,
    },
    /// Only allocated, where writing zeros is not worth the time (tests).
    Allocate,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            method: Method::Auto,
            upkeep: Maintenance::Thread,
            fill: Fill::Zeros { pace: 100 << 20 },
            spares: 2,
            clock: Instant::now,
            watch: SyncMonitor::default(),
        }
    }
}

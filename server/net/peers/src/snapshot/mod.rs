//! `POST /raft/snapshot`: a length (`u64`, big-endian), `MsgSnap`, and the database up to the end of the body.
//!
//! Blocking threads produce and store the database, with a few chunks buffered between them and the connection. An
//! interrupted body is never terminated normally, because nothing else shows the receiver that it is incomplete.
//!
//! If the peer accepts compression, the body is a series of zstd frames with checksums: one for each chunk, and more
//! around secrets. If etcd received such a body, it would read an invalid length and reject it.

mod compress;
mod receive;
mod send;

use std::time::{Duration, Instant};

use crate::error::Error;

pub(crate) use receive::receive;
pub use send::SnapshotSink;
pub(crate) use send::send;

pub(crate) const PATH: &str = "/raft/snapshot";

/// Chunks buffered between a thread and the connection. They cover one read of the sender's disk, which has 2 MiB.
const MAX_BUFFERED_CHUNKS: usize = 16;

/// The slowest accepted transfer. Meanwhile the sender holds a view, and the receiver accepts no other snapshot.
const MIN_BYTES_PER_SECOND: f64 = (256 << 10) as f64;

/// A disk may stall for this many connection timeouts.
const STALL_TIMEOUTS: u32 = 3;

/// The time left to wait for the other side. Waiting spends it, and transferred bytes earn it back.
struct TimeBudget {
    left: Duration,
    max: Duration,
}

impl TimeBudget {
    fn new(timeout: Duration) -> TimeBudget {
        let max = timeout.saturating_mul(STALL_TIMEOUTS);
        TimeBudget { left: max, max }
    }

    async fn wait<T>(&mut self, other_side: impl Future<Output = T>) -> Result<T, Error> {
        let started = Instant::now();
        let result = tokio::time::timeout(self.left, other_side).await?;
        self.left = self.left.saturating_sub(started.elapsed());
        Ok(result)
    }

    fn earn(&mut self, bytes: usize) {
        let earned = Duration::from_secs_f64(bytes as f64 / MIN_BYTES_PER_SECOND);
        self.left = self.max.min(self.left.saturating_add(earned));
    }
}

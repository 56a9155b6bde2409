//! Detects a hung log disk, for health probes and metrics.

use std::time::Duration;

use state::lease::Clock;

/// A durable write that takes this long is hung: client requests are timing out.
pub(super) const STALL_THRESHOLD: Duration = Duration::from_secs(5);

/// Observes the log's writes from another thread, because the writing thread may be blocked.
#[derive(Clone)]
pub(crate) struct LogDisk {
    log: wal::SyncMonitor,
    clock: Clock,
}

impl LogDisk {
    /// Observes the log that has the same `log` in its options.
    pub(crate) fn new(log: wal::SyncMonitor, clock: Clock) -> LogDisk {
        LogDisk { log, clock }
    }

    /// How long the durable write in flight has taken; zero if there is none.
    pub(crate) fn stall_duration(&self) -> Duration {
        self.log.in_flight((self.clock)()).unwrap_or_default()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        match self.stall_duration() {
            stall_duration if stall_duration < STALL_THRESHOLD => Ok(()),
            stall_duration => {
                let seconds = stall_duration.as_secs();
                Err(format!("the disk does not answer: a durable write of the log has hung for {seconds}s"))
            }
        }
    }
}

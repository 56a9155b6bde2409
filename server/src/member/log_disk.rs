//! Whether the log's disk takes writes, for those who ask from outside.

use std::time::Duration;

use crate::lease::Clock;

/// A durable write that has taken so long is no slow one: clients are being told that their requests timed out.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);

/// A look at the log while it works. The thread that writes it may hang, and does not answer then.
#[derive(Clone)]
pub struct LogDisk {
    log: wal::Watch,
    clock: Clock,
}

impl LogDisk {
    /// Looks at the log that was given the same `log` in its options.
    pub fn new(log: wal::Watch, clock: Clock) -> LogDisk {
        LogDisk { log, clock }
    }

    /// How long the durable write under way has taken so far; zero while there is none.
    pub(crate) fn stall_duration(&self) -> Duration {
        self.log.in_flight((self.clock)()).unwrap_or_default()
    }

    /// The reason why nothing can be written now, if the disk is one.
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

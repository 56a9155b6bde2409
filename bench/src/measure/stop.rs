//! Stops a run after Ctrl-C, so that it can clean up.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use base::host::{self, Status};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::error::{Error, Result};

/// The longest delay before a sleeping thread notices Ctrl-C.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

static SIGNALED: LazyLock<Stop> = LazyLock::new(Stop::default);

/// Whether this process has caught a stop signal.
pub(super) fn has_signal() -> bool {
    SIGNALED.check().is_err()
}

/// A flag that is set by a stop signal.
#[derive(Clone, Default)]
pub struct Stop {
    requested: Arc<AtomicBool>,
}

impl Stop {
    /// Installs handlers for SIGINT and SIGTERM, and for SIGHUP unless the process runs under `nohup`.
    pub fn listen() -> Result<Stop> {
        let stop = SIGNALED.clone();
        let hangup = (!is_ignored(SIGHUP)).then_some(SIGHUP);
        for signal in [SIGINT, SIGTERM].into_iter().chain(hangup) {
            signal_hook::flag::register(signal, Arc::clone(&stop.requested))
                .map_err(|error| Error::Wrong(format!("cannot listen for signals: {error}")))?;
        }
        Ok(stop)
    }

    /// Returns [`Error::Interrupted`] if a signal has arrived.
    pub fn check(&self) -> Result<()> {
        if self.requested.load(Ordering::Relaxed) { Err(Error::Interrupted) } else { Ok(()) }
    }

    /// Sleeps for `duration`, or returns [`Error::Interrupted`] early.
    pub fn sleep(&self, duration: Duration) -> Result<()> {
        let until = Instant::now() + duration;
        while Instant::now() < until {
            self.check()?;
            std::thread::sleep(POLL_INTERVAL.min(until.saturating_duration_since(Instant::now())));
        }
        self.check()
    }
}

fn is_ignored(signal: i32) -> bool {
    host::read::<Status>("/proc/self/status").is_some_and(|status| status.sigign & (1 << (signal - 1)) != 0)
}

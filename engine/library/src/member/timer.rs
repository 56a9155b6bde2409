//! The time at which the thread `graven-store` next runs a step. It is real time, whatever the member's clock says.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base::threads::lock;

#[derive(Default)]
pub(super) struct Timer {
    due: Mutex<Option<Instant>>,
    changed: Condvar,
    #[cfg(test)]
    has_sleeper: std::sync::atomic::AtomicBool,
}

impl Timer {
    /// Asks for a step after `delay` at the latest.
    pub(super) fn set_within(&self, delay: Duration) {
        let Some(at) = Instant::now().checked_add(delay) else { return };
        let mut due = lock(&self.due);
        if due.is_none_or(|due| at < due) {
            *due = Some(at);
            drop(due);
            self.changed.notify_one();
        }
    }

    pub(super) fn set_now(&self) {
        self.set_within(Duration::ZERO);
    }

    /// Sleeps until a step is due, or for `limit`. Returns whether a step is due, and then clears that request.
    pub(super) fn wait(&self, limit: Option<Duration>) -> bool {
        let end = limit.and_then(|limit| Instant::now().checked_add(limit));
        let mut due = lock(&self.due);
        loop {
            let now = Instant::now();
            if due.take_if(|due| *due <= now).is_some() {
                #[cfg(test)]
                self.has_sleeper.store(false, std::sync::atomic::Ordering::SeqCst);
                return true;
            }
            #[cfg(test)]
            self.has_sleeper
                .store(limit.is_none_or(|limit| limit.as_secs() > 3600), std::sync::atomic::Ordering::SeqCst);

            let wake_at = [*due, end].into_iter().flatten().min();
            let time_left = wake_at.map(|at| at.saturating_duration_since(now));
            due = match time_left {
                Some(Duration::ZERO) => return false,
                Some(left) => self.changed.wait_timeout(due, left).unwrap_or_else(PoisonError::into_inner).0,
                None => self.changed.wait(due).unwrap_or_else(PoisonError::into_inner),
            };
        }
    }

    /// Whether the thread waits, and has no reason to wake up within an hour.
    #[cfg(test)]
    pub(super) fn is_asleep(&self) -> bool {
        lock(&self.due).is_none() && self.has_sleeper.load(std::sync::atomic::Ordering::SeqCst)
    }
}

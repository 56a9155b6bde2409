//! What the pool uses of the system, so that `tests/pool.rs` can replace it with a scheduler's.

use std::sync::PoisonError;
pub(crate) use std::sync::{Condvar, Mutex, MutexGuard};
pub(crate) use std::thread::{JoinHandle, current};
use std::time::Instant;

pub(crate) use crate::threads::start::{Retry, register_retry};
pub(crate) use crate::threads::starter::Starter;

pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Also returns whether the idle timeout has passed.
pub(crate) fn wait_until_idle<'a, T>(
    condvar: &Condvar,
    guard: MutexGuard<'a, T>,
) -> (MutexGuard<'a, T>, bool) {
    let (guard, timeout) =
        condvar.wait_timeout(guard, crate::threads::IDLE_TIMEOUT).unwrap_or_else(PoisonError::into_inner);
    (guard, timeout.timed_out())
}

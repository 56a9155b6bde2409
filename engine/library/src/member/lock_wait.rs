//! Waits for the lock of a directory, up to [`Settings::lock_timeout`].

use std::path::Path;
use std::time::{Duration, Instant};

use engine::LockQueue;

use super::{Error, Settings};

/// The pause of the first waiter. The lock is unused for half of it, on average.
const FIRST_PAUSE: Duration = Duration::from_micros(50);
/// The further pause for each earlier waiter. Opening and closing a store takes longer than this.
const PAUSE_PER_WAITER: Duration = Duration::from_micros(500);
/// It must be far below the time after which [`LockQueue`] takes a waiter for stopped.
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// While the queue does not move, the pause grows to this fraction of that time, up to [`MAX_BACKOFF`].
const BACKOFF_DIVISOR: u32 = 64;
const MAX_BACKOFF: Duration = Duration::from_millis(10);

/// Repeats `try_lock` while it fails with [`Error::Locked`], in turn with the other waiters for `dir`.
pub(super) fn retry<T>(
    dir: &Path,
    options: &Settings,
    try_lock: impl Fn() -> Result<T, Error>,
) -> Result<T, Error> {
    if options.lock_timeout.is_zero() {
        return try_lock();
    }
    // A sharing reader must not wait behind writers that only wait for each other.
    if options.is_shared && options.is_read_only {
        match try_lock() {
            Err(Error::Locked { .. }) => {}
            result => return result,
        }
    }

    let started = Instant::now();
    let mut queue = None;
    let mut last_position = 0;
    let mut last_move = started;
    loop {
        let now = (options.wall_clock)();
        // A directory that does not exist yet has no queue, and no holder either.
        if queue.is_none() {
            queue = LockQueue::join(dir, now).ok();
        }
        let position = queue.as_mut().map_or(0, |queue| queue.poll(now));
        let time_left = options.lock_timeout.saturating_sub(started.elapsed());

        // The last attempt ignores the queue, so the error always means that the lock was held.
        if position == 0 || time_left.is_zero() {
            match try_lock() {
                Err(Error::Locked { .. }) if !time_left.is_zero() => {}
                result => return result,
            }
        }

        if position != last_position {
            last_position = position;
            last_move = Instant::now();
        }
        std::thread::sleep(pause(position, last_move.elapsed()).min(time_left));
    }
}

fn pause(position: usize, since_last_move: Duration) -> Duration {
    let for_waiters = PAUSE_PER_WAITER.saturating_mul(u32::try_from(position).unwrap_or(u32::MAX));
    let backoff = (since_last_move / BACKOFF_DIVISOR).min(MAX_BACKOFF);
    (FIRST_PAUSE + for_waiters).max(backoff).min(MAX_PAUSE)
}

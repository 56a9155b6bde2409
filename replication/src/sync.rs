//! The locks, the threads and the clock of the driver and its queue.
//!
//! Unit tests replace this module with `driver/tests/scheduler.rs`, which runs the same code under seeded schedules.

pub(crate) use std::sync::{Mutex, MutexGuard};
pub(crate) use std::thread::{JoinHandle, Thread, current, park_timeout};
use std::time::{Duration, Instant};

pub(crate) use base::threads::{Pool as ThreadPool, spawn};
use rustix::time::{ClockId, clock_gettime};

#[inline]
pub(crate) fn now() -> Instant {
    Instant::now()
}

pub(crate) fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("CPU time is not negative")
}

//! The owner of all threads of a member and of the library.
//!
//! - Each thread has a [`Kind`], which sets its name and its priority.
//! - A *required* thread starts with its member or store, by [`spawn`] or [`Pool::keep`], and sleeps without a timer while
//!   it has no work. If it cannot start, the member does not start.
//! - Any other thread only adds speed. If it cannot start, its work waits for a required thread or for
//!   [`retry_starts`]. It ends after [`IDLE_TIMEOUT`] without work.
//! - The threads of a store inside a program take none of its asynchronous signals, and are scheduled like the thread
//!   that has opened the store ([`Starter`]).
//! - Long work calls [`pace`], which gives its core to requests.

mod call;
mod cores;
mod job_queue;
mod kind;
#[cfg(feature = "testing")]
mod pace_calls;
mod pacing;
mod pool;
mod stages;
mod start;
mod starter;
mod sync;
#[expect(unsafe_code, reason = "only the C library has signal masks; each block has its safety argument")]
mod system;
mod wakes;

use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use call::Call;
pub use cores::{CoreCount, current_cores};
pub use job_queue::JobQueue;
pub use kind::Kind;
#[cfg(feature = "testing")]
pub use pace_calls::PaceCalls;
pub use pacing::{has_new_requests, pace, pace_item, record_request, set_paced, take_yield_time};
pub use pool::{Hold, Pool};
pub use stages::{Entered, Stage, StageClocks, StageTotals, Stall};
pub use start::{
    Reserve, before_each_ends, failed_starts, lower_priorities_if, retry_starts, spawn, spawn_numbered,
    spawn_scoped, when_each_starts,
};
pub use starter::Starter;
pub use system::time_since_boot;
pub use wakes::{WakeBatch, WakeRelay};

use crate::thresholds::inherited;

/// A thread that is not required ends after this long without work.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

const MAX_IO_THREADS: usize = 128;
const MAX_JOB_THREADS: usize = 256;

/// Ignores poisoning: the panic that caused it is already reported.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The process's pool for short calls that block: pages that are not cached, small files. A job must not wait for another
/// job of this pool, or for the network.
pub fn io() -> &'static Pool {
    static POOL: LazyLock<Pool> = LazyLock::new(|| Pool::new(Kind::Io, MAX_IO_THREADS));
    &POOL
}

/// The process's pool for long jobs for requests or peers, such as snapshots and hashes. A job must not wait for another
/// job of this pool. Each user bounds its own jobs.
pub fn jobs() -> &'static Pool {
    static POOL: LazyLock<Pool> = LazyLock::new(|| Pool::new(Kind::Job, MAX_JOB_THREADS));
    &POOL
}

//! Gives waiting jobs their threads once the system allows new threads again.
//!
//! All threads of such a pool are busy, and no further one can start. So it has no thread for a timer, and another
//! thread of the program calls [`retry_starts`].

use std::sync::{Mutex, Weak};

use crate::threads::lock;

/// Starts the threads for the waiting jobs of one pool, which owns this function.
pub(crate) type Retry = dyn Fn() + Send + Sync;

/// For each pool in which a start has ever failed.
static RETRIES: Mutex<Vec<Weak<Retry>>> = Mutex::new(Vec::new());

/// Tries again to start threads for the jobs that wait after a failed start. A program whose pools may grow calls it
/// every few seconds, from a thread that is awake anyway.
pub fn retry_starts() {
    let retries = lock(&RETRIES).clone();
    for retry in retries.iter().filter_map(Weak::upgrade) {
        retry();
    }
}

pub(crate) fn register(retry: Weak<Retry>) {
    let mut retries = lock(&RETRIES);
    retries.retain(|known| known.strong_count() > 0);
    retries.push(retry);
}

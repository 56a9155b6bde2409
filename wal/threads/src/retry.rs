//! Gives waiting jobs their threads once the system allows new threads again.
//!
//! All threads of such a pool are busy, and no further one can start. So it has no thread for a timer, and another
//! thread of the program calls [`retry_starts`].

use std::sync::{Mutex, Weak};

use crate::lock;
use crate::pool::{self, PoolState};

/// The pools in which a start has ever failed.
static POOLS: Mutex<Vec<Weak<PoolState>>> = Mutex::new(Vec::new());

/// Tries again to start threads for the jobs that wait after a failed start. A program whose pools may grow calls it
/// every few seconds, from a thread that is awake anyway.
pub fn retry_starts() {
    let pools = lock(&POOLS).clone();
    for state in pools.iter().filter_map(Weak::upgrade) {
        pool::start_for_waiting_jobs(&state);
    }
}

pub(crate) fn register(pool: Weak<PoolState>) {
    let mut pools = lock(&POOLS);
    pools.retain(|known| known.strong_count() > 0);
    pools.push(pool);
}

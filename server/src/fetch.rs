//! Jobs that wait for the device on `threads::io()`, so that event loops and apply need not.
//!
//! The reads in flight are bounded. A job that reads single pages uses `View::for_random_reads`.

use std::ops::Deref;

use crate::call_queue::CallQueue;

const MAX_THREADS: usize = 64;

pub(crate) struct FetchThreads(CallQueue);

impl Default for FetchThreads {
    fn default() -> FetchThreads {
        FetchThreads(CallQueue::new(threads::io(), MAX_THREADS))
    }
}

impl Deref for FetchThreads {
    type Target = CallQueue;

    fn deref(&self) -> &CallQueue {
        &self.0
    }
}

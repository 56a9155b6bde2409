//! Jobs that wait for the device on `threads::io()`, so that event loops and apply need not.
//!
//! The reads in flight are bounded. A job that reads single pages uses `View::for_random_reads`.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engine::{Contents, Reader};

use crate::call_queue::CallQueue;

const MAX_THREADS: usize = 64;

pub(crate) struct FetchThreads(CallQueue);

impl Default for FetchThreads {
    fn default() -> FetchThreads {
        FetchThreads(CallQueue::new(base::threads::io(), MAX_THREADS))
    }
}

impl Deref for FetchThreads {
    type Target = CallQueue;

    fn deref(&self) -> &CallQueue {
        &self.0
    }
}

/// A repeated read whose caller must not wait for the device, such as that of a probe.
#[derive(Default)]
pub(crate) struct CachedRead {
    /// On a hung disk, further jobs would only pile up.
    is_fetching: Arc<AtomicBool>,
}

impl CachedRead {
    /// `None` if a page is not cached. Another thread then loads the pages for the next call.
    pub(crate) fn run<T: 'static>(
        &self,
        reader: &Reader,
        threads: &FetchThreads,
        read: fn(Contents<'_>) -> T,
    ) -> Option<T> {
        let result = reader.view().contents().if_cached(read).ok();
        if result.is_none() && !self.is_fetching.swap(true, Ordering::Relaxed) {
            let reader = reader.clone();
            let is_fetching = Arc::clone(&self.is_fetching);
            threads.run(None, move || {
                read(reader.view().for_random_reads().contents());
                is_fetching.store(false, Ordering::Relaxed);
            });
        }
        result
    }
}

//! Bounds the wake-ups that a serial stage makes for one batch, however many threads the batch has results for.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::sync::Arc;

/// The first wake-ups of a batch, up to this number, do not wait for its end.
const DIRECT_WAKES: usize = 2;

/// Threads that wake each other.
pub trait WakeRelay {
    /// Wakes the first of the threads whose wake-up was deferred.
    fn start(&self);
}

thread_local! {
    static OPEN_BATCHES: Cell<usize> = const { Cell::new(0) };
    static WAKES: Cell<usize> = const { Cell::new(0) };
    static RELAYS: RefCell<Vec<Arc<dyn WakeRelay>>> = const { RefCell::new(Vec::new()) };
}

/// Most wake-ups of this thread wait until this is dropped, so it must not block. Nested batches count as one.
#[must_use]
pub struct WakeBatch(PhantomData<*const ()>);

impl WakeBatch {
    /// Begins a batch on this thread.
    #[inline]
    pub fn begin() -> WakeBatch {
        OPEN_BATCHES.set(OPEN_BATCHES.get() + 1);
        WakeBatch(PhantomData)
    }

    /// Call it before a wake-up. If it returns true, leave that to `relay`, which starts at the end of the batch.
    pub fn defers_to(relay: &Arc<impl WakeRelay + 'static>) -> bool {
        if OPEN_BATCHES.get() == 0 {
            return false;
        }
        WAKES.set(WAKES.get() + 1);
        if WAKES.get() <= DIRECT_WAKES {
            return false;
        }
        RELAYS.with_borrow_mut(|relays| {
            let is_known =
                relays.iter().any(|known| std::ptr::addr_eq(Arc::as_ptr(known), Arc::as_ptr(relay)));
            if !is_known {
                relays.push(relay.clone());
            }
        });
        true
    }
}

impl Drop for WakeBatch {
    #[inline]
    fn drop(&mut self) {
        OPEN_BATCHES.set(OPEN_BATCHES.get() - 1);
        if OPEN_BATCHES.get() > 0 {
            return;
        }
        let has_deferred_wakes = WAKES.take() > DIRECT_WAKES;
        if has_deferred_wakes {
            for relay in &RELAYS.take() {
                relay.start();
            }
        }
    }
}

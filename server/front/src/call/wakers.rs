//! Wakers that do not reschedule a connection while it is running.
//!
//! h2 wakes the connection's task for every frame that it queues. During an iteration that would schedule the task
//! again for nothing, because the iteration continues until all work is done. These wakers only set a flag then.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Wake, Waker};

#[derive(Default)]
pub(crate) struct ConnectionWaker {
    is_running: AtomicBool,
    wake_requested: AtomicBool,
    task: Mutex<Option<Waker>>,
    /// Slots whose streams h2 has woken.
    ready: Mutex<Vec<u32>>,
}

impl ConnectionWaker {
    pub(crate) fn begin_iteration(&self, task: &Waker) {
        self.is_running.store(true, Ordering::Relaxed);
        let mut known = self.task.lock().unwrap_or_else(PoisonError::into_inner);
        if !known.as_ref().is_some_and(|known| known.will_wake(task)) {
            *known = Some(task.clone());
        }
    }

    /// Registers `task`, for a connection that does not run in iterations.
    pub(crate) fn wait(&self, task: &Waker) {
        self.begin_iteration(task);
        self.end_iteration();
    }

    pub(crate) fn end_iteration(&self) {
        self.is_running.store(false, Ordering::Relaxed);
    }

    /// Clears the wake request, because the poll that follows handles it.
    pub(crate) fn clear_wake_request(&self) {
        self.wake_requested.store(false, Ordering::Relaxed);
    }

    /// Whether the connection was woken during the iteration, since `clear_wake_request`.
    pub(crate) fn wake_requested(&self) -> bool {
        self.wake_requested.load(Ordering::Relaxed)
    }

    pub(crate) fn wake_connection(&self) {
        if self.is_running.load(Ordering::Relaxed) {
            self.wake_requested.store(true, Ordering::Relaxed);
        } else if let Some(task) = &*self.task.lock().unwrap_or_else(PoisonError::into_inner) {
            task.wake_by_ref();
        }
    }

    /// Swaps the list of ready slots with an empty one.
    pub(crate) fn take_ready(&self, into: &mut Vec<u32>) {
        debug_assert!(into.is_empty());
        std::mem::swap(into, &mut self.ready.lock().unwrap_or_else(PoisonError::into_inner));
    }

    pub(crate) fn push_ready(&self, slot: u32) {
        self.ready.lock().unwrap_or_else(PoisonError::into_inner).push(slot);
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }
}

impl Wake for ConnectionWaker {
    fn wake(self: Arc<Self>) {
        self.wake_connection();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.wake_connection();
    }
}

/// Marks a slot as ready and wakes the connection. All calls in the slot reuse it, so a call allocates no waker.
pub(crate) struct SlotWaker {
    slot: u32,
    queued: AtomicBool,
    connection: Arc<ConnectionWaker>,
}

impl SlotWaker {
    pub(crate) fn new(slot: u32, connection: Arc<ConnectionWaker>) -> Arc<SlotWaker> {
        Arc::new(SlotWaker { slot, queued: AtomicBool::new(false), connection })
    }

    /// Must be called before the slot is polled, so that a later wake queues it again.
    pub(crate) fn rearm(&self) {
        self.queued.store(false, Ordering::Relaxed);
    }
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            self.connection.push_ready(self.slot);
            self.connection.wake_connection();
        }
    }
}

//! A lock that lets no thread starve, unlike the standard mutex.
//!
//! Waiting threads get it in the order of their arrival. A running thread may take it while the first of them wakes up.
//! Otherwise each turn would need a context switch once a queue has formed, and the queue would never become empty.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard};

use base::threads::lock;

use crate::member::Parker;

/// The turns that other threads may take ahead of the first waiting one.
const MAX_OVERTAKES: u32 = 32;

#[derive(Default)]
pub(super) struct Turns<T> {
    queue: Mutex<Queue>,
    /// Only the thread whose turn it is locks this. A closure that panics during its turn has not changed it.
    value: Mutex<T>,
}

#[derive(Default)]
struct Queue {
    is_taken: bool,
    waiting: VecDeque<Arc<Parker>>,
    overtakes: u32,
}

/// Dropping it passes the turn on, also during a panic.
pub(super) struct Turn<'a, T> {
    // Declared first, so that it is unlocked first.
    value: MutexGuard<'a, T>,
    _next: PassOn<'a>,
}

struct PassOn<'a>(&'a Mutex<Queue>);

impl<T> Turns<T> {
    pub(super) fn take(&self) -> Turn<'_, T> {
        let mut queue = lock(&self.queue);
        if !queue.try_take() {
            let parker = Arc::<Parker>::default();
            queue.waiting.push_back(Arc::clone(&parker));
            while !queue.try_take_as_first(&parker) {
                drop(queue);
                parker.park(None);
                queue = lock(&self.queue);
            }
        }
        drop(queue);
        Turn { value: lock(&self.value), _next: PassOn(&self.queue) }
    }
}

impl Queue {
    /// For a thread that has just arrived.
    fn try_take(&mut self) -> bool {
        if self.is_taken || self.overtakes == MAX_OVERTAKES {
            return false;
        }
        if !self.waiting.is_empty() {
            self.overtakes += 1;
        }
        self.is_taken = true;
        true
    }

    /// For a waiting thread.
    fn try_take_as_first(&mut self, own: &Arc<Parker>) -> bool {
        let is_first = self.waiting.front().is_some_and(|first| Arc::ptr_eq(first, own));
        if self.is_taken || !is_first {
            return false;
        }
        self.waiting.pop_front();
        self.overtakes = 0;
        self.is_taken = true;
        true
    }
}

impl Drop for PassOn<'_> {
    fn drop(&mut self) {
        let mut queue = lock(self.0);
        queue.is_taken = false;
        let first = queue.waiting.front().cloned();
        drop(queue);
        if let Some(parker) = first {
            parker.unpark();
        }
    }
}

impl<T> Deref for Turn<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for Turn<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn waiting_threads_get_their_turns_in_the_order_of_their_arrival() {
        let turns = &Turns::<Vec<usize>>::default();
        thread::scope(|scope| {
            let first = turns.take();
            for number in 0..8 {
                scope.spawn(move || turns.take().push(number));
                harness::test_support::wait_until("the thread waits", || {
                    lock(&turns.queue).waiting.len() > number
                });
            }
            drop(first);
        });
        assert_eq!(*turns.take(), Vec::from_iter(0..8));
    }

    #[test]
    fn a_waiting_thread_is_overtaken_a_limited_number_of_times() {
        let own = Arc::<Parker>::default();
        let mut queue = Queue { waiting: [Arc::clone(&own)].into(), ..Queue::default() };
        for _ in 0..MAX_OVERTAKES {
            assert!(queue.try_take());
            assert!(!queue.try_take() && !queue.try_take_as_first(&own));
            queue.is_taken = false;
        }
        assert!(!queue.try_take());
        assert!(queue.try_take_as_first(&own));
        queue.is_taken = false;
        assert!(queue.try_take());
    }
}

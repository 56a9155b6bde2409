//! A lock that threads get in the order of their arrival. The standard mutex lets a thread starve.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

#[derive(Default)]
pub(super) struct Turns<T> {
    queue: Mutex<Queue>,
    /// Only the thread whose turn it is locks this.
    value: Mutex<T>,
}

#[derive(Default)]
struct Queue {
    is_taken: bool,
    waiting: VecDeque<Arc<OnceLock<()>>>,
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
        if std::mem::replace(&mut queue.is_taken, true) {
            let signal = Arc::new(OnceLock::new());
            queue.waiting.push_back(Arc::clone(&signal));
            drop(queue);
            signal.wait();
        } else {
            drop(queue);
        }
        Turn { value: lock(&self.value), _next: PassOn(&self.queue) }
    }
}

impl Drop for PassOn<'_> {
    fn drop(&mut self) {
        let mut queue = lock(self.0);
        let next = queue.waiting.pop_front();
        queue.is_taken = next.is_some();
        drop(queue);
        if let Some(signal) = next {
            signal.get_or_init(|| ());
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

/// A closure that panics during its turn has not changed the value.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_get_their_turns_in_the_order_of_their_arrival() {
        let turns = &Turns::<Vec<usize>>::default();
        std::thread::scope(|scope| {
            let first = turns.take();
            for number in 0..8 {
                scope.spawn(move || turns.take().push(number));
                test_support::wait_until("the thread waits", || lock(&turns.queue).waiting.len() > number);
            }
            drop(first);
            turns.take().push(8);
        });
        assert_eq!(*turns.take(), Vec::from_iter(0..9));
    }
}

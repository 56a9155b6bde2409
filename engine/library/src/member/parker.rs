//! Like `thread::park` and `Thread::unpark`, without `thread::current`, which panics in the last destructors of a thread.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::Wake;
use std::time::Duration;

use base::threads::lock;

/// One thread parks on it, and any thread unparks that one.
#[derive(Debug, Default)]
pub(crate) struct Parker {
    state: Mutex<State>,
    unparked: Condvar,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Running,
    Parked,
    Unparked,
}

impl Parker {
    /// Waits for [`Parker::unpark`], unless that was called since this last returned. It may return early.
    pub(crate) fn park(&self, timeout: Option<Duration>) {
        let mut state = lock(&self.state);
        if *state != State::Unparked {
            *state = State::Parked;
            state = match timeout {
                Some(time) => {
                    self.unparked.wait_timeout(state, time).unwrap_or_else(PoisonError::into_inner).0
                }
                None => self.unparked.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
        }
        *state = State::Running;
    }

    /// Makes a system call only if the thread is parked.
    pub(crate) fn unpark(&self) {
        let before = std::mem::replace(&mut *lock(&self.state), State::Unparked);
        if before == State::Parked {
            self.unparked.notify_one();
        }
    }
}

impl Wake for Parker {
    fn wake(self: Arc<Self>) {
        self.unpark();
    }
}

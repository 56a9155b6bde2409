//! Wakes a connection's task from its own loop, once for any number of events.

use std::cell::{Cell, RefCell};
use std::task::Waker;

#[derive(Default)]
pub(crate) struct ConnectionWaker {
    task: RefCell<Option<Waker>>,
    /// The task sleeps, and has not been woken yet.
    is_waiting: Cell<bool>,
}

impl ConnectionWaker {
    /// The next `wake_connection` wakes `task`.
    pub(crate) fn wait(&self, task: &Waker) {
        let mut known = self.task.borrow_mut();
        if !known.as_ref().is_some_and(|known| known.will_wake(task)) {
            *known = Some(task.clone());
        }
        self.is_waiting.set(true);
    }

    /// The task is running, and checks its mailbox before it waits again.
    pub(crate) fn set_awake(&self) {
        self.is_waiting.set(false);
    }

    pub(crate) fn wake_connection(&self) {
        if self.is_waiting.replace(false)
            && let Some(task) = &*self.task.borrow()
        {
            task.wake_by_ref();
        }
    }
}

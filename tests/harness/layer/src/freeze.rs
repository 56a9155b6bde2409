//! Blocks operations until a thaw, as `fsfreeze` does for writes. Unlike a stall, a freeze has no fixed length.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
pub(crate) struct Freeze {
    state: Mutex<State>,
    thawed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    is_frozen: bool,
    blocked: u64,
}

impl Freeze {
    pub(crate) fn begin(&self) {
        self.state().is_frozen = true;
    }

    pub(crate) fn end(&self) {
        self.state().is_frozen = false;
        self.thawed.notify_all();
    }

    /// The operations that wait now.
    pub(crate) fn blocked(&self) -> u64 {
        self.state().blocked
    }

    /// Returns at once unless the disk is frozen.
    pub(crate) fn wait(&self) {
        let mut state = self.state();
        state.blocked += 1;
        state =
            self.thawed.wait_while(state, |state| state.is_frozen).unwrap_or_else(PoisonError::into_inner);
        state.blocked -= 1;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

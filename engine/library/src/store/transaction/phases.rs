//! Keeps the commits of transactions and the other writes from being in flight at the same time.
//!
//! Any number of writes of one kind run together. When the other kind waits, no further ones start. All that wait then
//! start together, so they share a sync, and no write waits for more than two phases.

use std::sync::{Condvar, Mutex};

use base::threads::lock;

/// The kind of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) enum Phase {
    /// Puts, deletes, batches and exclusive transactions.
    #[default]
    Direct,
    Transactions,
}

#[derive(Default)]
pub(super) struct Phases {
    state: Mutex<State>,
    began: [Condvar; 2],
}

#[derive(Default)]
struct State {
    current: Phase,
    running: usize,
    /// By phase: the writes that wait for it.
    waiting: [usize; 2],
    /// By phase: how often it has begun after a wait.
    beginnings: [u64; 2],
}

/// A write is in flight until this is dropped.
pub(in crate::store) struct InFlight<'a>(&'a Phases);

impl Phase {
    fn other(self) -> Phase {
        if self == Phase::Direct { Phase::Transactions } else { Phase::Direct }
    }
}

impl Phases {
    pub(super) fn enter(&self, phase: Phase) -> InFlight<'_> {
        let mut state = lock(&self.state);
        let may_join = state.current == phase && state.waiting[phase.other() as usize] == 0;
        if state.running == 0 || may_join {
            state.current = phase;
            state.running += 1;
        } else {
            // The last write of the other phase counts this one as running, and wakes it.
            let index = phase as usize;
            state.waiting[index] += 1;
            let seen = state.beginnings[index];
            drop(self.began[index].wait_while(state, |state| state.beginnings[index] == seen));
        }
        InFlight(self)
    }

    /// Ends a write. [`InFlight`] calls it, unless that is forgotten.
    pub(super) fn leave(&self) {
        let mut state = lock(&self.state);
        state.running -= 1;
        let next = state.current.other();
        if state.running == 0 && state.waiting[next as usize] > 0 {
            state.current = next;
            state.running = std::mem::take(&mut state.waiting[next as usize]);
            state.beginnings[next as usize] += 1;
            drop(state);
            self.began[next as usize].notify_all();
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.leave();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_does_not_overtake_the_other_kind() {
        let phases = &Phases::default();
        let order = &Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            let running = [phases.enter(Phase::Direct), phases.enter(Phase::Direct)];
            for (earlier, phase) in
                [Phase::Transactions, Phase::Direct, Phase::Transactions].into_iter().enumerate()
            {
                scope.spawn(move || {
                    let _write = phases.enter(phase);
                    order.lock().unwrap().push(phase);
                });
                harness::test_support::wait_until("it waits", || {
                    lock(&phases.state).waiting.iter().sum::<usize>() > earlier
                });
            }
            drop(running);
        });
        assert_eq!(*order.lock().unwrap(), [Phase::Transactions, Phase::Transactions, Phase::Direct]);
    }
}

//! Batches of several threads that wait for an exclusive transaction, and are then committed as one group.

use std::thread::{self, Scope, ScopedJoinHandle};

use base::thresholds::inherited;
use graven::{Condition, Store};
use harness::test_support::wait_until;
use rand::RngExt as _;

use super::{Test, to_batch};

impl Test<'_> {
    /// Whether the order of the queue is known, because nothing else joins it.
    pub(super) fn has_queue_alone(&self) -> bool {
        !self.environment.has_advanced_clock && self.history.is_whole()
    }

    /// No write must wait for memory before it is queued.
    pub(super) fn free_memory(&mut self, store: &Store) {
        self.environment.wait_for_defragmentation();
        store.member().checkpoint().unwrap();
    }

    pub(super) fn write_group(&mut self, store: &Store) {
        if !self.has_queue_alone() {
            return;
        }
        self.free_memory(store);
        let batches = Vec::from_iter((0..self.inputs.0.random_range(2..6)).map(|_| {
            let absent = self.inputs.0.random_ratio(1, 4).then(|| self.inputs.key());
            (absent, self.inputs.writes(&self.model, 1..8))
        }));
        let results = thread::scope(|scope| {
            let txn = store.begin_exclusive().unwrap();
            let threads = Vec::from_iter(batches.iter().map(|(absent, writes)| {
                let conditions = Vec::from_iter(absent.iter().map(Condition::absent));
                let batch = to_batch(writes);
                enqueue(scope, store, move || store.write_if(&conditions, &batch))
            }));
            self.run_exclusive(store, txn);
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
        });
        for ((absent, writes), result) in batches.iter().zip(results) {
            let is_false = absent.as_ref().is_some_and(|key| self.model.now().contains_key(key));
            assert_eq!(result, if is_false { Ok(None) } else { self.apply(writes).map(Some) });
        }
    }
}

/// Runs a write on another thread, and returns when its request is in the queue.
pub(super) fn enqueue<'s, T: Send + 's>(
    scope: &'s Scope<'s, '_>,
    store: &Store,
    write: impl FnOnce() -> T + Send + 's,
) -> ScopedJoinHandle<'s, T> {
    let before = store.member().queued_requests();
    let thread = scope.spawn(inherited(write));
    wait_until("the request is queued", || store.member().queued_requests() > before);
    thread
}

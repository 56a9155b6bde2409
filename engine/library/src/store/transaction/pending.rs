//! The writes of transactions that are submitted, and that the newest view may not have yet.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::count_step;
use super::writes::Writes;
use crate::{LeaseId, Result, Revision};

/// The result of a submitted batch, as that of [`Store::write_if`](crate::Store::write_if). It is set after a
/// successful batch has become visible.
pub(in crate::store) type Outcome = Arc<OnceLock<Result<Option<Revision>>>>;

/// The last pending write of each key.
pub(super) type PendingValues = BTreeMap<Bytes, PendingValue>;

#[derive(Clone)]
pub(super) struct PendingValue {
    /// `None` for a deletion.
    pub(super) value: Option<Bytes>,
    pub(super) lease: Option<LeaseId>,
    writer: Outcome,
}

#[derive(Default)]
pub(super) struct Pending {
    /// It is complete after [`Pending::remove_finished`].
    pub(super) values: Arc<PendingValues>,
    /// The outcome and the keys of each batch in `values`, in commit order.
    batches: VecDeque<(Outcome, Vec<Bytes>)>,
    /// The batch after those. With a single writer it has finished before the next turn, and never enters `values`.
    newest: Option<(Outcome, Writes)>,
}

impl Pending {
    /// The writes must have no deleted range.
    pub(super) fn add(&mut self, writes: Writes, outcome: &Outcome) {
        if let Some((outcome, writes)) = self.newest.replace((Arc::clone(outcome), writes)) {
            self.add_values(outcome, &writes);
        }
    }

    /// Forgets the finished batches, so a view must be taken after this call. It keeps the order: a rejected batch may
    /// hide the value of an earlier one that is still pending.
    pub(super) fn remove_finished(&mut self) {
        while let Some((outcome, keys)) = self.batches.pop_front_if(|(outcome, _)| outcome.get().is_some()) {
            let values = Arc::make_mut(&mut self.values);
            for key in keys {
                // A later batch may have replaced the value.
                let is_own = values.get(&key).is_some_and(|value| Arc::ptr_eq(&value.writer, &outcome));
                if is_own {
                    values.remove(&key);
                }
            }
        }

        let Some((outcome, writes)) = self.newest.take() else { return };
        if !self.batches.is_empty() || outcome.get().is_none() {
            self.add_values(outcome, &writes);
        }
    }

    fn add_values(&mut self, outcome: Outcome, writes: &Writes) {
        let values = Arc::make_mut(&mut self.values);
        let mut keys = Vec::new();
        for (key, write) in writes.in_key_order() {
            count_step();
            let key = Bytes::copy_from_slice(key);
            let value = write.value.as_deref().map(Bytes::copy_from_slice);
            keys.push(key.clone());
            values.insert(key, PendingValue { value, lease: write.lease, writer: Arc::clone(&outcome) });
        }
        self.batches.push_back((outcome, keys));
    }

    /// Waits until nothing is pending.
    pub(super) fn wait_for_all(&mut self) {
        for outcome in self.outcomes() {
            outcome.wait();
        }
        self.remove_finished();
    }

    pub(super) fn has_lease(&self) -> bool {
        self.values.values().any(|value| value.lease.is_some())
    }

    pub(super) fn outcomes(&self) -> Vec<Outcome> {
        let newest = self.newest.iter().map(|(outcome, _)| outcome);
        self.batches.iter().map(|(outcome, _)| outcome).chain(newest).cloned().collect()
    }
}

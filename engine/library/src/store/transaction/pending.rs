//! The writes of transactions that are submitted, and that the newest view may not have yet.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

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
    pub(super) values: Arc<PendingValues>,
    /// The outcome and the keys of each batch, in commit order.
    batches: VecDeque<(Outcome, Vec<Bytes>)>,
}

impl Pending {
    /// The writes must have no deleted range.
    pub(super) fn add(&mut self, writes: Writes, outcome: &Outcome) {
        let values = Arc::make_mut(&mut self.values);
        let mut keys = Vec::new();
        for (key, write) in writes.into_keys() {
            let lease = write.lease;
            keys.push(key.clone());
            values.insert(key, PendingValue { value: write.value, lease, writer: Arc::clone(outcome) });
        }
        self.batches.push_back((Arc::clone(outcome), keys));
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
    }

    /// Waits until nothing is pending.
    pub(super) fn wait_for_all(&mut self) {
        for (outcome, _) in &self.batches {
            outcome.wait();
        }
        self.remove_finished();
    }

    pub(super) fn has_lease(&self) -> bool {
        self.values.values().any(|value| value.lease.is_some())
    }

    pub(super) fn outcomes(&self) -> Vec<Outcome> {
        self.batches.iter().map(|(outcome, _)| Arc::clone(outcome)).collect()
    }
}

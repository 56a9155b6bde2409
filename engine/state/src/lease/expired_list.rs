//! The leases that have expired, in the library. Readers hide their keys until their revocations are published.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

/// A list that only grows. A clone shares the memory, and keeps the leases that the list had then.
#[derive(Clone, Debug, Default)]
pub struct ExpiredList {
    /// The position of each lease.
    positions: Arc<RwLock<BTreeMap<i64, usize>>>,
    len: usize,
}

impl ExpiredList {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn contains(&self, id: i64) -> bool {
        !self.is_empty() && self.positions().get(&id).is_some_and(|position| *position < self.len)
    }

    pub fn ids(&self) -> Vec<i64> {
        self.positions().iter().filter(|(_, position)| **position < self.len).map(|(id, _)| *id).collect()
    }

    /// True only if both have the same leases.
    pub fn is_same(&self, other: &ExpiredList) -> bool {
        Arc::ptr_eq(&self.positions, &other.positions) && self.len == other.len
    }

    /// Returns whether the lease is new. A clone must not call it.
    pub(super) fn add(&mut self, id: i64) -> bool {
        let mut positions = self.positions.write().unwrap_or_else(PoisonError::into_inner);
        let is_new = *positions.entry(id).or_insert(self.len) == self.len;
        self.len = positions.len();
        is_new
    }

    fn positions(&self) -> RwLockReadGuard<'_, BTreeMap<i64, usize>> {
        self.positions.read().unwrap_or_else(PoisonError::into_inner)
    }
}

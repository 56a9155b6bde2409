//! The map of the leases by id. It is a tree, because a hash table moves all its entries when it grows or shrinks.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
#[cfg(any(test, feature = "testing"))]
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug)]
pub(super) struct LeaseMap<T> {
    leases: BTreeMap<i64, T>,
    steps: Steps,
}

/// Counts the visited leases, but only in tests.
#[derive(Debug, Default)]
struct Steps {
    #[cfg(any(test, feature = "testing"))]
    count: AtomicU64,
}

impl Steps {
    fn add_one(&self) {
        #[cfg(any(test, feature = "testing"))]
        self.count.fetch_add(1, Ordering::Relaxed);
    }
}

impl<T> Default for LeaseMap<T> {
    fn default() -> LeaseMap<T> {
        LeaseMap { leases: BTreeMap::new(), steps: Steps::default() }
    }
}

impl<T> LeaseMap<T> {
    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }

    pub(super) fn get(&self, id: i64) -> Option<&T> {
        self.steps.add_one();
        self.leases.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: i64) -> Option<&mut T> {
        self.steps.add_one();
        self.leases.get_mut(&id)
    }

    pub(super) fn insert(&mut self, id: i64, lease: T) {
        self.steps.add_one();
        self.leases.insert(id, lease);
    }

    pub(super) fn remove(&mut self, id: i64) -> Option<T> {
        self.steps.add_one();
        self.leases.remove(&id)
    }

    /// The range must not be empty.
    pub(super) fn ids(&self, range: RangeInclusive<i64>) -> impl DoubleEndedIterator<Item = i64> {
        self.leases.range(range).inspect(|_| self.steps.add_one()).map(|(&id, _)| id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&i64, &T)> {
        self.leases.iter().inspect(|_| self.steps.add_one())
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let steps = &self.steps;
        self.leases.values_mut().inspect(|_| steps.add_one())
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn steps(&self) -> u64 {
        self.steps.count.load(Ordering::Relaxed)
    }
}

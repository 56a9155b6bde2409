//! The extents that a compaction has left more than half empty.
//!
//! With this list, the sweep that repacks them reads nothing about other extents. The list is only in memory. If a
//! compaction continues after a restart, its sweep checks every extent that has dropped records.

use std::collections::BTreeSet;

use crate::mvcc::Revision;

/// Limits the list to about 16 MiB. A compaction that exceeds this has read several gigabytes.
const MAX_EXTENTS: usize = 1 << 19;

/// The keys of the extents; `None` if some may be missing. A listed extent may have been replaced since.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct SparseExtents(Option<BTreeSet<Revision>>);

impl SparseExtents {
    /// Call this when no extent is sparse.
    pub(super) fn start(&mut self) {
        self.0 = Some(BTreeSet::new());
    }

    /// Gives up the list if it is full.
    pub(super) fn insert(&mut self, first: Revision) {
        let Some(extents) = &mut self.0 else { return };
        if extents.len() >= MAX_EXTENTS {
            self.0 = None;
        } else {
            extents.insert(first);
        }
    }

    pub(super) fn remove(&mut self, first: Revision) {
        if let Some(extents) = &mut self.0 {
            extents.remove(&first);
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn first(&self) -> Option<Revision> {
        self.0.as_ref()?.first().copied()
    }

    /// Up to `count` extents from `from` on; `None` if the list is incomplete.
    pub(super) fn list(&self, from: Revision, count: usize) -> Option<Vec<Revision>> {
        Some(self.0.as_ref()?.range(from..).take(count).copied().collect())
    }
}

//! Accounts for each deleted key, whether or not it belongs to a listed deletion.

use std::collections::BTreeMap;

use api::mvccpb::KeyValue;

use super::{Deletion, DeletionId, Detail, Finder, Previous};
use crate::keys::ObjectKey;

const SETTLED_MS: i64 = 3_600_000;

/// All that a [`Finder`] has found.
#[derive(Default)]
#[non_exhaustive]
pub struct Found {
    /// Oldest first.
    pub deletions: Vec<Deletion>,
    /// With [`Detail::Full`]: each deleted object that has no lease, oldest first.
    pub removals: Vec<Removal>,
    /// The number of deleted keys that belong to no deletion, by resource. See [`Finder::counted_after`].
    pub routine: BTreeMap<String, u64>,
}

/// The deletion of one object.
#[derive(Default)]
#[non_exhaustive]
pub struct Removal {
    /// The last state before its deletion. It is terminating if that began before the history.
    pub kv: KeyValue,
    /// When its deletion began.
    pub revision: i64,
    /// When its key was removed. `i64::MAX` while it is terminating.
    pub last_revision: i64,
    /// The same for an object and all that Kubernetes has deleted with it. 0 if that is unknown.
    pub root_revision: i64,
    /// `None` if it is routine.
    pub deletion: Option<DeletionId>,
    /// This object or another one has had the key since.
    pub is_written_again: bool,
    pub(super) group: Option<usize>,
}

impl Finder {
    /// Whether the deletion that began at this revision has been complete for an hour. Needs [`Detail::Full`].
    pub fn is_settled(&self, began: i64) -> bool {
        let terminating = self.found.removals.iter().filter(|one| one.last_revision == i64::MAX);
        self.groups.iter().position(|group| group.deletion.id.revision == began).is_some_and(|at| {
            self.elapsed_ms - self.groups[at].changed_ms > SETTLED_MS
                && terminating.filter_map(|one| one.group).all(|group| self.resolve(group) != at)
        })
    }

    pub(super) fn count_routine(&mut self, key: &[u8]) {
        if self.revision > self.counted_after {
            let kind = ObjectKey::parse(&self.root, key).map_or("other keys".into(), |key| key.resource());
            *self.found.routine.entry(kind).or_default() += 1;
        }
    }

    /// Records that an object is being deleted. `place` is its group and the first revision of its root.
    pub(super) fn begin_removal(&mut self, key: &[u8], previous: Previous<'_>, place: Option<(usize, i64)>) {
        if self.detail == Detail::Full && !self.removed.contains_key(key) {
            self.removed.insert(key.to_vec(), self.found.removals.len());
            self.found.removals.push(Removal {
                kv: previous.to_kv(key),
                revision: self.revision,
                last_revision: i64::MAX,
                root_revision: place.map_or(0, |(_, root_revision)| root_revision),
                group: place.map(|(group, _)| group),
                ..Removal::default()
            });
        }
    }

    pub(super) fn end_removal(&mut self, key: &[u8]) {
        if let Some(&at) = self.removed.get(key) {
            let removal = &mut self.found.removals[at];
            removal.last_revision = removal.last_revision.min(self.revision);
        }
    }

    pub(super) fn mark_written_again(&mut self, key: &[u8]) {
        self.end_removal(key);
        if let Some(at) = self.removed.remove(key) {
            self.found.removals[at].is_written_again = true;
        }
    }
}

//! Accounts for each deleted key, whether or not it belongs to a listed deletion.

use std::collections::{BTreeMap, HashMap};

use api::mvccpb::KeyValue;
use serde_json::json;

use super::{Deletion, DeletionId, Detail, Finder, Previous};
use crate::kubernetes::keys::ObjectKey;

const SETTLED_MS: i64 = 3_600_000;
const MAX_NEWER_BYTES: usize = 16 << 20;

/// All that a [`Finder`] has found.
#[derive(Default)]
pub struct Found {
    /// Oldest first.
    pub deletions: Vec<Deletion>,
    /// With [`Detail::Full`]: each deleted object that has no lease, oldest first.
    pub removals: Vec<Removal>,
    /// The number of deleted keys that belong to no deletion, by resource. See [`Finder::counted_after`].
    pub routine: BTreeMap<String, u64>,
    /// The index of each key's last removal, unless the key was written since.
    pub last_removals: HashMap<Vec<u8>, usize>,
}

/// The deletion of one object.
#[derive(Default)]
pub struct Removal {
    /// The last state before its deletion. It is terminating if that began before the history.
    pub kv: KeyValue,
    /// The value is only enough to list the object, and must not be restored.
    pub is_summary: bool,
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
    /// Keeps no further routine removals if the deletion to undo has been complete for an hour.
    pub fn skip_routine_if_settled(&mut self) {
        let terminating = self.found.removals.iter().filter(|one| one.last_revision == i64::MAX);
        let own = self.groups.iter().position(|group| Some(group.deletion.id.revision) == self.own);
        self.skips_routine = own.is_some_and(|at| {
            self.elapsed_ms - self.groups[at].changed_ms > SETTLED_MS
                && terminating.filter_map(|one| one.group).all(|group| self.resolve(group) != at)
        });
    }

    pub(super) fn count_routine(&mut self, key: &[u8]) {
        if self.revision > self.counted_after {
            let kind = ObjectKey::parse(&self.root, key).map_or("other keys".into(), |key| key.resource());
            *self.found.routine.entry(kind).or_default() += 1;
        }
    }

    /// Records that an object is being deleted. `place` is its group and the first revision of its root.
    pub(super) fn begin_removal(&mut self, key: &[u8], previous: Previous<'_>, place: Option<(usize, i64)>) {
        let is_kept = self.detail == Detail::Full && (place.is_some() || !self.skips_routine);
        if is_kept && !self.found.last_removals.contains_key(key) {
            self.found.last_removals.insert(key.to_vec(), self.found.removals.len());
            let summary = self.summarizes(key, previous).then(|| summary(previous.value));
            self.newer_bytes = self.newer_bytes.saturating_add(self.size_if_newer(previous).unwrap_or(0));
            self.found.removals.push(Removal {
                kv: Previous { value: summary.as_deref().unwrap_or(previous.value), ..previous }.to_kv(key),
                is_summary: summary.is_some(),
                revision: self.revision,
                last_revision: i64::MAX,
                root_revision: place.map_or(0, |(_, root_revision)| root_revision),
                group: place.map(|(group, _)| group),
                ..Removal::default()
            });
        }
    }

    /// The restored state lacks newer objects. A claim stays whole, or else an empty one could replace it.
    pub(super) fn summarizes(&self, key: &[u8], previous: Previous<'_>) -> bool {
        let key = ObjectKey::parse(&self.root, key).filter(|key| key.path != "persistentvolumeclaims");
        let is_over_limit = self.size_if_newer(previous).is_some() && self.newer_bytes >= MAX_NEWER_BYTES;
        is_over_limit && key.is_some_and(|key| !key.namespace.is_empty())
    }

    fn size_if_newer(&self, previous: Previous<'_>) -> Option<usize> {
        (previous.create_revision > self.own?).then_some(previous.value.len())
    }

    pub(super) fn end_removal(&mut self, key: &[u8]) {
        if let Some(&at) = self.found.last_removals.get(key) {
            let removal = &mut self.found.removals[at];
            removal.last_revision = removal.last_revision.min(self.revision);
        }
    }

    pub(super) fn mark_written_again(&mut self, key: &[u8]) {
        self.end_removal(key);
        if let Some(at) = self.found.last_removals.remove(key) {
            self.found.removals[at].is_written_again = true;
        }
    }
}

/// The UID, owners and phase of an object, or the beginning of ciphertext, which differs for each write.
fn summary(value: &[u8]) -> Vec<u8> {
    let Ok(object) = crate::kubernetes::decode(value) else { return value[..value.len().min(256)].to_vec() };
    let (old, status) = (&object.tree()["metadata"], json!({ "phase": object.tree()["status"]["phase"] }));
    let metadata = json!({ "uid": old["uid"], "ownerReferences": old["ownerReferences"] });
    let tree = json!({ "apiVersion": "v1", "kind": "Summary", "metadata": metadata, "status": status });
    tree.to_string().into()
}

//! Groups the deleted keys of a history into deletions as a person made them.
//!
//! The store does not know who deleted a key, or why. So each deleted object is one of these, and the first that fits:
//!
//! - A *dependent* joins the deletion of its owner, its namespace, its CustomResourceDefinition or its node.
//! - A *routine* deletion, such as that of a pod in a rollout, is only counted.
//! - A *root* was deleted by a person. It joins a recent deletion of the same Helm release, namespace or manifest, or
//!   begins a new one. A Namespace also takes in the deletions that have emptied it.
//!
//! An object's deletion begins with the write that gives it a `deletionTimestamp`, or else when its key is removed.
//! The API server removes one key in each revision. All other keys are grouped by their prefix.

mod deleted;
mod grouping;
mod list;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};

use api::mvccpb::KeyValue;
use deleted::{DEFINITIONS, Deleted, NAMESPACES};
pub use list::{DeletedKey, Deletion, DeletionId, Found, Removal};

use crate::kubernetes::edit::deletion_timestamp;
use crate::kubernetes::keys::ObjectKey;

/// The assumed time between two revisions, where the times are unknown.
const REVISION_MS: i64 = 100;
const MAX_TRACKED: usize = 200_000;

/// What a [`Finder`] keeps.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Detail {
    /// Enough for a list.
    #[default]
    Summary,
    /// Enough for an undo, with a [`Removal`] for each object.
    Full,
}

/// A write or the removal of one key.
#[derive(Clone, Copy)]
pub struct Change<'a> {
    /// The whole key.
    pub key: &'a [u8],
    /// `None` if the key is removed.
    pub value: Option<&'a [u8]>,
    /// The key at the revision before.
    pub previous: Option<Previous<'a>>,
}

/// A key before a [`Change`].
#[derive(Clone, Copy)]
pub struct Previous<'a> {
    /// As stored.
    pub value: &'a [u8],
    /// 0 for none.
    pub lease: i64,
    /// When it was created.
    pub create_revision: i64,
    /// When it was written.
    pub mod_revision: i64,
    /// 1 if it was never updated.
    pub version: i64,
}

/// Takes the changes of a history in order. It reads no clock and no store.
#[derive(Default)]
pub struct Finder {
    root: Vec<u8>,
    detail: Detail,
    groups: Vec<Group>,
    /// The keys whose deletion has begun, and that were not created again. Of plain keys, only a sample.
    keys: HashMap<Vec<u8>, Tracked>,
    /// The group of each deleted object and the first revision of its root, by the names that its dependents know.
    parents: HashMap<String, (usize, i64)>,
    /// With [`Detail::Full`]: the updated objects as they were when their namespace's deletion began.
    overwritten: HashMap<Vec<u8>, KeyValue>,
    found: Found,
    skips_routine: bool,
    /// The first revision of the deletion to undo.
    pub own: Option<i64>,
    /// The size of the removed objects that were created after `own`.
    newer_bytes: usize,
    /// Only the routine deletions after this revision are counted; by default none.
    pub counted_after: i64,
    tracked: usize,
    revision: i64,
    time_ms: Option<i64>,
    /// Never goes back.
    elapsed_ms: i64,
}

#[derive(Default)]
struct Group {
    deletion: Deletion,
    /// An earlier group that has taken this one in.
    merged_into: Option<usize>,
    /// By `elapsed_ms`: its last change, and its last root.
    changed_ms: i64,
    root_ms: i64,
    /// The namespaces and creation times of its roots.
    namespaces: BTreeSet<String>,
    created: BTreeSet<i64>,
    missing_roots: usize,
    /// Helm deletes it last.
    has_release_record: bool,
}

struct Tracked {
    group: usize,
    is_root: bool,
    identities: Vec<String>,
}

impl Change<'_> {
    /// Whether a [`Finder`] needs a change with this value and version. Others tell it only that an undo has removed a
    /// `deletionTimestamp`.
    pub fn is_relevant(value: Option<&[u8]>, version: i64) -> bool {
        version == 1 || value.is_none_or(is_terminating)
    }
}

impl Previous<'_> {
    fn to_kv(self, key: &[u8]) -> KeyValue {
        let (key, value) = (key.to_vec().into(), self.value.to_vec().into());
        KeyValue { key, value, version: self.version, mod_revision: self.mod_revision, ..KeyValue::default() }
    }
}

impl Finder {
    /// `root` is the API server's `--etcd-prefix`, with a slash at its end.
    pub fn new(root: &[u8], detail: Detail) -> Finder {
        Finder { root: root.to_vec(), detail, counted_after: i64::MAX, ..Finder::default() }
    }

    /// Takes the changes of one revision. Many may come in several calls of at least two each.
    pub fn add(&mut self, revision: i64, time_ms: Option<i64>, changes: &[Change<'_>]) {
        let passed_ms = match self.time_ms.zip(time_ms) {
            Some((before, now)) => now.saturating_sub(before),
            None => revision.saturating_sub(self.revision).saturating_mul(REVISION_MS),
        };
        self.elapsed_ms = self.elapsed_ms.saturating_add(passed_ms.max(0));
        (self.revision, self.time_ms) = (revision, time_ms);
        let mut plain = Vec::new();
        for change in changes {
            let object = ObjectKey::parse(&self.root, change.key).filter(|_| changes.len() == 1);
            match (change.value, change.previous, object) {
                (Some(value), ..) if !is_terminating(value) => {
                    self.keep_overwritten(change, object);
                    self.add_write(change.key);
                    self.mark_written_again(change.key);
                }
                (_, Some(previous), Some(key)) if previous.lease == 0 => {
                    let place = self.add_object(change, previous, key);
                    self.begin_removal(change.key, previous, place);
                    if place.is_none() && change.value.is_none() {
                        self.count_routine(change.key);
                    }
                }
                (None, Some(previous), None) => plain.push((change.key, previous)),
                (None, ..) => self.count_routine(change.key),
                _ => {}
            }
        }
        // A lease that ends removes only keys that have it.
        if plain.iter().any(|(_, previous)| previous.lease == 0) {
            self.add_plain(&plain);
        } else {
            plain.iter().for_each(|(key, _)| self.count_routine(key));
        }
        for change in changes.iter().filter(|change| change.value.is_none()) {
            self.end_removal(change.key);
        }
    }

    /// Whether a caller with little memory should stop.
    pub fn is_full(&self) -> bool {
        self.tracked >= MAX_TRACKED
    }

    /// The deletions, and the keys that belong to none.
    pub fn finish(mut self) -> Found {
        let mut found = std::mem::take(&mut self.found);
        for removal in &mut found.removals {
            removal.deletion = removal.group.map(|at| self.groups[self.resolve(at)].deletion.id);
        }
        let groups = self.groups.into_iter().filter(|group| group.merged_into.is_none());
        let mut deletions: Vec<Deletion> = groups.map(|group| group.deletion).collect();
        for Deletion { id, objects, .. } in &mut deletions {
            // Other writes since the deletion of its root began are effects of that deletion.
            for object in objects {
                let written = object.kv.as_ref().map_or(0, |kv| kv.mod_revision);
                let is_later = object.part > id.revision
                    || (written < object.root_revision && !object.is_release_record);
                object.kv.take_if(|_| !is_later || written < id.revision);
            }
        }
        Found { deletions, ..found }
    }

    fn keep_overwritten(&mut self, change: &Change<'_>, key: Option<ObjectKey<'_>>) {
        if self.detail == Detail::Full
            && key.is_some_and(|key| self.parents.contains_key(&format!("{NAMESPACES} {}", key.namespace)))
        {
            // An unknown value was written before the history.
            let previous = change.previous.map(|old| old.to_kv(change.key));
            self.overwritten.entry(change.key.to_vec()).or_insert(previous.unwrap_or_default());
        }
    }

    /// The key exists, and is not being deleted.
    fn add_write(&mut self, key: &[u8]) {
        let Some(tracked) = self.keys.remove(key) else { return };
        for identity in &tracked.identities {
            self.parents.remove(identity);
        }
        let is_namespace = ObjectKey::parse(&self.root, key).is_some_and(|key| key.path == NAMESPACES);
        let at = self.resolve(tracked.group);
        let group = &mut self.groups[at];
        group.missing_roots -= usize::from(tracked.is_root);
        group.deletion.is_recreated |= is_namespace || group.missing_roots == 0;
    }

    /// Returns its group and the first revision of its root, unless it is routine.
    fn add_object(
        &mut self,
        change: &Change<'_>,
        previous: Previous<'_>,
        key: ObjectKey<'_>,
    ) -> Option<(usize, i64)> {
        let has_begun = is_terminating(previous.value);
        if has_begun && let Some(tracked) = self.keys.get(change.key) {
            let at = self.resolve(tracked.group);
            self.touch(at);
            return Some((at, 0));
        }
        self.add_write(change.key);
        let object = Deleted::new(key, previous);
        let (at, root_revision, is_root) = match self.group_of_parent(&object) {
            Some((at, root_revision)) => (at, root_revision, false),
            None if object.is_routine() => {
                // The records of a release are deleted last, and an encrypted pod does not show its owner.
                let may_join = key.helm_release().is_some() || !object.is_readable();
                let at = may_join.then(|| self.groups_to_join(&object).pop_last()).flatten()?;
                // Its root is unknown, and its last value may be an encrypted one that is terminating.
                (at, 0, false)
            }
            None => (self.add_root(change.key, &object, has_begun), self.revision, true),
        };
        let mut identities = object.identities();
        if matches!(&object.resource[..], NAMESPACES | DEFINITIONS) {
            identities.push(format!("{} {}", object.resource, key.name));
        }
        self.parents.extend(identities.iter().map(|identity| (identity.clone(), (at, root_revision))));
        self.keys.insert(change.key.to_vec(), Tracked { group: at, is_root, identities });
        self.tracked += 1;
        let keeps_value = self.detail == Detail::Full && !has_begun && !self.summarizes(change.key, previous);
        let (overwritten, elapsed_ms) = (self.overwritten.remove(change.key), self.elapsed_ms);
        let kv = keeps_value.then(|| overwritten.unwrap_or_else(|| previous.to_kv(change.key)));
        let group = self.touch(at);
        group.has_release_record |= key.helm_release().is_some();
        // A manifest goes on after its Namespace or definition.
        if !object.is_routine() {
            group.root_ms = elapsed_ms;
            group.created.extend(object.created());
        }
        let (deletion, label) = (&mut group.deletion, [key.namespace, &object.resource, key.name].join("/"));
        let namespace_began = deletion.namespace.as_ref().map(|(_, began)| *began);
        deletion.keys += 1;
        deletion.objects.push(DeletedKey {
            key: change.key.to_vec(),
            kv,
            root: is_root.then(|| label.trim_start_matches('/').to_owned()),
            is_release_record: key.helm_release().is_some(),
            // An update of an encrypted object during the deletion has probably added a deletionTimestamp.
            root_revision: if object.is_readable() || previous.version == 1 { root_revision } else { 0 },
            part: namespace_began.unwrap_or(deletion.id.revision),
        });
        Some((at, root_revision))
    }

    fn touch(&mut self, at: usize) -> &mut Group {
        let group = &mut self.groups[at];
        group.changed_ms = self.elapsed_ms;
        group.deletion.last_revision = self.revision;
        group
    }

    fn resolve(&self, mut at: usize) -> usize {
        while let Some(earlier) = self.groups[at].merged_into {
            at = earlier;
        }
        at
    }
}

fn is_terminating(value: &[u8]) -> bool {
    deletion_timestamp(value).is_some()
}

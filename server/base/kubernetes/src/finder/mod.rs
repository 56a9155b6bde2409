//! Groups the deleted keys of a history into deletions as a person made them.
//!
//! The store does not know who deleted a key, or why. So each deleted object is one of these, and the first that fits:
//!
//! - A *dependent* joins the deletion of its owner, its namespace or its CustomResourceDefinition.
//! - A *routine* deletion, such as that of a pod in a rollout, is left out.
//! - A *root* was deleted by a person. It joins a recent deletion of the same Helm release, namespace or manifest, or
//!   begins a new one. A Namespace also takes in the deletions that have emptied it.
//!
//! An object's deletion begins with the write that gives it a `deletionTimestamp`, or else when its key is removed.
//! The API server removes one key in each revision. All other keys are grouped by their prefix.

mod deleted;
mod list;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};

use crate::deletion::deletion_timestamp;
use crate::keys::ObjectKey;
use deleted::{DEFINITIONS, Deleted, NAMESPACES};
pub use list::{DeletedKey, Deletion, DeletionId};

/// The longest pauses within one deletion: between roots in one namespace, between those in different namespaces or
/// between plain keys, and before the next step of `helm uninstall` or the deletion of an emptied namespace.
const NAMESPACE_GAP_MS: i64 = 3_000;
const MANIFEST_GAP_MS: i64 = 2_000;
const STEP_GAP_MS: i64 = 60_000;
/// Objects in different namespaces are of one manifest only if they were also created within this time.
const CREATION_GAP_SECONDS: i64 = 2;
/// The assumed time between two revisions, where the times are unknown.
const REVISION_MS: i64 = 100;
/// The newest deletions that a root may join.
const MAX_CANDIDATES: usize = 256;
/// Plain keys exist again once this many do, and a few of the later ones.
const SAMPLE_KEYS: u64 = 32;
const MAX_TRACKED: usize = 200_000;

/// What a [`Finder`] keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Enough for a list.
    Summary,
    /// Enough for an undo.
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
    /// When it was written.
    pub mod_revision: i64,
}

/// Takes the changes of a history in order. It reads no clock and no store.
pub struct Finder {
    root: Vec<u8>,
    detail: Detail,
    groups: Vec<Group>,
    /// The keys whose deletion has begun, and that were not created again. Of plain keys, only a sample.
    keys: HashMap<Vec<u8>, Tracked>,
    /// The group of each deleted object, by the names that its dependents know.
    parents: HashMap<String, usize>,
    /// With [`Detail::Full`]: the values and mod revisions that objects had when their namespace's deletion began, if
    /// controllers have updated them since.
    overwritten: HashMap<Vec<u8>, (Vec<u8>, i64)>,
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

impl Finder {
    /// `root` is the API server's `--etcd-prefix`, with a slash at its end.
    pub fn new(root: &[u8], detail: Detail) -> Finder {
        Finder {
            root: root.to_vec(),
            detail,
            groups: Vec::new(),
            keys: HashMap::new(),
            parents: HashMap::new(),
            overwritten: HashMap::new(),
            tracked: 0,
            revision: 0,
            time_ms: None,
            elapsed_ms: 0,
        }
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
                }
                (_, Some(previous), Some(key)) if previous.lease == 0 => {
                    self.add_object(change, previous, key)
                }
                (None, Some(previous), None) => plain.push((change.key, previous)),
                _ => {}
            }
        }
        // A lease that ends removes only keys that have it.
        if plain.iter().any(|(_, previous)| previous.lease == 0) {
            self.add_plain(&plain);
        }
    }

    /// Whether a caller with little memory should stop.
    pub fn is_full(&self) -> bool {
        self.tracked >= MAX_TRACKED
    }

    /// The time since the last change of the first deletion. `None` if there is no deletion.
    pub fn first_idle_ms(&self) -> Option<i64> {
        self.groups.first().map(|group| self.elapsed_ms - group.changed_ms)
    }

    /// Oldest first.
    pub fn finish(self) -> Vec<Deletion> {
        let groups = self.groups.into_iter().filter(|group| group.merged_into.is_none());
        let mut deletions: Vec<Deletion> = groups.map(|group| group.deletion).collect();
        for Deletion { id, objects, .. } in &mut deletions {
            // Other writes since the beginning are effects of the deletion.
            for object in objects {
                let is_later =
                    object.part > id.revision || (object.root.is_some() && !object.is_release_record);
                object.value.take_if(|_| !is_later || object.mod_revision < id.revision);
            }
        }
        deletions
    }

    fn keep_overwritten(&mut self, change: &Change<'_>, key: Option<ObjectKey<'_>>) {
        if self.detail == Detail::Full
            && key.is_some_and(|key| self.parents.contains_key(&format!("{NAMESPACES} {}", key.namespace)))
        {
            // An unknown value was written before the history.
            let previous = change.previous.map(|previous| (previous.value.to_vec(), previous.mod_revision));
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

    fn add_object(&mut self, change: &Change<'_>, previous: Previous<'_>, key: ObjectKey<'_>) {
        let has_begun = is_terminating(previous.value);
        if has_begun && let Some(tracked) = self.keys.get(change.key) {
            self.touch(self.resolve(tracked.group));
            return;
        }
        self.add_write(change.key);
        let object = Deleted::new(key, previous.value);
        let (at, is_root) = match self.group_of_parent(&object) {
            Some(at) => (at, false),
            None if object.is_routine() => {
                // The records of a release are deleted last, and an encrypted pod does not show its owner.
                let may_join = key.helm_release().is_some() || !object.is_readable();
                let Some(at) = may_join.then(|| self.groups_to_join(&object).pop_last()).flatten() else {
                    return;
                };
                (at, false)
            }
            None => (self.add_root(change.key, &object, has_begun), true),
        };
        let mut identities = object.identities();
        if matches!(&object.resource[..], NAMESPACES | DEFINITIONS) {
            identities.push(format!("{} {}", object.resource, key.name));
        }
        self.parents.extend(identities.iter().map(|identity| (identity.clone(), at)));
        self.keys.insert(change.key.to_vec(), Tracked { group: at, is_root, identities });
        self.tracked += 1;
        let (keeps_value, elapsed_ms) = (self.detail == Detail::Full && !has_begun, self.elapsed_ms);
        let last = || (if keeps_value { previous.value.to_vec() } else { Vec::new() }, previous.mod_revision);
        let (value, mod_revision) = self.overwritten.remove(change.key).unwrap_or_else(last);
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
            value: keeps_value.then_some(value),
            root: is_root.then(|| label.trim_start_matches('/').to_owned()),
            is_release_record: key.helm_release().is_some(),
            mod_revision,
            part: namespace_began.unwrap_or(deletion.id.revision),
        });
    }

    /// Each Namespace is a root, because an undo restores only one.
    fn group_of_parent(&self, object: &Deleted<'_>) -> Option<usize> {
        let containers =
            [format!("{NAMESPACES} {}", object.key.namespace), format!("{DEFINITIONS} {}", object.resource)];
        let at = object
            .parents()
            .iter()
            .chain(&containers)
            .find_map(|parent| self.parents.get(parent).copied())?;
        (object.resource != NAMESPACES).then(|| self.resolve(at))
    }

    /// `has_begun`: its deletion began before the history.
    fn add_root(&mut self, key: &[u8], object: &Deleted<'_>, has_begun: bool) -> usize {
        let is_namespace = object.resource == NAMESPACES;
        let mut joined = if has_begun { BTreeSet::new() } else { self.groups_to_join(object) };
        if is_namespace {
            joined.extend(self.candidates().filter_map(|(at, group)| {
                let is_recent = self.elapsed_ms - group.changed_ms <= STEP_GAP_MS;
                (is_recent && group.namespaces.contains(object.key.name)).then_some(at)
            }));
        }
        // A deletion has at most one namespace.
        let mut has_namespace = is_namespace;
        joined.retain(|at| {
            self.groups[*at].deletion.namespace.is_none() || !std::mem::replace(&mut has_namespace, true)
        });
        let at = joined.pop_first().unwrap_or_else(|| self.begin(key));
        for other in joined {
            let other = std::mem::replace(
                &mut self.groups[other],
                Group { merged_into: Some(at), ..Group::default() },
            );
            self.groups[at].take_in(other);
        }
        let group = &mut self.groups[at];
        group.missing_roots += 1;
        group.namespaces.insert(object.namespace().to_owned());
        let deletion = &mut group.deletion;
        deletion.last_root_revision = self.revision;
        deletion.is_partial |= has_begun;
        let release = object.release().filter(|release| !deletion.releases.contains(release));
        deletion.releases.extend(release);
        if is_namespace {
            deletion.namespace = Some((object.key.name.to_owned(), self.revision));
        }
        at
    }

    fn groups_to_join(&self, object: &Deleted<'_>) -> BTreeSet<usize> {
        let (release, created, namespace) = (object.release(), object.created(), object.namespace());
        let fits = |group: &Group| {
            let (releases, gap_ms) = (&group.deletion.releases, self.elapsed_ms - group.root_ms);
            if let Some(release) = &release {
                return releases.contains(release) && self.elapsed_ms - group.changed_ms <= STEP_GAP_MS;
            }
            // Helm may wait between two kinds, and an encrypted object does not show its release.
            if !object.is_readable() && !releases.is_empty() && !group.has_release_record {
                return group.namespaces.contains(namespace) && gap_ms <= STEP_GAP_MS;
            }
            let is_of_manifest = |at: i64| {
                group.created.range(at - CREATION_GAP_SECONDS..=at + CREATION_GAP_SECONDS).next().is_some()
            };
            (releases.is_empty() || !object.is_readable())
                && ((gap_ms <= NAMESPACE_GAP_MS
                    && !namespace.is_empty()
                    && group.namespaces.contains(namespace))
                    || (gap_ms <= MANIFEST_GAP_MS && created.is_some_and(is_of_manifest)))
        };
        self.candidates().filter(|(_, group)| fits(group)).map(|(at, _)| at).collect()
    }

    /// The keys that one revision has removed.
    fn add_plain(&mut self, removed: &[(&[u8], Previous<'_>)]) {
        let common = removed.iter().map(|(key, _)| *key).reduce(common_prefix).unwrap_or_default();
        let written = removed.iter().map(|(_, previous)| previous.mod_revision).max().unwrap_or(0);
        let joined = self.candidates().find_map(|(at, Group { deletion, changed_ms, .. })| {
            let shares_level =
                common_prefix(deletion.prefix.as_ref()?, common).iter().skip(1).any(|byte| *byte == b'/');
            // The state before the deletion must have the last values.
            let continues = shares_level
                && written < deletion.id.revision
                && self.elapsed_ms - changed_ms <= MANIFEST_GAP_MS;
            (continues || deletion.last_revision == self.revision).then_some(at)
        });
        let at = joined.unwrap_or_else(|| self.begin(removed[0].0));
        let deletion = &mut self.touch(at).deletion;
        deletion.prefix = Some(common_prefix(deletion.prefix.as_deref().unwrap_or(common), common).to_vec());
        deletion.last_root_revision = deletion.last_revision;
        for (key, _) in removed {
            let group = &mut self.groups[at];
            group.deletion.keys += 1;
            if group.deletion.keys < SAMPLE_KEYS || group.deletion.keys.is_power_of_two() {
                group.missing_roots += 1;
                self.tracked += 1;
                self.keys.insert(key.to_vec(), Tracked { group: at, is_root: true, identities: Vec::new() });
            }
            if self.detail == Detail::Full {
                group.deletion.objects.push(DeletedKey { key: key.to_vec(), ..DeletedKey::default() });
            }
        }
    }

    /// The groups that may still grow by a root, newest first.
    fn candidates(&self) -> impl Iterator<Item = (usize, &Group)> {
        let newest = self.groups.iter().enumerate().rev().take(MAX_CANDIDATES);
        newest.filter(|(_, Group { merged_into, deletion, .. })| {
            merged_into.is_none() && !deletion.is_recreated && !deletion.is_partial
        })
    }

    fn begin(&mut self, key: &[u8]) -> usize {
        let deletion = Deletion {
            id: DeletionId::new(self.revision, key),
            time_ms: self.time_ms,
            ..Deletion::default()
        };
        self.groups.push(Group { deletion, ..Group::default() });
        self.tracked += 1;
        self.groups.len() - 1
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

impl Group {
    fn take_in(&mut self, other: Group) {
        self.missing_roots += other.missing_roots;
        self.namespaces.extend(other.namespaces);
        self.created.extend(other.created);
        self.deletion.namespace = self.deletion.namespace.take().or(other.deletion.namespace);
        self.deletion.keys += other.deletion.keys;
        self.deletion.releases.extend(other.deletion.releases);
        self.deletion.objects.extend(other.deletion.objects);
    }
}

fn common_prefix<'k>(one: &'k [u8], other: &[u8]) -> &'k [u8] {
    &one[..one.iter().zip(other).take_while(|(one, other)| one == other).count()]
}

fn is_terminating(value: &[u8]) -> bool {
    deletion_timestamp(value).is_some()
}

//! Decides which deletion an object or a plain key joins.

use std::collections::BTreeSet;

use super::deleted::{DEFINITIONS, Deleted, NAMESPACES};
use super::{DeletedKey, Deletion, DeletionId, Detail, Finder, Group, Previous, Tracked};
use crate::kubernetes::keys::ObjectKey;

/// The longest pauses within one deletion: between roots in one namespace, between those in different namespaces or
/// between plain keys, and before the next step of `helm uninstall` or the deletion of an emptied namespace.
const NAMESPACE_GAP_MS: i64 = 3_000;
const MANIFEST_GAP_MS: i64 = 2_000;
const STEP_GAP_MS: i64 = 60_000;
/// Objects in different namespaces are of one manifest only if they were also created within this time.
const CREATION_GAP_SECONDS: i64 = 2;
/// The newest deletions that a root may join.
const MAX_CANDIDATES: usize = 256;
/// Plain keys exist again once this many do, and a few of the later ones.
const SAMPLE_KEYS: u64 = 32;

impl Finder {
    /// Each Namespace is a root, because an undo restores only one.
    pub(super) fn group_of_parent(&self, object: &Deleted<'_>) -> Option<(usize, i64)> {
        let containers =
            [format!("{NAMESPACES} {}", object.key.namespace), format!("{DEFINITIONS} {}", object.resource)];
        let mut parents = object.parents().into_iter().chain(containers);
        let (at, root_revision) = parents.find_map(|parent| self.parents.get(&parent).copied())?;
        (object.resource != NAMESPACES).then(|| (self.resolve(at), root_revision))
    }

    /// `has_begun`: its deletion began before the history.
    pub(super) fn add_root(&mut self, key: &[u8], object: &Deleted<'_>, has_begun: bool) -> usize {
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
        for index in joined {
            let other = std::mem::take(&mut self.groups[index]);
            self.groups[index].merged_into = Some(at);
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

    pub(super) fn groups_to_join(&self, object: &Deleted<'_>) -> BTreeSet<usize> {
        let (release, created, namespace) = (object.release(), object.created(), object.namespace());
        let fits = |group: &Group| {
            let (releases, gap_ms) = (&group.deletion.releases, self.elapsed_ms - group.root_ms);
            if let Some(release) = &release {
                return releases.contains(release) && self.elapsed_ms - group.changed_ms <= STEP_GAP_MS;
            }
            // A program that creates and deletes objects all the time must not keep one deletion open.
            let Deletion { id, time_ms, .. } = &group.deletion;
            let is_newer = created.zip(*time_ms).is_some_and(|(created, began_ms)| created > began_ms / 1000);
            if is_newer && object.mod_revision > id.revision {
                return false;
            }
            // Helm may wait between two kinds, and an encrypted object does not show its release.
            if !object.is_readable() && !releases.is_empty() && !group.has_release_record {
                return group.namespaces.contains(namespace) && gap_ms <= STEP_GAP_MS;
            }
            let is_of_manifest = |at: i64| {
                group.created.range(at - CREATION_GAP_SECONDS..=at + CREATION_GAP_SECONDS).next().is_some()
            };
            let shares_namespace = !namespace.is_empty() && group.namespaces.contains(namespace);
            (releases.is_empty() || !object.is_readable())
                && ((gap_ms <= NAMESPACE_GAP_MS && shares_namespace)
                    || (gap_ms <= MANIFEST_GAP_MS && created.is_some_and(is_of_manifest)))
        };
        let of_objects = self.candidates().filter(|(_, group)| group.deletion.prefix.is_none());
        of_objects.filter_map(|(at, group)| fits(group).then_some(at)).collect()
    }

    /// The keys that one revision has removed.
    pub(super) fn add_plain(&mut self, removed: &[(&[u8], Previous<'_>)]) {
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
        for (key, previous) in removed {
            let object = ObjectKey::parse(&self.root, key).filter(|_| previous.lease == 0);
            let object = object.map(|key| Deleted::new(key, *previous));
            let object = object.filter(|object| object.is_readable() || previous.value.starts_with(b"k8s"));
            let identities = object.as_ref().map(Deleted::identities).unwrap_or_default();
            if object.is_some() {
                let place = (at, self.revision);
                self.parents.extend(identities.iter().map(|identity| (identity.clone(), place)));
                self.begin_removal(key, *previous, Some(place));
                self.groups[at].deletion.has_objects = true;
            }
            let group = &mut self.groups[at];
            group.deletion.keys += 1;
            if object.is_some() || group.deletion.keys < SAMPLE_KEYS || group.deletion.keys.is_power_of_two()
            {
                group.missing_roots += 1;
                self.tracked += 1;
                self.keys.insert(key.to_vec(), Tracked { group: at, is_root: true, identities });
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
        let id = DeletionId::new(self.revision, key);
        let deletion = Deletion { id, time_ms: self.time_ms, ..Deletion::default() };
        self.groups.push(Group { deletion, ..Group::default() });
        self.tracked += 1;
        self.groups.len() - 1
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

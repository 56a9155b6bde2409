//! What a finder has found: the list of deletions with their IDs, and each deleted key, whether or not it belongs to
//! a listed deletion.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::str::FromStr;

use api::mvccpb::KeyValue;
use serde_json::json;

use super::deleted::DEFINITIONS;
use super::{Detail, Finder, Previous};
use crate::kubernetes::keys::ObjectKey;

const NAMED_ROOTS: usize = 3;

/// Such as `48212-3fa9`. It depends only on the deletion's first write, so all members and the backup give the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct DeletionId {
    /// The revision of the first write.
    pub revision: i64,
    /// A hash of that revision and key, so that a mistyped ID names no other deletion.
    check: u16,
}

/// What a person or a program has deleted in one action, and what Kubernetes has deleted because of that.
#[derive(Clone, Debug, Default)]
pub struct Deletion {
    /// For `undo --deletion`.
    pub id: DeletionId,
    /// Of the first write, in milliseconds since 1970.
    pub time_ms: Option<i64>,
    /// The last revision that belongs to it so far.
    pub last_revision: i64,
    /// The last revision at which the person deleted something.
    pub last_root_revision: i64,
    /// The number of keys, without Kubernetes' events.
    pub keys: u64,
    /// What the person has deleted exists again.
    pub is_recreated: bool,
    /// It began before the first revision that the finder has seen.
    pub is_partial: bool,
    /// The common prefix, if the keys were not deleted through Kubernetes.
    pub prefix: Option<Vec<u8>>,
    /// Some keys of the `prefix` are objects. What Kubernetes has deleted with them belongs to the deletion too.
    pub has_objects: bool,
    /// The namespace that was deleted, with the revision at which that began.
    pub namespace: Option<(String, i64)>,
    /// The Helm releases of its objects, as `namespace/name`.
    pub releases: Vec<String>,
    /// In the order of their deletion. Those of a `prefix` need [`Detail::Full`].
    pub objects: Vec<DeletedKey>,
}

/// A key of a [`Deletion`].
#[derive(Clone, Debug, Default)]
pub struct DeletedKey {
    /// The whole key.
    pub key: Vec<u8>,
    /// With [`Detail::Full`]: the state to restore, if it was written after the deletion began.
    pub kv: Option<KeyValue>,
    /// Such as `shop/pods/web-0`, if the person has deleted it.
    pub(super) root: Option<String>,
    pub(super) is_release_record: bool,
    /// When the deletion of its root began.
    pub(super) root_revision: i64,
    /// The first revision of its deletion, before that became part of an earlier one.
    pub(super) part: i64,
}

impl DeletionId {
    pub(super) fn new(revision: i64, key: &[u8]) -> DeletionId {
        // FNV-1a.
        let add = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        let hash = revision.to_le_bytes().iter().chain(key).fold(0x811c_9dc5, add);
        DeletionId { revision, check: ((hash >> 16) ^ hash) as u16 }
    }
}

impl fmt::Display for DeletionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:04x}", self.revision, self.check)
    }
}

impl FromStr for DeletionId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<DeletionId, &'static str> {
        let parse = || {
            let (revision, check) = text.split_once('-').filter(|(_, check)| check.len() == 4)?;
            let revision = revision.parse().ok().filter(|revision| *revision > 1)?;
            Some(DeletionId { revision, check: u16::from_str_radix(check, 16).ok()? })
        };
        parse().ok_or("not an ID such as 48212-3fa9")
    }
}

impl Deletion {
    /// `namespace`, `release`, `definition`, `objects` or `prefix`.
    pub fn kind(&self) -> &'static str {
        if self.prefix.is_some() {
            "prefix"
        } else if self.namespace.is_some() {
            "namespace"
        } else if self.objects.iter().any(|object| object.is_release_record) && self.releases.len() == 1 {
            "release"
        } else if self.roots().all(|root| root.starts_with(DEFINITIONS)) {
            "definition"
        } else {
            "objects"
        }
    }

    /// What was deleted. It has text from users.
    pub fn title(&self) -> String {
        let mut roots = self.roots().map(|root| match root.strip_prefix(DEFINITIONS) {
            Some(name) => format!("crd{name}"),
            None => root.to_owned(),
        });
        match (&self.prefix, &self.namespace) {
            (Some(key), _) if self.keys == 1 => format!("key {}", String::from_utf8_lossy(key)),
            (Some(prefix), _) if prefix.is_empty() => "keys without a common prefix".to_owned(),
            (Some(prefix), _) => format!("keys below {}", String::from_utf8_lossy(prefix)),
            (_, Some((name, began))) if *began > self.id.revision => {
                format!("namespace {name}, and objects just before it")
            }
            (_, Some((name, _))) => format!("namespace {name}"),
            _ if self.kind() == "release" => format!("Helm release {}", self.releases[0]),
            _ => {
                let named = roots.by_ref().take(NAMED_ROOTS).collect::<Vec<_>>().join(", ");
                match roots.count() {
                    0 => named,
                    more => format!("{named} and {more} more"),
                }
            }
        }
    }

    /// Whether a change of this key at this revision is probably part of the deletion.
    pub fn covers(&self, key: &[u8], revision: i64) -> bool {
        (self.id.revision..=self.last_revision).contains(&revision)
            && match &self.prefix {
                Some(prefix) => key.starts_with(prefix),
                None => self.objects.iter().any(|object| object.key == key),
            }
    }

    fn roots(&self) -> impl Iterator<Item = &str> {
        self.objects.iter().filter_map(|object| object.root.as_deref())
    }
}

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

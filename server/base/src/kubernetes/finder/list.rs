//! One entry of the list of deletions, and its ID.

use std::fmt;
use std::str::FromStr;

use api::mvccpb::KeyValue;

use super::deleted::DEFINITIONS;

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
    /// In the order of their deletion. Those of a `prefix` need [`super::Detail::Full`].
    pub objects: Vec<DeletedKey>,
}

/// A key of a [`Deletion`].
#[derive(Clone, Debug, Default)]
pub struct DeletedKey {
    /// The whole key.
    pub key: Vec<u8>,
    /// With [`super::Detail::Full`]: the state to restore, if it was written after the deletion began.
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

//! The conditions of a compare-and-swap.

use api::etcdserverpb::Compare;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use bytes::Bytes;
use engine::End;

use crate::operation::NO_END;
use crate::{KeyRange, LeaseId, Revision, reserved};

/// A condition for [`Store::write_if`](crate::Store::write_if).
///
/// A key that does not exist has 0 for its revisions and its version, and no lease. A revision that a
/// [restore](crate::Store::restore) has lost fails the write with [`Error::LostRevision`](crate::Error::LostRevision).
#[derive(Clone, Debug)]
pub struct Condition(pub(crate) Compare);

impl Condition {
    /// The key exists.
    pub fn exists(key: impl AsRef<[u8]>) -> Condition {
        Condition::new(KeyRange::key(key), CompareResult::Greater, TargetUnion::Version(0))
    }

    /// The key does not exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Condition {
        Condition::empty(KeyRange::key(key))
    }

    /// The key exists, and has this value.
    pub fn value(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Condition {
        Condition::equal(key, TargetUnion::Value(Bytes::copy_from_slice(value.as_ref())))
    }

    /// The key has this [`Entry::mod_revision`](crate::Entry::mod_revision), so it has not changed since it was read.
    pub fn mod_revision(key: impl AsRef<[u8]>, revision: Revision) -> Condition {
        Condition::equal(key, TargetUnion::ModRevision(revision))
    }

    /// The key has this [`Entry::create_revision`](crate::Entry::create_revision), so it has not been deleted since it
    /// was read.
    pub fn create_revision(key: impl AsRef<[u8]>, revision: Revision) -> Condition {
        Condition::equal(key, TargetUnion::CreateRevision(revision))
    }

    /// The key has this [`Entry::version`](crate::Entry::version).
    pub fn version(key: impl AsRef<[u8]>, version: i64) -> Condition {
        Condition::equal(key, TargetUnion::Version(version))
    }

    /// The key is attached to this lease.
    pub fn lease(key: impl AsRef<[u8]>, lease: LeaseId) -> Condition {
        Condition::equal(key, TargetUnion::Lease(lease.get()))
    }

    /// Like [`Condition::lease`]. With `None` the key has no lease, or does not exist.
    pub(crate) fn lease_or_none(key: &[u8], lease: Option<LeaseId>) -> Condition {
        Condition::equal(key, TargetUnion::Lease(lease.map_or(0, LeaseId::get)))
    }

    /// The range has no keys.
    pub fn empty(range: impl Into<KeyRange>) -> Condition {
        Condition::new(range.into(), CompareResult::Equal, TargetUnion::Version(0))
    }

    /// No key in the range has a mod revision above `revision`. This does not detect deletions. It reads all keys of
    /// the range, and other writes wait meanwhile.
    pub fn none_newer_than(range: impl Into<KeyRange>, revision: Revision) -> Condition {
        let next_revision = TargetUnion::ModRevision(revision.saturating_add(1));
        Condition::new(range.into(), CompareResult::Less, next_revision)
    }

    /// The comparisons to check. A range is split around the reserved keys: both conditions on ranges are true for a
    /// range exactly if they are true for its parts.
    pub(crate) fn compares(&self) -> impl Iterator<Item = Compare> {
        let Compare { key, range_end, .. } = &self.0;
        let end = match &range_end[..] {
            [] => End::Single,
            NO_END => End::Unbounded,
            _ => End::Before(range_end.clone()),
        };
        let parts = reserved::around(&engine::KeyRange { start: key.clone(), end });
        let whole = parts.is_none().then(|| self.0.clone());
        whole.into_iter().chain(parts.into_iter().flatten().map(|part| {
            let (key, range_end) = part.into_etcd();
            Compare { key, range_end, ..self.0.clone() }
        }))
    }

    /// The revision that the program has given, if any.
    pub(crate) fn revision(&self) -> Option<Revision> {
        match self.0.target_union {
            Some(TargetUnion::ModRevision(next)) if self.0.result == CompareResult::Less as i32 => {
                Some(next - 1)
            }
            Some(TargetUnion::ModRevision(revision) | TargetUnion::CreateRevision(revision)) => {
                Some(revision)
            }
            _ => None,
        }
    }

    /// Whether a bound of its range has a NaN. Such a condition compares nothing, and fails the write.
    pub(crate) fn has_nan(&self) -> bool {
        self.0.target_union.is_none()
    }

    fn equal(key: impl AsRef<[u8]>, operand: TargetUnion) -> Condition {
        Condition::new(KeyRange::key(key), CompareResult::Equal, operand)
    }

    fn new(range: KeyRange, result: CompareResult, operand: TargetUnion) -> Condition {
        if range.has_nan() {
            return Condition(Compare::default());
        }
        let target = match operand {
            TargetUnion::Version(_) => CompareTarget::Version,
            TargetUnion::CreateRevision(_) => CompareTarget::Create,
            TargetUnion::ModRevision(_) => CompareTarget::Mod,
            TargetUnion::Value(_) => CompareTarget::Value,
            TargetUnion::Lease(_) => CompareTarget::Lease,
        };
        let (key, range_end) = range.into_etcd();
        Condition(Compare {
            result: result.into(),
            target: target.into(),
            key,
            range_end,
            target_union: Some(operand),
        })
    }
}

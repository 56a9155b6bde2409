//! Consistent reads at one revision.

pub(crate) mod iter;
pub(crate) mod owned_iter;

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use engine::{Contents, KeyValueRef};
use state::lost_revisions::LostRevisions;

use crate::member::{Expired, Hold, MemberState, oldest_revision};
use crate::{
    Entry, Error, Iter, KeyRange, Keys, LeaseId, OwnedIter, Result, Revision, ViewEntry, ViewValue, reserved,
};

/// The contents of the store at one revision. Keys and values are borrowed from it, without copying.
///
/// A view never changes and never blocks a write. It stays readable after a compaction, and after the store is closed
/// or poisoned. It is cheap to make and to clone, but should not be kept for long: the store cannot reuse its memory
/// and pages, and its directory stays locked.
///
/// A view of the current state lacks the keys that had expired when it was made, even if their deletion has no revision
/// yet. It keeps those that expire later.
///
/// A value is a [`ViewValue`]: one that is stored compressed is decompressed for each read, and is owned by the result. So a
/// view keeps nothing of what it has returned.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let store = graven::Store::open(&dir)?;
/// store.put("fruit/apple", "red")?;
/// let before = store.put("fruit/lime", "green")?;
/// store.delete("fruit/apple")?;
///
/// assert_eq!(store.view()?.count(..)?, 1);
/// let past = store.view_at(before)?;
/// let colors = past.prefix("fruit/").rev().map(|entry| entry.map(|entry| entry.value));
/// assert_eq!(colors.collect::<Result<Vec<_>, _>>()?, [&b"green"[..], b"red"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct View {
    view: engine::View,
    /// Holds the directory's lock, so that no other store overwrites the mapped pages.
    member: Hold,
    revision: Revision,
    /// Their keys are hidden. It is empty unless `revision` is the newest of `view`.
    expired: Expired,
}

impl View {
    #[inline]
    pub(crate) fn current(view: engine::View, member: Arc<MemberState>, expired: Expired) -> View {
        View { revision: view.revision(), view, member: Hold::new(member), expired }
    }

    /// It hides no key.
    pub(crate) fn of_history(view: engine::View, member: Arc<MemberState>, revision: Revision) -> View {
        View { view, member: Hold::new(member), revision, expired: Expired::default() }
    }

    /// For a transaction. See [`engine::View::verifying`].
    pub(crate) fn verifying(self) -> View {
        View { view: self.view.verifying(), ..self }
    }

    /// For one read or scan whose result the program gets. It fails instead of returning corrupt bytes, so no write rests
    /// on them, whichever thread or store makes it.
    #[inline]
    pub(crate) fn contents(&self) -> Contents<'_> {
        let contents = self.view.contents();
        if self.view.is_verifying() { contents } else { contents.verifying_again() }
    }

    /// It also has the hidden keys.
    pub(crate) fn stored(&self) -> &engine::View {
        &self.view
    }

    /// Whether the keys of this lease are hidden. The lease is 0 for a key without one.
    #[inline]
    pub(crate) fn hides(&self, lease: i64) -> Result<bool, engine::Error> {
        Ok(!self.expired.is_empty() && self.expired.contains(self.contents(), lease)?)
    }

    /// True only if it shows the same keys as an earlier view. A failed read is left to the caller's own reads.
    pub(crate) fn is_same(&self, earlier: &View) -> bool {
        self.revision == earlier.revision
            && self.expired.is_same(self.contents(), &earlier.expired).unwrap_or(false)
    }

    /// False also if the lease has expired, or has lost the key that it was granted for.
    pub(crate) fn has_lease(&self, lease: LeaseId) -> Result<bool> {
        self.expired.is_live(self.contents(), lease.get()).map_err(|error| self.read_failed(error))
    }

    pub(crate) fn read_failed(&self, error: engine::Error) -> Error {
        self.member.read_failed(error)
    }

    pub(crate) fn member(&self) -> &Arc<MemberState> {
        &self.member
    }

    /// The revision that this view shows.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The value of a key.
    #[inline]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<ViewValue<'_>>> {
        let found = self.find(|contents| {
            contents.get_for_value(key.as_ref(), self.revision)?.map(|item| item.key_value()).transpose()
        });
        Ok(found?.map(|entry| entry.value))
    }

    /// The value of a key, with its revisions and its lease.
    #[inline]
    pub fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<ViewEntry<'_>>> {
        self.find(|contents| contents.get_key_value(key.as_ref(), self.revision))
    }

    #[inline]
    fn find<'v>(
        &'v self,
        get: impl FnOnce(Contents<'v>) -> Result<Option<KeyValueRef<'v>>, engine::Error>,
    ) -> Result<Option<ViewEntry<'v>>> {
        self.member.check_process()?;
        self.member.expire_verifications();
        match get(self.contents()) {
            Ok(stored) if self.expired.is_empty() => Ok(stored.map(Entry::from_stored)),
            Ok(stored) => Ok(self.unless_hidden(stored)?.map(Entry::from_stored)),
            Err(error) => Err(self.read_failed(error)),
        }
    }

    fn unless_hidden<'v>(&self, stored: Option<KeyValueRef<'v>>) -> Result<Option<KeyValueRef<'v>>> {
        let Some(stored) = stored else { return Ok(None) };
        let is_hidden = self.hides(stored.head.lease).map_err(|error| self.read_failed(error))?;
        Ok((!is_hidden).then_some(stored))
    }

    /// The values of several keys, in the order of `keys`. Their waits for the memory overlap, and so do their
    /// reads from the device in a store that is larger than the memory. That is faster than a [`View::get`] for each.
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// # let store = graven::Store::open(&dir)?;
    /// store.put("fruit/lime", "green")?;
    /// let view = store.view()?;
    /// assert_eq!(view.get_many(&["fruit/apple", "fruit/lime"])?, [None, Some(b"green".into())]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn get_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<ViewValue<'_>>>> {
        self.member.check_process()?;
        self.member.expire_verifications();
        let keys: Vec<&[u8]> = keys.iter().map(K::as_ref).collect();
        let found =
            self.contents().get_many(&keys, self.revision).map_err(|error| self.read_failed(error))?;
        found
            .into_iter()
            .map(|stored| Ok(self.unless_hidden(stored)?.map(|stored| ViewValue(stored.value))))
            .collect()
    }

    /// Whether a key exists. Like [`View::keys`], this reads no value.
    #[inline]
    pub fn contains(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        Ok(self.head(key.as_ref())?.is_some())
    }

    /// The revisions and the lease of a key, without its value.
    #[inline]
    pub(crate) fn head(&self, key: &[u8]) -> Result<Option<engine::Head>> {
        self.member.check_process()?;
        self.member.expire_verifications();
        let failed = |error| self.read_failed(error);
        let Some(item) = self.contents().get(key, self.revision).map_err(failed)? else { return Ok(None) };
        Ok((!self.hides(item.head.lease).map_err(failed)?).then_some(item.head))
    }

    /// Copies of the keys of a range. This reads no value.
    pub fn keys(&self, range: impl Into<KeyRange>) -> Keys {
        Keys::new(self.clone().into_range(range))
    }

    /// The entries of a range, such as `..` or `"a".."c"`.
    pub fn range(&self, range: impl Into<KeyRange>) -> Iter<'_> {
        self.member.expire_verifications();
        Iter::new(self, range.into())
    }

    /// Like [`View::range`], but the iterator owns the view and returns copies.
    pub fn into_range(self, range: impl Into<KeyRange>) -> OwnedIter {
        self.member.expire_verifications();
        OwnedIter::new(self, range.into())
    }

    /// Calls `each` with the entries of a range in ascending order, until it breaks. Unlike with [`View::range`], an
    /// entry lives only for its call, so compressed values share one buffer.
    pub fn scan<B>(
        &self,
        range: impl Into<KeyRange>,
        mut each: impl FnMut(ViewEntry<'_>) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>> {
        self.member.expire_verifications();
        let failed = |error| self.read_failed(error);
        let KeyRange(range) = range.into().validated()?;
        let mut keys = self.contents().range(&range, self.revision);
        let mut buffer = Vec::new();
        loop {
            self.member.check_process()?;
            let Some(item) = keys.try_next().map_err(failed)? else { return Ok(ControlFlow::Continue(())) };
            if reserved::contains(item.key) || self.hides(item.head.lease).map_err(failed)? {
                continue;
            }
            let stored = item.read_key_value(&mut buffer).map_err(failed)?;
            let flow = each(Entry::from_stored(stored));
            if flow.is_break() {
                return Ok(flow);
            }
        }
    }

    /// The entries whose keys begin with `prefix`.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Iter<'_> {
        self.range(KeyRange::prefix(prefix))
    }

    /// The number of keys in a range. It takes logarithmic time in a view of [`Store::view`](crate::Store::view). At an
    /// older revision it scans the later changes or the keys of the range, whichever are fewer. It does the same with
    /// the expired keys that are not deleted yet. Beyond the memory, it looks up each recently put key.
    pub fn count(&self, range: impl Into<KeyRange>) -> Result<u64> {
        let KeyRange(range) = range.into().validated()?;
        let records = reserved::within(&range).map_or(Ok(0), |records| self.count_with_reserved(&records))?;
        Ok(self.count_with_reserved(&range)? - records)
    }

    pub(crate) fn count_with_reserved(&self, range: &engine::KeyRange) -> Result<u64> {
        self.member.check_process()?;
        self.member.expire_verifications();
        let failed = |error| self.read_failed(error);
        let stored = self.contents().count(range, self.revision).map_err(failed)?;
        Ok(stored - self.expired.count_keys(self.contents(), range).map_err(failed)?)
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// Like the engine's check, except that a revision below 1 does not mean the current one.
pub(crate) fn check_revision(member: &MemberState, view: &engine::View, revision: Revision) -> Result<()> {
    check_not_lost(member, view, [revision])?;
    let oldest = oldest_revision(view);
    if revision < oldest {
        return Err(Error::Compacted { oldest });
    }
    let current = view.revision();
    if revision > current {
        return Err(Error::FutureRevision { current });
    }
    Ok(())
}

/// Fails if a restore has skipped one of the revisions.
pub(crate) fn check_not_lost(
    member: &MemberState,
    view: &engine::View,
    revisions: impl IntoIterator<Item = Revision>,
) -> Result<()> {
    let lost = LostRevisions::load(view.contents()).map_err(|error| member.read_failed(error))?;
    match revisions.into_iter().find_map(|revision| lost.last_kept_before(revision)) {
        Some(restored) => Err(Error::LostRevision { restored }),
        None => Ok(()),
    }
}

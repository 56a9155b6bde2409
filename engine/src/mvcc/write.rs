//! A write: the changes of one applied request. They share a main revision and are invisible until published.
//!
//! A put takes these steps, all in memory:
//!
//! 1. [`Write::put_as`] finds the key's head, and computes the next one.
//! 2. [`Write::put_with_head`] moves the key from its old lease to its new one.
//! 3. [`Write::write_change`] appends the record to the history, stores the head, and reports the change.
//!
//! A deletion takes the same steps. Its record is a tombstone.
//!
//! These designs do not pay, by prototypes with random puts of 256 bytes over five million keys:
//!
//! - Values that stay in the log save up to 40 % of apply, but the log would need its own compaction, and a new format.
//! - Heads that wait in a sorted buffer gain under 5 % for 30 % more CPU time, because a put needs the old head.
//! - Further threads for the heads or the records shorten apply by a quarter, for a fifth more CPU time. But apply
//!   would wait for them, and the tree's allocator has a single writer.
//! - Decoding an entry only once saves under 5 %, and huge pages for the dirty pages 2 %.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use base::mutants::fault;
use bytes::Bytes;

use super::base::{Numbers, copied_key_bytes};
use super::layout::extent::{DIR_ENTRY_BYTES, EXTENT_HEADER_BYTES};
use super::layout::head::{BaseLink, StoredHead};
use super::layout::long_keys::is_long;
use super::layout::record::{self, Links, NewRecord};
use super::read::contents::{Contents, decode_head};
use super::read::key_state::{KeyState, Stored};
use super::reporter::ChangeSummary;
use super::store::Store;
use super::{Head, Revision};
use crate::btree::{Descent, Weight};
use crate::error::Error;
use crate::limits;
use crate::schema::{self, Bucket};

/// The maximum combined size of the key and value of a put. The caller must reject larger requests before the write
/// begins.
pub const MAX_PUT_BYTES: usize =
    limits::MAX_VALUE_BYTES - record::OVERHEAD_BYTES - EXTENT_HEADER_BYTES - DIR_ENTRY_BYTES;

/// What a change did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChangeKind {
    /// The key was set.
    Put,
    /// The key was deleted.
    Delete,
}

/// One change of a finished write, for the watchers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The revision of the change.
    pub revision: Revision,
    /// Put or delete.
    pub kind: ChangeKind,
    /// The changed key.
    pub key: Bytes,
    /// The encoded `mvccpb.KeyValue` of the event: the stored one for a put, key and mod revision for a deletion.
    pub record: Bytes,
    /// The lease the key is attached to now, or 0.
    pub lease: i64,
    /// The key as it was before, if it existed.
    pub prev: Option<Head>,
}

/// The result of a finished write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishedWrite {
    /// The revision for the response header: that of the changes, or the current one if there were none.
    pub revision: i64,
    /// The changes in order of their sub revisions.
    pub changes: Vec<Change>,
}

/// The write in progress. All its changes get the main revision after [`Write::start_revision`]. An error means a
/// storage failure. If a write is dropped unfinished after a change, or fails during a change, the store panics on
/// further use.
pub struct Write<'s> {
    pub(super) store: &'s mut Store,
    /// Empty if the store defers its changes.
    changes: Vec<Change>,
    /// The number of changes; 0 once the write is finished.
    change_count: i64,
    /// A change of several tree entries is incomplete. Stays set if one of its steps fails.
    has_partial_change: bool,
}

/// What one [`Write`] leaves for the next.
#[derive(Default)]
pub(super) struct WriteState {
    /// The buffer in which heads and lease entries are encoded.
    scratch: Vec<u8>,
    /// A write was dropped unfinished after a change, so the tree holds a partial request.
    abandoned: bool,
    /// The leases that are recorded in `detached_leases` when they lose a key.
    recorded_leases: Option<RangeInclusive<i64>>,
    detached_leases: Vec<i64>,
}

impl Store {
    /// From now on, records each of these leases that loses a key. The caller must take them regularly.
    pub fn record_detached_leases(&mut self, leases: RangeInclusive<i64>) {
        self.writes.recorded_leases = Some(leases);
    }

    /// The recorded leases that have lost a key since the last call, also in a write that was undone.
    #[inline]
    pub fn take_detached_leases(&mut self) -> Vec<i64> {
        std::mem::take(&mut self.writes.detached_leases)
    }
}

impl<'s> Write<'s> {
    #[inline]
    pub(crate) fn new(store: &'s mut Store) -> Write<'s> {
        Write { store, changes: Vec::new(), change_count: 0, has_partial_change: false }
    }

    /// The revision before this write.
    #[inline]
    pub fn start_revision(&self) -> i64 {
        self.store.working.state.revision
    }

    /// The start revision, or one more as soon as something has changed.
    #[inline]
    pub fn current_revision(&self) -> i64 {
        if self.change_count > 0 { self.start_revision() + 1 } else { self.start_revision() }
    }

    /// The store's contents, this write's own changes included.
    pub fn view_current(&self) -> Contents<'_> {
        self.store.working.contents_at(self.current_revision())
    }

    /// Sets a key, attaches it to `lease` (0 for none) and returns its new head. Fails without a change if key and
    /// value exceed [`MAX_PUT_BYTES`].
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: i64) -> Result<Head, Error> {
        let may_be_blind = self.store.sweep.puts_blindly && lease == 0;
        self.put_numbered(key, value, may_be_blind, |prev, revision| next_head(prev, revision, lease))
    }

    /// Like [`Write::put`], without a second search if nothing has changed since the key was found.
    pub fn put_found(&mut self, found: FoundKey<'_>, value: &[u8], lease: i64) -> Result<Head, Error> {
        let FoundKey { key, previous, descent } = found;
        if !self.store.working.tree.is_current(&descent) || key.len() + value.len() > MAX_PUT_BYTES {
            // The ordinary put searches again, or returns the error for the size.
            return self.put(key, value, lease);
        }
        let head = next_head(previous.head, self.next_revision(), lease);
        self.put_with_head(key, &descent, &previous, head, value)
    }

    /// Sets a key. `next` computes the new head from the previous head and the next revision.
    pub(super) fn put_as(
        &mut self,
        key: &[u8],
        value: &[u8],
        next: impl FnOnce(Option<Head>, Revision) -> Head,
    ) -> Result<Head, Error> {
        self.put_numbered(key, value, false, next)
    }

    #[inline(always)]
    fn put_numbered(
        &mut self,
        key: &[u8],
        value: &[u8],
        may_be_blind: bool,
        next: impl FnOnce(Option<Head>, Revision) -> Head,
    ) -> Result<Head, Error> {
        let bytes = key.len() + value.len();
        if bytes > MAX_PUT_BYTES {
            let limit = MAX_PUT_BYTES as u64;
            return Err(Error::Limit { what: "length of key and value", found: bytes as u64, limit });
        }

        // `descent` has the key's place in its leaf. The new head is stored through it, without a second search.
        let tree_key = self.tree_key(key)?;
        let (encoded, descent) = self.store.working.tree.find_for_put(schema::KEYS, &tree_key)?;
        let stored = decode_found_head(&tree_key, encoded)?;
        let previous = self.store.previous(key, stored, may_be_blind)?;

        let head = next(previous.head, self.next_revision());
        self.put_with_head(key, &descent, &previous, head, value)
    }

    /// The rest of a put, once its new `head` is known.
    #[inline(always)]
    fn put_with_head(
        &mut self,
        key: &[u8],
        descent: &Descent<'_>,
        previous: &Previous,
        head: Head,
        value: &[u8],
    ) -> Result<Head, Error> {
        self.begin_change()?;

        let prev = previous.head.unwrap_or_default();
        // The lease entry of a long key names its newest record, so every put replaces it.
        let replaces_lease_entry = prev.lease != head.lease || (head.lease != 0 && is_long(key));
        fault!(EngineFault::StaleLongKeyLease, let replaces_lease_entry = prev.lease != head.lease);
        if replaces_lease_entry {
            self.detach(key, &prev)?;
            self.attach(key, &head)?;
        }

        self.write_change(key, descent, previous, head, Some(value))?;
        Ok(head)
    }

    /// Deletes a key; false when it does not exist.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Error> {
        // A long key that does not exist must not get a label.
        if is_long(key) && self.store.contents().get_without_numbers(key, 0)?.is_none() {
            return Ok(false);
        }
        let tree_key = self.tree_key(key)?;
        let (previous, descent) = self.find_head(key, &tree_key)?;
        let Some(prev) = previous.head else { return Ok(false) };
        let head = Head::of_tombstone(self.next_revision());

        self.begin_change()?;
        fault!(EngineFault::LeaseNotDetached, let prev = Head { lease: 0, ..prev });
        self.detach(key, &prev)?;
        self.write_change(key, &descent, &previous, head, None)?;
        Ok(true)
    }

    /// Ends the write. Readers see it after [`Store::publish`].
    #[inline]
    pub fn finish(mut self) -> Result<FinishedWrite, Error> {
        let revision = self.current_revision();
        // With a count above 0, `drop` would treat the write as abandoned.
        self.change_count = 0;
        self.store.working.state.revision = revision;
        Ok(FinishedWrite { revision, changes: std::mem::take(&mut self.changes) })
    }

    /// Ends the write at `revision` without reporting its changes.
    pub(super) fn finish_at(mut self, revision: i64) {
        assert!(
            !self.store.reporter.defers_changes(),
            "a store that defers its changes would report these too"
        );
        self.change_count = 0;
        self.store.working.state.revision = revision;
    }

    /// Continues a write that [`Write::suspend`] has ended after this many changes.
    pub(super) fn resume_after(mut self, change_count: i64) -> Write<'s> {
        self.change_count = change_count;
        self
    }

    /// Ends the write without advancing the revision. Returns its number of changes.
    pub(super) fn suspend(mut self) -> i64 {
        std::mem::take(&mut self.change_count)
    }

    /// Marks the start of a change of several tree entries. Fails without marking if the tree is poisoned.
    pub(super) fn begin_change(&mut self) -> Result<(), Error> {
        self.store.working.tree.check_usable()?;
        self.has_partial_change = true;
        Ok(())
    }

    /// The key in the bucket `keys`. Assigns a label to a new long key.
    #[inline(always)]
    pub(super) fn tree_key<'k>(&mut self, key: &'k [u8]) -> Result<Cow<'k, [u8]>, Error> {
        if is_long(key) {
            self.store.reserve_for_key(key.len() as u64);
            return Ok(Cow::Owned(self.label(key)?));
        }
        Ok(Cow::Borrowed(key))
    }

    /// The state of a key that may be deleted, and the place of its head.
    #[inline(always)]
    pub(super) fn find_head<'k>(
        &mut self,
        key: &[u8],
        tree_key: &'k [u8],
    ) -> Result<(Previous, Descent<'k>), Error> {
        let (encoded, descent) = self.store.working.tree.find_for_delete(schema::KEYS, tree_key)?;
        let stored = decode_found_head(tree_key, encoded)?;
        Ok((self.store.previous(key, stored, false)?, descent))
    }

    fn next_revision(&self) -> Revision {
        Revision::new(self.start_revision() + 1, self.change_count)
    }

    /// Writes the record and the head of one change: a put, or a deletion when there is no value. It ends the change
    /// that [`Write::begin_change`] has started.
    pub(super) fn write_change(
        &mut self,
        key: &[u8],
        descent: &Descent<'_>,
        previous: &Previous,
        head: Head,
        value: Option<&[u8]>,
    ) -> Result<(), Error> {
        let stored = &previous.stored;
        let is_deletion = value.is_none();
        let (mut next, skips) = StoredHead::successor(stored.as_ref(), head, is_deletion);
        let revision = next.revision();
        let store = &mut *self.store;

        // The record is first, because the head stores the record's location.
        let links = Links { previous: stored.as_ref().map(StoredHead::revision), skips: &skips };
        let mut record = NewRecord::new(&links, &head, key, value);
        if previous.link.is_blind {
            record.mark_as_blind();
            store.working.state.base.last_blind_put = revision.main;
            if store.exclusive.is_none() {
                store.reporter.note_inexact_change();
            }
        }
        next.location = store.append_record(revision, &record)?;
        store.compressor.note_record(revision, value);
        let base = &mut store.working.state.base;
        if base.history_from == 0
            && let Some(stored) = stored
        {
            base.replaced_bytes = base.replaced_bytes.saturating_add(stored.location.len.into());
        }
        if is_long(key) {
            let existed = previous.head.is_some() || previous.link.is_blind;
            store.count_long_key(key.len() as u64, i64::from(!is_deletion) - i64::from(existed));
            let base = &mut store.working.state.base;
            let bytes_of =
                |of: &StoredHead| copied_key_bytes(key, of.deleted, of.head.lease, of.location.len);
            base.copied_key_bytes = base
                .copied_key_bytes
                .saturating_add(bytes_of(&next))
                .saturating_sub(stored.as_ref().map_or(0, bytes_of));
            store.working.tree.reserve_mut().copied_key_bytes = base.copied_key_bytes;
        }

        if stored.is_none() {
            store.working.tables.add_head(key);
        }
        next.link = previous.link;
        store.writes.scratch.clear();
        next.encode(&mut store.writes.scratch);
        store.working.tree.put_at(descent, &store.writes.scratch, next.weight())?;

        // An exclusive write reports no changes.
        if store.exclusive.is_none() {
            let kind = if is_deletion { ChangeKind::Delete } else { ChangeKind::Put };
            let event_bytes = next.location.len as usize - record.event_offset();
            let summary = ChangeSummary { revision, lease: head.lease, prev: previous.head, event_bytes };
            store.reporter.report(summary, kind, &record, &mut self.changes);
        }

        self.change_count += 1;
        self.has_partial_change = false;
        Ok(())
    }

    /// Adds `key` to the keys of the lease of `head`, if it has one.
    fn attach(&mut self, key: &[u8], head: &Head) -> Result<(), Error> {
        if head.lease == 0 {
            return Ok(());
        }
        let (bucket, entry) = lease_entry(&mut self.store.writes.scratch, key, head);
        self.store.working.tree.put(bucket, entry, b"", Weight::Live)
    }

    /// Removes `key` from the keys of the lease of `head`, if it has one.
    pub(super) fn detach(&mut self, key: &[u8], head: &Head) -> Result<(), Error> {
        if head.lease == 0 {
            return Ok(());
        }
        let (bucket, entry) = lease_entry(&mut self.store.writes.scratch, key, head);
        self.store.working.tree.delete(bucket, entry)?;

        let WriteState { recorded_leases, detached_leases, .. } = &mut self.store.writes;
        if recorded_leases.as_ref().is_some_and(|leases| leases.contains(&head.lease)) {
            detached_leases.push(head.lease);
        }
        Ok(())
    }
}

impl Drop for Write<'_> {
    #[inline]
    fn drop(&mut self) {
        // A partial request must never be published.
        if self.has_partial_change || self.change_count > 0 {
            self.store.writes.abandoned = true;
        }
    }
}

/// The state of a key before a change.
pub(super) struct Previous {
    /// Its head in the young layer.
    pub(super) stored: Option<StoredHead>,
    /// `None` if it does not exist, or seems not to for a blind put.
    pub(super) head: Option<Head>,
    /// For the next head.
    pub(super) link: BaseLink,
}

/// A key of the writer's state, for a decision and then [`Write::put_found`].
pub struct FoundKey<'k> {
    key: &'k [u8],
    previous: Previous,
    descent: Descent<'k>,
}

impl FoundKey<'_> {
    /// `None` if the key does not exist.
    #[inline]
    pub fn head(&self) -> Option<Head> {
        self.previous.head
    }
}

impl Store {
    /// Looks up a key that will probably be put. `None` for a long key.
    pub fn find_key<'k>(&self, key: &'k [u8]) -> Result<Option<FoundKey<'k>>, Error> {
        if is_long(key) {
            return Ok(None);
        }
        let (encoded, descent) = self.working.tree.find(schema::KEYS, key)?;
        let stored = decode_found_head(key, encoded)?;
        Ok(Some(FoundKey { key, previous: self.previous(key, stored, false)?, descent }))
    }

    /// Completes what the young layer has for a key.
    #[inline(always)]
    pub(super) fn previous(
        &self,
        key: &[u8],
        stored: Option<StoredHead>,
        may_be_blind: bool,
    ) -> Result<Previous, Error> {
        let link = stored.as_ref().map_or(BaseLink::default(), |stored| stored.link);
        let mut previous = Previous { head: existing(&stored), stored, link };
        let has_entries = self.working.state.base.data_bytes > 0;
        if (link.is_blind && !may_be_blind) || (previous.stored.is_none() && has_entries) {
            self.look_into_base(key, &mut previous, may_be_blind)?;
        }
        Ok(previous)
    }

    /// For a key without a head, or with a blind one.
    fn look_into_base(&self, key: &[u8], previous: &mut Previous, may_be_blind: bool) -> Result<(), Error> {
        if may_be_blind && self.working.allows_blind_put(key)? {
            previous.link.is_blind = true;
            return Ok(());
        }
        let contents = self.contents().for_batch();
        let (head, is_in_base) = match previous.head {
            Some(head) => {
                let blind = KeyState { head, stored: Stored::Kept, is_first: false };
                let (exact, is_in_base) = contents.resolve_blind(key, blind)?;
                (Some(exact.head), is_in_base)
            }
            None => {
                let head = contents.base_state(key, Numbers::Exact)?.map(|found| found.head);
                (head, head.is_some())
            }
        };
        previous.head = head;
        previous.link = BaseLink { is_blind: false, is_in_base };
        Ok(())
    }

    #[inline]
    pub(super) fn assert_no_partial_write(&self) {
        assert!(!self.writes.abandoned, "a write was dropped unfinished: the store holds a partial request");
    }
}

/// Decodes the result of a lookup in the bucket `keys`.
#[inline(always)]
fn decode_found_head(tree_key: &[u8], encoded: Option<&[u8]>) -> Result<Option<StoredHead>, Error> {
    match encoded {
        Some(bytes) => decode_head(tree_key, bytes).map(Some),
        None => Ok(None),
    }
}

/// The head after a put at `revision`. The put of a key that does not exist begins a generation.
#[inline]
pub(super) fn next_head(prev: Option<Head>, revision: Revision, lease: i64) -> Head {
    let Revision { main: modified, sub } = revision;
    match prev {
        Some(prev) => Head { create: prev.create, modified, sub, version: prev.version + 1, lease },
        None => Head { create: modified, modified, sub, version: 1, lease },
    }
}

/// The head of a key, unless the key is deleted or unknown.
#[inline]
fn existing(stored: &Option<StoredHead>) -> Option<Head> {
    match stored {
        Some(stored) if !stored.deleted => Some(stored.head),
        _ => None,
    }
}

/// The bucket and the key of the entry that attaches `key` to the lease of `head`.
pub(super) fn lease_entry<'b>(scratch: &'b mut Vec<u8>, key: &[u8], head: &Head) -> (Bucket, &'b [u8]) {
    scratch.clear();
    scratch.extend_from_slice(&head.lease.to_be_bytes());
    if is_long(key) {
        scratch.extend_from_slice(&head.revision().to_key());
        return (schema::LONG_LEASE_KEYS, scratch);
    }
    scratch.extend_from_slice(key);
    (schema::LEASE_KEYS, scratch)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;
    use std::sync::Arc;

    use crate::limits::PAGE_BYTES;
    use crate::{Error, Options, OsFile, Store, schema};

    const BUCKET_AT: usize = 5;

    #[test]
    fn a_put_ignores_an_outdated_lookup() {
        let mut store = Store::open(Arc::new(crate::tests::memory_file()), Options::default()).unwrap();
        for version in [2, 4] {
            let found = store.find_key(b"k").unwrap().unwrap();
            let mut write = store.begin();
            write.put(b"k", b"between", 0).unwrap();
            assert_eq!(write.put_found(found, b"v", 0).unwrap().version, version);
            write.finish().unwrap();
        }
        assert_eq!(store.contents().audit().unwrap(), [""; 0]);
    }

    #[test]
    fn a_partly_failed_change_abandons_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let open = || Store::open(Arc::new(OsFile::open(&path).unwrap()), Options::default()).unwrap();
        let mut store = open();
        let mut write = store.begin();
        write.put(b"k", b"v", 5).unwrap();
        write.finish().unwrap();
        store.publish();
        let done = store.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
        store.end_checkpoint(done).unwrap();
        drop(store);
        let bytes = std::fs::read(&path).unwrap();
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        for (number, page) in bytes.chunks(PAGE_BYTES).enumerate().skip(2) {
            if page[BUCKET_AT] == schema::LEASE_KEYS.0 {
                file.write_all_at(&[0xff; 64], (number * PAGE_BYTES + 64) as u64).unwrap();
            }
        }
        let corrupt = |result: Result<(), Error>| matches!(result, Err(Error::Damaged { .. }));

        let mut store = open();
        assert!(corrupt(store.begin().put(b"k", b"w", 6).map(drop)));
        assert!(store.writes.abandoned, "dropped after the failure");

        let mut store = open();
        let mut write = store.begin();
        assert!(corrupt(write.delete(b"k").map(drop)));
        write.finish().unwrap();
        assert!(store.writes.abandoned, "finished in spite of the failure");

        let mut store = open();
        store.begin().delete(b"none").unwrap();
        assert!(!store.writes.abandoned, "no change was started");
        store.working.tree.poison();
        assert!(matches!(store.begin().put(b"k", b"w", 5), Err(Error::Poisoned)));
        assert!(!store.writes.abandoned, "a poisoned store rejects the change before it starts");
    }
}

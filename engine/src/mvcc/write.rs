//! A write: the changes of one applied request. They share a main revision and are invisible until published.

use std::borrow::Cow;

use bytes::Bytes;
use mutants::fault;

use super::deferred_changes::ChangeSummary;
use super::layout::extent::{DIR_ENTRY_BYTES, HEAD_BYTES};
use super::layout::head::StoredHead;
use super::layout::long_keys::is_long;
use super::layout::record::{self, Links, NewRecord};
use super::read::contents::{Contents, decode_head};
use super::store::Store;
use super::{Head, Revision, StoreEvent};
use crate::btree::{Descent, Weight};
use crate::error::Error;
use crate::limits;
use crate::schema::{self, Bucket};

/// The maximum combined size of the key and value of a put. The caller must reject larger requests before the write
/// begins.
pub const MAX_PUT_BYTES: usize =
    limits::MAX_VALUE_BYTES - record::OVERHEAD_BYTES - HEAD_BYTES - DIR_ENTRY_BYTES;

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
    count: i64,
    /// A change of several tree entries is incomplete. Stays set if one of its steps fails.
    partial: bool,
}

impl<'s> Write<'s> {
    #[inline]
    pub(crate) fn new(store: &'s mut Store) -> Write<'s> {
        Write { store, changes: Vec::new(), count: 0, partial: false }
    }

    /// The revision before this write.
    #[inline]
    pub fn start_revision(&self) -> i64 {
        self.store.state.revision
    }

    /// The start revision, or one more as soon as something has changed.
    #[inline]
    pub fn current_revision(&self) -> i64 {
        self.start_revision() + i64::from(self.count > 0)
    }

    /// The store's contents, this write's own changes included.
    pub fn view_current(&self) -> Contents<'_> {
        Contents::of_writer(
            &self.store.tree,
            self.current_revision(),
            &self.store.state,
            &self.store.retained,
        )
    }

    /// Sets a key, attaches it to `lease` (0 for none) and returns its new head. Fails without a change if key and
    /// value exceed [`MAX_PUT_BYTES`].
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: i64) -> Result<Head, Error> {
        self.put_as(key, value, |prev, revision| next_head(prev, revision, lease))
    }

    /// Like [`Write::put`], without a second search if nothing has changed since the key was found.
    #[doc(hidden)]
    pub fn put_found(&mut self, found: FoundKey<'_>, value: &[u8], lease: i64) -> Result<Head, Error> {
        let FoundKey { key, stored, descent } = found;
        if !self.store.tree.is_current(&descent) || key.len() + value.len() > MAX_PUT_BYTES {
            return self.put(key, value, lease);
        }
        let head = next_head(existing(&stored), self.next_revision(), lease);
        self.replace(key, descent, &stored, head, value)
    }

    /// Sets a key. `next` computes the new head from the previous head and the next revision.
    pub(super) fn put_as(
        &mut self,
        key: &[u8],
        value: &[u8],
        next: impl FnOnce(Option<Head>, Revision) -> Head,
    ) -> Result<Head, Error> {
        if key.len() + value.len() > MAX_PUT_BYTES {
            let found = (key.len() + value.len()) as u64;
            let limit = MAX_PUT_BYTES as u64;
            return Err(Error::Limit { what: "length of key and value", found, limit });
        }
        let entry = self.entry(key)?;
        let (bytes, descent) = self.store.tree.find_for_put(schema::KEYS, &entry)?;
        let stored = bytes.map(|bytes| decode_head(&entry, bytes)).transpose()?;
        let head = next(existing(&stored), self.next_revision());
        self.replace(key, descent, &stored, head, value)
    }

    #[inline(always)]
    fn replace(
        &mut self,
        key: &[u8],
        descent: Descent<'_>,
        stored: &Option<StoredHead>,
        head: Head,
        value: &[u8],
    ) -> Result<Head, Error> {
        self.begin_change()?;
        let prev = existing(stored).unwrap_or_default();
        let lease = head.lease;
        // The lease entry of a long key names its newest record, so every put replaces it.
        let reattach = prev.lease != lease || (lease != 0 && is_long(key));
        fault!(EngineFault::StaleLongKeyLease, let reattach = prev.lease != lease);
        if reattach {
            self.detach(key, &prev)?;
            self.attach(key, &head)?;
        }
        self.append(key, descent, stored, head, Some(value))?;
        Ok(head)
    }

    /// Deletes a key; false when it does not exist.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Error> {
        let labeled;
        let entry = if is_long(key) {
            let Some(found) = self.store.contents().tree_key_of(key)? else { return Ok(false) };
            labeled = found;
            &labeled
        } else {
            key
        };
        let (stored, descent) = self.stored(entry)?;
        let Some(prev) = existing(&stored) else { return Ok(false) };
        let Revision { main: modified, sub } = self.next_revision();
        let head = Head { modified, sub, ..Head::default() };
        self.begin_change()?;
        fault!(EngineFault::LeaseNotDetached, let prev = Head { lease: 0, ..prev });
        self.detach(key, &prev)?;
        self.append(key, descent, &stored, head, None)?;
        Ok(true)
    }

    /// Ends the write. Readers see it after [`Store::publish`].
    #[inline]
    pub fn finish(mut self) -> Result<FinishedWrite, Error> {
        let revision = self.current_revision();
        self.count = 0;
        self.store.state.revision = revision;
        Ok(FinishedWrite { revision, changes: std::mem::take(&mut self.changes) })
    }

    /// As [`Write::finish`], with the changes appended to a list that the caller keeps; returns the revision.
    pub fn finish_into(self, changes: &mut Vec<Change>) -> Result<i64, Error> {
        let mut finished = self.finish()?;
        changes.append(&mut finished.changes);
        Ok(finished.revision)
    }

    /// Ends the write at `revision` without reporting its changes.
    pub(super) fn finish_at(mut self, revision: i64) {
        debug_assert!(self.store.deferred.is_none(), "its changes would be reported");
        self.count = 0;
        self.store.state.revision = revision;
    }

    /// Marks the start of a change of several tree entries. Fails without marking if the tree is poisoned.
    pub(super) fn begin_change(&mut self) -> Result<(), Error> {
        self.store.tree.check_usable()?;
        self.partial = true;
        Ok(())
    }

    /// The tree key of a key. Assigns a label to a new long key.
    #[inline(always)]
    pub(super) fn entry<'k>(&mut self, key: &'k [u8]) -> Result<Cow<'k, [u8]>, Error> {
        Ok(if is_long(key) { Cow::Owned(self.label(key)?) } else { Cow::Borrowed(key) })
    }

    /// The stored head under a tree key, and the path to it.
    pub(super) fn stored<'k>(&self, entry: &'k [u8]) -> Result<(Option<StoredHead>, Descent<'k>), Error> {
        let (bytes, descent) = self.store.tree.find(schema::KEYS, entry)?;
        Ok((bytes.map(|bytes| decode_head(entry, bytes)).transpose()?, descent))
    }

    fn next_revision(&self) -> Revision {
        Revision::new(self.start_revision() + 1, self.count)
    }

    /// Writes the record and the head of one change: a put, or a deletion when there is no value.
    pub(super) fn append(
        &mut self,
        key: &[u8],
        descent: Descent<'_>,
        stored: &Option<StoredHead>,
        head: Head,
        value: Option<&[u8]>,
    ) -> Result<(), Error> {
        let (kind, weight) = match value {
            Some(_) => (ChangeKind::Put, Weight::Live),
            None => (ChangeKind::Delete, Weight::Dead),
        };
        let (mut next, skips) = StoredHead::successor(stored.as_ref(), head, value.is_none());
        let links = Links { previous: stored.as_ref().map(StoredHead::revision), skips: &skips };

        let record = NewRecord::new(&links, &head, key, value);

        let store = &mut *self.store;
        let revision = next.revision();
        next.location = store.append_record(revision, &record)?;
        store.scratch.clear();
        next.encode(&mut store.scratch);
        store.tree.put_at(descent, &store.scratch, weight)?;

        let bytes = next.location.len as usize - record.event_offset();
        let summary = ChangeSummary { revision, lease: head.lease, prev: existing(stored), bytes };
        match &mut store.deferred {
            Some(deferred) if store.observer.is_none() => deferred.push(summary),
            _ => self.report(summary, kind, &record),
        }
        self.count += 1;
        self.partial = false;
        Ok(())
    }

    /// Makes the event of a change at once.
    #[inline(never)]
    fn report(&mut self, summary: ChangeSummary, kind: ChangeKind, record: &NewRecord<'_>) {
        let parts @ [_, key, ..] = record.parts();
        let event = Bytes::from(parts.concat()).slice(record.event_offset()..);
        let change = summary.with_event(kind, key.len(), event);
        self.store.notify(StoreEvent::Change(&change));
        match &mut self.store.deferred {
            Some(deferred) => deferred.push(summary),
            None => self.changes.push(change),
        }
    }

    fn attach(&mut self, key: &[u8], head: &Head) -> Result<(), Error> {
        if head.lease == 0 {
            return Ok(());
        }
        let (bucket, entry) = lease_entry(&mut self.store.scratch, key, head);
        self.store.tree.put(bucket, entry, b"", Weight::Live)
    }

    pub(super) fn detach(&mut self, key: &[u8], head: &Head) -> Result<(), Error> {
        if head.lease == 0 {
            return Ok(());
        }
        let (bucket, entry) = lease_entry(&mut self.store.scratch, key, head);
        self.store.tree.delete(bucket, entry)?;
        Ok(())
    }
}

impl Drop for Write<'_> {
    #[inline]
    fn drop(&mut self) {
        // A partial request must never be published.
        if self.partial || self.count > 0 {
            self.store.abandoned = true;
        }
    }
}

/// A key of the writer's state, for a decision and then [`Write::put_found`].
#[doc(hidden)]
pub struct FoundKey<'k> {
    key: &'k [u8],
    stored: Option<StoredHead>,
    descent: Descent<'k>,
}

impl FoundKey<'_> {
    /// `None` if the key does not exist.
    #[inline]
    pub fn head(&self) -> Option<Head> {
        existing(&self.stored)
    }
}

impl Store {
    /// Looks up a key that will probably be put. `None` for a long key.
    #[doc(hidden)]
    pub fn find_key<'k>(&self, key: &'k [u8]) -> Result<Option<FoundKey<'k>>, Error> {
        if is_long(key) {
            return Ok(None);
        }
        let (bytes, descent) = self.tree.find(schema::KEYS, key)?;
        let stored = bytes.map(|bytes| decode_head(key, bytes)).transpose()?;
        Ok(Some(FoundKey { key, stored, descent }))
    }
}

#[inline]
fn next_head(prev: Option<Head>, Revision { main: modified, sub }: Revision, lease: i64) -> Head {
    match prev {
        Some(prev) => Head { create: prev.create, modified, sub, version: prev.version + 1, lease },
        None => Head { create: modified, modified, sub, version: 1, lease },
    }
}

#[inline]
pub(super) fn existing(stored: &Option<StoredHead>) -> Option<Head> {
    stored.as_ref().filter(|stored| !stored.deleted).map(|stored| stored.head)
}

/// The bucket and the key of the entry that attaches `key` to the lease of `head`.
pub(super) fn lease_entry<'b>(scratch: &'b mut Vec<u8>, key: &[u8], head: &Head) -> (Bucket, &'b [u8]) {
    scratch.clear();
    scratch.extend_from_slice(&head.lease.to_be_bytes());
    if is_long(key) {
        scratch.extend_from_slice(&Revision::new(head.modified, head.sub).to_key());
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
        assert!(store.abandoned, "dropped after the failure");

        let mut store = open();
        let mut write = store.begin();
        assert!(corrupt(write.delete(b"k").map(drop)));
        write.finish().unwrap();
        assert!(store.abandoned, "finished in spite of the failure");

        let mut store = open();
        store.begin().delete(b"none").unwrap();
        assert!(!store.abandoned, "no change was started");
        store.tree.poison();
        assert!(matches!(store.begin().put(b"k", b"w", 5), Err(Error::Poisoned)));
        assert!(!store.abandoned, "a poisoned store rejects the change before it starts");
    }
}

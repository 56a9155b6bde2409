//! A write: the changes of one applied request. They share a main revision and are invisible until published.

use std::borrow::Cow;

use bytes::{Buf, Bytes, BytesMut};
use mutants::fault;

use super::layout::extent::{DIR_ENTRY_BYTES, HEAD_BYTES};
use super::layout::head::StoredHead;
use super::layout::long_keys::is_long;
use super::layout::record::{self, Links};
use super::read::contents::{Contents, decode_head};
use super::store::Store;
use super::{Head, Revision, StoreEvent};
use crate::btree::{Descent, Weight};
use crate::error::Error;
use crate::limits;
use crate::schema::{self, Bucket};

/// The largest capacity of a change list that is reused by the next write.
const MAX_REUSED_CHANGES: usize = 1024;

/// The size of the allocation that records share until the watchers drop them.
const RECORD_BUFFER_BYTES: usize = 64 << 10;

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
    changes: Vec<Change>,
    /// A change of several tree entries is incomplete. Stays set if one of its steps fails.
    partial: bool,
}

impl<'s> Write<'s> {
    pub(crate) fn new(store: &'s mut Store) -> Write<'s> {
        let changes = std::mem::take(&mut store.changes);
        Write { store, changes, partial: false }
    }

    /// The revision before this write.
    pub fn start_revision(&self) -> i64 {
        self.store.state.revision
    }

    /// The start revision, or one more as soon as something has changed.
    pub fn current_revision(&self) -> i64 {
        self.start_revision() + i64::from(!self.changes.is_empty())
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
        self.put_as(key, value, lease, |prev, Revision { main: modified, sub }| match prev {
            Some(prev) => Head { create: prev.create, modified, sub, version: prev.version + 1, lease },
            None => Head { create: modified, modified, sub, version: 1, lease },
        })
    }

    /// Sets a key. `next` computes the new head from the previous head and the next revision.
    pub(super) fn put_as(
        &mut self,
        key: &[u8],
        value: &[u8],
        lease: i64,
        next: impl FnOnce(Option<Head>, Revision) -> Head,
    ) -> Result<Head, Error> {
        if key.len() + value.len() > MAX_PUT_BYTES {
            let (found, limit) = ((key.len() + value.len()) as u64, MAX_PUT_BYTES as u64);
            return Err(Error::Limit { what: "length of key and value", found, limit });
        }
        let entry = self.entry(key)?;
        let (bytes, descent) = self.store.tree.find_for_put(schema::KEYS, &entry)?;
        let stored = bytes.map(|bytes| decode_head(&entry, bytes)).transpose()?;
        let prev = existing(&stored);
        let head = next(prev, self.next_revision());
        self.begin_change()?;
        let prev = prev.unwrap_or_default();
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
        self.append(key, descent, stored, head, None)?;
        Ok(true)
    }

    /// Ends the write. Readers see it after [`Store::publish`].
    pub fn finish(mut self) -> Result<FinishedWrite, Error> {
        let revision = self.current_revision();
        self.store.state.revision = revision;
        Ok(FinishedWrite { revision, changes: std::mem::take(&mut self.changes) })
    }

    /// As [`Write::finish`], with the changes appended to a list that the caller keeps; returns the revision.
    pub fn finish_into(mut self, changes: &mut Vec<Change>) -> Result<i64, Error> {
        let revision = self.current_revision();
        self.store.state.revision = revision;
        changes.append(&mut self.changes);
        Ok(revision)
    }

    /// Ends the write at `revision` without reporting its changes.
    pub(super) fn finish_at(mut self, revision: i64) {
        self.changes.clear();
        self.store.state.revision = revision;
    }

    /// Marks the start of a change of several tree entries. Fails without marking if the tree is poisoned.
    pub(super) fn begin_change(&mut self) -> Result<(), Error> {
        self.store.tree.check_usable()?;
        self.partial = true;
        Ok(())
    }

    /// The tree key of a key. Assigns a label to a new long key.
    pub(super) fn entry<'k>(&mut self, key: &'k [u8]) -> Result<Cow<'k, [u8]>, Error> {
        Ok(if is_long(key) { Cow::Owned(self.label(key)?) } else { Cow::Borrowed(key) })
    }

    /// The stored head under a tree key, and the path to it.
    pub(super) fn stored<'k>(&self, entry: &'k [u8]) -> Result<(Option<StoredHead>, Descent<'k>), Error> {
        let (bytes, descent) = self.store.tree.find(schema::KEYS, entry)?;
        Ok((bytes.map(|bytes| decode_head(entry, bytes)).transpose()?, descent))
    }

    fn next_revision(&self) -> Revision {
        Revision::new(self.start_revision() + 1, self.changes.len() as i64)
    }

    /// Writes the record and the head of one change: a put, or a deletion when there is no value.
    pub(super) fn append(
        &mut self,
        key: &[u8],
        descent: Descent<'_>,
        stored: Option<StoredHead>,
        head: Head,
        value: Option<&[u8]>,
    ) -> Result<(), Error> {
        let (kind, weight) = match value {
            Some(_) => (ChangeKind::Put, Weight::Live),
            None => (ChangeKind::Delete, Weight::Dead),
        };
        let (mut next, skips) = StoredHead::successor(stored.as_ref(), head, value.is_none());
        let links = Links { previous: stored.as_ref().map(StoredHead::revision), skips: &skips };

        let store = &mut *self.store;
        reserve(&mut store.record_buffer, record::OVERHEAD_BYTES + key.len() + value.map_or(0, <[u8]>::len));
        let event = match value {
            Some(value) => record::encode_put(&mut store.record_buffer, &links, &head, key, value),
            None => record::encode_tombstone(&mut store.record_buffer, &links, &head, key),
        };
        let mut record = store.record_buffer.split().freeze();
        // The key is the event's first field, after its tag and length. The slice is taken before the changes of the
        // tree, because its atomic operation would wait for their stores.
        let key_at = event + 1 + super::layout::varint::length(key.len() as u64);
        let key = if key.is_empty() { Bytes::new() } else { record.slice(key_at..key_at + key.len()) };
        let revision = next.revision();
        next.location = store.append_record(revision, &record)?;
        record.advance(event);

        store.scratch.clear();
        next.encode(&mut store.scratch);
        store.tree.put_at(descent, &store.scratch, weight)?;

        let prev = existing(&stored);
        let change = Change { revision, kind, key, record, lease: head.lease, prev };
        store.notify(StoreEvent::Change(&change));
        self.changes.push(change);
        self.partial = false;
        Ok(())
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
    fn drop(&mut self) {
        // A partial request must never be published.
        if self.partial || !self.changes.is_empty() {
            self.store.abandoned = true;
        }
        self.changes.clear();
        if self.changes.capacity() <= MAX_REUSED_CHANGES {
            self.store.changes = std::mem::take(&mut self.changes);
        }
    }
}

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

/// Reserves `bytes` bytes in the buffer, without ever copying its contents.
fn reserve(record_buffer: &mut BytesMut, bytes: usize) {
    if record_buffer.capacity() - record_buffer.len() < bytes {
        *record_buffer = BytesMut::with_capacity(bytes.max(RECORD_BUFFER_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;
    use std::sync::Arc;

    use crate::limits::PAGE_BYTES;
    use crate::{Error, Options, OsFile, Store, schema};

    const BUCKET_AT: usize = 5;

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

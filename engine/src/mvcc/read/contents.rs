//! Reads of single keys at any revision, in a view or in the write in progress.
//!
//! A get prefetches its record in a repacked extent. Without that, gets of compressed JSON take 7 % more CPU time.

use bytes::Bytes;

use super::data_bytes::Recent;
use super::item::Item;
use super::prefetch::prefetch_record;
use super::records::{Located, RecordFinder, encoded_record_in, missing, parse_extent, record_in};
use crate::btree::{BucketView, CopyingCursor, Cursor, OpenBytes, ReadContext, ReadMode, Trust, Value};
use crate::error::Error;
use crate::limits::MAX_KEY_BYTES;
use crate::mmap::prefetch;
use crate::mvcc::base::{BaseState, Numbers, Tables};
use crate::mvcc::compression::Retained;
use crate::mvcc::inconsistencies::{malformed_head, malformed_record, misplaced_record};
use crate::mvcc::layout::extent::{Extent, Location};
use crate::mvcc::layout::head::StoredHead;
use crate::mvcc::layout::record::{Event, Record};
use crate::mvcc::layout::state::State;
use crate::mvcc::{Head, KeyValueRef, Revision, StoredRecord, SystemBucket, View, Working};
use crate::schema::{self, Bucket};
use crate::short_bytes::is_equal;

/// Why a revision can't be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RevisionError {
    /// The revision is below the compact revision.
    #[error("required revision has been compacted (compact revision {compact_revision})")]
    Compacted {
        /// The oldest revision that can still be read.
        compact_revision: i64,
    },
    /// The revision is above the current revision.
    #[error("required revision is a future revision (current revision {current_revision})")]
    Future {
        /// The newest revision that can be read.
        current_revision: i64,
    },
}

/// The contents of the store as a [`View`] or a running [`Write`](crate::mvcc::Write) sees them.
///
/// Every `at` is a revision between the compact and the current one (see [`Contents::check`]), or 0 or
/// less for the latest.
#[derive(Clone, Copy)]
pub struct Contents<'v> {
    source: Source<'v>,
    trust: Trust,
    revision: i64,
    state: &'v State,
    pub(crate) mode: ReadMode,
}

/// A published state, or the writer's working state.
#[derive(Clone, Copy)]
enum Source<'v> {
    Published(&'v View),
    Writer(&'v Working),
}

impl<'v> Contents<'v> {
    #[inline]
    pub(crate) fn published(view: &'v View) -> Self {
        let source = Source::Published(view);
        let state = view.state();
        let trust = match view.trust {
            Trust::Unexpired => Trust::Unexpired,
            since => view.txn().view.pager.unexpired_trust(since),
        };
        Contents { source, trust, revision: state.revision, state, mode: view.mode }
    }

    /// `revision` is that of the running write, or the state's.
    pub(crate) fn of_writer(working: &'v Working, revision: i64) -> Self {
        let (source, state) = (Source::Writer(working), &working.state);
        Contents { source, trust: Trust::Unexpired, revision, state, mode: ReadMode::default() }.verifying()
    }

    /// The current revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The oldest revision that can be read; -1 when nothing was ever compacted.
    pub fn compact_revision(&self) -> i64 {
        self.state.compact
    }

    /// Validates `at` and returns the revision to read. 0 or less means the current revision.
    pub fn check(&self, at: i64) -> Result<i64, RevisionError> {
        if at <= 0 {
            return Ok(self.revision);
        }
        if at > self.revision {
            return Err(RevisionError::Future { current_revision: self.revision });
        }
        if at < self.state.compact {
            return Err(RevisionError::Compacted { compact_revision: self.state.compact });
        }
        Ok(at)
    }

    /// The key at a revision; `None` when it does not exist there.
    pub fn get<'k>(&self, key: &'k [u8], at: i64) -> Result<Option<Item<'k, 'v>>, Error> {
        self.count_read();
        Ok(self.state_of(key, at, Numbers::Exact)?.map(|found| found.item(key, *self)))
    }

    /// Like [`Contents::get`], for a caller that uses neither the create revision, the version nor the record. After a
    /// [blind put](crate::Store::set_blind_puts), that saves a read.
    pub fn get_without_numbers<'k>(&self, key: &'k [u8], at: i64) -> Result<Option<Item<'k, 'v>>, Error> {
        self.count_read();
        Ok(self.state_of(key, at, Numbers::Unused)?.map(|found| found.item(key, *self)))
    }

    /// The same, for a caller that will read the value.
    pub fn get_for_value<'k>(&self, key: &'k [u8], at: i64) -> Result<Option<Item<'k, 'v>>, Error> {
        self.count_read();
        Ok(self.state_for_value(key, at, Numbers::Unused)?.map(|found| found.item(key, *self)))
    }

    /// The key and its value at a revision; `None` when the key does not exist there.
    pub fn get_key_value(&self, key: &[u8], at: i64) -> Result<Option<KeyValueRef<'v>>, Error> {
        self.count_read();
        let Some(found) = self.state_for_value(key, at, Numbers::Exact)? else { return Ok(None) };
        found.item(key, *self).key_value().map(Some)
    }

    /// The keys attached to a lease, ascending.
    pub fn lease_keys(&self, lease: i64) -> Result<Vec<Bytes>, Error> {
        let mut keys = Vec::new();
        self.visit_lease_keys(lease, |key| {
            keys.push(Bytes::copy_from_slice(key));
            true
        })?;
        // The long keys of a lease are stored in the order of their revisions.
        keys.sort_unstable();
        Ok(keys)
    }

    /// The same contents, for results that are stored, sent to another member or compared. Reads through it verify
    /// every page, unless that was done after this call. Use it for one short operation.
    ///
    /// The contents of a [`Store`](crate::mvcc::Store) or a [`Write`](crate::mvcc::Write) already do that. Those of a
    /// [`View`] accept any verification since [`Store::expire_verifications`](crate::mvcc::Store::expire_verifications).
    #[inline]
    pub fn verifying(self) -> Self {
        Contents { trust: self.bucket(schema::KEYS).pager.fresh_trust(), ..self }
    }

    /// Like [`Contents::verifying`], for the gets and ranges of a view at any rate. They verify as little as proves their
    /// result: a record by the checksum in its head, and the absence of a head by one leaf.
    #[inline]
    pub fn verifying_again(self) -> Self {
        Contents { mode: ReadMode { verifies_again: true, ..self.mode }, ..self.verifying() }
    }

    /// The value of a key in a system bucket. It is always verified, as by [`Contents::verifying`].
    pub fn system_get(&self, bucket: SystemBucket, key: &[u8]) -> Result<Option<&'v [u8]>, Error> {
        self.verifying().lookup(bucket.bucket(), key)
    }

    /// Like [`Contents::system_get`], but verified only as the keys of these contents are.
    #[inline]
    pub fn system_lookup(&self, bucket: SystemBucket, key: &[u8]) -> Result<Option<&'v [u8]>, Error> {
        self.lookup(bucket.bucket(), key)
    }

    /// Passes the keys of a system bucket from `from` on to `visit`, while that returns true. They are verified as by
    /// [`Contents::system_lookup`].
    pub fn visit_system_keys(
        &self,
        bucket: SystemBucket,
        from: &[u8],
        mut visit: impl FnMut(&[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut cursor = self.cursor(bucket.bucket());
        let mut found = cursor.seek(from)?;
        while found && visit(cursor.key())? {
            found = cursor.next()?;
        }
        Ok(())
    }

    /// A verified copy of the last key of a system bucket that is below `key`.
    pub fn system_key_before(&self, bucket: SystemBucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let mut cursor = self.verifying().cursor(bucket.bucket());
        Ok(cursor.seek_before(key)?.then(|| cursor.key().to_vec()))
    }

    /// Verified copies of every entry of a system bucket, in key order.
    pub fn system_range(&self, bucket: SystemBucket) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let mut entries = Vec::new();
        self.system_entries::<Error>(bucket, |key, value| {
            entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            Ok(())
        })?;
        Ok(entries)
    }

    /// Calls `each` with a verified copy of every entry of a system bucket, in key order.
    pub fn system_entries<E: From<Error>>(
        &self,
        bucket: SystemBucket,
        each: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.system_entries_with_prefix(bucket, &[], each)
    }

    /// The same for the entries whose keys begin with `prefix`. It visits no others.
    pub fn system_entries_with_prefix<E: From<Error>>(
        &self,
        bucket: SystemBucket,
        prefix: &[u8],
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut cursor = self.copying_cursor(bucket.bucket());
        let mut found = cursor.seek(prefix)?;
        while found {
            cursor.load()?;
            if !cursor.key().starts_with(prefix) {
                break;
            }
            each(cursor.key(), cursor.value())?;
            found = cursor.next()?;
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn base(&self) -> &'v BaseState {
        &self.state.base
    }

    /// The size of the records that later changes have replaced. It is known only until the first compaction.
    pub fn replaced_bytes(&self) -> Option<u64> {
        (self.base().history_from == 0).then_some(self.base().replaced_bytes)
    }

    /// The oldest revision whose changes can be read. It is above the compact revision after a direct load.
    pub fn oldest_change(&self) -> i64 {
        self.base().history_from
    }

    /// Bytes of dropped records that still occupy their extents.
    pub(crate) fn dropped_bytes(&self) -> u64 {
        self.state.dropped_bytes
    }

    pub(crate) fn saved_bytes(&self) -> u64 {
        self.state.saved_bytes
    }

    /// An upper bound for the total length of any `keys` different keys.
    pub fn max_key_bytes(&self, keys: u64) -> u64 {
        let young = self.state.history_bytes.saturating_sub(self.state.saved_bytes);
        let stored = young.saturating_add(self.base().data_bytes);
        if self.state.long_keys { stored } else { stored.min(keys.saturating_mul(MAX_KEY_BYTES as u64)) }
    }

    /// Whether any extent has a compressed value.
    pub fn has_compressed_values(&self) -> bool {
        self.state.compressed
    }

    /// `None` in a store without compressed values.
    pub(in crate::mvcc) fn recent(&self) -> Option<Recent> {
        self.state.compressed.then_some(self.state.recent)
    }

    pub(crate) fn retained(&self) -> &'v Retained {
        match self.source {
            Source::Published(view) => &view.retained,
            Source::Writer(working) => &working.retained,
        }
    }

    #[inline]
    pub(crate) fn tables(&self) -> Option<&'v Tables> {
        match self.source {
            Source::Published(view) => view.tables(),
            Source::Writer(working) => working.tables.current.as_deref(),
        }
    }

    /// The writer's contents, for a lookup that needs the same upper pages as the others of its batch.
    #[inline]
    pub(crate) fn for_batch(self) -> Self {
        let Source::Writer(Working { tree, .. }) = self.source else { return self };
        Contents { trust: tree.trust_of_batch().unwrap_or(self.trust), ..self }
    }

    /// The same contents, for bytes that the caller verifies by other means.
    pub(crate) fn trusting(self) -> Self {
        Contents { trust: Trust::Unexpired, ..self }
    }

    /// Whether reads may take shortcuts and read ahead: they accept any verification that has not expired, or are those
    /// of a [verifying](View::verifying) view, which verifies a page once for many reads.
    #[inline]
    pub(crate) fn is_trusting(&self) -> bool {
        self.trust == Trust::Unexpired
            || self.mode.verifies_again
            || matches!(self.source, Source::Published(view) if view.is_verifying())
    }

    pub(crate) fn lookup(&self, bucket: Bucket, key: &[u8]) -> Result<Option<&'v [u8]>, Error> {
        match self.source {
            Source::Writer(Working { tree, .. }) if tree.has_cached_positions() => {
                let (value, _descent) = tree.find_in(self.bucket(bucket), key)?;
                Ok(value)
            }
            _ => self.bucket(bucket).get(key),
        }
    }

    pub(crate) fn cursor(&self, bucket: Bucket) -> Cursor<'v> {
        Cursor::new(self.bucket(bucket))
    }

    pub(crate) fn copying_cursor(&self, bucket: Bucket) -> CopyingCursor<'v> {
        CopyingCursor::new(self.bucket(bucket))
    }

    #[inline]
    pub(crate) fn bucket(&self, bucket: Bucket) -> BucketView<'v> {
        let (bucket, misses) = match self.source {
            Source::Published(view) => (view.txn().bucket(bucket), &view.misses),
            Source::Writer(Working { tree, .. }) => {
                let bucket = tree.bucket(bucket);
                (bucket, bucket.context.misses)
            }
        };
        let span_tables = bucket.span_tables.filter(|_| self.is_trusting());
        BucketView {
            trust: self.trust,
            context: ReadContext { mode: self.mode, misses },
            span_tables,
            ..bucket
        }
    }

    /// Call it for each get and range. See [`View::reads`].
    #[inline]
    pub(super) fn count_read(&self) {
        if let Source::Published(view) = self.source
            && self.is_trusting()
        {
            view.txn().view.pager.read_count.add_one();
        }
    }

    /// Whether these are the contents of a view whose reads may take shortcuts.
    #[inline]
    pub(crate) fn is_trusting_view(&self) -> bool {
        matches!(self.source, Source::Published(_)) && self.is_trusting()
    }

    pub(crate) fn open_value(&self) -> Option<OpenBytes<'v>> {
        match self.source {
            Source::Published(view) => view.txn().open_value(),
            Source::Writer(Working { tree, .. }) => tree.open_value(),
        }
    }

    #[inline]
    pub(crate) fn value(&self, value: Value<'v>) -> Result<&'v [u8], Error> {
        match value {
            Value::Inline(bytes) => Ok(bytes),
            Value::Span(_) => self.bucket(schema::KEYS).value(value),
        }
    }

    /// Whether `at` means the current revision, at which dead entries can be skipped.
    pub(crate) fn is_latest(&self, at: i64) -> bool {
        at <= 0 || at >= self.revision
    }

    /// The record of a key with this head, which is from these contents. A caller that collects heads can so read only
    /// the records that it needs in the end.
    pub fn record_of_head(&self, key: &[u8], head: &Head) -> Result<StoredRecord<'v>, Error> {
        let item = self.get(key, head.modified.max(self.compact_revision()))?;
        item.filter(|item| item.head == *head).ok_or_else(|| misplaced_record(head))?.stored_record()
    }

    /// A record that must exist.
    pub(crate) fn record(&self, revision: Revision) -> Result<Record<'v>, Error> {
        self.find_record(revision)?.ok_or_else(|| missing(revision))
    }

    /// The event of a key's newest record, found through its head.
    pub(in crate::mvcc) fn event(
        &self,
        key: &[u8],
        head: &Head,
        location: Location,
    ) -> Result<Event<'v>, Error> {
        match self.newest_event(head, location)? {
            Some(event) if is_equal(event.key, key) => Ok(event),
            _ => Err(misplaced_record(head)),
        }
    }

    /// The event of the record that a head points to; `None` if the record there does not match the head.
    pub(crate) fn newest_event(&self, head: &Head, location: Location) -> Result<Option<Event<'v>>, Error> {
        let revision = head.revision();
        let finder = RecordFinder::new(self);
        if let Some(bytes) =
            finder.unverified_record(revision, location)?.filter(|bytes| location.is_of(bytes))
        {
            return Ok(Record::event_of(bytes, head.modified));
        }
        let extent = match finder.locate(revision, location)? {
            Located::Record(bytes) => {
                prefetch_record(bytes);
                return Ok(Record::event_of(bytes, head.modified));
            }
            Located::Parsed(extent) => extent,
            Located::Extent(first, value) => {
                // These cache misses would otherwise follow each other.
                finder.pager().prefetch_value(value);
                let bytes = finder.value(value)?;
                prefetch(Extent::likely_entries(first, bytes, revision));
                parse_extent(first, bytes)?
            }
        };
        let index = extent.find(revision).ok_or_else(|| missing(revision))?;
        let (_, bytes) = encoded_record_in(&extent, index)?;
        prefetch_record(bytes);
        let record = parse_record(revision, bytes)?;
        Ok(Event::parse(record.event(), head.modified))
    }

    /// A record that compaction may have dropped.
    pub(in crate::mvcc) fn record_if_kept(&self, revision: Revision) -> Result<Option<Record<'v>>, Error> {
        match self.find_record(revision)? {
            None if revision.main > self.state.compact => Err(missing(revision)),
            found => Ok(found),
        }
    }

    pub(crate) fn find_record(&self, revision: Revision) -> Result<Option<Record<'v>>, Error> {
        let Some(extent) = self.extent_of(revision)? else { return Ok(None) };
        match extent.find(revision) {
            Some(index) => record_in(&extent, index).map(Some),
            None => Ok(None),
        }
    }
}

pub(crate) fn decode_head(key: &[u8], bytes: &[u8]) -> Result<StoredHead, Error> {
    StoredHead::decode(bytes).ok_or_else(|| malformed_head(key))
}

pub(crate) fn parse_record(revision: Revision, bytes: &[u8]) -> Result<Record<'_>, Error> {
    Record::parse(revision, bytes).ok_or_else(|| malformed_record(revision))
}

//! Reads of single keys at any revision, in a view or in the write in progress.

use std::fmt;
use std::ops::Bound;

use bytes::Bytes;
use mutants::fault;

use super::data_bytes::Recent;
use super::prefetch::prefetch_record;
use super::records::{Located, RecordFinder, missing, parse_extent, record_in, record_of};
use crate::btree::{
    BucketView, CopyingCursor, Cursor, OpenBytes, ReadContext, ReadMode, ReadTxn, Tree, Trust, Value,
};
use crate::error::Error;
use crate::mvcc::compression::Retained;
use crate::mvcc::layout::extent::Location;
use crate::mvcc::layout::head::{Newest, StoredHead};
use crate::mvcc::layout::record::{Event, KeyValue, Record};
use crate::mvcc::layout::state::State;
use crate::mvcc::{Head, KeyValueRef, Revision, StoredRecord, SystemBucket, View};
use crate::schema::{self, Bucket};

/// The maximum number of key bytes in a message.
const MAX_DISPLAY_BYTES: usize = 256;

/// Why a revision can't be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionError {
    /// The revision is below the compact revision.
    Compacted {
        /// The oldest revision that can still be read.
        compact_revision: i64,
    },
    /// The revision is above the current revision.
    Future {
        /// The newest revision that can be read.
        current_revision: i64,
    },
}

impl fmt::Display for RevisionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Compacted { compact_revision } => {
                write!(f, "required revision has been compacted (compact revision {compact_revision})")
            }
            Self::Future { current_revision } => {
                write!(f, "required revision is a future revision (current revision {current_revision})")
            }
        }
    }
}

impl std::error::Error for RevisionError {}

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
    Writer(&'v Tree, &'v Retained),
}

impl<'v> Contents<'v> {
    pub(crate) fn published(view: &'v View) -> Self {
        let (source, state) = (Source::Published(view), view.state());
        Contents { source, trust: Trust::Unexpired, revision: state.revision, state, mode: view.mode }
    }

    /// `revision` is that of the running write, or the state's.
    pub(crate) fn of_writer(tree: &'v Tree, revision: i64, state: &'v State, retained: &'v Retained) -> Self {
        let source = Source::Writer(tree, retained);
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
        match at {
            ..=0 => Ok(self.revision),
            _ if at > self.revision => Err(RevisionError::Future { current_revision: self.revision }),
            _ if at < self.state.compact => {
                Err(RevisionError::Compacted { compact_revision: self.state.compact })
            }
            _ => Ok(at),
        }
    }

    /// The key at a revision; `None` when it does not exist there.
    pub fn get<'k>(&self, key: &'k [u8], at: i64) -> Result<Option<Item<'k, 'v>>, Error> {
        match self.head(key)? {
            Some(bytes) => Ok(self.resolve(key, bytes, at)?.map(|found| found.item(key, *self))),
            None => Ok(None),
        }
    }

    /// The key and its value at a revision; `None` when the key does not exist there.
    pub fn get_key_value(&self, key: &[u8], at: i64) -> Result<Option<KeyValueRef<'v>>, Error> {
        self.get(key, at)?.map(|item| item.key_value()).transpose()
    }

    /// The keys attached to a lease, ascending.
    pub fn lease_keys(&self, lease: i64) -> Result<Vec<Bytes>, Error> {
        let prefix = lease.to_be_bytes();
        let mut cursor = self.cursor(schema::LEASE_KEYS);
        let mut keys = Vec::new();
        let mut found = cursor.seek(&prefix)?;
        while found {
            let Some(key) = cursor.key().strip_prefix(&prefix[..]) else { break };
            keys.push(Bytes::copy_from_slice(key));
            found = cursor.next()?;
        }
        let short = keys.len();
        self.long_lease_keys(lease, &mut keys)?;
        if keys.len() > short {
            keys.sort_unstable();
        }
        Ok(keys)
    }

    /// The same contents, for results that are stored, sent to another member or compared. Reads through it verify
    /// every page, unless that was done after this call. Use it for one short operation.
    ///
    /// The contents of a [`Store`](crate::mvcc::Store) or a [`Write`](crate::mvcc::Write) already do that. Those of a
    /// [`View`] accept any verification since [`Store::expire_verifications`](crate::mvcc::Store::expire_verifications).
    pub fn verifying(self) -> Self {
        Contents { trust: self.bucket(schema::KEYS).shared.fresh_trust(), ..self }
    }

    /// The value of a key in a system bucket. It is always verified, as by [`Contents::verifying`].
    pub fn system_get(&self, bucket: SystemBucket, key: &[u8]) -> Result<Option<&'v [u8]>, Error> {
        self.verifying().lookup(bucket.bucket(), key)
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
    pub(in crate::mvcc) fn system_entries<E: From<Error>>(
        &self,
        bucket: SystemBucket,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut cursor = self.copying_cursor(bucket.bucket());
        let mut found = cursor.seek(&[])?;
        while found {
            cursor.load()?;
            each(cursor.key(), cursor.value())?;
            found = cursor.next()?;
        }
        Ok(())
    }

    /// Bytes of dropped records that still occupy their extents.
    pub(crate) fn dropped_bytes(&self) -> u64 {
        self.state.dropped_bytes
    }

    pub(crate) fn saved_bytes(&self) -> u64 {
        self.state.saved_bytes
    }

    /// Whether any extent has a compressed value.
    #[doc(hidden)]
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
            Source::Writer(_, retained) => retained,
        }
    }

    /// The same contents, for bytes that the caller verifies by other means.
    pub(crate) fn trusting(self) -> Self {
        Contents { trust: Trust::Unexpired, ..self }
    }

    /// Whether reads accept any verification that has not expired.
    pub(crate) fn is_trusting(&self) -> bool {
        self.trust == Trust::Unexpired
    }

    pub(crate) fn lookup(&self, bucket: Bucket, key: &[u8]) -> Result<Option<&'v [u8]>, Error> {
        match self.source {
            Source::Writer(tree, _) if tree.has_hints() => Ok(tree.find_in(self.bucket(bucket), key)?.0),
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
            Source::Writer(tree, _) => {
                let bucket = tree.bucket(bucket);
                (bucket, bucket.context.misses)
            }
        };
        BucketView { trust: self.trust, context: ReadContext { mode: self.mode, misses }, ..bucket }
    }

    /// The published state, unless reads must verify every page that leads to a record.
    #[inline]
    pub(crate) fn trusted_txn(&self) -> Option<&'v ReadTxn> {
        match self.source {
            Source::Published(view) if self.is_trusting() => Some(view.txn()),
            _ => None,
        }
    }

    pub(crate) fn open_value(&self) -> Option<OpenBytes<'v>> {
        match self.source {
            Source::Published(view) => view.txn().open_value(),
            Source::Writer(tree, _) => tree.open_value(),
        }
    }

    #[inline]
    pub(crate) fn value(&self, value: Value<'v>) -> Result<&'v [u8], Error> {
        match value {
            Value::Inline(bytes) => Ok(bytes),
            Value::Run(_) => self.bucket(schema::KEYS).value(value),
        }
    }

    pub(crate) fn live(&self, bucket: Bucket, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Result<u64, Error> {
        self.bucket(bucket).count(from, to)
    }

    /// Whether `at` means the current revision, at which dead entries can be skipped.
    pub(crate) fn is_latest(&self, at: i64) -> bool {
        at <= 0 || at >= self.revision
    }

    /// The state of a key at revision `at`, starting from its encoded head.
    #[inline]
    pub(crate) fn resolve(&self, key: &[u8], bytes: &[u8], at: i64) -> Result<Option<KeyState<'v>>, Error> {
        match KeyState::newest(bytes, at) {
            Some(found) => Ok(found),
            None => self.resolve_older(key, bytes, at),
        }
    }

    fn resolve_older(&self, key: &[u8], bytes: &[u8], at: i64) -> Result<Option<KeyState<'v>>, Error> {
        let stored = decode_head(key, bytes)?;
        let Some(record) = self.record_at(&stored, at)? else { return Ok(None) };
        if record.is_tombstone() {
            return Ok(None);
        }
        let revision = record.revision;
        let kv = KeyValue::parse(record.event())
            .filter(|kv| kv.key == key && kv.modified == revision.main)
            .ok_or_else(|| {
            inconsistent(format_args!("the record of revision {revision:?} is malformed"))
        })?;
        let head = Head {
            create: kv.create,
            modified: kv.modified,
            sub: revision.sub,
            version: kv.version,
            lease: kv.lease,
        };
        Ok(Some(KeyState { head, stored: Stored::of(record.event(), kv.is_compressed), is_first: false }))
    }

    /// The key's newest record at or below `at`, for a head that is newer than `at`. `None` if there is none, or if it
    /// was a tombstone that compaction has dropped.
    pub(crate) fn record_at(&self, stored: &StoredHead, at: i64) -> Result<Option<Record<'v>>, Error> {
        fault!(EngineFault::WalkTooFar, let at = at - 1);
        let Some(next) = self.walk_back(stored, at, |_| false)? else { return Ok(None) };
        match next.previous().transpose().map_err(|_| invalid_link(next.revision))? {
            Some(previous) => self.record_if_kept(previous),
            None => Ok(None),
        }
    }

    /// The key's oldest record after `at`, or the first record on the way there for which `stops` is true. The head is
    /// newer than `at`. `None` if the key is known to have no record at or below `at`.
    pub(super) fn walk_back(
        &self,
        stored: &StoredHead,
        at: i64,
        stops: impl Fn(&Record<'v>) -> bool,
    ) -> Result<Option<Record<'v>>, Error> {
        // The head points to the newest record of every level, and is itself the newest of level 0. Start at the
        // highest level whose newest record is still after `at`. Go down a level when the next step would not be.
        let beyond = |pointer: Revision| pointer.main > at;
        let skips = stored.skips.as_slice();
        let (mut level, start) = match skips.iter().rposition(|pointer| beyond(*pointer)) {
            Some(highest) => (highest + 1, skips[highest]),
            None => (0, stored.revision()),
        };
        let mut record = self.record(start)?;
        while !stops(&record) {
            match record.pointer(level).transpose().map_err(|_| invalid_link(record.revision))? {
                // It points to the key's first record, which may have a large value.
                Some(pointer) if beyond(pointer) && stored.ordinal == 2 => return Ok(None),
                Some(pointer) if beyond(pointer) => record = self.record(pointer)?,
                _ if level == 0 => break,
                _ => level -= 1,
            }
        }
        Ok(Some(record))
    }

    /// The record of a key with this head, which is from these contents. A caller that collects heads can so read only
    /// the records that it needs in the end.
    #[doc(hidden)]
    pub fn record_of_head(&self, head: &Head) -> Result<StoredRecord<'v>, Error> {
        let record = self.record(Revision::new(head.modified, head.sub))?;
        match Event::parse(record.event(), head.modified) {
            Some(_) if !record.is_tombstone() => Ok(record.as_stored()),
            _ => Err(misplaced_record(head)),
        }
    }

    /// A record that must exist.
    pub(crate) fn record(&self, revision: Revision) -> Result<Record<'v>, Error> {
        self.find_record(revision)?.ok_or_else(|| missing(revision))
    }

    /// The event of a key's newest record, found through its head.
    fn event(&self, key: &[u8], head: &Head, location: Location) -> Result<Event<'v>, Error> {
        match self.newest_event(head, location)? {
            Some(event) if event.key == key => Ok(event),
            _ => Err(misplaced_record(head)),
        }
    }

    /// The event of the record that a head points to; `None` if the record there does not match the head.
    pub(crate) fn newest_event(&self, head: &Head, location: Location) -> Result<Option<Event<'v>>, Error> {
        let revision = Revision::new(head.modified, head.sub);
        let finder = RecordFinder::new(self);
        let record = match finder.locate(revision, location)? {
            Located::Record(bytes) => {
                prefetch_record(bytes);
                return Ok(Record::event_of(bytes, head.modified));
            }
            Located::Open(open) => record_of(&open, revision)?,
            Located::Extent(first, value) => {
                let extent = parse_extent(first, finder.value(value)?)?;
                record_of(&extent, revision)?
            }
        };
        Ok(Event::parse(record.event(), head.modified))
    }

    /// A record that compaction may have dropped.
    fn record_if_kept(&self, revision: Revision) -> Result<Option<Record<'v>>, Error> {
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

pub(crate) struct KeyState<'v> {
    pub(crate) head: Head,
    pub(crate) stored: Stored<'v>,
    /// The record is known to be the key's first, so it has no links.
    pub(crate) is_first: bool,
}

/// How to get the record of a key.
#[derive(Clone, Copy)]
pub(crate) enum Stored<'v> {
    /// The location from the head.
    At(Location),
    /// The event, which was already read to find the state.
    Event(&'v [u8]),
    /// The same, with a compressed value.
    Compressed(&'v [u8]),
}

impl<'v> Stored<'v> {
    #[inline]
    pub(crate) fn of(event: &'v [u8], is_compressed: bool) -> Stored<'v> {
        if is_compressed { Stored::Compressed(event) } else { Stored::Event(event) }
    }
}

impl<'v> KeyState<'v> {
    /// The state at revision `at` from an encoded head alone. The outer `None` means that the history must be read.
    #[inline(always)]
    pub(crate) fn newest(bytes: &[u8], at: i64) -> Option<Option<KeyState<'v>>> {
        let (newest, rest) = Newest::decode(bytes)?;
        let Newest { head, deleted, location } = newest;
        if at > 0 && head.modified > at {
            return (!newest.existed_at(rest, at)?).then_some(None);
        }
        // The ordinal 1 and no skip pointers.
        let (stored, is_first) = (Stored::At(location), matches!(rest, [1]));
        Some((!deleted).then_some(KeyState { head, stored, is_first }))
    }

    pub(crate) fn item<'k>(self, key: &'k [u8], contents: Contents<'v>) -> Item<'k, 'v> {
        Item::new(key, self.head, contents, self.stored)
    }
}

/// A key at a revision. The key is borrowed from the caller or the iterator, and the record from the view.
#[derive(Clone, Copy)]
pub struct Item<'k, 'v> {
    /// The key.
    pub key: &'k [u8],
    /// The key's revisions, version and lease.
    pub head: Head,
    contents: Contents<'v>,
    stored: Stored<'v>,
}

impl<'k, 'v> Item<'k, 'v> {
    #[inline]
    pub(crate) fn new(key: &'k [u8], head: Head, contents: Contents<'v>, stored: Stored<'v>) -> Item<'k, 'v> {
        Item { key, head, contents, stored }
    }

    /// The encoded `mvccpb.KeyValue`. If its value is compressed, the view keeps a copy: see [`View`].
    #[inline]
    pub fn record(&self) -> Result<&'v [u8], Error> {
        match self.stored {
            Stored::Event(event) => Ok(event),
            _ => self.contents.retain_record(self.stored_record()?),
        }
    }

    /// Like [`Item::record`], but a compressed value is decompressed into `buffer`.
    #[inline]
    pub fn read_record<'b>(&self, buffer: &'b mut Vec<u8>) -> Result<&'b [u8], Error>
    where
        'v: 'b,
    {
        match self.stored {
            Stored::Event(event) => Ok(event),
            _ => self.contents.read_record(self.stored_record()?, buffer),
        }
    }

    /// Like [`Item::key_value`], but a compressed value is decompressed into `buffer`.
    #[inline]
    pub fn read_key_value<'b>(&self, buffer: &'b mut Vec<u8>) -> Result<KeyValueRef<'b>, Error>
    where
        'v: 'b,
    {
        let mut event = self.event()?;
        if event.is_compressed {
            event = self.parse(self.contents.read_record(self.as_stored(event.bytes), buffer)?)?;
        }
        Ok(KeyValueRef { key: event.key, value: event.value, head: self.head })
    }

    /// The record, without decompressing it.
    #[inline]
    pub fn stored_record(&self) -> Result<StoredRecord<'v>, Error> {
        Ok(self.as_stored(match self.stored {
            Stored::Event(event) | Stored::Compressed(event) => event,
            Stored::At(location) => self.contents.event(self.key, &self.head, location)?.bytes,
        }))
    }

    /// The length of the value, without decompressing it.
    pub fn value_len(&self) -> Result<usize, Error> {
        let event = self.event()?;
        Ok(self.as_stored(event.bytes).compressed_value_len()?.unwrap_or(event.value.len()))
    }

    #[inline]
    fn as_stored(&self, event: &'v [u8]) -> StoredRecord<'v> {
        StoredRecord { revision: Revision::new(self.head.modified, self.head.sub), event }
    }

    #[inline]
    fn event(&self) -> Result<Event<'v>, Error> {
        match self.stored {
            Stored::At(location) => self.contents.event(self.key, &self.head, location),
            Stored::Event(event) | Stored::Compressed(event) => self.parse(event),
        }
    }

    #[inline]
    fn parse<'b>(&self, event: &'b [u8]) -> Result<Event<'b>, Error> {
        let revision = self.head.modified;
        Event::parse(event, revision)
            .filter(|event| event.key == self.key)
            .ok_or_else(|| inconsistent(format_args!("the record of revision {revision} is malformed")))
    }

    /// The value.
    pub fn value(&self) -> Result<&'v [u8], Error> {
        self.key_value().map(|found| found.value)
    }

    /// The key and the value, both borrowed from the view.
    #[inline]
    pub fn key_value(&self) -> Result<KeyValueRef<'v>, Error> {
        let mut event = self.event()?;
        if event.is_compressed {
            event = self.parse(self.contents.retain_record(self.as_stored(event.bytes))?)?;
        }
        Ok(KeyValueRef { key: event.key, value: event.value, head: self.head })
    }

    /// A copy of the value, to be stored again. The stored value is verified after the copy is made, and compared with
    /// it.
    pub fn copy_value(&self) -> Result<Vec<u8>, Error> {
        let mut buffer = Vec::new();
        let copy = self.read_key_value(&mut buffer)?.value.to_vec();
        let revision = self.head.modified;
        match self.contents.verifying().get(self.key, revision)? {
            Some(stored) if stored.read_key_value(&mut buffer)?.value == copy => Ok(copy),
            _ => Err(inconsistent(format_args!(
                "the record of revision {revision} changed while it was copied"
            ))),
        }
    }
}

pub(crate) fn decode_head(key: &[u8], bytes: &[u8]) -> Result<StoredHead, Error> {
    StoredHead::decode(bytes).ok_or_else(|| malformed_head(key))
}

pub(crate) fn malformed_head(key: &[u8]) -> Error {
    inconsistent(format_args!("the head of key \"{}\" is malformed", display_key(key)))
}

fn invalid_link(revision: Revision) -> Error {
    inconsistent(format_args!("revision {revision:?} has an invalid link"))
}

/// The error for a head that points to something other than its record.
pub(crate) fn misplaced_record(head: &Head) -> Error {
    let revision = Revision::new(head.modified, head.sub);
    inconsistent(format_args!("the record of revision {revision:?} is not at the location in its head"))
}

/// Formats a key for a message, and shortens a long key.
pub(crate) fn display_key(key: &[u8]) -> String {
    match key.split_at_checked(MAX_DISPLAY_BYTES) {
        Some((start, rest)) if !rest.is_empty() => {
            format!("{}... ({} bytes)", start.escape_ascii(), key.len())
        }
        _ => key.escape_ascii().to_string(),
    }
}

pub(crate) fn parse_record(revision: Revision, bytes: &[u8]) -> Result<Record<'_>, Error> {
    Record::parse(revision, bytes)
        .ok_or_else(|| inconsistent(format_args!("the record of revision {revision:?} is malformed")))
}

pub(crate) fn inconsistent(what: std::fmt::Arguments<'_>) -> Error {
    Error::inconsistent(what.to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{Located, RecordFinder, Revision, Stored};
    use crate::btree::Weight;
    use crate::limits::EXTENT_MIN_BYTES;
    use crate::mvcc::layout::extent::Location;
    use crate::mvcc::layout::head::StoredHead;
    use crate::{Error, KeyRange, Options, OsFile, Store, schema};

    fn put(store: &mut Store, key: &[u8], value: &[u8]) -> StoredHead {
        let mut write = store.begin();
        write.put(key, value, 0).unwrap();
        write.finish().unwrap();
        StoredHead::decode(store.tree.get(schema::KEYS, key).unwrap().unwrap()).unwrap()
    }

    fn checkpoint(store: &mut Store) {
        store.publish();
        let done = store.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
        store.end_checkpoint(done).unwrap();
        store.publish();
    }

    /// The history is `a`, `b`, `a`, `c`. Whatever wrong location the head of `a` has, a read must fail instead of
    /// returning other bytes.
    fn assert_wrong_locations_fail(store: &mut Store, heads: [StoredHead; 3]) {
        let [before, other, newest] = heads;
        assert_eq!(store.contents().audit().unwrap(), [""; 0]);
        let Location { offset, len } = newest.location;
        let locations = [
            before.location,
            other.location,
            Location { offset: offset + 1, len },
            Location { offset: offset + 1, len: len - 1 },
            Location { offset, len: len - 1 },
            Location { offset, len: len + 1 },
            Location { offset, len: 1 << 30 },
            Location { offset: u16::MAX, len },
            Location::default(),
        ];
        for location in locations {
            let mut bytes = Vec::new();
            StoredHead { location, ..newest }.encode(&mut bytes);
            store.tree.put(schema::KEYS, b"a", &bytes, Weight::Live).unwrap();
            let contents = store.contents();
            let alone = contents.get(b"a", 0).unwrap().unwrap().record();
            assert!(matches!(alone, Err(Error::Inconsistent { .. })), "{location:?}: {alone:?}");
            let mut range = contents.range(&KeyRange::prefix(b""), 0);
            let item = range.try_next().unwrap().unwrap();
            assert_eq!(item.key, b"a");
            assert!(matches!(item.record(), Err(Error::Inconsistent { .. })), "{location:?} in a range");
            let item = range.try_next().unwrap().unwrap();
            assert!(item.key == b"b" && item.value().unwrap() == b"2", "the next key is unaffected");
            assert_eq!(contents.audit().unwrap().len(), 1, "{location:?}");
        }
        let mut bytes = Vec::new();
        newest.encode(&mut bytes);
        store.tree.put(schema::KEYS, b"a", &bytes, Weight::Live).unwrap();
        assert_eq!(store.contents().audit().unwrap(), [""; 0]);
    }

    #[test]
    fn a_head_with_a_wrong_location_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let open =
            |name| Store::open(Arc::new(OsFile::open(&dir.path().join(name)).unwrap()), Options::default());
        // A small extent is inline in its leaf. A large one has its own pages.
        for (name, bytes) in [("small", 1), ("large", EXTENT_MIN_BYTES)] {
            let mut store = open(name).unwrap();
            let value = vec![b'v'; bytes];
            let heads =
                [put(&mut store, b"a", b"1"), put(&mut store, b"b", b"2"), put(&mut store, b"a", &value)];
            put(&mut store, b"c", b"4");
            // In the open extent, then after a checkpoint, then after reopening the file.
            assert_wrong_locations_fail(&mut store, heads);
            checkpoint(&mut store);
            assert_wrong_locations_fail(&mut store, heads);
            checkpoint(&mut store);
            drop(store);
            assert_wrong_locations_fail(&mut open(name).unwrap(), heads);
        }
    }

    #[test]
    fn finds_a_repacked_record() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsFile::open(&dir.path().join("db")).unwrap();
        let mut store = Store::open(Arc::new(file), Options::default()).unwrap();
        let value = vec![b'v'; 300];
        for round in 0..40 {
            for key in 0..30_u8 {
                put(&mut store, &[b'k', key], if (key + round) % 3 == 0 { &value } else { b"small" });
            }
        }
        checkpoint(&mut store);
        store.compact(store.revision()).unwrap();
        while store.compaction_pending() {
            store.compact_slice(64).unwrap();
        }
        checkpoint(&mut store);
        let contents = store.contents();
        let mut repacked = 0;
        for key in 0..30_u8 {
            let name = [b'k', key];
            let item = contents.get(&name, 0).unwrap().unwrap();
            let expected: &[u8] = if (key + 39) % 3 == 0 { &value } else { b"small" };
            assert_eq!(item.value().unwrap(), expected);
            let Stored::At(location) = item.stored else { panic!("the newest one") };
            let locate = RecordFinder::new(&contents)
                .locate(Revision::new(item.head.modified, item.head.sub), location);
            repacked += usize::from(matches!(locate.unwrap(), Located::Extent(..)));
        }
        assert!(repacked > 0, "nothing was repacked");
        assert_eq!(contents.audit().unwrap(), [""; 0]);
    }
}

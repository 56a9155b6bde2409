//! Events from apply to the watchers. A loop encodes a large event once, and shares it among its watchers.

use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use engine::{Change, ChangeKind, ChangeRef, Contents, StoredRecord, View};
use prost::Message;

use super::stream_state::Watcher;
use crate::wire;

const EVENTS_FIELD: u32 = 11; // WatchResponse.events
const TYPE_FIELD: u32 = 1; // Event.type
const KV_FIELD: u32 = 2; // Event.kv
const PREV_KV_FIELD: u32 = 3; // Event.prev_kv

/// A larger event gets an allocation of its own, instead of a part of the loop's arena.
const MAX_IN_ARENA_BYTES: usize = 2 << 10;

/// The event of a larger record is shared among its watchers.
const MAX_UNSHARED_BYTES: usize = 1 << 10;

/// The events of one applied batch, in revision order.
#[derive(Debug)]
pub(crate) struct EventBatch {
    changes: Vec<Change>,
}

impl EventBatch {
    /// `None` if there are no changes, so a batch always has a first and a last revision.
    pub(crate) fn new(changes: impl Iterator<Item = Change>) -> Option<EventBatch> {
        let changes: Vec<_> = changes.collect();
        debug_assert!(changes.is_sorted_by_key(|change| change.revision.main));
        (!changes.is_empty()).then_some(EventBatch { changes })
    }

    pub(super) fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Main revision of the last event.
    pub(crate) fn last(&self) -> i64 {
        self.changes[self.changes.len() - 1].revision.main
    }
}

/// One loop's reference to a batch, with the events that this loop has encoded. The loop only reads the shared batch.
pub(super) struct LoopBatch {
    pub(super) shared: Arc<EventBatch>,
    plain: Encodings,
    with_previous: Encodings,
}

/// A place for each event of a batch, allocated at the first use.
#[derive(Default)]
struct Encodings(OnceLock<Box<[OnceLock<Bytes>]>>);

impl Encodings {
    fn of(&self, batch: &EventBatch, at: u32) -> &OnceLock<Bytes> {
        &self.0.get_or_init(|| batch.changes.iter().map(|_| OnceLock::new()).collect())[at as usize]
    }
}

impl LoopBatch {
    pub(super) fn new(shared: Arc<EventBatch>) -> LoopBatch {
        LoopBatch { shared, plain: Encodings::default(), with_previous: Encodings::default() }
    }

    pub(super) fn changes(&self) -> &[Change] {
        self.shared.changes()
    }

    /// The change, if its event is small and has no previous key-value.
    pub(super) fn small_change(&self, at: u32, watcher: &Watcher) -> Option<&Change> {
        let change = &self.changes()[at as usize];
        let has_previous = watcher.previous && change.prev.is_some();
        (!has_previous && change.record.len() <= MAX_UNSHARED_BYTES).then_some(change)
    }

    /// The event as a field of WatchResponse, tag and length included.
    pub(super) fn encoded(&self, at: u32, arena: &mut BytesMut) -> Bytes {
        let change = &self.changes()[at as usize];
        self.plain.of(&self.shared, at).get_or_init(|| encode_change(change, None, arena)).clone()
    }

    /// Like `encoded`, with the previous key-value if there is one and it is not compacted. `None` if that is not
    /// cached. Calls `view` only if it needs to read.
    pub(super) fn encoded_with_previous<'v>(
        &self,
        at: u32,
        view: impl FnOnce() -> Contents<'v>,
        arena: &mut BytesMut,
    ) -> Result<Option<Bytes>, engine::Error> {
        let change = &self.changes()[at as usize];
        if change.prev.is_none() {
            return Ok(Some(self.encoded(at, arena)));
        }
        let place = self.with_previous.of(&self.shared, at);
        if let Some(encoded) = place.get() {
            return Ok(Some(encoded.clone()));
        }
        let encoded = view().if_cached(|view| -> Result<Bytes, engine::Error> {
            let mut buffer = Vec::new();
            let previous = match previous_record(change, view)? {
                Some(record) => Some(view.read_record(record, &mut buffer)?),
                None => None,
            };
            Ok(encode_change(change, previous, arena))
        });
        Ok(encoded.ok().transpose()?.map(|encoded| place.get_or_init(|| encoded).clone()))
    }
}

/// The key's record at the revision before the change; `None` for a new key, or if that revision is compacted.
fn previous_record<'v>(
    change: &Change,
    view: Contents<'v>,
) -> Result<Option<StoredRecord<'v>>, engine::Error> {
    let revision = change.revision.main;
    match &change.prev {
        None => Ok(None),
        Some(_) if revision <= view.compact_revision() => Ok(None),
        Some(head) if head.modified < revision => view.record_of_head(&change.key, head).map(Some),
        // The same transaction has changed the key before. etcd's IsCreate: if it has also created the key, a put has
        // no previous key-value.
        Some(head) if head.create == revision && change.kind == ChangeKind::Put => Ok(None),
        Some(_) => view.get(&change.key, revision - 1)?.map(|item| item.stored_record()).transpose(),
    }
}

fn encode_change(change: &Change, previous: Option<&[u8]>, arena: &mut BytesMut) -> Bytes {
    let delete = change.kind == ChangeKind::Delete;
    if change.record.len() + previous.map_or(0, <[u8]>::len) > MAX_IN_ARENA_BYTES {
        return encode(delete, &change.record, previous);
    }
    arena.clear();
    append_change(change, previous, arena);
    arena.split().freeze()
}

/// Appends the event as a field of WatchResponse.
pub(super) fn append_change(change: &Change, previous: Option<&[u8]>, out: &mut BytesMut) {
    append(change.kind == ChangeKind::Delete, &change.record, previous, out);
}

/// An event in the history, which is neither copied nor decompressed before it is encoded.
#[derive(Clone, Copy)]
pub(super) struct StoredEvent<'v> {
    delete: bool,
    record: StoredRecord<'v>,
    previous: Option<StoredRecord<'v>>,
    encoded_len: usize,
}

/// The fields of `mvccpb.KeyValue` that tell whether it starts a generation.
#[derive(Clone, PartialEq, Message)]
struct Generation {
    #[prost(int64, tag = "2")]
    create_revision: i64,
    #[prost(int64, tag = "4")]
    version: i64,
}

impl<'v> StoredEvent<'v> {
    /// Without the previous key-value.
    pub(super) fn new(change: &ChangeRef<'v>, view: Contents<'v>) -> Result<Self, engine::Error> {
        StoredEvent::of_records(change.kind, view.record_of_change(change)?, None)
    }

    fn of_records(
        kind: ChangeKind,
        record: StoredRecord<'v>,
        previous: Option<StoredRecord<'v>>,
    ) -> Result<Self, engine::Error> {
        let delete = kind == ChangeKind::Delete;
        let previous_len = previous.as_ref().map(StoredRecord::plain_len).transpose()?;
        let encoded_len = api::bytes_len(event_length(delete, record.plain_len()?, previous_len));
        Ok(StoredEvent { delete, record, previous, encoded_len })
    }

    /// With the previous key-value, unless that is compacted. As in etcd, an event that starts a generation has none,
    /// even if the same transaction deleted the key first.
    pub(super) fn with_previous(change: &ChangeRef<'v>, view: Contents<'v>) -> Result<Self, engine::Error> {
        let (revision, mut previous) = (change.revision.main, None);
        let record = view.record_of_change(change)?;
        let starts = |kv: Generation| kv.version == 1 || kv.create_revision == revision;
        if revision > view.compact_revision()
            && !Generation::decode(record.fields_before_value()).is_ok_and(starts)
        {
            previous = view.get(change.key, revision - 1)?.map(|item| item.stored_record()).transpose()?;
        }
        StoredEvent::of_records(change.kind, record, previous)
    }

    pub(super) fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// Reads all that [`StoredEvent::encode`] needs besides the records.
    pub(super) fn read_dictionaries(&self, view: Contents<'_>) -> Result<(), engine::Error> {
        let mut records = self.previous.into_iter().chain([self.record]);
        records.try_for_each(|record| view.read_dictionary_of(record))
    }

    /// `buffers` are for decompressing.
    pub(super) fn encode(&self, view: &View, buffers: &mut [Vec<u8>; 2]) -> Result<Bytes, engine::Error> {
        let (contents, [one, other]) = (view.contents(), buffers);
        let previous = self.previous.map(|previous| contents.read_record(previous, other)).transpose()?;
        Ok(encode(self.delete, contents.read_record(self.record, one)?, previous))
    }
}

fn event_length(delete: bool, record_len: usize, previous_len: Option<usize>) -> usize {
    let kind = if delete { 2 } else { 0 };
    kind + api::bytes_len(record_len) + previous_len.map_or(0, api::bytes_len)
}

fn encode(delete: bool, record: &[u8], previous: Option<&[u8]>) -> Bytes {
    let mut out = BytesMut::new();
    append(delete, record, previous, &mut out);
    out.freeze()
}

fn append(delete: bool, record: &[u8], previous: Option<&[u8]>, out: &mut BytesMut) {
    let length = event_length(delete, record.len(), previous.map(<[u8]>::len));
    out.reserve(api::bytes_len(length));
    wire::begin_bytes(out, EVENTS_FIELD, length);
    // The type of a deletion is 1, and that of a put 0.
    wire::bool(out, TYPE_FIELD, delete);
    wire::bytes(out, KV_FIELD, record);
    if let Some(previous) = previous {
        wire::bytes(out, PREV_KV_FIELD, previous);
    }
}

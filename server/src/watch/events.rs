//! Events from apply to the watchers. Each is encoded once and shared by all its watchers.

use std::sync::OnceLock;

use api::mvccpb::KeyValue;
use bytes::{BufMut, Bytes, BytesMut};
use engine::{Change, ChangeKind, ChangeRef, Contents, StoredRecord, View};
use prost::Message;
use state::wire;

/// The events of one applied batch, in revision order.
#[derive(Debug)]
pub struct EventBatch {
    events: Vec<WatchEvent>,
}

impl EventBatch {
    /// `None` if there are no changes, so a batch always has a first and a last revision.
    pub fn new(changes: impl Iterator<Item = Change>) -> Option<EventBatch> {
        let events: Vec<_> = changes.map(WatchEvent::new).collect();
        debug_assert!(events.is_sorted_by_key(|event| event.revision));
        (!events.is_empty()).then_some(EventBatch { events })
    }

    pub(super) fn events(&self) -> &[WatchEvent] {
        &self.events
    }

    /// Main revision of the first event.
    pub fn first(&self) -> i64 {
        self.events[0].revision()
    }

    /// Main revision of the last event.
    pub fn last(&self) -> i64 {
        self.events[self.events.len() - 1].revision()
    }
}

#[derive(Debug)]
pub(super) struct WatchEvent {
    revision: i64,
    delete: bool,
    key: Bytes,
    record: Bytes,
    /// Whether the key may have existed before. Only the history can confirm it.
    may_have_previous: bool,
    plain: OnceLock<Bytes>,
    /// With the previous key-value; falls back to `plain` where there is none.
    with_previous: OnceLock<Bytes>,
}

const EVENTS_TAG: u8 = 11 << 3 | 2; // WatchResponse.events
const TYPE_TAG: u8 = 1 << 3; // Event.type
const KV_TAG: u8 = 2 << 3 | 2; // Event.kv
const PREV_KV_TAG: u8 = 3 << 3 | 2; // Event.prev_kv
const DELETE: u8 = 1;

impl WatchEvent {
    fn new(change: Change) -> WatchEvent {
        WatchEvent {
            revision: change.revision.main,
            delete: change.kind == ChangeKind::Delete,
            key: change.key,
            record: change.record,
            may_have_previous: change.prev.is_some(),
            plain: OnceLock::new(),
            with_previous: OnceLock::new(),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    pub(super) fn key(&self) -> &Bytes {
        &self.key
    }

    pub(super) fn is_delete(&self) -> bool {
        self.delete
    }

    /// The event as a field of WatchResponse, tag and length included.
    pub(super) fn encoded(&self) -> Bytes {
        self.plain.get_or_init(|| encode(self.delete, &self.record, None)).clone()
    }

    /// Like `encoded`, with the previous key-value if there is one and it is not compacted.
    pub(super) fn encoded_with_previous(&self, view: Contents<'_>) -> Result<Bytes, engine::Error> {
        if let Some(done) = self.with_previous.get() {
            return Ok(done.clone());
        }
        let mut buffer = Vec::new();
        let encoded = match self.previous(view, &mut buffer)? {
            Some(record) => encode(self.delete, &self.record, Some(record)),
            None => self.encoded(),
        };
        Ok(self.with_previous.get_or_init(|| encoded).clone())
    }

    /// The previous key-value; `None` for a new key, or if that revision is compacted.
    fn previous<'v>(
        &self,
        view: Contents<'v>,
        buffer: &'v mut Vec<u8>,
    ) -> Result<Option<&'v [u8]>, engine::Error> {
        let before = self.revision - 1;
        if !self.may_have_previous || before < view.compact_revision() || self.begins_a_generation() {
            return Ok(None);
        }
        match view.get(&self.key, before)? {
            Some(item) => item.read_record(buffer).map(Some),
            None => Ok(None),
        }
    }

    /// etcd's IsCreate. Such a put has no previous key-value even if the same transaction deleted one.
    fn begins_a_generation(&self) -> bool {
        let created = |kv: KeyValue| kv.create_revision == self.revision;
        !self.delete && KeyValue::decode(self.record.clone()).is_ok_and(created)
    }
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
    /// With the previous key-value if that is given.
    pub(super) fn new(
        change: &ChangeRef<'v>,
        previous: Option<StoredRecord<'v>>,
    ) -> Result<Self, engine::Error> {
        let (delete, record) = (change.kind == ChangeKind::Delete, change.record);
        let previous_len = previous.as_ref().map(StoredRecord::plain_len).transpose()?;
        let encoded_len = wire::bytes_len(event_length(delete, record.plain_len()?, previous_len));
        Ok(StoredEvent { delete, record, previous, encoded_len })
    }

    /// With the previous key-value, unless that is compacted. As in etcd, an event that starts a generation has none,
    /// even if the same transaction deleted the key first.
    pub(super) fn with_previous(change: &ChangeRef<'v>, view: Contents<'v>) -> Result<Self, engine::Error> {
        let (revision, mut previous) = (change.revision.main, None);
        let starts = |kv: Generation| kv.version == 1 || kv.create_revision == revision;
        if revision > view.compact_revision()
            && !Generation::decode(change.record.fields_before_value()).is_ok_and(starts)
        {
            previous = view.get(change.key, revision - 1)?.map(|item| item.stored_record()).transpose()?;
        }
        StoredEvent::new(change, previous)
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
    kind + wire::bytes_len(record_len) + previous_len.map_or(0, wire::bytes_len)
}

fn encode(delete: bool, record: &[u8], previous: Option<&[u8]>) -> Bytes {
    let length = event_length(delete, record.len(), previous.map(<[u8]>::len));
    let mut out = BytesMut::with_capacity(wire::bytes_len(length));
    out.put_u8(EVENTS_TAG);
    put_varint(&mut out, length);
    if delete {
        out.put_slice(&[TYPE_TAG, DELETE]);
    }
    out.put_u8(KV_TAG);
    put_varint(&mut out, record.len());
    out.put_slice(record);
    if let Some(previous) = previous {
        out.put_u8(PREV_KV_TAG);
        put_varint(&mut out, previous.len());
        out.put_slice(previous);
    }
    out.freeze()
}

fn put_varint(out: &mut BytesMut, number: usize) {
    wire::varint(out, number as u64);
}

//! Watch: delivers every change of a range exactly once, in order, and in whole revisions.
//!
//! ```text
//!   the thread that applies                          the watcher's thread or task
//!   -----------------------                          ----------------------------
//!   Hub::publish: the index finds the watchers
//!     room in the queue: copy the record  ---------> takes the queue
//!     no room: extend the unread revisions --------> reads them from the history, a slice at a time
//! ```
//!
//! A watcher's changes are in three places, from the oldest to the newest: its own buffer, its queue in the hub, and
//! the history. While it has unread revisions in the history nothing is queued, so the order is kept.
//!
//! Only a change in a watcher's range touches its state. So a watcher on a quiet range costs a write nothing, and has
//! no cursor that a compaction could overtake. One that has unread revisions holds them (`member/retention/holds.rs`).
//!
//! The changes of a transaction that bypasses the log are not published. The hub reads their keys from the history, and
//! adds the revision to the unread ones of their watchers.
//!
//! A watcher registers under the hub's lock. The hub then knows the last revision that it has published: earlier
//! changes are in the history, and later ones will be published to the watcher. A view is published before its changes,
//! so the newest view always has the unread revisions.

mod watcher;

pub use watcher::Watcher;

use api::mvccpb::KeyValue;
use bytes::Bytes;
use engine::ChangeKind;
use prost::Message as _;

use crate::{Entry, Revision};

/// A put or a deletion of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    kind: ChangeKind,
    /// For a deletion, only the key and the revision.
    record: KeyValue,
    previous: Option<KeyValue>,
}

impl Eq for Event {}

impl Event {
    /// The changed key.
    pub fn key(&self) -> &[u8] {
        &self.record.key
    }

    /// The revision of the change.
    pub fn revision(&self) -> Revision {
        self.record.mod_revision
    }

    /// The new value, or `None` if the key was deleted.
    pub fn value(&self) -> Option<&[u8]> {
        self.entry().map(|entry| entry.value)
    }

    /// The key after the change, or `None` if it was deleted.
    pub fn entry(&self) -> Option<Entry<'_>> {
        (self.kind == ChangeKind::Put).then(|| Entry::from_record(&self.record))
    }

    /// The key before the change, or `None` if the change created it. Always `None` without
    /// [`Watcher::with_previous`](crate::Watcher::with_previous).
    pub fn previous(&self) -> Option<Entry<'_>> {
        self.previous.as_ref().map(Entry::from_record)
    }

    fn decode(kind: ChangeKind, record: Bytes) -> Result<Event, engine::Error> {
        Ok(Event { kind, record: decode_record(record)?, previous: None })
    }

    fn remove_prefix(&mut self, bytes: usize) {
        for record in [&mut self.record].into_iter().chain(&mut self.previous) {
            record.key = record.key.slice(bytes.min(record.key.len())..);
        }
    }

    fn creates_key(&self) -> bool {
        self.kind == ChangeKind::Put && self.record.version == 1
    }

    /// `view` must have the revision before the event.
    fn read_previous(&mut self, view: &engine::View) -> Result<(), engine::Error> {
        let Some(item) = view.get(&self.record.key, self.revision() - 1)? else { return Ok(()) };
        let mut buffer = Vec::new();
        let record = Bytes::copy_from_slice(item.read_record(&mut buffer)?);
        self.previous = Some(decode_record(record)?);
        Ok(())
    }
}

fn decode_record(record: Bytes) -> Result<KeyValue, engine::Error> {
    KeyValue::decode(record).map_err(|error| engine::Error::Inconsistent {
        file: "the database".into(),
        reason: format!("a record is malformed: {error}"),
    })
}

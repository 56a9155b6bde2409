//! The compacted part of the history of a store with a sorted base, in revision order.
//!
//! That part is the state of each key that has not changed since. A *pass* scans both layers in key order and gives these
//! states to a [`Sorter`]. One pass suffices unless the sorter lacks both memory and disk space.
//!
//! An entry of the base is copied when the scan meets it. A record in an extent is only noted, and is read when its turn
//! comes, so the extents are read in their own order. The result does not depend on the position of the sweep. So each
//! call may use a later view, as long as that can still read the revision of the states.

use std::ops::{ControlFlow, Range};

use base::thresholds::crossed;
use bytes::Bytes;

use super::copied_records::CopiedRecords;
use super::sorter::{Sorted, Sorter};
use crate::error::Error;
use crate::mvcc::base::layers::LayeredKey;
use crate::mvcc::inconsistencies::{malformed_record, misplaced_record};
use crate::mvcc::layout::record::{KeyValue, put_event};
use crate::mvcc::read::key_state::{KeyState, Stored, YoungState};
use crate::mvcc::{Contents, End, Head, KeyRange, Revision, StoredRecord};
use crate::schema;
use crate::thresholds::{EXPORT_SLICE_KEYS, MAX_SORTER_BYTES};

/// The sorter takes this fraction of the memory, between this minimum and [`MAX_SORTER_BYTES`].
const MEMORY_DIVISOR: u64 = 8;
const MIN_SORTER_BYTES: u64 = 4 << 10;
/// In the size of a slice, this many bytes count like one more key.
const BYTES_PER_KEY: usize = 1 << 10;

// The first byte of an item of the sorter.
/// The caller's summary of the event follows.
const SUMMARY: u8 = 0;
/// The event without its value follows.
const REFERENCE: u8 = 1;

/// Appends what the caller needs of an event, whose value may be compressed.
pub(super) type Summarize = fn(&Contents<'_>, StoredRecord<'_>, &mut Vec<u8>) -> Result<(), Error>;

pub(super) struct OldStates {
    /// The states are those at this revision.
    at: i64,
    /// Only those with these revisions are wanted, and no finished pass has had them.
    revisions: Range<Revision>,
    summarize: Summarize,
    /// `None` before a pass.
    pass: Option<Pass>,
}

enum Pass {
    Scanning { sorter: Sorter, next_key: Bytes },
    Sorted(Sorted),
}

/// What [`OldStates::take`] has written.
pub(super) enum Taken {
    Summary,
    /// The plain event.
    Event,
}

impl OldStates {
    pub(super) fn new(at: i64, revisions: Range<Revision>, summarize: Summarize) -> OldStates {
        OldStates { at, revisions, summarize, pass: None }
    }

    /// Whether [`OldStates::scan_slice`] must be called before the next state can be taken.
    pub(super) fn needs_scan(&self) -> bool {
        !self.revisions.is_empty() && !matches!(self.pass, Some(Pass::Sorted(_)))
    }

    /// Scans about `max_keys` keys, and at least one. Call it only if it is needed.
    pub(super) fn scan_slice(&mut self, contents: &Contents<'_>, max_keys: usize) -> Result<(), Error> {
        let contents = contents.for_scan().verifying();
        let pager = contents.bucket(schema::KEYS).pager;
        let (mut sorter, start) = match self.pass.take() {
            Some(Pass::Scanning { sorter, next_key }) => (sorter, next_key),
            _ => {
                let bytes =
                    (pager.process_memory() / MEMORY_DIVISOR).clamp(MIN_SORTER_BYTES, MAX_SORTER_BYTES.get());
                (Sorter::new(self.revisions.clone(), bytes as usize), Bytes::new())
            }
        };

        let (mut keys, mut next_key) = (0, Bytes::new());
        let (mut item, mut buffer) = (Vec::new(), Vec::new());
        let flow = contents.visit_layers(&KeyRange { start, end: End::Unbounded }, |layered| {
            if keys >= max_keys.max(1) {
                next_key = Bytes::copy_from_slice(layered.key);
                crossed!(EXPORT_SLICE_KEYS, next_key = [layered.key, &[0]].concat().into());
                return Ok(ControlFlow::Break(()));
            }
            let bytes = layered.entry.map_or(0, |entry| entry.bytes());
            keys += 1 + bytes / BYTES_PER_KEY;
            base::threads::pace_item(bytes);
            let state = contents.state_in_layers(&layered, self.at)?;
            if let Some(state) = state.filter(|state| sorter.accepts(state.head.revision())) {
                let revision = state.head.revision();
                self.encode_item(&contents, layered.key, state, &mut buffer, &mut item)?;
                sorter.push(revision, &item, || pager.temporary_file());
            }
            Ok(ControlFlow::Continue(()))
        })?;

        self.pass = Some(match flow {
            ControlFlow::Break(()) => Pass::Scanning { sorter, next_key },
            ControlFlow::Continue(()) => Pass::Sorted(sorter.finish()?),
        });
        self.end_pass_if_empty();
        Ok(())
    }

    fn encode_item<'v>(
        &self,
        contents: &Contents<'v>,
        key: &[u8],
        state: KeyState<'v>,
        buffer: &mut Vec<u8>,
        item: &mut Vec<u8>,
    ) -> Result<(), Error> {
        item.clear();
        let revision = state.head.revision();
        let event = match state.stored {
            Stored::At(_) | Stored::Kept => {
                item.push(REFERENCE);
                put_event(key, &state.head, b"", item);
                return Ok(());
            }
            Stored::Event(event, _) | Stored::Compressed(event) => event,
            Stored::Renumbered(event) => {
                contents.read_renumbered(StoredRecord { revision, event }, &state.head, buffer)?
            }
        };
        item.push(SUMMARY);
        (self.summarize)(contents, StoredRecord { revision, event }, item)
    }

    /// Replaces `out` with the next state. `None` at the end, and while a scan is needed. `records` is from `contents`, and
    /// is used for nothing else.
    pub(super) fn take(
        &mut self,
        contents: &Contents<'_>,
        records: &mut CopiedRecords<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<(Revision, Taken)>, Error> {
        let Some(Pass::Sorted(sorted)) = &mut self.pass else { return Ok(None) };
        let (revision, item) = sorted.first().expect("an empty pass has ended");
        out.clear();
        let taken = if let [SUMMARY, summary @ ..] = item {
            out.extend_from_slice(summary);
            Taken::Summary
        } else {
            let event = KeyValue::parse(&item[1..]).ok_or_else(|| malformed_record(revision))?;
            contents.copy_event(event.key, &event.head(revision.sub), self.at, records, out)?;
            Taken::Event
        };
        base::threads::pace_item(out.len());
        sorted.remove_first()?;
        self.end_pass_if_empty();
        Ok(Some((revision, taken)))
    }

    fn end_pass_if_empty(&mut self) {
        if let Some(Pass::Sorted(sorted)) = &self.pass
            && sorted.first().is_none()
        {
            self.revisions.start = sorted.end;
            self.pass = None;
        }
    }
}

impl<'v> Contents<'v> {
    /// A key's state at a revision. Unlike a get, it leaves the record of a blind put unread.
    fn state_in_layers(&self, layered: &LayeredKey<'_, 'v>, at: i64) -> Result<Option<KeyState<'v>>, Error> {
        let LayeredKey { key, head, entry } = *layered;
        let young = head.map_or(Ok(YoungState::NoRecord), |head| self.young_state(key, head, at))?;
        match young {
            YoungState::Exists(state) => Ok(Some(state)),
            YoungState::Blind(state) => {
                let head = entry.map_or(Ok(state.head), |entry| entry.continued_by(state.head))?;
                Ok(Some(KeyState { head, stored: Stored::Kept, is_first: false }))
            }
            YoungState::Absent => Ok(None),
            YoungState::NoRecord => entry.map_or(Ok(None), |entry| entry.state()),
        }
    }

    /// Appends the plain event of the key that has `head` at revision `at`.
    fn copy_event(
        &self,
        key: &[u8],
        head: &Head,
        at: i64,
        records: &mut CopiedRecords<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let mut buffer = Vec::new();
        if let Some(record) = records.find(head.revision())? {
            if record.is_tombstone() || record.key() != Some(key) {
                return Err(misplaced_record(head));
            }
            out.extend_from_slice(self.read_renumbered(record.as_stored(), head, &mut buffer)?);
            return Ok(());
        }
        // The sweep has moved it since the scan.
        let item =
            self.get(key, at)?.filter(|item| item.head == *head).ok_or_else(|| misplaced_record(head))?;
        out.extend_from_slice(item.read_record(&mut buffer)?);
        Ok(())
    }
}

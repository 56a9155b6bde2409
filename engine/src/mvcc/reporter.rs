//! Reports each change: to the observer, and either in the result of its write or after its batch.
//!
//! Deferred changes are read from the MVCC history after their batch is published, and only if there are watchers.

use std::ops::Range;

use base::thresholds::crossed;
use bytes::Bytes;

use super::inconsistencies::inconsistent;
use super::layout::record::NewRecord;
use super::layout::varint;
use super::{Applied, Change, ChangeKind, Head, Reader, Revision, Store, SystemBucket, View};
use crate::error::Error;
use crate::thresholds::SHARED_EVENT_BYTES;

/// The list for the next batch gets the capacity that the last batch needed, up to this many changes.
const MAX_PREALLOCATED_CHANGES: usize = 1024;

/// The memory of a deferred change once its event is built, without the event's record.
const CHANGE_BYTES: usize = size_of::<ChangeSummary>() + size_of::<Change>();

#[derive(Default)]
pub(super) struct Reporter {
    /// The changes since [`Store::take_changes`], if they are deferred.
    deferred: Option<Vec<ChangeSummary>>,
    /// A spill has dropped some of them.
    is_incomplete: bool,
    observer: Option<Observer>,
}

impl Reporter {
    /// The next change is a blind put, whose numbers only a reader of the history gets right.
    #[inline]
    pub(super) fn note_inexact_change(&mut self) {
        self.is_incomplete |= self.defers_changes();
    }

    pub(super) fn defers_changes(&self) -> bool {
        self.deferred.is_some()
    }

    pub(super) fn has_observer(&self) -> bool {
        self.observer.is_some()
    }

    #[inline]
    pub(super) fn deferred_bytes(&self) -> usize {
        self.deferred.as_ref().map_or(0, Vec::len) * CHANGE_BYTES
    }

    pub(super) fn drop_deferred(&mut self) {
        if let Some(deferred) = &mut self.deferred {
            *deferred = Vec::new();
            self.is_incomplete = true;
        }
    }

    #[inline]
    pub(super) fn notify(&mut self, event: StoreEvent<'_>) {
        if let Some(observer) = &mut self.observer {
            observer(event);
        }
    }

    /// Reports the change of a key. Unless it is deferred, it is added to the `changes` of its write.
    #[inline(always)]
    pub(super) fn report(
        &mut self,
        summary: ChangeSummary,
        kind: ChangeKind,
        record: &NewRecord<'_>,
        changes: &mut Vec<Change>,
    ) {
        // The event is a copy of the key and the value, so it is made now only if it is needed now.
        match &mut self.deferred {
            Some(deferred) if self.observer.is_none() => deferred.push(summary),
            _ => self.report_with_event(summary, kind, record, changes),
        }
    }

    #[inline(never)]
    fn report_with_event(
        &mut self,
        summary: ChangeSummary,
        kind: ChangeKind,
        record: &NewRecord<'_>,
        changes: &mut Vec<Change>,
    ) {
        let encoded = Bytes::from(record.parts().concat());
        let event = encoded.slice(record.event_offset()..);
        let change = summary.with_event(kind, record.key_len(), event);
        self.notify(StoreEvent::Change(&change));
        match &mut self.deferred {
            Some(deferred) => deferred.push(summary),
            None => changes.push(change),
        }
    }

    /// Continues the reports of a replaced store. Its observer is notified of the newest view of `reader`.
    pub(super) fn inherit(&mut self, replaced: Reporter, reader: &Reader) {
        assert!(replaced.deferred.as_ref().is_none_or(Vec::is_empty), "all changes were taken");
        self.deferred = replaced.deferred;
        if let Some(observer) = replaced.observer {
            self.observe(observer, reader);
        }
    }

    fn observe(&mut self, mut observer: Observer, reader: &Reader) {
        observer(StoreEvent::State(&reader.view()));
        self.observer = Some(observer);
    }

    fn take_deferred(&mut self) -> Option<Vec<ChangeSummary>> {
        assert!(!self.is_incomplete, "an owner that spills calls `discard_incomplete_changes` first");
        let deferred = self.deferred.as_mut()?;
        if deferred.is_empty() {
            return None;
        }
        let capacity = deferred.len().min(MAX_PREALLOCATED_CHANGES);
        Some(std::mem::replace(deferred, Vec::with_capacity(capacity)))
    }
}

impl Store {
    /// Notifies `observer` of the published state and of all later changes.
    pub fn observe(&mut self, observer: Observer) {
        self.reporter.observe(observer, &self.reader);
    }

    /// Notifies the observer that a batch is published. [`Store::publish`] cannot, because it may be called within an
    /// entry.
    pub fn batch_ended(&mut self) {
        self.reporter.notify(StoreEvent::BatchEnd);
    }

    /// From now on a finished write reports no changes. Call [`Store::take_changes`] after each batch instead.
    pub fn defer_changes(&mut self) {
        self.reporter.deferred.get_or_insert_default();
    }

    /// Whether a spill has dropped deferred changes. If so, this drops the others, and all must be read from the history.
    pub fn discard_incomplete_changes(&mut self) -> bool {
        if self.reporter.is_incomplete {
            self.reporter.drop_deferred();
        }
        std::mem::take(&mut self.reporter.is_incomplete)
    }

    /// The changes since the last call. They must be published, and no slice of a compaction may have dropped them.
    pub fn take_changes(&mut self) -> Option<DeferredChanges> {
        let summaries = self.reporter.take_deferred()?;
        Some(DeferredChanges::new(self.reader.view(), summaries))
    }
}

/// One notification for an [`Observer`]. Together they report all changes to a store, and suffice to keep a copy up to date.
#[derive(Clone, Copy)]
pub enum StoreEvent<'a> {
    /// The state that the following events apply to. Sent first, and whenever another store is installed.
    State(&'a View),
    /// The following events are the effect of this log entry.
    Entry(Applied),
    /// A key was put or deleted.
    Change(&'a Change),
    /// A key of a system bucket was set to a value, or removed.
    System(SystemBucket, &'a [u8], Option<&'a [u8]>),
    /// History was compacted at this revision.
    Compaction(i64),
    /// The entries so far are complete, durable and published.
    BatchEnd,
}

/// Called on the writer's thread. It must not block.
pub type Observer = Box<dyn FnMut(StoreEvent<'_>) + Send + Sync>;

/// What a [`Change`] has besides the bytes of its record.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChangeSummary {
    pub(super) revision: Revision,
    pub(super) lease: i64,
    pub(super) prev: Option<Head>,
    pub(super) event_bytes: usize,
}

/// The changes of a published batch; at least one. It pins the view of that batch.
pub struct DeferredChanges {
    view: View,
    summaries: Vec<ChangeSummary>,
}

impl DeferredChanges {
    pub(super) fn new(view: View, summaries: Vec<ChangeSummary>) -> DeferredChanges {
        DeferredChanges { view, summaries }
    }

    /// The main revision of the last change.
    pub fn last_revision(&self) -> i64 {
        self.summaries.last().map_or(0, |last| last.revision.main)
    }

    /// Copies the events out of the view, in the order of their revisions.
    pub fn read(self) -> Result<Vec<Change>, Error> {
        let contents = self.view.contents();
        let mut history = contents.changes(self.summaries[0].revision.main);
        let mut changes = Vec::with_capacity(self.summaries.len());
        let mut decompressed = Vec::new();
        let mut rest = &self.summaries[..];
        while !rest.is_empty() {
            if !changes.is_empty() {
                crossed!(SHARED_EVENT_BYTES, break);
            }
            let (group, bytes) = next_group(rest);

            // All events of the group are copied into one allocation.
            let mut events = Vec::with_capacity(bytes);
            let mut copied = Vec::with_capacity(group.len());
            for &ChangeSummary { revision, .. } in group {
                let change = match history.try_next()? {
                    Some(change) if change.revision == revision => change,
                    _ => return Err(inconsistent(format_args!("{revision:?} is missing"))),
                };
                let start = events.len();
                events.extend_from_slice(contents.read_record(change.record, &mut decompressed)?);
                copied.push(CopiedEvent {
                    kind: change.kind,
                    key_len: change.key.len(),
                    range: start..events.len(),
                });
            }

            let events = Bytes::from(events);
            for (summary, event) in group.iter().zip(copied) {
                changes.push(summary.with_event(event.kind, event.key_len, events.slice(event.range)));
            }
            rest = &rest[group.len()..];
        }
        Ok(changes)
    }
}

/// An event in the allocation of its group.
struct CopiedEvent {
    kind: ChangeKind,
    key_len: usize,
    range: Range<usize>,
}

impl ChangeSummary {
    pub(super) fn with_event(&self, kind: ChangeKind, key_len: usize, record: Bytes) -> Change {
        // The key is the event's first field, after its tag and length.
        let key_at = 1 + varint::length(key_len as u64);
        let key = if key_len == 0 { Bytes::new() } else { record.slice(key_at..key_at + key_len) };
        Change { revision: self.revision, kind, key, record, lease: self.lease, prev: self.prev }
    }
}

/// The first changes, whose events share an allocation, and the bytes of these events.
fn next_group(summaries: &[ChangeSummary]) -> (&[ChangeSummary], usize) {
    let mut count = 1;
    let mut bytes = summaries[0].event_bytes;
    while let Some(next) = summaries.get(count)
        && bytes + next.event_bytes <= SHARED_EVENT_BYTES.get()
    {
        count += 1;
        bytes += next.event_bytes;
    }
    (&summaries[..count], bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::tests::memory_file;
    use crate::{Change, Options, Store};

    fn write_batch(store: &mut Store, batch: u8) -> Vec<Change> {
        let mut changes = Vec::new();
        for number in 0..40_u8 {
            let mut write = store.begin();
            let key = vec![number % 7; [1, 200, 3000][usize::from(number % 3)]];
            write.put(&key, &vec![batch; usize::from(number).pow(3) * 2], (number % 4).into()).unwrap();
            write.delete(&[(number + batch) % 7]).unwrap();
            changes.extend(write.finish().unwrap().changes);
        }
        store.compact(store.revision()).unwrap();
        store.publish();
        changes
    }

    #[test]
    fn deferred_changes_equal_the_reported_ones_also_after_later_compactions() {
        let open = || Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        let mut reporting = open();
        let mut deferring = open();
        deferring.defer_changes();
        for batch in 0..3 {
            let expected = write_batch(&mut reporting, batch);
            assert!(write_batch(&mut deferring, batch).is_empty());
            let deferred = deferring.take_changes().unwrap();
            while !deferring.compact_slice(100).unwrap().done {}
            deferring.checkpoint_now().unwrap();
            assert_eq!(deferred.last_revision(), reporting.revision());
            assert!(deferred.read().unwrap() == expected, "batch {batch}");
            assert!(deferring.take_changes().is_none());
        }
    }
}

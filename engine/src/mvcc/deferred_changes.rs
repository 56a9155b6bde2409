//! Watch events that are read from the MVCC history after their batch is published, and only if there are watchers.

use std::ops::Range;

use bytes::Bytes;

use super::inconsistencies::inconsistent;
use super::layout::varint;
use super::{Change, ChangeKind, Head, Revision, View};
use crate::error::Error;

/// Events share allocations of about this size, because one event that is kept pins its whole allocation.
const SHARED_BYTES: usize = 64 << 10;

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
        && bytes + next.event_bytes <= SHARED_BYTES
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

//! Reports each change: to the observer, and either in the result of its write or after its batch.

use bytes::Bytes;

use super::deferred_changes::ChangeSummary;
use super::layout::record::NewRecord;
use super::{Applied, Change, ChangeKind, DeferredChanges, Reader, Store, SystemBucket, View};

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

// Notifications of all changes to a store, sufficient to keep a copy up to date.

/// One notification for an [`Observer`].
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

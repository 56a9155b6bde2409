//! Notifications of all changes to a store, sufficient to keep a copy up to date.

use super::{Applied, Change, Store, SystemBucket, View};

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

impl Store {
    /// Notifies `observer` of the published state and of all later changes.
    pub fn observe(&mut self, mut observer: Observer) {
        observer(StoreEvent::State(&self.reader().view()));
        self.observer = Some(observer);
    }

    /// Notifies the observer that a batch is published. [`Store::publish`] cannot, because it may be called within an
    /// entry.
    pub fn batch_ended(&mut self) {
        self.notify(StoreEvent::BatchEnd);
    }

    #[inline]
    pub(super) fn notify(&mut self, event: StoreEvent<'_>) {
        if let Some(observer) = &mut self.observer {
            observer(event);
        }
    }
}

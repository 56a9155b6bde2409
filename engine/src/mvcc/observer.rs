//! What happens to a store, told as it happens: enough to do the same to a copy of it.

use super::{Applied, Change, Store, SystemBucket, View};

/// One thing that has happened.
#[derive(Clone, Copy)]
pub enum Observed<'a> {
    /// What follows is done to this state. Told first, and whenever another store is installed.
    State(&'a View),
    /// What follows is the effect of this entry of the log.
    Entry(Applied),
    /// A key was put or deleted.
    Change(&'a Change),
    /// A key of a system bucket was set to a value, or removed.
    System(SystemBucket, &'a [u8], Option<&'a [u8]>),
    /// History was compacted at this revision.
    Compaction(i64),
    /// The entries so far are whole, durable and published.
    BatchEnd,
}

/// Is called on the writer's thread, and must not wait.
pub type Observer = Box<dyn FnMut(Observed<'_>) + Send + Sync>;

impl Store {
    /// Has `observer` told of everything from the published state on.
    pub fn observe(&mut self, mut observer: Observer) {
        observer(Observed::State(&self.reader().view()));
        self.observer = Some(observer);
    }

    /// Tells the observer that a batch is published. [`Store::publish`] can't: it may be called within an entry.
    pub fn batch_ended(&mut self) {
        self.tell(Observed::BatchEnd);
    }

    #[inline]
    pub(super) fn tell(&mut self, observed: Observed<'_>) {
        if let Some(observer) = &mut self.observer {
            observer(observed);
        }
    }
}

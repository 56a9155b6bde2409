//! Notifications of all changes to a store, sufficient to keep a copy up to date.

use super::{Applied, Change, SystemBucket, View};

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

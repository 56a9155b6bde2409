//! Events that report finished maintenance work, mainly for tests.

use std::sync::Arc;

/// A maintenance event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A scrub pass verified all stored data.
    Verified {
        /// Bytes read.
        bytes: u64,
    },
    /// An automatic defragmentation finished.
    AutoDefragmented,
    /// The log was corrupt and has been restarted.
    LogRenewed,
    /// A view has been held for a long time.
    LongView {
        /// The view's revision.
        revision: i64,
    },
    /// The level of memory pressure changed.
    MemoryLoad,
}

/// Called on the thread of the event. It must not block.
pub type Events = Arc<dyn Fn(Event) + Send + Sync>;

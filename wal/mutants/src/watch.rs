//! Faults of the routing of watch events. They have their own switch, because the released [`Fault`](crate::Fault) is
//! exhaustive.

/// A mistake between the apply stage and the event loops.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchFault {
    /// A loop advances to the routed revision although a batch still waits in its queue.
    IgnoresQueuedBatch,
    /// A loop that waits for a revision is not woken by a batch that it does not get.
    LeavesLoopWaiting,
    /// A loop leaves the filter with the first of its watchers that share a bucket.
    ClearsSharedBucket,
}

#[cfg(feature = "planting")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<WatchFault>> = const { std::cell::Cell::new(None) };
}

impl WatchFault {
    /// Plants it in this thread, replacing the previous one.
    #[cfg(feature = "planting")]
    pub fn plant(self) {
        PLANTED.set(Some(self));
    }

    /// Whether it is planted in this thread. Production code uses [`fault!`](crate::fault) instead.
    #[inline(always)]
    pub fn is_planted(self) -> bool {
        #[cfg(feature = "planting")]
        let planted = PLANTED.get();
        #[cfg(not(feature = "planting"))]
        let planted = None;
        planted == Some(self)
    }
}

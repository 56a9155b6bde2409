//! Faults of the routing of watch events.

/// A mistake between the apply stage and the event loops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchFault {
    /// A loop advances to the routed revision although a batch still waits in its queue.
    IgnoresQueuedBatch,
    /// A loop that waits for a revision is not woken by a batch that it does not get.
    LeavesLoopWaiting,
    /// A loop leaves the filter with the first of its watchers that share a bucket.
    ClearsSharedBucket,
    /// A stream moves without the events that are still posted to its old loop.
    MoveLeavesPosts,
    /// A stream that moves gets an event from both loops.
    MoveDoublesEvents,
    /// A stream that moves takes over a revision of its new loop that is not routed yet.
    MoveSkipsAhead,
}

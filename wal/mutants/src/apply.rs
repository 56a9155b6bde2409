//! Faults of simple writes, and of the work that follows the apply stage. They have their own switch, because the
//! released [`Fault`](crate::Fault) is exhaustive.

/// A bug in apply.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyFault {
    /// The compare of a simple write reads the published view, without the earlier writes of its batch.
    ComparesPublishedView,
    /// A simple write does not check that its lease exists.
    SkipsLeaseCheck,
    /// The newest published batch is finished first.
    FinishesNewestFirst,
    /// Responses are sent before the events of their batch.
    RespondsBeforeEvents,
    /// Watchers are told of a snapshot before the events of earlier batches.
    SnapshotOvertakesEvents,
}

#[cfg(feature = "planting")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<ApplyFault>> = const { std::cell::Cell::new(None) };
}

impl ApplyFault {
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

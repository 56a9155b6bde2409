//! Faults of an event loop's batches. They have their own switch, because the released [`Fault`](crate::Fault) is
//! exhaustive.

/// A mistake with the linearizable reads of a batch.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchFault {
    /// The end of a batch requests no read index, so its reads wait forever.
    LeavesReadsWaiting,
    /// The reads of a batch run at its end, without a read index.
    SkipsReadIndex,
}

#[cfg(feature = "planting")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<BatchFault>> = const { std::cell::Cell::new(None) };
}

impl BatchFault {
    /// Plants it in this thread, replacing the previous one.
    #[cfg(feature = "planting")]
    pub fn plant(self) {
        PLANTED.set(Some(self));
    }

    /// Whether it is planted in this thread.
    #[inline(always)]
    pub fn is_planted(self) -> bool {
        #[cfg(feature = "planting")]
        let planted = PLANTED.get();
        #[cfg(not(feature = "planting"))]
        let planted = None;
        planted == Some(self)
    }
}

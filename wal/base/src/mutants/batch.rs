//! Faults of an event loop's batches.

/// A mistake with the linearizable reads of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchFault {
    /// The end of a batch requests no read index, so its reads wait forever.
    LeavesReadsWaiting,
    /// The reads of a batch run at its end, without a read index.
    SkipsReadIndex,
}

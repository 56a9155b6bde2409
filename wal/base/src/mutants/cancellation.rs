//! Faults in the cancellation of calls.

/// A mistake that lets the write of a canceled call be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CancellationFault {
    /// A canceled call continues on its event loop after work on another thread.
    ResumesCall,
    /// The task of a canceled call goes on.
    KeepsTask,
    /// A canceled write goes on waiting for room.
    KeepsWaitingWrite,
    /// A canceled write stays in raft's queue.
    KeepsQueuedProposal,
    /// The cancellation reaches raft's queue before the batch that has the write.
    PrecedesBatch,
    /// A lock or election call ends without canceling its current step.
    KeepsStep,
}

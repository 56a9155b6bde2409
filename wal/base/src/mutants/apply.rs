//! Faults of simple writes, and of the work that follows the apply stage.

/// A bug in apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyFault {
    /// The compare of a simple write reads the published view, without the earlier writes of its batch.
    ComparesPublishedView,
    /// A simple write does not check that its lease exists.
    SkipsLeaseCheck,
    /// Responses are sent before the events of their batch.
    RespondsBeforeEvents,
}

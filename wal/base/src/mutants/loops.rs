//! Faults between the event loops.

/// A mistake in how loops wake each other, or in the move of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoopFault {
    /// A loop that is already running is expected to wake further ones.
    ReliesOnRunningLoop,
    /// A connection's new loop is recorded after the connection was sent, when it may have moved again.
    RecordsMoveLate,
}

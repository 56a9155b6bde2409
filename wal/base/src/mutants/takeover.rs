//! Faults that lose no write, but keep a member with a witness from taking over.

/// With each, the status promises a failover that does not happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeoverFault {
    /// A candidate starts its next election although its write to the witness is pending.
    CandidateDoesNotWait,
    /// A leader that cannot record its peer's return stays in the term in which it was alone.
    NoNewTerm,
    /// The members do not check that the store accepts writes.
    NoWriteCheck,
}

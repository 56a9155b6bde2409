//! Faults in the probes of peers, which `server/src/run/force_check/tests.rs` must find.

/// With each, a member can be forced beside a peer that runs, or its operator is told something false about a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeFault {
    /// Only the first of a peer's URLs is asked.
    AsksFirstUrlOnly,
    /// A response with an HTTP error counts as silence.
    TakesHttpErrorForSilence,
    /// A name that does not resolve counts as silence.
    TakesUnresolvedForSilence,
    /// Another member's facts count as those of the peer.
    IgnoresMemberId,
    /// The leader of another learner does not prevent forcing.
    IgnoresLeaderOfLearner,
    /// The operator's word that a peer is lost counts although the peer responds.
    AssumesRunningPeerLost,
}

//! How far a member's start has come. `services/access_table.rs` says what it serves in each phase.

use std::sync::atomic::{AtomicU8, Ordering};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartPhase {
    /// The start is complete.
    Serving,
    /// The client port is closed.
    Starting,
    /// A learner accepts clients while it receives a snapshot.
    ReceivesSnapshot,
    /// A member accepts clients although its witness does not elect it.
    WaitsForPeer,
    /// Like `WaitsForPeer`. Authentication is off, and the member will turn it on when it has a leader.
    WaitsToEnableAuth,
}

/// The default is [`StartPhase::Serving`], for a member that is assembled without a start.
#[derive(Default)]
pub(super) struct AtomicStartPhase(AtomicU8);

impl AtomicStartPhase {
    pub(super) fn set(&self, phase: StartPhase) {
        self.0.store(phase as u8, Ordering::Release);
    }

    #[inline]
    pub(super) fn get(&self) -> StartPhase {
        use StartPhase::*;
        const BY_NUMBER: [StartPhase; 5] =
            [Serving, Starting, ReceivesSnapshot, WaitsForPeer, WaitsToEnableAuth];
        BY_NUMBER[usize::from(self.0.load(Ordering::Acquire))]
    }
}

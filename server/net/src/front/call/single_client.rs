//! The fast path for a single client: its loop does the raft driver's work inline.
//!
//! A write normally wakes two threads: the driver for the proposal and the loop for the response. If a loop's only
//! connection sends one write at a time, the loop can wait for the disk itself without delaying another client. This
//! gives such a client about a tenth more puts per second, and saves two context switches a put. The steps:
//!
//! 1. [`SingleClientDetector`] finds that the connection has been the only one for a while, and sets `Call::alone`.
//! 2. The service queues the proposal without waking the driver (`replication::Proposer::try_propose`).
//! 3. At the end of the iteration the connection calls `Services::work_alone`, which runs the work inline if no other
//!    call has arrived, and otherwise wakes the driver.
//!
//! The driver decides whether work may run inline (`replication/src/queue/handoff.rs`): never while it is busy, and
//! never if the member has peers. If a write takes long, another thread takes over the loop (`standby.rs`).

use std::cell::Cell;

/// The fast path starts after this many calls without a concurrent one.
const MIN_CONSECUTIVE_CALLS: u32 = 32;

/// Tracks the connection that a loop served last.
#[derive(Default)]
pub(crate) struct SingleClientDetector {
    connection: Cell<u32>,
    /// Consecutive calls of that connection that had no concurrent call and waited for another thread.
    calls: Cell<u32>,
}

impl SingleClientDetector {
    pub(crate) fn record_call(&self, connection: u32, is_only_call: bool) {
        let consecutive = is_only_call && self.connection.get() == connection;
        self.calls.set(if consecutive { self.calls.get().saturating_add(1) } else { 0 });
        self.connection.set(connection);
    }

    pub(crate) fn reset(&self) {
        self.calls.set(0);
    }

    pub(crate) fn is_single_client(&self, connection: u32) -> bool {
        self.connection.get() == connection && self.calls.get() >= MIN_CONSECUTIVE_CALLS
    }
}

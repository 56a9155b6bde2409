//! The short cut of a client that is alone: its loop does the driver's work itself.
//!
//! A write goes to the driver's thread and its answer comes back, and for each a thread is woken. Where one client sends
//! one write after the other and its loop has no other connection, nobody waits with that loop, and it may wait for the
//! disk itself. That is worth a sixth more puts of a single client. The way of such a call:
//!
//! 1. [`LoneClient`] says that this connection has been the only one for a while, and `Call::alone` tells the service.
//! 2. The service leaves the work to the driver without waking it (`replication::Proposer::propose_alone`).
//! 3. At the end of the turn [`Connection::work_alone`] has it done, here, if nobody else has come meanwhile; else the
//!    driver is woken after all.
//!
//! Whether the driver gives its work away is its own decision (`replication/src/handover.rs`): never while it is busy, and
//! never where there are peers.

use std::cell::Cell;

/// Any other call among so many shows that others would have to wait.
const ALONE_AFTER: u32 = 32;

/// What a loop knows of the client it served last.
#[derive(Default)]
pub(crate) struct LoneClient {
    connection: Cell<u32>,
    /// Calls of that connection, in a row, that were the loop's only ones and waited for another thread.
    calls: Cell<u32>,
}

impl LoneClient {
    pub(crate) fn note_call(&self, connection: u32, only: bool) {
        let again = only && self.connection.get() == connection;
        self.calls.set(if again { self.calls.get().saturating_add(1) } else { 0 });
        self.connection.set(connection);
    }

    pub(crate) fn is(&self, connection: u32) -> bool {
        self.connection.get() == connection && self.calls.get() >= ALONE_AFTER
    }
}

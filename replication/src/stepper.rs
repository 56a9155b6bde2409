//! A member without thread and clock: whoever has it decides when it takes a turn and when a tick has passed. The same
//! calls in the same order have the same effects, which is what a simulation needs.

use std::fmt;
use std::sync::Arc;

use crate::config::Config;
use crate::error::Error;
use crate::queue::peer_inbox::PeerInbox;
use crate::queue::proposer::Proposer;
use crate::queue::{Next, Worker as _};
use crate::raft_core::RaftCore;
use crate::read_index::gate::Reads;
use crate::startup::Log;
use crate::state_machine::ReplicatedState;
use crate::status::Status;
use crate::transport::Transport;

/// What a [`Driver`](crate::Driver) does, one turn at a time. After an error it must be dropped.
pub struct Stepper<S: ReplicatedState> {
    pub(crate) core: RaftCore<S>,
    /// Hands in proposals.
    pub proposer: Proposer<S::Ticket>,
    /// Gates linearizable reads.
    pub reads: Reads,
    /// Hands in what peers sent.
    pub peers: PeerInbox<S::Received>,
    /// Tells how it stands.
    pub status: Status,
}

impl<S: ReplicatedState> Stepper<S> {
    /// As [`start_with`](crate::start_with).
    pub fn new(
        config: &Config,
        log: Log,
        state: S,
        transport: Box<dyn Transport<S::View>>,
    ) -> Result<Stepper<S>, Error> {
        let core = RaftCore::new(config, log, state, transport)?;
        let queue = || Arc::clone(&core.queue);
        Ok(Stepper {
            proposer: Proposer::new(queue()),
            reads: Reads::new(Arc::clone(&core.local_reads), queue()),
            peers: PeerInbox::new(queue(), Arc::downgrade(&core.received_snapshot)),
            status: core.status.clone(),
            core,
        })
    }

    /// Takes what was handed in. Whether another turn may have something to do.
    pub fn step(&mut self) -> Result<bool, Error> {
        self.run_iteration(false)
    }

    /// As `step`, after a heartbeat interval.
    pub fn tick(&mut self) -> Result<bool, Error> {
        self.core.retry_space()?;
        self.run_iteration(true)
    }

    fn run_iteration(&mut self, ticked: bool) -> Result<bool, Error> {
        let queue = Arc::clone(&self.core.queue);
        let mut slot = queue.lock_worker();
        queue.take(&mut slot);
        // Only proposals are ever left in the queue.
        let may_be_left = !slot.taken.proposals.is_empty();
        Ok(self.core.step(&mut slot.taken, ticked)? == Next::Continue || may_be_left)
    }

    /// The state machine.
    pub fn state(&mut self) -> &mut S {
        &mut self.core.state
    }
}

impl<S: ReplicatedState> fmt::Debug for Stepper<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stepper").field("status", &self.status).finish_non_exhaustive()
    }
}

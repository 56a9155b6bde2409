//! A member without a thread or a clock, for simulations. The caller decides when it steps and ticks, and the same
//! calls always have the same effects.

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

/// Runs the work of a [`Driver`](crate::Driver) one iteration at a time. Drop it after an error.
pub struct Stepper<S: ReplicatedState> {
    pub(crate) core: RaftCore<S>,
    /// The handle for submitting proposals.
    pub proposer: Proposer<S::Ticket>,
    /// The handle for linearizable reads.
    pub reads: Reads,
    /// The handle for delivering messages from peers.
    pub peers: PeerInbox<S::Received>,
    /// The current status and counters.
    pub status: Status,
}

impl<S: ReplicatedState> Stepper<S> {
    /// Like [`start_with`](crate::start_with), without starting a thread.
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

    /// Processes the queued inputs. Returns whether another iteration may have work.
    pub fn step(&mut self) -> Result<bool, Error> {
        self.run_iteration(false)
    }

    /// Like `step`, after advancing time by one heartbeat interval.
    pub fn tick(&mut self) -> Result<bool, Error> {
        self.core.retry_space()?;
        self.run_iteration(true)
    }

    fn run_iteration(&mut self, ticked: bool) -> Result<bool, Error> {
        let queue = Arc::clone(&self.core.queue);
        let mut slot = queue.lock_worker();
        queue.take(&mut slot);
        // An iteration leaves only proposals in the queue.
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

//! A member without thread and clock: whoever has it decides when it takes a turn and when a tick has passed. The same
//! calls in the same order have the same effects, which is what a simulation needs.

use std::fmt;
use std::sync::Arc;

use crate::Error;
use crate::boot::Log;
use crate::config::Config;
use crate::peers::Peers;
use crate::proposer::Proposer;
use crate::queue::Worker as _;
use crate::reads::Reads;
use crate::state_machine::StateMachine;
use crate::status::Status;
use crate::transport::Transport;
use crate::turn::{Next, Turns};

/// What a [`Driver`](crate::Driver) does, one turn at a time. After an error it must be dropped.
pub struct Stepper<S: StateMachine> {
    pub(crate) turns: Turns<S>,
    /// Hands in proposals.
    pub proposer: Proposer<S::Ticket>,
    /// Gates linearizable reads.
    pub reads: Reads,
    /// Hands in what peers sent.
    pub peers: Peers<S::Received>,
    /// Tells how it stands.
    pub status: Status,
}

impl<S: StateMachine> Stepper<S> {
    /// As [`start_with`](crate::start_with).
    pub fn new(
        config: &Config,
        log: Log,
        state: S,
        transport: Box<dyn Transport<S::View>>,
    ) -> Result<Stepper<S>, Error> {
        let turns = Turns::new(config, log, state, transport)?;
        let queue = || Arc::clone(&turns.queue);
        Ok(Stepper {
            proposer: Proposer::new(queue()),
            reads: Reads::new(Arc::clone(&turns.local_reads), queue()),
            peers: Peers::new(queue()),
            status: turns.status.clone(),
            turns,
        })
    }

    /// Takes what was handed in. Whether another turn may have something to do.
    pub fn turn(&mut self) -> Result<bool, Error> {
        self.take_turn(false)
    }

    /// As `turn`, after a heartbeat interval.
    pub fn tick(&mut self) -> Result<bool, Error> {
        self.turns.retry_space()?;
        self.take_turn(true)
    }

    fn take_turn(&mut self, ticked: bool) -> Result<bool, Error> {
        let queue = Arc::clone(&self.turns.queue);
        let mut seat = queue.sit();
        queue.take(&mut seat);
        // Only proposals are ever left in the queue.
        let may_be_left = !seat.taken.proposals.is_empty();
        Ok(self.turns.turn(&mut seat.taken, ticked)? == Next::Continue || may_be_left)
    }

    /// The state machine.
    pub fn state(&mut self) -> &mut S {
        &mut self.turns.state
    }
}

impl<S: StateMachine> fmt::Debug for Stepper<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stepper").field("status", &self.status).finish_non_exhaustive()
    }
}

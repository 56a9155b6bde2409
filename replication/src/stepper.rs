//! A member without a thread or a clock, for simulations. The caller decides when it steps and ticks, and the same
//! calls always have the same effects.

use std::sync::Arc;
use std::time::Duration;

use entries::{Config, Error, Log, ReplicatedState, Status};

use crate::apply_stage::ApplyStage;
use crate::clock::Due;
use crate::policy::WritePolicy;
use crate::preparation::ConcurrentJob;
use crate::queue::Inputs;
use crate::queue::peer_inbox::PeerInbox;
use crate::queue::proposer::Proposer;
use crate::raft_core::{RaftCore, StepCause};
use crate::read_index::Reads;
use crate::storage::job::LogWrite;
use crate::transport::Transport;

/// The time that one step of raft takes, for the deadlines of held proposals and deferred messages.
const STEP_TIME: Duration = Duration::from_micros(700);

/// Runs the work of a [`Driver`](crate::Driver) with spare cores, one step at a time. Drop it after an error.
pub struct Stepper<S: ReplicatedState> {
    pub(crate) core: RaftCore<S>,
    taken: Inputs<S::Ticket>,
    /// The apply stage, from `start_apply` to `finish_apply`.
    applying: Option<Box<ApplyStage<S>>>,
    now: Duration,
    /// The steps of raft leave the concurrent jobs to the caller.
    lends_concurrent_jobs: bool,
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
    /// Like [`start`](crate::start), without starting a thread.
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
            peers: PeerInbox::new(queue(), Arc::downgrade(&core.incoming.received_snapshot)),
            status: core.status.clone(),
            core,
            taken: Inputs::default(),
            applying: None,
            now: Duration::ZERO,
            lends_concurrent_jobs: false,
        })
    }

    /// Processes the queued inputs, and runs the jobs of the log and one batch of the state machine. Returns whether
    /// another call may have work.
    pub fn step(&mut self) -> Result<bool, Error> {
        self.step_raft()?;
        self.run_jobs()
    }

    /// Like `step`, after advancing time by one heartbeat interval.
    pub fn tick(&mut self) -> Result<bool, Error> {
        self.tick_raft()?;
        self.run_jobs()
    }

    fn run_jobs(&mut self) -> Result<bool, Error> {
        while let Some(mut write) = self.start_write()? {
            write.run();
            self.finish_write(write)?;
            self.step_raft()?;
        }
        self.run_concurrent_jobs();
        self.step_apply()?;
        let needs_step = self.step_raft()?;
        Ok(needs_step || !self.is_idle() || self.core.has_apply_job())
    }

    fn run_concurrent_jobs(&mut self) {
        while let Some(job) = self.start_concurrent_job() {
            job.run();
            self.complete_concurrent_job();
        }
    }

    /// Steps only raft, with the queued inputs and the results of the other stages. Returns whether it has more to do
    /// without them.
    pub fn step_raft(&mut self) -> Result<bool, Error> {
        self.step_core(StepCause::Event)
    }

    /// Like `step_raft`, after advancing time by one heartbeat interval.
    pub fn tick_raft(&mut self) -> Result<bool, Error> {
        self.core.retry_space()?;
        self.step_core(StepCause::Tick)
    }

    fn step_core(&mut self, cause: StepCause) -> Result<bool, Error> {
        self.now += STEP_TIME;
        // The caller may have changed the state machine.
        self.core.state.read_memory_state();
        self.core.queue.take(&mut self.taken);
        self.core.step(&mut self.taken, self.now, cause)?;
        self.core.outgoing.flush_now();
        if !self.lends_concurrent_jobs {
            self.run_concurrent_jobs();
        }
        Ok(self.core.request().due != Due::Never)
    }

    /// Moves the clock of deadlines and round trips forward to `now`. Otherwise only steps move it.
    pub fn advance_clock(&mut self, now: Duration) {
        self.now = self.now.max(now);
    }

    /// Allows this many writes in flight. The default is 1. Call it while none is.
    pub fn set_write_depth(&mut self, depth: usize) {
        self.core.storage.set_write_depth(wal::WriteDepth::Fixed(depth));
    }

    /// The log's next job, if it has one. Run it and pass it to `finish_write`, or drop it together with the stepper.
    pub fn start_write(&mut self) -> Result<Option<LogWrite>, Error> {
        self.core.take_write()
    }

    /// Takes back a job that has run, in any order. Call `step_raft` next.
    pub fn finish_write(&mut self, write: LogWrite) -> Result<(), Error> {
        self.core.complete_write(write)
    }

    /// Runs one batch of the state machine, or installs a snapshot. Returns whether it has more to do. Call `step_raft`
    /// next.
    pub fn step_apply(&mut self) -> Result<bool, Error> {
        if self.start_apply()? {
            self.run_apply();
        }
        self.finish_apply()
    }

    /// The first part of `step_apply`: installs a snapshot, and takes the next batch. If it returns true, `run_apply` and
    /// `finish_apply` must follow. Raft and the log may step between the three, as they do beside a worker thread.
    pub fn start_apply(&mut self) -> Result<bool, Error> {
        assert!(self.applying.is_none(), "one batch is applied at a time");
        if self.core.can_install() {
            self.core.install_snapshot()?;
        }
        self.applying = self.core.take_apply(None)?;
        Ok(self.applying.is_some())
    }

    /// Applies and publishes the batch that `start_apply` took.
    pub fn run_apply(&mut self) {
        self.applying.as_mut().expect("a batch was started").run(&mut ());
    }

    /// Reports the batch to raft. Returns whether the stage has more to do.
    pub fn finish_apply(&mut self) -> Result<bool, Error> {
        if let Some(stage) = self.applying.take() {
            self.core.complete_apply(stage)?;
        }
        Ok(self.has_apply_job())
    }

    /// Whether no stage has work, apart from maintenance and the queued inputs.
    pub fn is_idle(&self) -> bool {
        self.core.is_idle()
    }

    /// The state machine.
    pub fn state(&mut self) -> &mut S {
        match &mut self.applying {
            Some(stage) => &mut stage.state,
            None => self.core.state.machine(),
        }
    }
}

// For the simulation of whole clusters.
impl<S: ReplicatedState> Stepper<S> {
    /// Call it before the first step. From then on `step_raft` and `tick_raft` run no concurrent job.
    ///
    /// With few cores, the steps depend on the clock in the log's options. `min_entries` replaces the size from which
    /// a batch is prepared, because the batches of a simulation are small.
    pub fn set_mode(&mut self, policy: WritePolicy, min_entries: Option<usize>) {
        self.core.policy = policy;
        self.core.concurrent.min_entries = min_entries;
        self.lends_concurrent_jobs = true;
    }

    /// Whether a driver would wake a worker for `start_write`.
    pub fn has_log_job(&self) -> bool {
        self.core.has_log_job()
    }

    /// The same for `start_apply`.
    pub fn has_apply_job(&self) -> bool {
        self.core.can_install() || self.core.has_apply_job()
    }

    /// The same for `start_concurrent_job`.
    pub fn has_concurrent_job(&self) -> bool {
        self.core.concurrent.has_job()
    }

    /// Run the job and call `complete_concurrent_job`. Any steps and other jobs may come between the three.
    pub fn start_concurrent_job(&mut self) -> Option<ConcurrentJob> {
        self.core.concurrent.take_job()
    }

    /// Reports a job that has run. Call `step_raft` next.
    pub fn complete_concurrent_job(&mut self) {
        self.core.concurrent.complete_job();
    }
}

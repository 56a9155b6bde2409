//! The driver thread, which runs the raft core of one member.
//!
//! Each iteration takes everything queued, makes it durable in one write, applies it and responds. The next batch
//! accumulates while the disk is busy; there is no batching timer.

use std::fmt;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::config::{Config, FailStop};
use crate::error::Error;
use crate::node::logger;
use crate::queue::handoff::{Input as _, WorkerSlot};
use crate::queue::peer_inbox::PeerInbox;
use crate::queue::proposer::Proposer;
use crate::queue::{DriverSlot, Next, Queue, Stop};
use crate::read_index::gate::Reads;
use crate::startup::{Log, LogOpener};
use crate::state_machine::{RejectReason, ReplicatedState};
use crate::status::Status;
use crate::stepper::Stepper;
use crate::transport::Transport;

/// A running member. Dropping it without `stop` acts like a kill: nothing more is written, and no response is sent.
pub struct Driver<S: ReplicatedState> {
    proposer: Proposer<S::Ticket>,
    reads: Reads,
    peers: PeerInbox<S::Received>,
    status: Status,
    queue: Arc<Queue<S::Ticket>>,
    thread: Option<JoinHandle<(S, Result<(), Error>)>>,
}

/// Opens or creates the log, replays committed entries up to the next membership change, and starts the driver, which
/// applies the rest. The only voter becomes leader as soon as the rest is applied.
///
/// The configuration is validated first. Any problem with the log is reported before this returns.
pub fn start<S: ReplicatedState>(
    config: Config,
    io: Arc<dyn wal::Io>,
    mut state: S,
    transport: Box<dyn Transport<S::View>>,
) -> Result<Driver<S>, Error> {
    let opener = LogOpener::begin(&config, io, state.last_applied())?;
    opener.check_identity(config.identity)?;
    let log = opener.replay(&mut state)?;
    start_with(config, log, state, transport)
}

/// Like [`start`], with a log that is already open. The log's identity overrides `config.identity`.
pub fn start_with<S: ReplicatedState>(
    config: Config,
    log: Log,
    state: S,
    transport: Box<dyn Transport<S::View>>,
) -> Result<Driver<S>, Error> {
    let Stepper { mut core, proposer, reads, peers, status } = Stepper::new(&config, log, state, transport)?;
    let queue = Arc::clone(&core.queue);
    let (state_sender, state) = mpsc::channel();
    core.state_sender = Some(state_sender);
    queue.lock_worker().worker.core = Some(Box::new(core));
    let driver_loop = DriverLoop::<S> {
        state,
        queue: Arc::clone(&queue),
        status: status.clone(),
        tick: config.tick,
        fail_stop: config.fail_stop,
    };
    let thread = thread::Builder::new()
        .name("replication".to_owned())
        .spawn(move || driver_loop.run())
        .map_err(|error| Error::Config(format!("cannot start the driver thread: {error}")))?;
    Ok(Driver { proposer, reads, peers, status, queue, thread: Some(thread) })
}

impl<S: ReplicatedState> Driver<S> {
    /// The handle for submitting proposals.
    pub fn proposer(&self) -> &Proposer<S::Ticket> {
        &self.proposer
    }

    /// The handle for linearizable reads.
    pub fn reads(&self) -> &Reads {
        &self.reads
    }

    /// The handle for delivering messages from peers.
    pub fn peers(&self) -> &PeerInbox<S::Received> {
        &self.peers
    }

    /// The current status and counters.
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Applies or rejects everything queued, closes the log, joins the thread and returns the state machine. An error
    /// means that storage had failed.
    pub fn stop(mut self) -> Result<S, Error> {
        self.queue.stop(Stop::Graceful);
        let thread = self.thread.take().expect("only `stop` and `drop` take the thread");
        let (state, result) = thread.join().map_err(|_| Error::DriverEnded)?;
        result.map(|()| state)
    }
}

impl<S: ReplicatedState> Drop for Driver<S> {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            self.queue.stop(Stop::Immediate);
            // Drop cannot report a panic or an error.
            let _ = thread.join();
        }
    }
}

impl<S: ReplicatedState> fmt::Debug for Driver<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver").field("status", &self.status).finish_non_exhaustive()
    }
}

struct DriverLoop<S: ReplicatedState> {
    state: mpsc::Receiver<S>,
    queue: Arc<Queue<S::Ticket>>,
    status: Status,
    tick: Duration,
    fail_stop: FailStop,
}

/// Closes the queue and drops its contents when the driver exits, even by a panic.
struct CloseOnDrop<T>(Arc<Queue<T>>);

impl<T> Drop for CloseOnDrop<T> {
    fn drop(&mut self) {
        self.0.close(RejectReason::Stopped);
        self.0.clear();
    }
}

impl<S: ReplicatedState> DriverLoop<S> {
    fn run(self) -> (S, Result<(), Error>) {
        let _close = CloseOnDrop(Arc::clone(&self.queue));
        self.queue.attach();
        let result = self.run_until_stopped();
        let mut worker =
            self.queue.lock_worker().worker.core.take().expect("only the driver removes the core");
        if let Err(error) = &result {
            self.queue.close(RejectReason::Stopped);
            self.queue.clear();
            worker.fail(error);
            (self.fail_stop)(error);
        }
        worker.return_state();
        (self.state.recv().expect("the core has sent it"), result)
    }

    fn run_until_stopped(&self) -> Result<(), Error> {
        let mut clock = Ticker::new(self.tick);
        let mut next = Next::Continue;
        loop {
            if next == Next::Wait {
                self.queue.wait(clock.until_next(Instant::now()));
            }
            let mut slot = self.queue.lock_worker();
            self.queue.take(&mut slot);
            let ticked = clock.poll(Instant::now(), &self.status);
            let WorkerSlot { worker, taken } = &mut *slot;
            match taken.stop.take() {
                Some(Stop::Immediate) => return Ok(()),
                _ if worker.failed.is_some() => return worker.failed.take().map_or(Ok(()), Err),
                Some(Stop::Graceful) => return self.stop(&mut slot),
                None => next = worker.core().step(taken, ticked)?,
            }
        }
    }

    /// Processes the inputs already queued, and rejects later ones.
    fn stop(&self, slot: &mut DriverSlot<S::Ticket>) -> Result<(), Error> {
        self.queue.close(RejectReason::Stopped);
        loop {
            let worker = slot.worker.core();
            let next = worker.step(&mut slot.taken, false)?;
            if next == Next::Wait || worker.is_idle() {
                self.queue.take(slot);
                slot.taken.stop = None;
                if slot.taken.is_empty() {
                    return slot.worker.core().finish();
                }
            }
        }
    }
}

/// Schedules ticks. Missed ones are skipped, or a stalled member would see a false election timeout.
struct Ticker {
    interval: Duration,
    due: Instant,
}

impl Ticker {
    fn new(interval: Duration) -> Ticker {
        Ticker { interval, due: Instant::now() + interval }
    }

    fn until_next(&self, now: Instant) -> Duration {
        // With a zero timeout the driver would not park.
        self.due.saturating_duration_since(now).max(Duration::from_micros(1))
    }

    /// Whether a tick is due. Returns at most one tick per call.
    fn poll(&mut self, now: Instant, status: &Status) -> bool {
        let Some(late) = now.checked_duration_since(self.due) else { return false };
        if late > self.interval {
            status.record_late_tick();
            status.peers_cell().iter().for_each(|peer| logger::heartbeat_late(peer.id, self.interval, late));
            self.due = now + self.interval;
        } else {
            self.due += self.interval;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::PeerProgress;

    #[test]
    fn late_ticks_are_counted_and_skipped() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let status = Status::default();
        let follower =
            |id| PeerProgress { id, matched: 0, is_learner: false, is_active: true, gets_snapshot: false };
        status.peers_cell().extend([2, 3].map(follower));
        let mut ticks = Ticker { interval: Duration::from_millis(100), due: at(100) };
        let due = [99, 100, 101, 205, 1000, 1050, 1100].map(|millis| ticks.poll(at(millis), &status));
        assert_eq!(due, [false, true, false, true, true, false, true]);
        assert_eq!(status.late_heartbeats(), 2);
        assert_eq!(ticks.until_next(at(1150)), Duration::from_millis(50));
        assert!(ticks.until_next(at(9999)) > Duration::ZERO);
    }
}

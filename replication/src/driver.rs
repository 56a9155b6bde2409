//! The thread that drives one member: it owns the node, the log and the state machine.
//!
//! It takes everything that has queued up, makes it durable in one write, applies and answers it, and looks again.
//! While the disk is busy the next batch gathers by itself; there is no timer for it.

use std::fmt;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::config::{Config, FailStop};
use crate::error::Error;
use crate::queue::handoff::{Input as _, WorkerSlot};
use crate::queue::peer_inbox::PeerInbox;
use crate::queue::proposer::Proposer;
use crate::queue::{DriverSlot, DriverState, Next, Queue, Stop};
use crate::read_index::gate::Reads;
use crate::startup::{Log, LogOpener};
use crate::state_machine::{RejectReason, ReplicatedState};
use crate::status::Status;
use crate::stepper::Stepper;
use crate::transport::Transport;

/// A running member. Dropped without `stop`, it ends as if the process had been killed: nothing is answered or written
/// any more.
pub struct Driver<S: ReplicatedState> {
    proposer: Proposer<S::Ticket>,
    reads: Reads,
    peers: PeerInbox<S::Received>,
    status: Status,
    queue: Arc<Queue<S::Ticket>>,
    thread: Option<JoinHandle<(S, Result<(), Error>)>>,
}

/// Opens or makes the log, applies what it calls committed up to the next change of the membership, checks it against
/// the state, and starts the driver, which applies the rest. What can be wrong with the configuration is found first,
/// and what can be wrong with the log before this returns. A sole voter leads as soon as the rest is applied.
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

/// As `start`, with a log that was opened before. The log knows best whose it is.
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
        .map_err(|error| Error::Config(format!("no thread for the driver: {error}")))?;
    Ok(Driver { proposer, reads, peers, status, queue, thread: Some(thread) })
}

impl<S: ReplicatedState> Driver<S> {
    /// Hands in proposals.
    pub fn proposer(&self) -> &Proposer<S::Ticket> {
        &self.proposer
    }

    /// Gates linearizable reads.
    pub fn reads(&self) -> &Reads {
        &self.reads
    }

    /// Hands in what peers sent.
    pub fn peers(&self) -> &PeerInbox<S::Received> {
        &self.peers
    }

    /// Tells how it stands.
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Answers everything that was queued (applied, or refused as stopped), closes the log, ends the thread and hands
    /// the state machine back. An error means that storage had failed.
    pub fn stop(mut self) -> Result<S, Error> {
        self.queue.stop(Stop::Graceful);
        let thread = self.thread.take().expect("only stop and drop take it");
        let (state, result) = thread.join().map_err(|_| Error::DriverEnded)?;
        result.map(|()| state)
    }
}

impl<S: ReplicatedState> Drop for Driver<S> {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            self.queue.stop(Stop::Immediate);
            // It has panicked, or it has nothing to say.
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

/// Callers that come later, or that the driver leaves behind when it panics, are told.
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
        let mut worker = self.queue.lock_worker().worker.core.take().expect("nobody else takes it");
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
            let WorkerSlot { worker: DriverState { core, failed }, taken } = &mut *slot;
            let worker = core.as_mut().expect("it sits until the end");
            match taken.stop.take() {
                Some(Stop::Immediate) => return Ok(()),
                _ if failed.is_some() => return failed.take().map_or(Ok(()), Err),
                Some(Stop::Graceful) => return self.stop(&mut slot),
                None => next = worker.step(taken, ticked)?,
            }
        }
    }

    /// What has come in until now still gets its turn; what comes later is refused.
    fn stop(&self, slot: &mut DriverSlot<S::Ticket>) -> Result<(), Error> {
        self.queue.close(RejectReason::Stopped);
        loop {
            let worker = slot.worker.core.as_mut().expect("it sits until the end");
            let next = worker.step(&mut slot.taken, false)?;
            if next == Next::Wait || worker.is_idle() {
                self.queue.take(slot);
                slot.taken.stop = None;
                if slot.taken.is_empty() {
                    return slot.worker.core.as_mut().expect("as before").finish();
                }
            }
        }
    }
}

/// When the next tick is due. Ticks that were missed are not made up for: the node would see an election timeout pass
/// in which it had no chance to hear anybody.
struct Ticker {
    interval: Duration,
    due: Instant,
}

impl Ticker {
    fn new(interval: Duration) -> Ticker {
        Ticker { interval, due: Instant::now() + interval }
    }

    fn until_next(&self, now: Instant) -> Duration {
        // Zero would mean not to look at the clock again.
        self.due.saturating_duration_since(now).max(Duration::from_micros(1))
    }

    /// Whether a tick is due; at most one at a time.
    fn poll(&mut self, now: Instant, status: &Status) -> bool {
        let Some(late) = now.checked_duration_since(self.due) else { return false };
        if late > self.interval {
            status.record_late_tick();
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

    #[test]
    fn late_ticks_are_counted_and_not_made_up_for() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let status = Status::default();
        let follower = |id| crate::PeerProgress {
            id,
            matched: 0,
            is_learner: false,
            is_active: true,
            gets_snapshot: false,
        };
        status.peers_cell().extend([2, 3].map(follower));
        let mut ticks = Ticker { interval: Duration::from_millis(100), due: at(100) };
        let poll: Vec<bool> =
            [99, 100, 101, 205, 1000, 1050, 1100].map(|millis| ticks.poll(at(millis), &status)).to_vec();
        assert_eq!(poll, [false, true, false, true, true, false, true]);
        assert_eq!(status.late_heartbeats(), 2);
        assert_eq!(ticks.until_next(at(1150)), Duration::from_millis(50));
        assert!(ticks.until_next(at(9999)) > Duration::ZERO);
    }
}

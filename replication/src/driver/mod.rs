//! The driver, which runs the raft core of one member on a pool of workers (`pool.rs`).
//!
//! Its own thread runs no job: it ticks, keeps deadlines, and stops the member.
//!
//! The driver decides only which thread does a piece of work, and when. What may happen in which order is decided by the
//! core, so no schedule of the threads can lose a write. After an error or a panic the member is *halted*: no step runs
//! and no job starts, which leaves the files as a crash would.

mod jobs;
mod pool;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::{Arc, Mutex, OnceLock, Weak, mpsc};
use std::time::{Duration, Instant};

use base::threads::{CoreCount, Kind};
use entries::{Config, Error, FailStop, Log, RejectReason, ReplicatedState, Status};

use self::jobs::{MAX_WORKERS, MIN_WORKERS, NextApply};
use self::pool::Pool;
use crate::node::logger;
use crate::policy::WritePolicy;
use crate::queue::peer_inbox::PeerInbox;
use crate::queue::proposer::Proposer;
use crate::raft_core::StepCause;
use crate::read_index::Reads;
use crate::stepper::Stepper;
use crate::sync::{self, JoinHandle, ThreadPool};
use crate::transport::Transport;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    /// Complete everything queued, then close the log.
    Graceful,
    /// Stop at once, as if the process had been killed.
    Immediate,
}

/// A running member. Dropping it without `stop` acts like a kill: nothing more is written, and no response is sent.
pub struct Driver<S: ReplicatedState> {
    /// The handle for submitting proposals.
    pub proposer: Proposer<S::Ticket>,
    /// The handle for linearizable reads.
    pub reads: Reads,
    /// The handle for delivering messages from peers.
    pub peers: PeerInbox<S::Received>,
    /// The current status and counters.
    pub status: Status,
    /// The policy of the write path.
    pub policy: WritePolicy,
    stop: Arc<OnceLock<Stop>>,
    thread: Option<JoinHandle<()>>,
    /// The thread cannot return it, because it may come from a `threads::Reserve`.
    result: Mutex<mpsc::Receiver<Result<S, Error>>>,
}

/// Starts the driver on a log that is open and replayed, in the mode for this many cores. The driver applies the other
/// committed entries, and then the only voter becomes leader. The log's identity overrides `config.identity`.
pub fn start<S: ReplicatedState>(
    config: Config,
    log: Log,
    state: S,
    transport: Box<dyn Transport<S::View>>,
    cores: CoreCount,
) -> Result<Driver<S>, Error> {
    let mut stepper = Stepper::new(&config, log, state, transport)?;
    stepper.core.policy = WritePolicy::of(cores);
    stepper.core.storage.set_write_depth(wal::WriteDepth::Adaptive);
    Driver::spawn(config, stepper)
}

impl<S: ReplicatedState> Driver<S> {
    fn spawn(config: Config, stepper: Stepper<S>) -> Result<Driver<S>, Error> {
        let Stepper { core, proposer, reads, peers, status, .. } = stepper;
        let stop = Arc::<OnceLock<Stop>>::default();
        let timer_stop = Arc::clone(&stop);
        let policy = core.policy;
        let not_started =
            |error: std::io::Error| Error::Config(format!("cannot start a thread of the driver: {error}"));
        let threads = ThreadPool::new(Kind::Replication, MAX_WORKERS);
        threads.keep(MIN_WORKERS).map_err(not_started)?;

        let (sender, result) = mpsc::sync_channel(1);
        let thread = sync::spawn(Kind::Replication, move || {
            let status = core.status.clone();
            let pool = Arc::new(Pool::new(core, threads));
            let runner: Weak<Pool<S>> = Arc::downgrade(&pool);
            pool.queue.set_runner(runner);
            let timer = Timer { pool, stop: timer_stop, status };
            let _ = sender.send(timer.run(config.tick, &config.fail_stop));
        });
        let thread = Some(thread.map_err(not_started)?);
        Ok(Driver { proposer, reads, peers, status, policy, stop, thread, result: Mutex::new(result) })
    }

    /// Applies or rejects everything queued, closes the log, joins the threads and returns the state machine. An error
    /// means that storage had failed.
    pub fn stop(mut self) -> Result<S, Error> {
        self.join(Stop::Graceful)
    }

    fn join(&mut self, stop: Stop) -> Result<S, Error> {
        let thread = self.thread.take().ok_or(Error::DriverEnded)?;
        let _ = self.stop.set(stop);
        thread.thread().unpark();
        thread.join().map_err(|_| Error::DriverEnded)?;
        let receiver = self.result.get_mut().map_err(|_| Error::DriverEnded)?;
        receiver.try_recv().map_err(|_| Error::DriverEnded)?
    }
}

impl<S: ReplicatedState> Drop for Driver<S> {
    fn drop(&mut self) {
        // Drop cannot report a panic or an error.
        let _ = self.join(Stop::Immediate);
    }
}

/// The driver's own thread.
struct Timer<S: ReplicatedState> {
    pool: Arc<Pool<S>>,
    stop: Arc<OnceLock<Stop>>,
    status: Status,
}

impl<S: ReplicatedState> Timer<S> {
    fn run(mut self, tick: Duration, fail_stop: &FailStop) -> Result<S, Error> {
        let pool = Arc::clone(&self.pool);
        let result = self.run_until_stopped(tick);
        if let Err(error) = &result {
            match error {
                Error::Diverged { .. } => tracing::error!(%error, "the histories differ; this member stops"),
                Error::SafetyViolation { .. } => tracing::error!(%error, "a check failed; this member stops"),
                _ => tracing::error!(%error, "storage failed; this member stops"),
            }
            // A write may hang forever, so wait only for the state machine.
            while !matches!(error, Error::DriverEnded) && !report_failure(&pool, error) {
                sync::park_timeout(tick);
            }
            fail_stop(error);
        }

        self.join_workers();
        let mut core = pool.lock().core.take().expect("only the driver removes the core");
        result?;
        if core.state.is_borrowed() { Err(Error::DriverEnded) } else { Ok(core.state.borrow().state) }
    }

    /// Returns with the member halted.
    fn run_until_stopped(&mut self, tick: Duration) -> Result<(), Error> {
        let pool = Arc::clone(&self.pool);
        let mut clock = Ticker::new(tick);
        let mut skipped = 0;
        let mut must_step = true;
        loop {
            // Under load, most deadlines have moved on by the time the timer wakes up.
            let is_due = must_step || self.stop.get().is_some() || pool.queue.needs_timer(pool.elapsed());
            if is_due && let Some(result) = self.step(&mut clock, skipped) {
                return result;
            }

            let sleep = pool.queue.arm_timer(clock.due - pool.started, tick);
            sync::park_timeout(sleep.until.saturating_sub(pool.elapsed()));
            let now = sync::now();
            skipped = clock.skip(now, sleep.idle_ticks);
            must_step = skipped > 0 || clock.due <= now;
        }
    }

    /// Steps raft, after `skipped` ticks were left out. Returns the member's result if it has halted.
    fn step(&mut self, clock: &mut Ticker, skipped: u32) -> Option<Result<(), Error>> {
        let pool = &*self.pool;
        let stop = self.stop.get().copied();
        if stop.is_some() {
            pool.queue.close(RejectReason::Stopped);
        }

        pool.queue.enter();
        let mut locked = pool.lock();
        locked.is_halted |= stop == Some(Stop::Immediate);
        if let Some(core) = &mut locked.core {
            core.shutdown.is_stopping = stop.is_some();
            core.skip_ticks(skipped);
        }
        let is_tick = clock.poll(sync::now(), &self.status);
        pool.step(&mut locked, if is_tick { StepCause::Tick } else { StepCause::Event });

        if locked.is_halted {
            return Some(locked.failure.take().map_or(Ok(()), Err));
        }
        if let Some(core) = &mut locked.core
            && core.shutdown.is_stopping
            && core.is_idle()
        {
            let finished = core.finish();
            locked.is_halted = true;
            return Some(finished);
        }
        pool.leave(locked, NextApply::AnyWorker);
        None
    }

    fn join_workers(&mut self) {
        self.pool.queue.close(RejectReason::Stopped);
        let mut locked = self.pool.lock();
        locked.is_halted = true;
        locked.forbid_local_reads();
        drop(locked);
        self.pool.queue.end();
        self.pool.threads.join();
    }
}

/// Also after a panic of this thread.
impl<S: ReplicatedState> Drop for Timer<S> {
    fn drop(&mut self) {
        self.join_workers();
    }
}

/// Returns false while a worker has the state machine.
fn report_failure<S: ReplicatedState>(pool: &Pool<S>, error: &Error) -> bool {
    let mut locked = pool.lock();
    let Some(core) = locked.core.as_mut().filter(|core| !core.state.is_borrowed()) else { return false };
    core.state.machine().storage_failed(error);
    true
}

/// The clock of heartbeats and elections.
///
/// Schedules ticks. Missed ones are skipped, or a stalled member would see a false election timeout.
struct Ticker {
    interval: Duration,
    due: Instant,
}

impl Ticker {
    fn new(interval: Duration) -> Ticker {
        Ticker { interval, due: sync::now() + interval }
    }

    /// Leaves out up to `max_count` ticks that are due, and returns their number.
    fn skip(&mut self, now: Instant, max_count: u32) -> u32 {
        let Some(late) = now.checked_duration_since(self.due) else { return 0 };
        let due_count = late.as_nanos() / self.interval.as_nanos().max(1) + 1;
        let count = due_count.min(max_count.into()) as u32;
        self.due += self.interval * count;
        count
    }

    /// Whether a tick is due. Returns at most one tick per call.
    fn poll(&mut self, now: Instant, status: &Status) -> bool {
        let Some(late) = now.checked_duration_since(self.due) else { return false };
        if late > self.interval {
            status.record_late_tick();
            for peer in status.peers_cell().iter() {
                logger::heartbeat_late(peer.id, self.interval, late);
            }
            self.due = now + self.interval;
        } else {
            self.due += self.interval;
        }
        true
    }
}

#[cfg(test)]
mod ticker_tests {
    use entries::PeerProgress;

    use super::*;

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
        assert_eq!(ticks.due, at(1200));
        assert_eq!([1199, 1450, 1450, 9000].map(|millis| ticks.skip(at(millis), 5)), [0, 3, 0, 5]);
        assert_eq!(ticks.due, at(2000));
    }
}

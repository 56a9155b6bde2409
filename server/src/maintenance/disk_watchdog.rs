//! Reports stalled writes of the log and the database, both while they hang and after they finish.
//!
//! A hung log write blocks its thread, so this separate thread polls the write in flight several times a second.
//! The rest of the machine may be healthy while the cluster needs another leader, which is what [`OnStall`] is for. A
//! hung database write blocks nothing until memory is full. The log and the database may be on different disks.
//!
//! After a second without writes the thread parks, and the next write unparks it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use base::host::Cgroups;
use base::threads;
use prometheus::IntCounter;
use state::lease::Clock;

use crate::activity::QUIET_PERIOD;

/// Which writes are watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writes {
    /// Durable writes of the log.
    Log,
    /// Writes and syncs of the database, for checkpoints and history.
    Database,
}

/// One kind of writes to watch, and its stall counter.
pub(crate) struct WatchedDisk {
    /// The kind of writes.
    pub writes: Writes,
    /// Observes the writes.
    pub watch: wal::SyncMonitor,
    /// Counts the stalls that have ended.
    pub stalls: IntCounter,
}

/// A write that exceeds the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stall {
    /// Still in flight after this long. Reported at the limit, and again each time the duration doubles.
    Lasting(Duration),
    /// The slowest write that finished since the last poll.
    Over(Duration),
}

/// Called on the watchdog thread. It must not wait for the log.
pub(crate) type OnStall = Arc<dyn Fn(Writes, Stall) + Send + Sync>;

/// The bounds of the polling interval, which is also the maximum delay of a warning.
const CHECKS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// The watchdog thread. Dropping this stops it.
pub(crate) struct Watchdog {
    stop: Arc<AtomicBool>,
    pub(crate) thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    /// Logs and counts writes that take longer than `limit`, and calls `on_stall` for them.
    pub(crate) fn start(
        watched: Vec<WatchedDisk>,
        limit: Duration,
        clock: Clock,
        on_stall: OnStall,
    ) -> io::Result<Watchdog> {
        Watchdog::spawn(move |stopped| {
            let mut watched: Vec<_> = watched.into_iter().map(|one| (one, Detector::new(limit))).collect();
            let (interval, mut quiet_for) = (limit.clamp(CHECKS.0, CHECKS.1), Duration::ZERO);
            while !stopped.load(Ordering::Acquire) {
                if quiet_for > QUIET_PERIOD {
                    thread::park();
                    quiet_for = Duration::ZERO;
                    continue;
                }
                thread::park_timeout(interval);
                quiet_for += interval;
                for (WatchedDisk { writes, watch, stalls }, detector) in &mut watched {
                    // Before the poll, which sees every write that has begun too early to unpark this thread.
                    if quiet_for > QUIET_PERIOD {
                        watch.unpark_at_next_write(thread::current());
                    }
                    let (in_flight, slowest) = (watch.in_flight(clock()), watch.take_slowest());
                    if in_flight.is_some() || !slowest.is_zero() {
                        quiet_for = Duration::ZERO;
                    }
                    for stall in detector.poll(in_flight, slowest).into_iter().flatten() {
                        report(*writes, stall, limit);
                        if let Stall::Over(_) = stall {
                            stalls.inc();
                        }
                        on_stall(*writes, stall);
                    }
                }
            }
        })
    }

    /// Starts a thread that is unparked when the flag that `run` gets is set.
    pub(crate) fn spawn(run: impl FnOnce(&AtomicBool) + Send + 'static) -> io::Result<Watchdog> {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = threads::spawn(threads::Kind::Watchdog, move || run(&stopped))?;
        Ok(Watchdog { stop, thread: Some(thread) })
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // The thread has already reported its panic.
            let _ = thread.join();
        }
    }
}

fn report(writes: Writes, stall: Stall, limit: Duration) {
    let (Stall::Lasting(took) | Stall::Over(took)) = stall;
    let message = match (writes, stall) {
        (Writes::Log, Stall::Lasting(_)) => "slow fdatasync: the durable write still hangs",
        (Writes::Log, Stall::Over(_)) => "slow fdatasync",
        (Writes::Database, Stall::Lasting(_)) => "slow write of the database: it still hangs",
        (Writes::Database, Stall::Over(_)) => "slow write of the database",
    };
    let write_limits = Some(Cgroups::own().describe_write_limits()).filter(|limits| !limits.is_empty());
    tracing::warn!(name: "slow-request", ?took, "expected-duration" = ?limit, "cgroup-limits" = write_limits, "{message}");
}

/// Decides which stalls to report.
#[derive(Debug)]
struct Detector {
    limit: Duration,
    /// The duration at which the write in flight is reported next.
    next: Duration,
    /// The duration of the write in flight at the last poll.
    before: Duration,
}

impl Detector {
    fn new(limit: Duration) -> Detector {
        Detector { limit, next: limit, before: Duration::ZERO }
    }

    fn poll(&mut self, in_flight: Option<Duration>, slowest: Duration) -> [Option<Stall>; 2] {
        let over = (slowest > self.limit).then_some(Stall::Over(slowest));
        let taken = in_flight.unwrap_or_default();
        if taken < self.before || !slowest.is_zero() {
            // A write has finished, so this is a new one.
            self.next = self.limit;
        }
        self.before = taken;
        let lasting = taken > self.next;
        if lasting {
            self.next = taken * 2;
        }
        [over, lasting.then_some(Stall::Lasting(taken))]
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::sync::{Mutex, PoisonError};
    use std::time::Instant;

    use harness::fake_disk::{Hooked, Operation};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// The write hangs until the watchdog reports it. Its end is reported too.
    #[test]
    fn reports_a_hung_write_and_counts_it_once() {
        let dir = tempfile::tempdir().unwrap();
        let options = wal::Options {
            fill: wal::Fill::Allocate,
            upkeep: wal::Maintenance::Inline,
            ..wal::Options::default()
        };
        let log_watch = options.watch.clone();
        let release = Arc::new(Mutex::new(None));
        let held = Arc::clone(&release);
        // One durable write blocks until it is released.
        let io = Arc::new(Hooked::new(move |operation| {
            if operation == Operation::WriteDurable
                && let Some(release) = held.lock().unwrap_or_else(PoisonError::into_inner).take()
            {
                let release: Receiver<()> = release;
                release.recv_timeout(TIMEOUT).map_err(io::Error::other)?;
            }
            Ok(())
        }));
        let (metadata, start) = (wal::Metadata::default(), wal::Position::default());
        let mut log = wal::Wal::create(dir.path(), io, metadata, start, options).unwrap();
        log_watch.take_slowest();
        let (go, wait): (Sender<()>, _) = channel();
        let (sender, events) = channel();
        *release.lock().unwrap() = Some(wait);
        let on_stall: OnStall = Arc::new(move |writes, stall| {
            assert_eq!(writes, Writes::Log);
            if let Stall::Lasting(_) = stall {
                go.send(()).ok();
            }
            sender.send(stall).ok();
        });
        let counter = || IntCounter::new("stalls", "for the test").unwrap();
        let (stalls, others) = (counter(), counter());
        // On a busy machine another write of this test may be slow too, but not this slow.
        let limit = Duration::from_millis(300);
        let clock: Clock = Arc::new(Instant::now);
        let watched = vec![
            WatchedDisk {
                writes: Writes::Database,
                watch: wal::SyncMonitor::default(),
                stalls: others.clone(),
            },
            WatchedDisk { writes: Writes::Log, watch: log_watch, stalls: stalls.clone() },
        ];
        let watchdog = Watchdog::start(watched, limit, clock, on_stall).unwrap();
        let entry = wal::Entry { index: 1, term: 1, kind: 0, data: vec![7; 100].into() };
        log.append(&wal::Batch { entries: &[entry], hard_state: None }).unwrap();
        let next = || events.recv_timeout(TIMEOUT).expect("the watchdog runs");
        assert!(matches!(next(), Stall::Lasting(taken) if taken > limit));
        while let Stall::Lasting(_) = next() {}
        drop(watchdog);
        assert_eq!((stalls.get(), others.get()), (1, 0));
    }

    /// The clock begins a write of the log during one of the last four polls. The very last one is of the database, so
    /// only the write itself can keep the watchdog from parking.
    #[test]
    fn a_write_that_begins_while_the_watchdog_parks_is_reported() {
        let limit = QUIET_PERIOD / 4;
        let watchdogs = (6..10).map(|write_at| {
            let disks = [wal::SyncMonitor::default(), wal::SyncMonitor::default()];
            let (polls, log) = (AtomicUsize::new(0), disks[0].clone());
            let clock: Clock = Arc::new(move || {
                if polls.fetch_add(1, Ordering::Relaxed) == write_at {
                    log.begin(Instant::now());
                }
                Instant::now()
            });
            let watched = [Writes::Log, Writes::Database].into_iter().zip(disks).map(|(writes, watch)| {
                WatchedDisk { writes, watch, stalls: IntCounter::new("stalls", "for the test").unwrap() }
            });
            let (sender, reports) = channel();
            let on_stall: OnStall = Arc::new(move |writes, _| _ = sender.send(writes));
            (Watchdog::start(watched.collect(), limit, clock, on_stall).unwrap(), reports)
        });
        for (_watchdog, reports) in watchdogs.collect::<Vec<_>>() {
            assert_eq!(reports.recv_timeout(TIMEOUT), Ok(Writes::Log));
        }
    }

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn reports_ongoing_and_finished_stalls() {
        let mut detector = Detector::new(ms(100));
        let (lasting, over) =
            (|millis| Some(Stall::Lasting(ms(millis))), |millis| Some(Stall::Over(ms(millis))));
        let samples = [
            (None, 1, [None, None]),
            (Some(50), 99, [None, None]),
            // The same write hangs, and is reported again at twice the duration.
            (Some(150), 0, [None, lasting(150)]),
            (Some(250), 0, [None, None]),
            (Some(350), 0, [None, lasting(350)]),
            (Some(701), 0, [None, lasting(701)]),
            (None, 720, [over(720), None]),
            // A stall between two polls.
            (None, 120, [over(120), None]),
            // Two stalls in a row.
            (Some(130), 0, [None, lasting(130)]),
            (Some(120), 150, [over(150), lasting(120)]),
            (None, 130, [over(130), None]),
            (None, 0, [None, None]),
        ];
        for (at, (in_flight, slowest, expected)) in samples.into_iter().enumerate() {
            assert_eq!(detector.poll(in_flight.map(ms), ms(slowest)), expected, "look {at}");
        }
    }
}

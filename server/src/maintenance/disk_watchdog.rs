//! Tells when a disk keeps the log or the database waiting, while it does and afterwards.
//!
//! A durable write of the log that hangs holds up the driver's thread, so somebody else has to notice: this thread looks at
//! the log's window a few times a second. Everybody else on the machine may be fine, and a cluster would do better with
//! another leader: that is what [`OnStall`] is for. A write of the database that hangs holds up nobody until memory for changes
//! is full. The two may be on different disks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use prometheus::IntCounter;

use crate::lease::Clock;

/// What is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    /// The log, durably.
    Log,
    /// The database: pieces of a checkpoint or of history, and their syncs.
    Database,
}

/// Writes that are looked at, and where it is counted that one took too long.
pub struct WatchedDisk {
    /// Whose they are.
    pub writes: Writes,
    /// The window to them.
    pub watch: wal::Watch,
    /// Those that took too long, once they have ended.
    pub stalls: IntCounter,
}

/// A write that took, or takes, longer than it should.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// It still hangs, after so long. Told when the limit is passed and whenever that time has doubled.
    Lasting(Duration),
    /// The slowest one that has ended since the last look.
    Over(Duration),
}

/// Called on the watchdog's thread; must not wait for the log.
pub type OnStall = Arc<dyn Fn(Writes, Stall) + Send + Sync>;

/// How often it is looked, at least and at most: a warning is late by that much.
const CHECKS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// The running watchdog; it ends when this is dropped.
pub struct Watchdog {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    /// Warns of what takes longer than `limit`, counts it and calls `on_stall`.
    pub fn start(
        watched: Vec<WatchedDisk>,
        limit: Duration,
        clock: Clock,
        on_stall: OnStall,
    ) -> io::Result<Watchdog> {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::Builder::new().name("graven-watchdog".into()).spawn(move || {
            let mut watched: Vec<_> = watched.into_iter().map(|one| (one, Detector::new(limit))).collect();
            while !stopped.load(Ordering::Acquire) {
                thread::park_timeout(limit.clamp(CHECKS.0, CHECKS.1));
                for (WatchedDisk { writes, watch, stalls }, detector) in &mut watched {
                    let seen = detector.poll(watch.in_flight(clock()), watch.take_slowest());
                    for stall in seen.into_iter().flatten() {
                        report(*writes, stall, limit);
                        if let Stall::Over(_) = stall {
                            stalls.inc();
                        }
                        on_stall(*writes, stall);
                    }
                }
            }
        })?;
        Ok(Watchdog { stop, thread: Some(thread) })
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // A panic there has been reported by the thread itself.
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
    tracing::warn!(?took, "expected-duration" = ?limit, "{message}");
}

/// Decides what is worth telling.
#[derive(Debug)]
struct Detector {
    limit: Duration,
    /// The write under way is told of when it has taken so long.
    next: Duration,
    /// How long the write under way had taken at the last look.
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
            // One has ended, so this is another.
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
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::sync::{Mutex, PoisonError};
    use std::time::Instant;

    use fake_disk::{Hooked, Operation};

    use super::*;

    /// Nobody waits so long.
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A write that hangs until the watchdog has said that it does: that is told, its end is told, and counted once.
    #[test]
    fn reports_a_hung_write_and_counts_it_once() {
        let dir = tempfile::tempdir().unwrap();
        let options = wal::Options {
            fill: wal::Fill::Allocate,
            upkeep: wal::Upkeep::Inline,
            ..wal::Options::default()
        };
        let log_watch = options.watch.clone();
        let release = Arc::new(Mutex::new(None));
        let held = Arc::clone(&release);
        // One durable write waits until it is let go.
        let io = Arc::new(Hooked::new(move |operation| {
            if operation == Operation::WriteDurable
                && let Some(release) = held.lock().unwrap_or_else(PoisonError::into_inner).take()
            {
                let release: Receiver<()> = release;
                release.recv_timeout(TIMEOUT).map_err(io::Error::other)?;
            }
            Ok(())
        }));
        let (metadata, start) = (wal::Metadata::default(), wal::Start::default());
        let mut log = wal::Wal::create(dir.path(), io, metadata, start, options).unwrap();
        log_watch.take_slowest();
        let (go, wait): (Sender<()>, _) = channel();
        let (sender, told) = channel();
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
        // Another write of this test may be slow as well, on a machine that is busy, but not as slow as this one waits.
        let limit = Duration::from_millis(300);
        let clock: Clock = Arc::new(Instant::now);
        let watched = vec![
            WatchedDisk { writes: Writes::Database, watch: wal::Watch::default(), stalls: others.clone() },
            WatchedDisk { writes: Writes::Log, watch: log_watch, stalls: stalls.clone() },
        ];
        let watchdog = Watchdog::start(watched, limit, clock, on_stall).unwrap();
        let entry = wal::Entry { index: 1, term: 1, kind: 0, data: vec![7; 100].into() };
        log.append(&wal::Batch { entries: &[entry], hard_state: None }).unwrap();
        let next = || told.recv_timeout(TIMEOUT).expect("the watchdog runs");
        assert!(matches!(next(), Stall::Lasting(taken) if taken > limit));
        while let Stall::Lasting(_) = next() {}
        drop(watchdog);
        assert_eq!((stalls.get(), others.get()), (1, 0));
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
            // The same one hangs, and is told again when it has taken twice as long.
            (Some(150), 0, [None, lasting(150)]),
            (Some(250), 0, [None, None]),
            (Some(350), 0, [None, lasting(350)]),
            (Some(701), 0, [None, lasting(701)]),
            (None, 720, [over(720), None]),
            // Between two looks.
            (None, 120, [over(120), None]),
            // One after the other.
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

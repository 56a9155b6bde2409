//! Detects that this member cannot write for a cause of its own, for the probes of readiness and health.
//!
//! An overloaded member that makes progress is not stalled. A full disk has its own check, which a probe may exclude.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use base::threads::lock;
use state::lease::Clock;

use crate::Member;
use crate::member::writes::memory_overload;

#[derive(Default)]
pub(super) struct WriteStalls(Mutex<Stalls>);

#[derive(Default)]
struct Stalls {
    apply: Stall,
    memory: Stall,
}

/// One kind of stall: a number that any progress changes, and since when it is the same.
#[derive(Default)]
struct Stall(Option<(u64, Instant)>);

impl Stall {
    /// `progress` is `None` while no write waits. Returns how long the number has been the same, if that is too long.
    fn sample(&mut self, progress: Option<u64>, now: impl Fn() -> Instant) -> Option<Duration> {
        let before = self.0.take();
        let progress = progress?;
        let since = match before {
            Some((old, since)) if old == progress => since,
            _ => now(),
        };
        self.0 = Some((progress, since));
        let time = now().saturating_duration_since(since);
        (time >= STALL_THRESHOLD).then_some(time)
    }
}

impl Member {
    /// Also takes a sample. A stall counts from the first sample that sees it.
    pub(crate) fn check_write_progress(&self) -> Result<(), String> {
        let mut stalls = lock(&self.health.write_stalls.0);
        if self.status.is_out_of_space() {
            *stalls = Stalls::default();
            return Ok(());
        }

        let applied = self.status.applied();
        // With peers, an uncommitted entry may be waiting for them.
        let has_own_work = applied < self.status.commit()
            || (self.can_read_locally()
                && (self.writes.proposer.pending() > 0 || applied < self.status.last_index()));
        let overload = memory_overload(self.memory());
        let apply_stall = stalls.apply.sample(has_own_work.then_some(applied), || self.now());
        let memory_stall = stalls.memory.sample(overload.map(|_| self.memory().stops()), || self.now());

        let stopped =
            |time: Duration, why| Err(format!("writes have been stopped for {}s: {why}", time.as_secs()));
        if let Some((cause, time)) = overload.zip(memory_stall) {
            return stopped(time, cause.summary());
        }
        if let Some(time) = apply_stall {
            return stopped(time, "no entry is applied");
        }
        Ok(())
    }
}

// Detects a hung log disk, for health probes and metrics.

/// A durable write that takes this long is hung: client requests are timing out.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);

/// Observes the log's writes from another thread, because the writing thread may be blocked.
#[derive(Clone)]
pub(crate) struct LogDisk {
    log: wal::SyncMonitor,
    clock: Clock,
}

impl LogDisk {
    /// Observes the log that has the same `log` in its options.
    pub(crate) fn new(log: wal::SyncMonitor, clock: Clock) -> LogDisk {
        LogDisk { log, clock }
    }

    /// How long the durable write in flight has taken; zero if there is none.
    pub(crate) fn stall_duration(&self) -> Duration {
        self.log.in_flight((self.clock)()).unwrap_or_default()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        match self.stall_duration() {
            stall_duration if stall_duration < STALL_THRESHOLD => Ok(()),
            stall_duration => {
                let seconds = stall_duration.as_secs();
                Err(format!("the disk does not answer: a durable write of the log has hung for {seconds}s"))
            }
        }
    }
}

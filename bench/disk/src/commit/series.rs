//! Per-second statistics of the durable writes of a run, as measured by the commit thread.

use std::time::{Duration, Instant};

use bench::measure::report::Span;
use bench::measure::{Latencies, PauseMonitor, Timeline, cpu};
use serde::{Deserialize, Serialize};

/// Writes up to this size all cost about the same. Larger batches are excluded: their latency depends on the load.
const SMALL_BYTES: u64 = 64 << 10;
/// Slower writes are recorded individually.
const SLOW_WRITE: Duration = Duration::from_millis(10);
/// A shorter write cannot contain a pause that the monitor detects.
const MIN_PAUSED_WRITE: Duration = Duration::from_millis(5);
/// Only the slowest are kept. If all writes are slow, the per-second statistics show that.
const MAX_SLOW_WRITES: usize = 50_000;
/// A second with fewer small writes is unreliable.
const MIN_SMALL_WRITES: u64 = 5;
/// A second is unreliable if the commit thread waited longer than this for a CPU.
const MAX_CPU_WAIT: Duration = Duration::from_millis(30);
/// The wait must also exceed this share of the time spent in durable writes, because it does not matter on a slow disk.
const MAX_CPU_WAIT_SHARE: f64 = 0.2;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Second {
    /// Seconds since the start of the run.
    pub(crate) at: u32,
    /// The number of small durable writes that completed in this second.
    pub(crate) syncs: u64,
    /// The p10 of those writes, which approximates an uncontended sync.
    pub(crate) p10_us: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// The slowest write of any size.
    pub(crate) max_us: f64,
    /// Why the second is unreliable, if it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) doubt: Option<Interference>,
}

/// Why a second does not measure the disk alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Interference {
    /// The commit thread waited for a CPU.
    CpuMissing,
    /// Other processes on this machine wrote to the same device. Only older reports leave such seconds out.
    OthersWrote,
    /// A background load was running on purpose.
    Disturbed,
    /// There were too few small writes.
    Quiet,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SlowWrite {
    /// The start, in seconds since the start of the run.
    pub(crate) at: f64,
    pub(crate) ms: f64,
    /// An upper bound on the part of the latency spent waiting for a CPU.
    pub(crate) cpu_ms: f64,
}

/// The per-second statistics and the slow writes since the start of the run.
pub(crate) struct Series {
    started: Instant,
    pauses: PauseMonitor,
    pub(crate) seconds: Vec<Second>,
    long: SlowWrites,
    at: u32,
    small: Latencies,
    longest: Duration,
    syncs: u64,
    /// All durable writes, for charts.
    pub(crate) timeline: Timeline,
    /// The total time of the durable writes in the current second.
    writing: Duration,
    /// How long the commit thread waited for a CPU in the current second.
    cpu_waited: Duration,
    /// Its whole run queue delay, when that was last read. Always zero if the kernel does not provide it.
    cpu_wait: Duration,
    disturbed: bool,
    /// Under a steady load, only a slow disk makes writes large or few, so all of them count.
    pub(crate) is_steady: bool,
    phases: Vec<(String, f64)>,
}

impl Series {
    pub(super) fn new(started: Instant) -> Series {
        Series {
            started,
            pauses: PauseMonitor::start(),
            seconds: Vec::new(),
            long: SlowWrites { limit: MAX_SLOW_WRITES, kept: Vec::new() },
            at: started.elapsed().as_secs() as u32,
            small: Latencies::new(),
            longest: Duration::ZERO,
            syncs: 0,
            timeline: Timeline::new(),
            writing: Duration::ZERO,
            cpu_waited: Duration::ZERO,
            cpu_wait: Duration::ZERO,
            disturbed: false,
            is_steady: false,
            phases: Vec::new(),
        }
    }

    /// Marks the start of a phase and the end of the previous one.
    pub(crate) fn phase(&mut self, name: &str) {
        self.phases.push((name.to_owned(), self.started.elapsed().as_secs_f64()));
    }

    /// The time span of each phase so far.
    pub(crate) fn spans(&self) -> Vec<Span> {
        let now = self.started.elapsed().as_secs_f64();
        let ends = self.phases.iter().skip(1).map(|(_, started)| *started).chain([now]);
        let span = |((name, from), to): (&(String, f64), f64)| Span { label: name.clone(), from: *from, to };
        self.phases.iter().zip(ends).map(span).collect()
    }

    /// Sets whether a background load is disturbing the disk on purpose.
    pub(crate) fn disturb(&mut self, disturbed: bool) {
        // Close the current second, so that it keeps the previous setting.
        self.pause();
        self.disturbed = disturbed;
    }

    /// Records one durable write, on the commit thread. Returns `false` for a write that says nothing about the disk,
    /// because the machine was paused for most of its time.
    pub(super) fn record(&mut self, began: Instant, took: Duration, bytes: u64) -> bool {
        let at = (began + took).saturating_duration_since(self.started);
        if at.as_secs() as u32 > self.at {
            self.count_cpu_wait();
            self.close(at.as_secs() as u32);
        }
        self.syncs += 1;
        if took >= MIN_PAUSED_WRITE && self.pauses.paused_since(began) > took / 2 {
            return false;
        }
        self.writing += took;
        self.timeline.record_at(at, took);
        self.longest = self.longest.max(took);
        if bytes <= SMALL_BYTES || self.is_steady {
            self.small.record(took);
        }
        if took >= SLOW_WRITE {
            let cpu = self.count_cpu_wait();
            self.long.push(SlowWrite {
                at: began.saturating_duration_since(self.started).as_secs_f64(),
                ms: took.as_secs_f64() * 1e3,
                cpu_ms: cpu.as_secs_f64() * 1e3,
            });
        }
        true
    }

    /// Adds the time since the last call in which the commit thread had no CPU to the current second, and returns it.
    fn count_cpu_wait(&mut self) -> Duration {
        let more = cpu::wait_of_thread().saturating_sub(self.cpu_wait);
        self.cpu_wait += more;
        self.cpu_waited += more;
        more
    }

    /// Skips the seconds since the last write. The calling thread is the commit thread.
    pub(super) fn resume(&mut self) {
        self.cpu_wait = cpu::wait_of_thread();
        self.at = self.started.elapsed().as_secs() as u32;
    }

    /// Closes the current second, because other I/O may use the device until the next write.
    pub(super) fn pause(&mut self) {
        if self.syncs > 0 {
            self.close(self.started.elapsed().as_secs() as u32);
        }
    }

    fn close(&mut self, next: u32) {
        let doubt = if self.disturbed {
            Some(Interference::Disturbed)
        } else if self.cpu_waited > MAX_CPU_WAIT && self.cpu_waited > self.writing.mul_f64(MAX_CPU_WAIT_SHARE)
        {
            Some(Interference::CpuMissing)
        } else {
            (self.small.count() < if self.is_steady { 1 } else { MIN_SMALL_WRITES })
                .then_some(Interference::Quiet)
        };
        self.seconds.push(Second {
            at: self.at,
            syncs: self.small.count(),
            p10_us: self.small.micros(0.1),
            p50_us: self.small.micros(0.5),
            p99_us: self.small.micros(0.99),
            max_us: self.longest.as_secs_f64() * 1e6,
            doubt,
        });
        self.small.clear();
        (self.longest, self.syncs) = (Duration::ZERO, 0);
        (self.writing, self.cpu_waited) = (Duration::ZERO, Duration::ZERO);
        self.at = next;
    }

    /// The slowest writes, in time order.
    pub(crate) fn long(&self) -> Vec<SlowWrite> {
        self.long.longest()
    }
}

/// The slowest writes of a run.
struct SlowWrites {
    limit: usize,
    /// In time order. Grows to twice the limit, so that pruning is rare.
    kept: Vec<SlowWrite>,
}

impl SlowWrites {
    fn push(&mut self, write: SlowWrite) {
        if self.kept.len() == 2 * self.limit {
            self.kept = self.longest();
        }
        self.kept.push(write);
    }

    fn longest(&self) -> Vec<SlowWrite> {
        let mut longest = self.kept.clone();
        if longest.len() > self.limit {
            longest.select_nth_unstable_by(self.limit, |one, other| other.ms.total_cmp(&one.ms));
            longest.truncate(self.limit);
        }
        longest.sort_by(|one, other| one.at.total_cmp(&other.at));
        longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_and_large_writes_count_under_a_steady_load() {
        // The writes are in the future, so that no pause of this machine falls into them.
        let started = Instant::now() + Duration::from_secs(3600);
        let mut series = Series { is_steady: true, ..Series::new(started) };
        series.record(started, Duration::from_millis(800), 1 << 20);
        series.cpu_waited = Duration::ZERO;
        series.pause();
        assert_eq!((series.seconds[0].syncs, series.seconds[0].doubt), (1, None));
    }

    #[test]
    fn keeps_the_slowest_writes_in_any_order() {
        let write = |number: usize, ms: f64| SlowWrite { at: number as f64, ms, cpu_ms: 0.0 };
        let mut writes = SlowWrites { limit: 10, kept: Vec::new() };
        // All writes are slow, and there is one stall near the end.
        (0..995).for_each(|number| writes.push(write(number, 12.0 + (number % 7) as f64 / 10.0)));
        writes.push(write(995, 900.0));
        (996..1_000).for_each(|number| writes.push(write(number, 12.0)));
        let longest = writes.longest();
        assert_eq!(longest.len(), 10);
        assert!(
            longest.contains(&write(995, 900.0)) && longest.iter().all(|one| one.ms >= 12.6),
            "{longest:?}"
        );
        assert!(longest.is_sorted_by(|one, other| one.at < other.at));
    }

    #[test]
    fn reads_the_run_queue_delay() {
        let mut series = Series::new(Instant::now());
        series.resume();
        assert!(series.count_cpu_wait() < Duration::from_secs(60));
    }
}

//! Decides whether a member lacks the CPU time to compress its log and its streams to peers.
//!
//! Bytes on a disk and between zones cost money, and an idle core costs nothing. So compression may be skipped only
//! while it has much work and no core is free. Whether skipping is also faster is measured for each disk and link.

use std::mem;
use std::time::{Duration, Instant};

use base::host::{self, Cgroups, CpuTicks, KernelStats};
use base::threads::CoreCount;
use rustix::time::{ClockId, clock_gettime};

/// The compression of fewer bytes takes a few percent of a core. A saturated machine must reach this rate while it
/// compresses, or it never skips: three members that share two slow cores reach 13 MB a second.
const MIN_BYTES_PER_SECOND: f64 = 10e6;
/// The kernel counts idle time in steps of 10 ms.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// An older reading says nothing about the idle cores now.
const MAX_READING_AGE: Duration = Duration::from_millis(500);

pub(super) struct CpuMonitor {
    log: wal::SyncMonitor,
    machine: MachineMeter,
    load: Load,
    last: Totals,
}

struct Totals {
    at: Instant,
    /// Before compression.
    log_bytes: u64,
    cpu_time: Duration,
}

struct Load {
    /// Those that the member may use.
    cores: f64,
    /// A moving average, so that one stall or burst decides nothing.
    bytes_per_second: f64,
}

impl CpuMonitor {
    pub(super) fn new(log: wal::SyncMonitor, cores: CoreCount) -> CpuMonitor {
        let counted = cores.get().min(CoreCount::detected().get()) as f64;
        // The count rounds a quota up, but the member gets no more time than the quota.
        let cores = counted.min(Cgroups::own().cpu_quota().map_or(counted, |quota| quota.cpus));
        let load = Load { cores, bytes_per_second: 0.0 };
        CpuMonitor { last: Totals::now(&log), log, machine: MachineMeter::default(), load }
    }

    /// Call it several times a second under load.
    pub(super) fn step(&mut self) {
        if self.last.at.elapsed() < MIN_INTERVAL {
            return;
        }
        let now = Totals::now(&self.log);
        let seconds = (now.at - self.last.at).as_secs_f64();
        let bytes_per_second = (now.log_bytes - self.last.log_bytes) as f64 / seconds;
        let used_cores = now.cpu_time.saturating_sub(self.last.cpu_time).as_secs_f64() / seconds;
        let lacks_cpu = self.load.lacks_cpu(bytes_per_second, used_cores, || self.machine.idle_cores());
        self.log.cpu_shortage().set(lacks_cpu);
        self.last = now;
    }
}

impl Totals {
    fn now(log: &wal::SyncMonitor) -> Totals {
        let cpu_time = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        Totals { at: Instant::now(), log_bytes: log.frame_bytes().0, cpu_time }
    }
}

impl Load {
    /// It asks for the machine's `idle_cores` only at a high rate. The first result only starts their measurement.
    fn lacks_cpu(
        &mut self,
        bytes_per_second: f64,
        used_cores: f64,
        idle_cores: impl FnOnce() -> Option<f64>,
    ) -> bool {
        let average = self.bytes_per_second.midpoint(bytes_per_second);
        let previous = mem::replace(&mut self.bytes_per_second, average);
        if average < MIN_BYTES_PER_SECOND {
            return false;
        }
        let free_cores = idle_cores().unwrap_or(self.cores).min(self.cores - used_cores);
        previous >= MIN_BYTES_PER_SECOND && free_cores < 1.0
    }
}

/// Measures the machine's idle cores. It keeps the last reading.
#[derive(Default)]
struct MachineMeter(Option<(Instant, CpuTicks)>);

impl MachineMeter {
    /// The mean since the last call, or 0 if that was not recent. `None` if the system does not tell.
    fn idle_cores(&mut self) -> Option<f64> {
        self.update(Instant::now(), &host::read_in_units("/proc/stat")?)
    }

    fn update(&mut self, now: Instant, stats: &KernelStats) -> Option<f64> {
        let (ticks, cores) = (CpuTicks::of(stats), stats.cpu_time.len());
        if cores == 0 || ticks.all == 0 {
            return None;
        }
        let before = self.0.replace((now, ticks)).filter(|(at, _)| now - *at < MAX_READING_AGE);
        let passed = ticks.since(before.map_or(ticks, |(_, before)| before));
        Some(passed.share_of(passed.idle) * cores as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_cores_need_two_recent_readings() {
        let (mut meter, start) = (MachineMeter::default(), Instant::now());
        for (millis, sums, idle_cores) in [
            (0, "cpu  10 0 10 90 0 0 0 0 7 0", Some(0.0)),
            (100, "cpu  13 0 12 100 5 0 0 0 9 0", Some(1.5)),
            (900, "cpu  13 0 12 260 5 0 0 0 9 0", Some(0.0)),
            (1000, "cpu  0 0 0 0 0 0 0 0 0 0", None),
        ] {
            let stat = format!("{sums}\ncpu0 1 1 1 1\ncpu1 1 1 1 1\nctxt 1\nbtime 1\nprocesses 1");
            let stats = host::parse_in_units(&stat).unwrap();
            assert_eq!(meter.update(start + Duration::from_millis(millis), &stats), idle_cores, "{sums}");
        }
    }

    #[test]
    fn a_member_lacks_cpu_only_at_a_high_rate_without_a_free_core() {
        for (cores, rate, used, idle, expected) in [
            (2.0, 50e6, 0.6, Some(0.4), true),
            (2.0, 13e6, 0.6, Some(0.0), true),
            (2.0, 7e6, 0.6, Some(0.0), false),
            (64.0, 300e6, 9.0, Some(55.0), false),
            // A quota on a large machine.
            (4.0, 300e6, 3.5, Some(60.0), true),
            (4.0, 300e6, 3.5, None, true),
            (4.0, 300e6, 2.5, None, false),
        ] {
            let mut load = Load { cores, bytes_per_second: rate };
            assert_eq!(load.lacks_cpu(rate, used, || idle), expected, "{cores}, {rate}, {used}, {idle:?}");
        }
    }

    #[test]
    fn one_burst_or_stall_decides_nothing() {
        let mut load = Load { cores: 2.0, bytes_per_second: 0.0 };
        let results = [25e6, 0.0, 40e6, 40e6, 0.0, 0.0].map(|rate| load.lacks_cpu(rate, 2.0, || Some(0.0)));
        assert_eq!(results, [false, false, false, true, true, false]);
    }
}

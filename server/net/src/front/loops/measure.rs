//! Reads the times from which `scaling.rs` decides. Only the clocks are required; `/proc` adds precision.

use std::cell::Cell;
use std::time::{Duration, Instant};

use base::host::{self, CpuTicks, KernelStats};

use super::scaling::{Machine, PERIOD};
use crate::front::call::thread_cpu_time;

thread_local! {
    static SLEEPS_SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
    static SLEPT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

pub(super) fn before_sleep() {
    SLEEPS_SINCE.set(Some(Instant::now()));
}

pub(super) fn after_sleep() {
    SLEPT.set(SLEPT.get() + SLEEPS_SINCE.take().map_or(Duration::ZERO, |since| since.elapsed()));
}

/// The totals of a loop's thread.
pub(super) struct ThreadTimes {
    at: Instant,
    slept: Duration,
    cpu: Duration,
    in_run_queue: Option<Duration>,
}

impl ThreadTimes {
    pub(super) fn now() -> ThreadTimes {
        let in_run_queue = host::run_queue_wait();
        ThreadTimes { at: Instant::now(), slept: SLEPT.get(), cpu: thread_cpu_time(), in_run_queue }
    }

    /// The seconds since `before`, and the shares of them in which the thread ran, and had work but did not run.
    pub(super) fn since(&self, before: &ThreadTimes) -> (f64, f64, f64) {
        let (elapsed, cpu) = ((self.at - before.at).max(Duration::from_nanos(1)), self.cpu - before.cpu);
        // This includes throttling by a quota and waits for locks, but not the wait for a core after a sleep.
        let stopped = elapsed.saturating_sub(self.slept - before.slept + cpu);
        let queued =
            self.in_run_queue.zip(before.in_run_queue).map(|(now, before)| now.saturating_sub(before));
        let wait = stopped.max(queued.unwrap_or_default());
        (elapsed.as_secs_f64(), cpu.div_duration_f64(elapsed), wait.div_duration_f64(elapsed))
    }
}

/// Measures the machine's idle cores. It keeps the last reading.
#[derive(Default)]
pub struct MachineMeter(Option<(Instant, CpuTicks)>);

impl MachineMeter {
    /// The mean since the last call, or 0 if that was not recent. `None` if the system does not tell.
    pub fn idle_cores(&mut self) -> Option<f64> {
        self.read(usize::MAX).idle_cores
    }

    pub(super) fn read(&mut self, allowed_cores: usize) -> Machine {
        self.update(Instant::now(), host::read_in_units("/proc/stat"), allowed_cores)
    }

    fn update(&mut self, now: Instant, stats: Option<KernelStats>, allowed_cores: usize) -> Machine {
        let (ticks, cores) =
            stats.map(|stats| (CpuTicks::of(&stats), stats.cpu_time.len())).unwrap_or_default();
        if cores == 0 || ticks.all == 0 {
            return Machine { cores: allowed_cores, idle_cores: None };
        }
        // Without a recent reading, the decision waits for the next period.
        let before = self.0.replace((now, ticks)).filter(|(at, _)| now - *at < 5 * PERIOD);
        let passed = ticks.since(before.map_or(ticks, |(_, before)| before));
        let idle = passed.share_of(passed.idle);
        Machine { cores: cores.min(allowed_cores), idle_cores: Some(idle * cores as f64) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_without_a_core_is_found_with_and_without_the_schedulers_statistics() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let times = |at, slept, cpu, queued: Option<u64>| ThreadTimes {
            at: start + seconds(at),
            slept: seconds(slept),
            cpu: seconds(cpu),
            in_run_queue: queued.map(seconds),
        };
        // Free, slow to wake, throttled, and without the file.
        for (slept, queued, wait) in
            [(2, Some(0), 0.0), (2, Some(1), 0.25), (0, Some(0), 0.5), (0, None, 0.5)]
        {
            assert_eq!(times(4, slept, 2, queued).since(&times(0, 0, 0, Some(0))), (4.0, 0.5, wait));
        }
    }

    #[test]
    fn idle_cores_need_two_recent_readings() {
        let (mut meter, start) = (MachineMeter::default(), Instant::now());
        for (period, sums, cores, idle_cores) in [
            (0, "cpu  10 0 10 90 0 0 0 0 7 0", 2, Some(0.0)),
            (1, "cpu  13 0 12 100 5 0 0 0 9 0", 2, Some(1.5)),
            (9, "cpu  13 0 12 260 5 0 0 0 9 0", 2, Some(0.0)),
            (10, "cpu  0 0 0 0 0 0 0 0 0 0", 192, None),
            (11, "", 192, None),
        ] {
            let stat = format!("{sums}\ncpu0 1 1 1 1\ncpu1 1 1 1 1\nctxt 1\nbtime 1\nprocesses 1");
            let machine = meter.update(start + period * PERIOD, host::parse_in_units(&stat), 192);
            assert_eq!((machine.cores, machine.idle_cores), (cores, idle_cores), "{sums}");
        }
    }
}

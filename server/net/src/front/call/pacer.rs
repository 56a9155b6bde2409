//! Keeps a long scan from delaying the requests that the loops serve.
//!
//! Linux may let a woken thread wait for the next timer tick, several milliseconds, behind one that keeps running. Neither
//! niceness, `SCHED_IDLE` nor `sched_yield` prevents that. So while requests arrive, a scan sleeps after each short slice.
//! That makes it up to twelve times as slow. Maintenance and lists cannot afford that, and only yield (`threads::pace`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::counters::Counters;

const SLICE: Duration = Duration::from_micros(20);
const SHORT_SLEEP: Duration = Duration::from_micros(50);
/// After a new request: long enough for its response, and for a client on the same cores to read it.
/// Measured on one machine.
const LONG_SLEEP: Duration = Duration::from_micros(200);
/// The scan runs at full speed after this long without a request.
const IDLE_AFTER: Duration = Duration::from_millis(50);
/// On busy cores each sleep also waits for a core. The scan does not sleep while its CPU time is below this fraction of
/// its duration, so that it ends, and releases its view of the store.
const MIN_CPU_SHARE_DIVISOR: u32 = 12;

/// Paces one scan. Create it on the scan's thread.
pub struct Pacer {
    counters: Arc<Counters>,
    started: Instant,
    cpu_time_before: Duration,
    slice_started: Instant,
    slept: Duration,
    received_bytes: u64,
    /// Initially the start, because a request may just have arrived.
    last_request: Instant,
}

impl Pacer {
    /// Gives way to the requests of etcd's API that `counters` counts.
    pub fn new(counters: Arc<Counters>) -> Pacer {
        let (now, received_bytes) = (Instant::now(), counters.received_bytes());
        Pacer {
            counters,
            started: now,
            cpu_time_before: thread_cpu_time(),
            slice_started: now,
            slept: Duration::ZERO,
            received_bytes,
            last_request: now,
        }
    }

    /// Call this every few microseconds of work. It may block the thread for a fraction of a millisecond.
    pub fn pause(&mut self) {
        let now = Instant::now();
        if now - self.slice_started < SLICE {
            return;
        }
        if let Some(sleep) = self.sleep_at(now, thread_cpu_time) {
            std::thread::sleep(sleep);
            if self.take_requests(now) && sleep == SHORT_SLEEP {
                std::thread::sleep(LONG_SLEEP);
                self.take_requests(now);
            }
            self.slice_started = Instant::now();
            self.slept += self.slice_started - now;
        } else {
            self.slice_started = now;
        }
    }

    /// How long all pauses have taken.
    pub fn slept(&self) -> Duration {
        self.slept
    }

    /// The sleep after a slice that ends at `now`.
    fn sleep_at(&mut self, now: Instant, cpu_time: impl FnOnce() -> Duration) -> Option<Duration> {
        let sleep = if self.take_requests(now) { LONG_SLEEP } else { SHORT_SLEEP };
        let must_sleep = now - self.last_request < IDLE_AFTER
            && (cpu_time() - self.cpu_time_before) * MIN_CPU_SHARE_DIVISOR >= now - self.started;
        must_sleep.then_some(sleep)
    }

    /// Whether requests have arrived since the last call.
    fn take_requests(&mut self, now: Instant) -> bool {
        let before = std::mem::replace(&mut self.received_bytes, self.counters.received_bytes());
        if before != self.received_bytes {
            self.last_request = now;
        }
        before != self.received_bytes
    }
}

fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("CPU time is not negative")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::front::call::Method;

    #[test]
    fn sleeps_only_while_requests_arrive_and_the_scan_gets_its_share() {
        let counters = Arc::new(Counters::new(2));
        let mut pacer = Pacer::new(Arc::clone(&counters));
        for (ms, cpu_ms, has_request, expected) in [
            (1, 1, false, Some(SHORT_SLEEP)),
            (60, 20, false, None),
            (70, 30, true, Some(LONG_SLEEP)),
            (110, 40, false, Some(SHORT_SLEEP)),
            (130, 45, false, None),
            (1000, 80, true, None),
            (1020, 100, true, Some(LONG_SLEEP)),
        ] {
            if has_request {
                counters.grpc_shard(1).received(Method::Range, 5);
            }
            let now = pacer.started + Duration::from_millis(ms);
            let cpu_time = pacer.cpu_time_before + Duration::from_millis(cpu_ms);
            assert_eq!(pacer.sleep_at(now, || cpu_time), expected, "at {ms} ms");
        }
    }

    #[test]
    fn a_pause_blocks_the_thread_after_a_request() {
        let counters = Arc::new(Counters::new(1));
        // A pacer on a starved thread does not sleep, so each attempt has a new one.
        let slept = (0..10_000).find_map(|_| {
            let mut pacer = Pacer::new(Arc::clone(&counters));
            counters.grpc_shard(0).received(Method::Put, 5);
            while pacer.started.elapsed() < SLICE {}
            pacer.pause();
            Some(pacer.slept()).filter(|slept| !slept.is_zero())
        });
        assert!(slept >= Some(LONG_SLEEP));
    }
}

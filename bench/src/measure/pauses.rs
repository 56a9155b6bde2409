//! Detects pauses of the whole process or machine, which look like a slow disk or a slow server.
//!
//! A thread sleeps briefly and reads the clock. It does no I/O, so if it wakes up late, the cause is not a disk. The
//! kernel's counters of steal time and cgroup throttling then name the likely cause.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use base::host::{Cgroups, CpuTicks};
use base::threads::lock;
use serde::{Deserialize, Serialize};

use crate::measure::units::{micros, number, percent};

const INTERVAL: Duration = Duration::from_millis(2);
/// The scheduler alone can delay a thread by less than this.
const MIN_PAUSE: Duration = Duration::from_millis(5);
/// Pauses that take this share of the time can move a p99.
const MIN_SHARE: f64 = 0.01;
/// A single pause of etcd's heartbeat interval matters in a run of any length.
const LONG_PAUSE_MS: f64 = 100.0;
/// Less steal time than this, relative to the paused time, does not explain the pauses. Idle CPUs have no steal time.
const MIN_STEAL_PER_PAUSE: f64 = 0.2;
const MAX_RECENT_PAUSES: usize = 1024;

/// The pauses during a measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Pauses {
    /// The number of pauses of 5 ms or more.
    pub count: u64,
    /// Their share of the time, from 0 to 1.
    pub share: f64,
    /// The longest pause.
    pub longest_ms: f64,
    /// The share of the machine's CPU time that the host gave to others.
    pub steal_share: f64,
    /// How long a CPU limit throttled the cgroup of this process, summed over the CPUs.
    pub throttled_ms: f64,
}

impl Pauses {
    /// Describes the pauses and their likely cause, if they can affect the results.
    pub fn warning(&self) -> Option<String> {
        if self.share < MIN_SHARE && self.longest_ms < LONG_PAUSE_MS {
            return None;
        }
        let cause = if self.throttled_ms > 0.0 {
            format!(
                "a cgroup's CPU limit throttled it for {}: raise the limit",
                micros(self.throttled_ms * 1e3)
            )
        } else if self.steal_share >= MIN_SHARE.max(self.share * MIN_STEAL_PER_PAUSE) {
            format!("the host took {} of the CPU time (steal): use dedicated CPUs", percent(self.steal_share))
        } else {
            "the likely cause is a CPU quota of the host, or busy CPUs".to_owned()
        };
        Some(format!(
            "the machine paused this program for {} of the time (pauses: {}, the longest {}); {cause}",
            percent(self.share),
            number(self.count as f64),
            micros(self.longest_ms * 1e3),
        ))
    }
}

/// Records pauses until it is dropped.
#[derive(Debug)]
pub struct PauseMonitor {
    history: Arc<Mutex<History>>,
    started: Instant,
    ticks: CpuTicks,
    throttled: Duration,
}

impl PauseMonitor {
    /// Starts the thread that reads the clock.
    pub fn start() -> PauseMonitor {
        let (ticks, throttled) = (cpu_ticks(), Cgroups::own().throttled_time());
        let started = Instant::now();
        let history = Arc::new(Mutex::new(History::new(started)));
        let shared = Arc::downgrade(&history);
        thread::spawn(move || {
            while let Some(history) = shared.upgrade() {
                lock(&history).on_wake_up(Instant::now());
                thread::sleep(INTERVAL);
            }
        });
        PauseMonitor { history, started, ticks, throttled }
    }

    /// The paused time since `from`, which must be recent.
    pub fn paused_since(&self, from: Instant) -> Duration {
        self.history_until_now().paused_since(from)
    }

    /// All pauses since the start.
    pub fn pauses(&self) -> Pauses {
        let history = self.history_until_now();
        Pauses {
            count: history.count,
            share: history.total.as_secs_f64() / self.started.elapsed().as_secs_f64().max(1e-9),
            longest_ms: history.longest.as_secs_f64() * 1e3,
            steal_share: steal_share_since(self.ticks),
            throttled_ms: Cgroups::own().throttled_time().saturating_sub(self.throttled).as_secs_f64() * 1e3,
        }
    }

    /// After a pause, the caller may run before the monitor's thread does.
    fn history_until_now(&self) -> MutexGuard<'_, History> {
        let mut history = lock(&self.history);
        history.record_if_late(Instant::now());
        history
    }
}

#[derive(Debug)]
struct History {
    /// When the thread should wake up next.
    due: Instant,
    /// The start and the end of each recent pause, oldest first.
    recent: VecDeque<(Instant, Instant)>,
    count: u64,
    total: Duration,
    longest: Duration,
}

impl History {
    fn new(now: Instant) -> History {
        let (recent, count, total, longest) = Default::default();
        History { due: now, recent, count, total, longest }
    }

    fn on_wake_up(&mut self, now: Instant) {
        self.record_if_late(now);
        self.due = now + INTERVAL;
    }

    fn record_if_late(&mut self, now: Instant) {
        let late = now.saturating_duration_since(self.due);
        if late < MIN_PAUSE {
            return;
        }
        if self.recent.len() == MAX_RECENT_PAUSES {
            self.recent.pop_front();
        }
        self.recent.push_back((self.due, now));
        self.count += 1;
        self.total += late;
        self.longest = self.longest.max(late);
        self.due = now;
    }

    fn paused_since(&self, from: Instant) -> Duration {
        let overlapping = self.recent.iter().rev().take_while(|(_, end)| *end > from);
        overlapping.map(|(start, end)| *end - from.max(*start)).sum()
    }
}

/// Returns a function that tells which share of the CPU time the host has given to others since now.
pub(crate) fn steal_meter() -> impl Fn() -> f64 {
    let before = cpu_ticks();
    move || steal_share_since(before)
}

fn cpu_ticks() -> CpuTicks {
    CpuTicks::read(Path::new("/")).unwrap_or_default()
}

fn steal_share_since(before: CpuTicks) -> f64 {
    let passed = cpu_ticks().since(before);
    passed.share_of(passed.steal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_wake_up_is_one_pause_for_any_thread_that_notices_it() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut history = History::new(start);
        [0, 2, 8, 30, 32].into_iter().for_each(|ms| history.on_wake_up(at(ms)));
        history.record_if_late(at(44));
        history.on_wake_up(at(45));
        assert_eq!((history.count, history.total.as_millis(), history.longest.as_millis()), (2, 30, 20));
        assert_eq!([0, 25, 31, 44].map(|ms| history.paused_since(at(ms)).as_millis()), [30, 15, 10, 0]);
    }

    #[test]
    fn the_warning_names_the_cause() {
        let rare = Pauses { count: 3, share: 0.001, longest_ms: 20.0, ..Pauses::default() };
        assert_eq!(rare.warning(), None);
        let frequent = Pauses { share: 0.17, ..rare };
        assert!(!frequent.warning().unwrap().contains("disk"), "pauses say nothing about the disk");
        assert!(frequent.warning().unwrap().contains("CPU quota of the host"));
        assert!(Pauses { steal_share: 0.2, ..frequent }.warning().unwrap().contains("(steal)"));
        let busy = Pauses { share: 0.75, steal_share: 0.03, ..frequent };
        assert!(busy.warning().unwrap().contains("busy CPUs"));
        assert!(Pauses { throttled_ms: 900.0, ..frequent }.warning().unwrap().contains("raise the limit"));
    }
}

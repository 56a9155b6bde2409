//! Measures the CPU use of processes other than the member and its clients.

use std::fs;

use bench::measure::cpu;

/// CPU seconds of the machine since boot, and of this process since its start.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct CpuUsage {
    busy: f64,
    idle: f64,
    own: f64,
}

impl CpuUsage {
    /// `None` if /proc/stat is unavailable.
    pub(super) fn read() -> Option<CpuUsage> {
        let (busy, idle) = parse(&fs::read_to_string("/proc/stat").ok()?)?;
        let second = rustix::param::clock_ticks_per_second() as f64;
        Some(CpuUsage { busy: busy / second, idle: idle / second, own: cpu::of_process().as_secs_f64() })
    }

    /// The share of all CPUs that other processes used since `before`. `member` is the member's CPU time in seconds.
    pub(super) fn others_since(&self, before: &CpuUsage, member: f64) -> f64 {
        let (busy, idle, own) = (self.busy - before.busy, self.idle - before.idle, self.own - before.own);
        ((busy - own - member) / (busy + idle).max(1e-9)).clamp(0.0, 1.0)
    }
}

/// Returns the busy and idle ticks. Steal time counts as busy, because it was not available.
fn parse(text: &str) -> Option<(f64, f64)> {
    let line = text.lines().find_map(|line| line.strip_prefix("cpu "))?;
    let ticks: Vec<f64> = line.split_whitespace().map_while(|word| word.parse().ok()).collect();
    // The fields are user, nice, system, idle, iowait, irq, softirq and steal. Guest time is included in user.
    let &[user, nice, system, idle, waiting, interrupts, soft, steal, ..] = &ticks[..] else { return None };
    Some((user + nice + system + interrupts + soft + steal, idle + waiting))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_busy_and_idle_ticks() {
        let text = "cpu  100 10 50 800 40 5 15 20 7 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        assert_eq!(parse(text), Some((200.0, 840.0)));
        assert_eq!(parse("cpu 1 2 3\n"), None);
        assert!(CpuUsage::read().is_some());
    }

    #[test]
    fn subtracts_the_member_and_this_process() {
        let before = CpuUsage { busy: 10.0, idle: 10.0, own: 1.0 };
        let after = CpuUsage { busy: 15.0, idle: 15.0, own: 2.5 };
        assert!((after.others_since(&before, 2.5) - 0.1).abs() < 1e-9);
        assert_eq!(after.others_since(&before, 9.0), 0.0, "ticks are coarse");
    }
}

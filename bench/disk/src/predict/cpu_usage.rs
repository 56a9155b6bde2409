//! Measures the CPU use of processes other than the member and its clients.

use std::path::Path;

use base::host::{self, CpuTicks};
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
        let ticks = CpuTicks::read(Path::new("/"))?;
        // Steal time counts as busy, because it was not available.
        let [busy, idle] =
            [ticks.all - ticks.idle, ticks.idle].map(|ticks| host::duration_of(ticks).as_secs_f64());
        Some(CpuUsage { busy, idle, own: cpu::of_process().as_secs_f64() })
    }

    /// The share of all CPUs that other processes used since `before`. `member` is the member's CPU time in seconds.
    pub(super) fn others_since(&self, before: &CpuUsage, member: f64) -> f64 {
        let (busy, idle, own) = (self.busy - before.busy, self.idle - before.idle, self.own - before.own);
        ((busy - own - member) / (busy + idle).max(1e-9)).clamp(0.0, 1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtracts_the_member_and_this_process() {
        let before = CpuUsage { busy: 10.0, idle: 10.0, own: 1.0 };
        let after = CpuUsage { busy: 15.0, idle: 15.0, own: 2.5 };
        assert!((after.others_since(&before, 2.5) - 0.1).abs() < 1e-9);
        assert_eq!(after.others_since(&before, 9.0), 0.0, "ticks are coarse");
    }
}

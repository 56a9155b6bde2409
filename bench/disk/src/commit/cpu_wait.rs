//! Measures how long a thread was runnable but had no CPU.

use std::time::Duration;

use bench::measure;

/// The run queue delay of the calling thread, from `schedstat`. Always zero if the kernel does not provide it.
pub(super) struct CpuWait {
    last: Duration,
}

impl CpuWait {
    pub(super) fn of_this_thread() -> CpuWait {
        CpuWait { last: measure::cpu::wait_of_thread() }
    }

    /// The delay since the previous call.
    pub(super) fn since_last(&mut self) -> Duration {
        let now = measure::cpu::wait_of_thread().max(self.last);
        let since = now.saturating_sub(self.last);
        self.last = now;
        since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_run_queue_delay() {
        let mut cpu_wait = CpuWait::of_this_thread();
        assert!(cpu_wait.since_last() < Duration::from_secs(60));
    }
}

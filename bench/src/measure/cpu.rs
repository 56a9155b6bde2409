//! CPU time from the kernel's clocks.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

fn read(clock: ClockId) -> Duration {
    let now = clock_gettime(clock);
    Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or(0))
}

/// User and system time of the calling thread.
pub fn of_thread() -> Duration {
    read(ClockId::ThreadCPUTime)
}

/// User and system time of all threads of this process.
pub fn of_process() -> Duration {
    read(ClockId::ProcessCPUTime)
}

/// The time for which the calling thread has waited for a CPU. Zero if the kernel does not count it.
pub fn wait_of_thread() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    parse_wait(&text).unwrap_or_default()
}

/// The fields are nanoseconds on the CPU, nanoseconds waiting for it, and the number of time slices.
fn parse_wait(text: &str) -> Option<Duration> {
    text.split_whitespace().nth(1)?.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_run_queue_delay() {
        assert_eq!(parse_wait("74638291 1500000 12\n"), Some(Duration::from_micros(1500)));
        assert_eq!(parse_wait("0\n"), None);
    }
}

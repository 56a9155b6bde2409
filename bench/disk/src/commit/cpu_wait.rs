//! Measures how long a thread was runnable but had no CPU.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// The run queue delay of the calling thread, from `schedstat`. Always zero if the kernel does not provide it.
pub(super) struct CpuWait {
    file: Option<File>,
    last: Duration,
}

impl CpuWait {
    pub(super) fn of_this_thread() -> CpuWait {
        let mut cpu_wait =
            CpuWait { file: File::open("/proc/thread-self/schedstat").ok(), last: Duration::ZERO };
        cpu_wait.since_last();
        cpu_wait
    }

    /// The delay since the previous call.
    pub(super) fn since_last(&mut self) -> Duration {
        let now = self.read().unwrap_or(self.last);
        let since = now.saturating_sub(self.last);
        self.last = now;
        since
    }

    fn read(&self) -> Option<Duration> {
        let mut text = [0; 80];
        let length = self.file.as_ref()?.read_at(&mut text, 0).ok()?;
        parse(std::str::from_utf8(&text[..length]).ok()?)
    }
}

/// The fields are nanoseconds on the CPU, nanoseconds waiting for it, and the number of time slices.
fn parse(text: &str) -> Option<Duration> {
    text.split_whitespace().nth(1)?.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_run_queue_delay() {
        assert_eq!(parse("74638291 1500000 12\n"), Some(Duration::from_micros(1500)));
        assert_eq!(parse("0\n"), None);
        let mut cpu_wait = CpuWait::of_this_thread();
        assert!(cpu_wait.since_last() < Duration::from_secs(60));
    }
}

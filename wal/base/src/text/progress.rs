//! The progress of long work on bytes: when to report it, and the time left. The caller passes the time.

use std::fmt;
use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use crate::text::{byte_size, format_duration};

/// Shorter work reports nothing.
const INTERVAL: Duration = Duration::from_secs(5);
/// [`Counted`] calls back once for this many bytes.
const STEP_BYTES: u64 = 256 << 10;

/// Schedules the reports of one piece of work.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    total_bytes: u64,
    began: Instant,
    interval: Duration,
    due: Instant,
}

/// The state of the work at one moment. It is displayed as `1.2 GB of 4.0 GB (30%), 120 MB/s, 23s left`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProgressReport {
    /// The bytes so far.
    pub done_bytes: u64,
    /// Never less than `done_bytes`.
    pub total_bytes: u64,
    /// The average since the start.
    pub bytes_per_second: u64,
    /// At that rate, rounded up. `None` while the rate is 0.
    pub seconds_left: Option<u64>,
}

impl Progress {
    /// A report is due every 5 s, the first 5 s after `now`. `total_bytes` may be an estimate.
    pub fn new(total_bytes: u64, now: Instant) -> Progress {
        Progress { total_bytes, began: now, interval: INTERVAL, due: now + INTERVAL }
    }

    /// Makes the first report due at once, and the others at this interval.
    #[must_use]
    pub fn from_the_start(self, interval: Duration) -> Progress {
        Progress { interval, due: self.began, ..self }
    }

    /// The report, if one is due.
    pub fn poll(&mut self, done_bytes: u64, now: Instant) -> Option<ProgressReport> {
        if now < self.due {
            return None;
        }
        self.due = now + self.interval;
        Some(self.report(done_bytes, now))
    }

    /// The report, whether or not one is due.
    pub fn report(&self, done_bytes: u64, now: Instant) -> ProgressReport {
        let total_bytes = self.total_bytes.max(done_bytes);
        let millis = now.saturating_duration_since(self.began).as_millis().max(1);
        let bytes_per_second = u64::try_from(u128::from(done_bytes) * 1000 / millis).unwrap_or(u64::MAX);
        let seconds_left =
            (bytes_per_second > 0).then(|| (total_bytes - done_bytes).div_ceil(bytes_per_second));
        ProgressReport { done_bytes, total_bytes, bytes_per_second, seconds_left }
    }
}

impl ProgressReport {
    /// Rounded down.
    pub fn percent(&self) -> u64 {
        if self.total_bytes == 0 {
            return 100;
        }
        (u128::from(self.done_bytes) * 100 / u128::from(self.total_bytes)) as u64
    }

    /// As a duration of Go, or `unknown`.
    pub fn time_left(&self) -> String {
        let nanos = self.seconds_left.map(|seconds| Duration::from_secs(seconds).as_nanos());
        match nanos.map(i64::try_from) {
            Some(Ok(nanos)) => format_duration(nanos),
            _ => "unknown".to_owned(),
        }
    }
}

impl fmt::Display for ProgressReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let done = byte_size(self.done_bytes);
        let total = byte_size(self.total_bytes);
        let rate = byte_size(self.bytes_per_second);
        write!(f, "{done} of {total} ({}%), {rate}/s", self.percent())?;
        if self.seconds_left.is_some() {
            write!(f, ", {} left", self.time_left())?;
        }
        Ok(())
    }
}

/// A reader or writer that passes its running total of bytes to a function, once for every 256 KiB.
pub struct Counted<T, F> {
    inner: T,
    bytes: u64,
    on_progress: F,
}

impl<T, F: FnMut(u64)> Counted<T, F> {
    /// Counts from 0.
    pub fn new(inner: T, on_progress: F) -> Self {
        Counted { inner, bytes: 0, on_progress }
    }

    /// Counts bytes that have bypassed it.
    pub fn add(&mut self, bytes: usize) {
        let before = self.bytes;
        self.bytes += bytes as u64;
        if before / STEP_BYTES != self.bytes / STEP_BYTES {
            (self.on_progress)(self.bytes);
        }
    }

    /// The total so far.
    pub fn total(&self) -> u64 {
        self.bytes
    }
}

impl<T: Read, F: FnMut(u64)> Read for Counted<T, F> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(into)?;
        self.add(read);
        Ok(read)
    }
}

impl<T: Write, F: FnMut(u64)> Write for Counted<T, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.add(written);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_every_five_seconds_with_the_time_left() {
        let began = Instant::now();
        let mut progress = Progress::new(4_000_000_000, began);
        let mut poll =
            |seconds: u64| progress.poll(seconds * 20_000_000, began + Duration::from_secs(seconds));
        let lines: Vec<_> = (0..=14).filter_map(&mut poll).map(|report| report.to_string()).collect();
        let expected =
            ["100 MB of 4.0 GB (2%), 20 MB/s, 3m15s left", "200 MB of 4.0 GB (5%), 20 MB/s, 3m10s left"];
        assert_eq!(lines, expected);
    }

    #[test]
    fn any_figures_give_a_report() {
        let began = Instant::now();
        let shown = |done, total| Progress::new(total, began).report(done, began + INTERVAL).to_string();
        assert_eq!(shown(0, 500), "0 B of 500 B (0%), 0 B/s");
        assert_eq!(shown(500, 0), "500 B of 500 B (100%), 100 B/s, 0s left");
        assert!(shown(5, u64::MAX).ends_with("unknown left") && shown(u64::MAX, 0).contains("100%"));
        assert!(Progress::new(0, began).from_the_start(INTERVAL).poll(0, began).is_some());
    }

    #[test]
    fn counts_in_steps() {
        let mut totals = Vec::new();
        let mut counted = Counted::new(io::sink(), |bytes| totals.push(bytes / 1000));
        (0..6).for_each(|_| counted.write_all(&vec![0; 100_000]).unwrap());
        assert_eq!(counted.total(), 600_000);
        assert_eq!(totals, [300, 600]);
    }
}

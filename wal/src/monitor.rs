//! Exposes to other threads whether a sync is stalled, the slowest sync, and how far the log is durable. Other writers
//! can use it for their syncs too.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// A log's sync progress, shared by all clones. Pass one in [`crate::Options::watch`] and keep a clone. It costs an
/// append a few atomic stores, and no system call or lock.
#[derive(Clone, Debug, Default)]
pub struct SyncMonitor(Arc<Cells>);

#[derive(Debug, Default)]
struct Cells {
    /// The start of the first sync, from which the times below count.
    base: OnceLock<Instant>,
    /// The start of the oldest sync in flight, in nanoseconds after `base`, plus one; 0 if there is none.
    began: AtomicU64,
    /// The slowest sync since the last `take_slowest`, in nanoseconds.
    slowest: AtomicU64,
    /// Frames up to this sequence are durable.
    durable: AtomicU64,
    /// Segments below this id are released, and may be overwritten at any time.
    oldest: AtomicU64,
}

impl SyncMonitor {
    /// How long the oldest sync in flight has been running at `now`, if there is one. A watchdog uses this to warn
    /// *during* a stall.
    pub fn in_flight(&self, now: Instant) -> Option<Duration> {
        let began = self.0.began.load(Ordering::Acquire).checked_sub(1)?;
        let began = *self.0.base.get()? + Duration::from_nanos(began);
        Some(now.saturating_duration_since(began))
    }

    /// The slowest finished sync since this was last called; zero if there was none.
    pub fn take_slowest(&self) -> Duration {
        Duration::from_nanos(self.0.slowest.swap(0, Ordering::Relaxed))
    }

    /// Records the start of a sync.
    pub fn begin(&self, now: Instant) {
        let base = *self.0.base.get_or_init(|| now);
        self.0.began.store(nanos(now.saturating_duration_since(base)).saturating_add(1), Ordering::Release);
    }

    /// Records the end of a sync.
    pub fn end(&self, latency: Duration) {
        self.end_one(latency, None);
    }

    /// Records the end of one of several syncs. `oldest` is the start of the oldest that remains.
    pub(crate) fn end_one(&self, latency: Duration, oldest: Option<Instant>) {
        match oldest {
            Some(oldest) => self.begin(oldest),
            None => self.0.began.store(0, Ordering::Release),
        }
        self.0.slowest.fetch_max(nanos(latency), Ordering::Relaxed);
    }

    /// Must be called before segments are recycled, so that the scrub can distinguish corruption from a reused file.
    pub(crate) fn set_oldest(&self, segment: u64) {
        self.0.oldest.store(segment, Ordering::Release);
    }

    pub(crate) fn set_durable(&self, sequence: u64) {
        self.0.durable.store(sequence, Ordering::Release);
    }

    pub(crate) fn oldest(&self) -> u64 {
        self.0.oldest.load(Ordering::Acquire)
    }

    pub(crate) fn durable(&self) -> u64 {
        self.0.durable.load(Ordering::Acquire)
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_the_sync_in_flight_and_the_slowest() {
        let monitor = SyncMonitor::default();
        let start = Instant::now();
        let ms = Duration::from_millis;
        assert_eq!(monitor.in_flight(start), None);
        monitor.begin(start);
        assert_eq!(monitor.in_flight(start), Some(ms(0)));
        assert_eq!(monitor.clone().in_flight(start + ms(150)), Some(ms(150)));
        monitor.end(ms(160));
        assert_eq!(monitor.in_flight(start + ms(170)), None);
        monitor.begin(start + ms(200));
        assert_eq!(monitor.in_flight(start + ms(201)), Some(ms(1)));
        monitor.end(ms(2));
        assert_eq!(monitor.take_slowest(), ms(160));
        assert_eq!(monitor.take_slowest(), ms(0));
    }
}

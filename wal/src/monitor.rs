//! Exposes to other threads whether a sync is stalled, the slowest sync, and how far the log is durable. Other writers
//! can use it for their syncs too.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};

use crate::compression_policy::CpuShortage;
use crate::depth::MAX_WRITES_IN_FLIGHT;
use crate::sync::lock;

/// A log's sync progress, shared by all clones. Pass one in [`crate::Options::watch`] and keep a clone. It costs an
/// append a few atomic operations, and no system call or lock unless a watchdog sleeps.
#[derive(Clone, Debug, Default)]
pub struct SyncMonitor(Arc<MonitorState>);

#[derive(Debug, Default)]
struct MonitorState {
    /// The start of the first sync, from which the times below count.
    base: OnceLock<Instant>,
    /// The start of each sync in flight, in nanoseconds after `base`, plus one; [`NO_SYNC`] in a free cell. The log's
    /// writes choose their cells by their sequence.
    began: [AtomicU64; MAX_WRITES_IN_FLIGHT + 1],
    /// The slowest sync since the last `take_slowest`, in nanoseconds.
    slowest: AtomicU64,
    /// Frames up to this sequence are durable.
    durable: AtomicU64,
    /// Segments below this id are released, and may be overwritten at any time.
    oldest: AtomicU64,
    /// The bytes of all frames before compression, without padding.
    uncompressed_bytes: AtomicU64,
    /// The same after compression.
    stored_bytes: AtomicU64,
    cpu_shortage: CpuShortage,
    /// The thread that the next sync unparks.
    watchdog: Mutex<Option<Thread>>,
    is_watchdog_parked: AtomicBool,
}

/// The cell of [`SyncMonitor::begin`], which follows those of the log's writes.
const SINGLE_CELL: usize = MAX_WRITES_IN_FLIGHT;
const NO_SYNC: u64 = 0;

/// A write of the log that the monitor shows as in flight, until this is dropped.
pub(crate) struct MonitoredWrite {
    monitor: SyncMonitor,
    cell: usize,
}

impl MonitoredWrite {
    pub(crate) fn end(self, latency: Duration) {
        self.monitor.record_latency(latency);
    }
}

impl Drop for MonitoredWrite {
    fn drop(&mut self) {
        self.monitor.0.began[self.cell].store(NO_SYNC, Ordering::Release);
    }
}

impl SyncMonitor {
    /// How long the oldest sync in flight has been running at `now`, if there is one. A watchdog uses this to warn
    /// *during* a stall.
    pub fn in_flight(&self, now: Instant) -> Option<Duration> {
        let cells = self.0.began.iter().map(|cell| cell.load(Ordering::Acquire));
        let earliest = cells.filter(|&began| began != NO_SYNC).min()?;
        let began = *self.0.base.get()? + Duration::from_nanos(earliest - 1);
        Some(now.saturating_duration_since(began))
    }

    /// The slowest finished sync since this was last called; zero if there was none.
    pub fn take_slowest(&self) -> Duration {
        Duration::from_nanos(self.0.slowest.swap(0, Ordering::Relaxed))
    }

    /// Makes the next sync unpark `thread`, unless a later [`SyncMonitor::in_flight`] already sees that it has begun.
    pub fn unpark_at_next_write(&self, thread: Thread) {
        *lock(&self.0.watchdog) = Some(thread);
        // `occupy` stores the start of a sync and then loads this flag. The caller does the opposite, so at least one of
        // the two sees the other.
        self.0.is_watchdog_parked.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    /// Records the start of a sync.
    pub fn begin(&self, now: Instant) {
        self.occupy(SINGLE_CELL, now);
    }

    /// Records the end of a sync.
    pub fn end(&self, latency: Duration) {
        self.0.began[SINGLE_CELL].store(NO_SYNC, Ordering::Release);
        self.record_latency(latency);
    }

    /// The bytes of the log's frames since it was opened, before and after compression.
    pub fn frame_bytes(&self) -> (u64, u64) {
        (self.0.uncompressed_bytes.load(Ordering::Relaxed), self.0.stored_bytes.load(Ordering::Relaxed))
    }

    /// The log skips no compression unless this is set.
    pub fn cpu_shortage(&self) -> &CpuShortage {
        &self.0.cpu_shortage
    }

    pub(crate) fn count_frame(&self, uncompressed_bytes: u64, stored_bytes: u64) {
        self.0.uncompressed_bytes.fetch_add(uncompressed_bytes, Ordering::Relaxed);
        self.0.stored_bytes.fetch_add(stored_bytes, Ordering::Relaxed);
    }

    pub(crate) fn begin_write(&self, sequence: u64, now: Instant) -> MonitoredWrite {
        let cell = (sequence % MAX_WRITES_IN_FLIGHT as u64) as usize;
        self.occupy(cell, now);
        MonitoredWrite { monitor: self.clone(), cell }
    }

    fn occupy(&self, cell: usize, now: Instant) {
        let base = *self.0.base.get_or_init(|| now);
        let began = nanos(now.saturating_duration_since(base)).saturating_add(1);
        self.0.began[cell].store(began, Ordering::SeqCst);
        let is_parked = &self.0.is_watchdog_parked;
        // The load spares most syncs the swap.
        let must_unpark = is_parked.load(Ordering::SeqCst) && is_parked.swap(false, Ordering::SeqCst);
        if must_unpark && let Some(watchdog) = &*lock(&self.0.watchdog) {
            watchdog.unpark();
        }
    }

    fn record_latency(&self, latency: Duration) {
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

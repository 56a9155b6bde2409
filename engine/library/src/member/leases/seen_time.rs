//! Keeps a key expired once a read has called it so, even after a power cut and with a wall clock that is behind.
//!
//! No clock of the machine can tell the time then, so the lease clock continues from its last durable reading. The
//! committer stores one soon after each deadline. A read that hides a key before that stores its own, in a file. The log
//! is no place for it, because an exclusive transaction may hold the log for long.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use base::threads::lock;
use state::lease::{ClockFile, ClockReading, LeaseClock};

/// A restart of the machine takes longer than this. So a reading also covers the deadlines within this time, and reads
/// write at most two a second.
const MIN_RESTART_MICROS: u64 = 500_000;

pub(in crate::member) struct SeenTime {
    clock: Arc<LeaseClock>,
    /// No later opening begins before this time.
    durable_micros: AtomicU64,
    /// `None` in a read-only store.
    file: Option<Mutex<ClockFile>>,
}

impl SeenTime {
    pub(super) fn new(clock: Arc<LeaseClock>, durable_micros: u64, file: Option<ClockFile>) -> SeenTime {
        SeenTime { clock, durable_micros: AtomicU64::new(durable_micros), file: file.map(Mutex::new) }
    }

    /// A reading with this time is durable.
    #[inline]
    pub(in crate::member) fn stored(&self, micros: u64) {
        self.durable_micros.fetch_max(micros, Ordering::AcqRel);
    }

    /// Call it before a caller learns that this deadline has passed, and while a view keeps the directory locked.
    #[inline]
    pub(super) fn cover(&self, deadline_micros: u64) {
        if !self.covers(deadline_micros) {
            self.write_reading(deadline_micros);
        }
    }

    #[inline]
    fn covers(&self, deadline_micros: u64) -> bool {
        deadline_micros <= self.durable_micros.load(Ordering::Acquire)
    }

    #[cold]
    fn write_reading(&self, deadline_micros: u64) {
        let Some(file) = &self.file else { return };
        let mut file = lock(file);
        if self.covers(deadline_micros) {
            return;
        }
        let reading = self.clock.read();
        // Without the id of the boot, an opening cannot tell whether the machine has been restarted.
        let lead_micros = if reading.boot_id == 0 { 0 } else { MIN_RESTART_MICROS };
        let min_after_restart_micros = reading.elapsed_micros + lead_micros;
        // The read must succeed on a full disk too, where the committer's reading follows.
        if let Err(error) = file.write(&ClockReading { min_after_restart_micros, ..reading }) {
            tracing::debug!(%error, "failed to store the lease clock for a read");
            // After another error, such as a lack of descriptors, the next read tries again.
            if !matches!(
                error.kind(),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge
            ) {
                return;
            }
        }
        self.stored(min_after_restart_micros);
    }
}

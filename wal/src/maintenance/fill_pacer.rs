//! Decides how many zeros are written between two syncs, and the pauses between them.
//!
//! A write into a disk's cache returns at once, and the next sync of any file may have to flush it. So zeros are synced
//! in *batches*, and only the time until a batch is durable says how fast the disk is. The shortest such time counts as
//! the latency of a sync. The rest of a batch's time is its *transfer*, which an append may have to wait for.

use std::mem;
use std::time::{Duration, Instant};

use base::thresholds::crossed;

use crate::segment::sector::BLOCK;
use crate::thresholds::{FILL_BLOCKS, LEAD_DIVISOR};

/// The first batch, and the smallest. Every batch is a multiple of it.
const MIN_BATCH_BYTES: u64 = 16 << 10;
/// A longer transfer halves the batches, and one of at most half this time doubles them.
const MAX_TRANSFER: Duration = Duration::from_millis(10);
/// The same while the log is created or closed, when no append waits.
const MAX_UNPACED_TRANSFER: Duration = Duration::from_millis(100);
/// A caller that creates or closes the log waits this long for zeros, and for the rest of a batch.
const MAX_UNPACED_TIME: Duration = Duration::from_secs(1);
/// While filling is behind, a batch grows by this multiple of the bytes appended during the previous one. So it keeps
/// up with the appends, however long they make its syncs wait.
const CATCH_UP_FACTOR: u64 = 2;
/// While filling is ahead of the appends, its pauses are at least this many times as long.
const SLOWDOWN_WHILE_AHEAD: u32 = 8;
/// While filling is ahead of the appends, it takes at most one part in this many of a slow disk's time.
const DISK_TIME_DIVISOR: u32 = 16;
/// Bounds the pause for that, so that one stall does not stop the filling.
const MAX_SLOW_DISK_PAUSE: Duration = Duration::from_millis(250);
/// After this long without an append, the disk's time is not shared any more.
const IDLE_AFTER: Duration = Duration::from_secs(1);

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The size of the largest write of zeros.
pub(super) fn fill_bytes() -> usize {
    FILL_BLOCKS.get() * BLOCK
}

/// How soon the zeros are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// Filling is well ahead of the appends.
    Ahead,
    /// The appends may reach the end of their segment first.
    Behind,
    /// A caller waits while the log is created or closed.
    Unpaced,
}

impl Urgency {
    /// `used` is the bytes used of the current segment.
    pub(super) fn of_progress(filled: u64, used: u64) -> Urgency {
        if filled >= used + used / LEAD_DIVISOR.get() {
            return Urgency::Ahead;
        }
        crossed!(LEAD_DIVISOR);
        Urgency::Behind
    }
}

/// Paces the filling of one file. It does no I/O, and reads no clock.
pub(super) struct FillPacer {
    /// The limit in bytes a second. It is not 0.
    pace: u64,
    /// The size of a batch whose transfer is short enough.
    target_bytes: u64,
    /// The bytes and the time of the writes since the last sync.
    batch_bytes: u64,
    batch_time: Duration,
    last_batch_time: Duration,
    shortest_batch_time: Duration,
    /// The time of all batches that a caller has waited for.
    unpaced_time: Duration,
    /// The part of the last sync's time that has not yet replaced a pause.
    sync_credit: Duration,
    /// The bytes used of the current segment at the last sync, or 0 if the log had not reported them.
    last_used: u64,
    /// The bytes appended between the last two syncs.
    appended_bytes: u64,
    last_append_at: Option<Instant>,
}

impl FillPacer {
    pub(super) fn new(pace: u64, used: u64) -> FillPacer {
        FillPacer {
            pace,
            target_bytes: MIN_BATCH_BYTES,
            batch_bytes: 0,
            batch_time: Duration::ZERO,
            last_batch_time: Duration::ZERO,
            shortest_batch_time: Duration::MAX,
            unpaced_time: Duration::ZERO,
            sync_credit: Duration::ZERO,
            last_used: used,
            appended_bytes: 0,
            last_append_at: None,
        }
    }

    /// The size of the next write.
    pub(super) fn write_bytes(&self, urgency: Urgency) -> u64 {
        let left = self.max_batch_bytes(urgency).saturating_sub(self.batch_bytes);
        left.max(MIN_BATCH_BYTES).min(fill_bytes() as u64)
    }

    pub(super) fn record_write(&mut self, bytes: u64, time: Duration) {
        self.batch_bytes += bytes;
        self.batch_time += time;
    }

    /// Whether the writes must be synced now.
    pub(super) fn is_batch_full(&self, urgency: Urgency) -> bool {
        self.batch_bytes >= self.max_batch_bytes(urgency)
    }

    fn max_batch_bytes(&self, urgency: Urgency) -> u64 {
        match urgency {
            Urgency::Ahead => self.target_bytes.min(fill_bytes() as u64),
            Urgency::Behind => {
                let catch_up = CATCH_UP_FACTOR * self.appended_bytes;
                self.target_bytes + catch_up.next_multiple_of(MIN_BATCH_BYTES)
            }
            Urgency::Unpaced => self.target_bytes,
        }
    }

    /// Ends a batch with a sync that took `sync_time`, and adapts the size of the next one.
    pub(super) fn record_sync(&mut self, urgency: Urgency, sync_time: Duration) {
        let bytes = mem::take(&mut self.batch_bytes);
        let time = mem::take(&mut self.batch_time) + sync_time;
        self.last_batch_time = time;
        self.shortest_batch_time = self.shortest_batch_time.min(time);
        self.sync_credit = sync_time;
        let mut max_transfer = MAX_TRANSFER;
        if urgency == Urgency::Unpaced {
            self.unpaced_time += time;
            max_transfer = MAX_UNPACED_TRANSFER;
        }

        let transfer = time - self.shortest_batch_time;
        if transfer > max_transfer {
            self.target_bytes = (self.target_bytes / 2).max(MIN_BATCH_BYTES);
        } else if transfer <= max_transfer / 2 && bytes >= self.target_bytes {
            self.target_bytes *= 2;
        }
    }

    /// Call it after each sync, with the bytes used of the current segment.
    pub(super) fn record_appends(&mut self, used: u64, now: Instant) {
        let last_used = mem::replace(&mut self.last_used, used);
        if used != last_used {
            self.last_append_at = Some(now);
        }
        // The first report of a reopened log includes the appends of earlier processes.
        self.appended_bytes = if last_used == 0 { 0 } else { used.saturating_sub(last_used) };
    }

    /// Whether a caller has waited for as long as zeros are worth.
    pub(super) fn has_timed_out(&self) -> bool {
        self.unpaced_time >= MAX_UNPACED_TIME
    }

    /// The pause after a write of `bytes`.
    pub(super) fn pause(&mut self, urgency: Urgency, bytes: u64, now: Instant) -> Duration {
        let at_full_pace = Duration::from_nanos(bytes * NANOS_PER_SECOND / self.pace);
        match urgency {
            Urgency::Unpaced => Duration::ZERO,
            Urgency::Behind => {
                // Syncs take the place of pauses, so that they do not lower the pace.
                let replaced = self.sync_credit.min(at_full_pace);
                self.sync_credit -= replaced;
                at_full_pace - replaced
            }
            Urgency::Ahead => self.pause_for_appends(now).max(SLOWDOWN_WHILE_AHEAD * at_full_pace),
        }
    }

    fn pause_for_appends(&self, now: Instant) -> Duration {
        let has_appends =
            self.last_append_at.is_some_and(|at| now.saturating_duration_since(at) < IDLE_AFTER);
        if !has_appends {
            return Duration::ZERO;
        }
        (self.last_batch_time * (DISK_TIME_DIVISOR - 1)).min(MAX_SLOW_DISK_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SEGMENT: u64 = 64 * MIB;
    const PACE: u64 = 100 * MIB;

    /// A disk with a write cache: only its syncs take time. Rates are in bytes a second.
    #[derive(Clone, Copy, Debug)]
    struct Load {
        disk_rate: u64,
        /// Odd syncs also wait for `queue_millis`, behind appends.
        sync_millis: u64,
        queue_millis: u64,
        append_rate: u64,
        /// The bytes of the current segment that an earlier process has used.
        used: u64,
    }

    const IDLE: Load = Load { disk_rate: 4 * MIB, sync_millis: 2, queue_millis: 0, append_rate: 0, used: 0 };

    #[derive(Debug, Default)]
    struct Outcome {
        time: Duration,
        sync_time: Duration,
        longest_sync: Duration,
        used: u64,
    }

    fn fill(load: Load) -> Outcome {
        let start = Instant::now();
        let mut pacer = FillPacer::new(PACE, 0);
        let mut outcome = Outcome::default();
        let mut filled = 0;
        let mut unsynced = 0;
        let mut syncs = 0;
        while filled < SEGMENT {
            let used_at = |time: Duration| load.used + (load.append_rate as f64 * time.as_secs_f64()) as u64;
            let used = used_at(outcome.time);
            let bytes = pacer.write_bytes(Urgency::of_progress(filled, used));
            pacer.record_write(bytes, Duration::ZERO);
            filled += bytes;
            unsynced += bytes;
            let urgency = Urgency::of_progress(filled, used);
            if pacer.is_batch_full(urgency) {
                let transfer = Duration::from_secs_f64(unsynced as f64 / load.disk_rate as f64);
                let time = transfer + Duration::from_millis(load.sync_millis + syncs % 2 * load.queue_millis);
                syncs += 1;
                unsynced = 0;
                outcome.time += time;
                outcome.sync_time += time;
                outcome.longest_sync = outcome.longest_sync.max(time);
                pacer.record_sync(urgency, time);
                pacer.record_appends(used_at(outcome.time), start + outcome.time);
            }
            // A pause ends early, in one of its steps, once the filling is behind.
            let mut pause = pacer.pause(urgency, bytes, start + outcome.time);
            while !pause.is_zero() && Urgency::of_progress(filled, used_at(outcome.time)) == urgency {
                let step = pause.min(Duration::from_millis(20));
                outcome.time += step;
                pause -= step;
            }
            outcome.used = used_at(outcome.time);
        }
        outcome
    }

    #[test]
    fn a_slow_disk_has_short_syncs_and_most_of_its_time_for_appends() {
        for disk_rate in [MIB, 4 * MIB, 10 * MIB, 30 * MIB] {
            let outcome = fill(Load { disk_rate, append_rate: 20 << 10, ..IDLE });
            assert!(outcome.longest_sync < Duration::from_millis(35), "{disk_rate}: {outcome:?}");
            assert!(outcome.sync_time < outcome.time / 8, "{disk_rate}: {outcome:?}");
            assert!(outcome.used < SEGMENT, "{disk_rate}: {outcome:?}");
        }
    }

    #[test]
    fn syncs_are_short_after_a_restart_near_the_end_of_a_segment() {
        let outcome = fill(Load { append_rate: 20 << 10, used: 50 * MIB, ..IDLE });
        assert!(outcome.longest_sync < Duration::from_millis(30), "{outcome:?}");
    }

    #[test]
    fn filling_keeps_up_with_the_appends_whatever_the_latency_of_a_fast_disk() {
        for (sync_millis, queue_millis) in [(0, 0), (1, 0), (5, 0), (20, 0), (1, 30), (20, 30)] {
            for append_rate in [MIB, 20 * MIB, 70 * MIB] {
                let load = Load { disk_rate: 500 * MIB, sync_millis, queue_millis, append_rate, used: 0 };
                let outcome = fill(load);
                assert!(outcome.used < SEGMENT, "{load:?}: {outcome:?}");
            }
        }
    }

    #[test]
    fn an_idle_log_is_filled_at_an_eighth_of_the_pace() {
        let outcome = fill(Load { disk_rate: 1000 * MIB, sync_millis: 0, ..IDLE });
        assert!((5000..5500).contains(&outcome.time.as_millis()), "{outcome:?}");
    }
}

//! When the steps of the sweep run, and when writes wait for them.
//!
//! A long rotation writes less, but its young layer must stay in memory. So a rotation lasts for writes that take a
//! quarter of the memory. In a small store it is shorter, so that the file stays in proportion to the data.
//!
//! - Each byte that a compaction releases is a *debt*, and each step pays its share of a rotation. So the steps are spread
//!   over the writes.
//! - Writes wait while they have added a quarter of a rotation more than the steps have paid. They continue after each
//!   step, however large the debt is. With a debt of more than a rotation they count twice, so that it shrinks.
//! - In ample memory the sweep of a large store may *lag* behind heavy writes, by 1.5 times the data. Most records
//!   are replaced meanwhile, and need not be moved. And most puts find a head, and need not look into the base.
//! - Without writes, the rotation is finished.
//! - A partition is folded early once deltas have cost the readers as much as the fold will. Beyond the memory, large
//!   deltas are also folded while nothing reads or writes, because each would cost a range a read of the device.

use std::time::{Duration, Instant};

use base::thresholds::crossed;

use crate::error::Error;
use crate::mvcc::{Store, SweepPace, SweepPurpose, SweepStep};
use crate::thresholds::{
    EARLY_WRITE_BYTES, MIN_LEAD_BYTES, MIN_LENT_BYTES, SHORT_ROTATION_BYTES, UNLAGGED_PARTITIONS,
};

const MEMORY_DIVISOR: u64 = 4;
const DATA_DIVISOR: u64 = 3;
const LIVE_DIVISOR: u64 = 2;
const MIN_ROTATION_BYTES: u64 = 2 << 20;
const MAX_ROTATION_BYTES: u64 = 512 << 20;
/// Beside writes, one rotation moves at most this percentage of its usual records.
const WINDOW_PERCENT: u64 = 150;
/// The memory of a head, with its copies around a checkpoint.
const HEAD_BYTES: u64 = 100;
/// Writes may be ahead by this fraction of a rotation, and by at least [`MIN_LEAD_BYTES`].
const LEAD_DIVISOR: u64 = 4;
/// The pages that are lent to the steps have this fraction of the data. They should last for a checkpoint.
const LENT_DIVISOR: u64 = 12;
const MAX_LENT_BYTES: u64 = 384 << 20;
/// What a step may need of them.
const STEP_BYTES: u64 = 4 << 20;
/// No step begins while the runs in memory would fill more than this many early writes.
const MAX_UNWRITTEN_WRITES: usize = 4;
/// The lag has at most the writes of about this time, so the sweep follows a light load closely.
const LAG_TIME: Duration = Duration::from_secs(120);
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// Folds without a reader begin after such a pause. To limit the wear, only one pause in the interval has them.
const FOLD_AFTER: Duration = Duration::from_secs(10);
const IDLE_FOLD_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Without writes, a fold within the memory may cost this many times what it saves the readers so far.
const IDLE_FOLD_FACTOR: u64 = 8;

pub(super) struct SweepSchedule {
    pub(super) may_lag: bool,
    /// The records of one rotation, without their heads.
    rotation_bytes: u64,
    /// The part of `Sweep::compacted_bytes` for which steps have begun.
    paid_bytes: u64,
    debt_bytes: u64,
    /// Before compression.
    lag_bytes: u64,
    /// The writes since the debt began, less what the steps have paid.
    lead_bytes: u64,
    /// What folds for the readers may write.
    fold_bytes: u64,
    running: usize,
    is_lending: bool,
    /// As of the last step.
    appended_bytes: u64,
    last_write: Instant,
    /// As of the last step.
    reads: u64,
    /// The last write or read.
    last_use: Instant,
    observed_at: Instant,
    last_idle_fold: Option<Instant>,
    is_idle: bool,
}

impl SweepSchedule {
    pub(super) fn new(now: Instant) -> SweepSchedule {
        SweepSchedule {
            may_lag: true,
            rotation_bytes: MIN_ROTATION_BYTES,
            paid_bytes: 0,
            debt_bytes: 0,
            lag_bytes: 0,
            lead_bytes: 0,
            fold_bytes: 0,
            running: 0,
            is_lending: false,
            appended_bytes: 0,
            last_write: now,
            reads: 0,
            last_use: now,
            observed_at: now,
            last_idle_fold: None,
            is_idle: false,
        }
    }

    /// Call it in each step of maintenance.
    pub(super) fn observe(&mut self, store: &mut Store, now: Instant) -> Result<(), Error> {
        store.measure_unswept()?;
        store.sweep.choose_blind_puts(&store.working);
        let new_bytes = store.appended_bytes().saturating_sub(self.appended_bytes);
        self.appended_bytes = store.appended_bytes();
        if new_bytes > 0 {
            self.last_write = now;
        }
        self.is_idle = now.saturating_duration_since(self.last_write) >= IDLE_AFTER;

        let by_memory = store.working.tree.pager().process_memory() / MEMORY_DIVISOR;
        // A backlog must not make the rotation longer.
        let by_data = (store.working.tree.in_use_bytes() / DATA_DIVISOR)
            .min(store.working.estimate_live_bytes() / LIVE_DIVISOR)
            .max(SHORT_ROTATION_BYTES.get());
        let rotation_memory = by_memory.clamp(MIN_ROTATION_BYTES, MAX_ROTATION_BYTES).min(by_data);
        let record_bytes = store.working.average_record_bytes().unwrap_or(HEAD_BYTES);
        self.rotation_bytes = rotation_memory * record_bytes / (record_bytes + HEAD_BYTES);

        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.observed_at, now));
        let kept_lag = self.lag_bytes as f64 * (1.0 - elapsed.div_duration_f64(LAG_TIME));
        self.lag_bytes =
            (kept_lag as u64 + new_bytes).min(if self.may_lag { max_lag_bytes(store) } else { 0 });
        let lag_bytes = self.stored_lag_bytes(store);

        // Whatever was paid, the oldest partition must not be more than a rotation behind.
        let compacted =
            store.sweep.compacted_bytes().saturating_sub(lag_bytes).max(store.sweep.swept_bytes());
        self.paid_bytes =
            self.paid_bytes.clamp(store.sweep.swept_bytes(), compacted + self.rotation_bytes / LEAD_DIVISOR);
        let paid = self.paid_bytes.min(store.sweep.swept_bytes() + self.rotation_bytes);
        self.debt_bytes = compacted.saturating_sub(paid);
        let factor = if self.debt_bytes > self.rotation_bytes {
            crossed!(SHORT_ROTATION_BYTES);
            2
        } else {
            1
        };
        self.lead_bytes = (self.lead_bytes + factor * new_bytes).min(self.debt_bytes);

        // Beyond the memory, a fold takes the device from the readers.
        let factor = if self.is_idle && !store.base_exceeds_memory() { IDLE_FOLD_FACTOR } else { 1 };
        let read_bytes = store.working.take_delta_read_bytes() * factor;
        self.fold_bytes = if store.has_deltas()? { self.fold_bytes.saturating_add(read_bytes) } else { 0 };
        let reads = store.working.tree.pager().read_count.get();
        if std::mem::replace(&mut self.reads, reads) < reads || new_bytes > 0 {
            self.last_use = now;
        }
        Ok(())
    }

    /// The lag in the unit of the debt. It assumes that the history is compressed like the rest of the store.
    fn stored_lag_bytes(&self, store: &Store) -> u64 {
        let saved_share = store.saved_bytes() as f64 / store.data_bytes().max(1) as f64;
        (self.lag_bytes as f64 * (1.0 - saved_share)) as u64
    }

    /// Whether a pause would be used for folds.
    pub(super) fn has_idle_folds(&self, store: &Store) -> bool {
        let is_too_soon = |at: Instant| at < self.last_write && self.observed_at < at + IDLE_FOLD_INTERVAL;
        store.sweep.has_large_deltas()
            && !self.last_idle_fold.is_some_and(is_too_soon)
            && store.base_exceeds_memory()
            && store.working.tree.has_ample_disk_space()
    }

    fn has_paused(&self) -> bool {
        self.observed_at.saturating_duration_since(self.last_use) >= FOLD_AFTER
    }

    /// Whether writes that add data must wait.
    pub(super) fn is_behind(&self, store: &Store) -> bool {
        // A full disk has its own rules for writes.
        let max_lead_bytes = (self.rotation_bytes / LEAD_DIVISOR).max(MIN_LEAD_BYTES.get());
        let is_behind = self.lead_bytes > max_lead_bytes && store.working.tree.disk_state().can_grow();
        if is_behind {
            crossed!(MIN_LEAD_BYTES);
        }
        is_behind
    }

    /// Whether the steps depend on lent pages, of which they get more only between two background writes.
    pub(super) fn needs_short_writes(&self) -> bool {
        self.is_lending && self.debt_bytes > 0
    }

    /// Gives the steps pages to write to, or takes those back if there is nothing to write.
    pub(super) fn lend_pages(&mut self, store: &mut Store, needs_all_pages: bool) -> Result<(), Error> {
        // Under load the steps keep their pages, because the runs would not fit into the memory.
        let needs_all_pages = needs_all_pages && self.is_idle && !store.compaction_pending();
        let has_work =
            store.compaction_pending() || !self.is_idle || self.running > 0 || self.wants_fold(store);
        let bytes = (store.working.tree.in_use_bytes() / LENT_DIVISOR).min(MAX_LENT_BYTES);
        let is_lending =
            has_work && !needs_all_pages && bytes >= MIN_LENT_BYTES.get() && store.compact_revision() > 0;
        self.is_lending = is_lending && store.working.tree.disk_state().can_grow();
        if is_lending {
            crossed!(MIN_LENT_BYTES);
        }
        if is_lending || store.working.tree.has_lent_pages() {
            store.working.tree.lend_pages(if is_lending { bytes } else { 0 })?;
        }
        Ok(())
    }

    fn wants_fold(&self, store: &Store) -> bool {
        self.fold_bytes >= fold_cost(store) || (self.has_paused() && self.has_idle_folds(store))
    }

    pub(super) fn begin(
        &mut self,
        store: &mut Store,
        is_awaited: bool,
        max_steps: usize,
    ) -> Result<Option<SweepStep>, Error> {
        // Runs that have found no lent pages wait in memory for an early write.
        if self.running >= max_steps
            || store.working.tree.early_bytes() - store.working.tree.appended_early_bytes()
                > MAX_UNWRITTEN_WRITES * EARLY_WRITE_BYTES.get()
        {
            return Ok(None);
        }
        // More pages are lent when the background write has ended.
        let lacks_pages = store.working.tree.unused_lent_bytes() < (self.running as u64 + 1) * STEP_BYTES;
        if self.is_lending && lacks_pages && store.working.tree.has_background_write() {
            return Ok(None);
        }
        let mut step = store.begin_urgent_sweep()?;
        if step.is_some() {
            self.running += 1;
            return Ok(step);
        }
        let is_finishing = self.is_idle || is_awaited;
        let pace = SweepPace {
            lag_bytes: self.stored_lag_bytes(store),
            window_bytes: self.rotation_bytes * WINDOW_PERCENT / 100,
        };
        store.sweep.pace = (!is_finishing).then_some(pace);
        if store.compaction_pending() && (self.debt_bytes > 0 || is_finishing) {
            step = store.begin_sweep_for(SweepPurpose::Rotation)?;
        }
        if step.is_some() {
            // A step pays half for its share of the partitions, and half for the records that it moves.
            self.pay(self.rotation_bytes / 2 / store.sweep.count_steps(&store.working).max(1));
        } else if self.wants_fold(store) {
            if self.fold_bytes < fold_cost(store) {
                self.last_idle_fold = Some(self.observed_at);
            }
            step = store.begin_sweep_for(SweepPurpose::Fold)?;
            self.fold_bytes =
                self.fold_bytes.saturating_sub(if step.is_some() { fold_cost(store) } else { 0 });
        }
        self.running += usize::from(step.is_some());
        Ok(step)
    }

    pub(super) fn complete(&mut self, moved_bytes: u64) {
        self.running -= 1;
        self.pay(moved_bytes / 2);
    }

    fn pay(&mut self, bytes: u64) {
        self.paid_bytes += bytes;
        self.debt_bytes = self.debt_bytes.saturating_sub(bytes);
        self.lead_bytes = self.lead_bytes.saturating_sub(bytes);
    }
}

/// With the lag, the store must still fit into half of the memory.
fn max_lag_bytes(store: &Store) -> u64 {
    if !store.working.tree.has_ample_disk_space() || store.base_exceeds_memory() {
        return 0;
    }
    let live_bytes = store.working.estimate_live_bytes();
    let by_data =
        live_bytes.saturating_sub(UNLAGGED_PARTITIONS.get() * store.sweep.shape.partition_bytes as u64);
    if by_data > 0 {
        crossed!(UNLAGGED_PARTITIONS);
    }
    (by_data + by_data / 2).min((store.working.tree.pager().process_memory() / 4).saturating_sub(live_bytes))
}

/// The bytes that the fold of an average partition reads and writes.
fn fold_cost(store: &Store) -> u64 {
    (2 * store.working.state.base.data_bytes / store.working.count_partitions()).max(1)
}

//! When the file grows to keep its reserve, and what maintenance does when it cannot.
//!
//! The module `space` of `graven-state` introduces a full disk.

use std::time::{Duration, Instant};

use crate::btree::{DiskState, FileGrowth};
use crate::error::Error;
use crate::mvcc::{BackgroundWrite, Store};

/// The time between two attempts to grow a file that found no space.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Schedules the background writes that only grow the file.
#[derive(Debug)]
pub(super) struct GrowthSchedule {
    retry_at: Instant,
    /// A checkpoint has used and freed pages since the last attempt.
    has_new_checkpoint: bool,
    /// The file has grown for the early write that is due.
    has_grown_for_extents: bool,
    /// Set while such a write runs: the state at its start.
    running: Option<DiskState>,
}

impl GrowthSchedule {
    pub(super) fn new(now: Instant) -> GrowthSchedule {
        GrowthSchedule {
            retry_at: now,
            has_new_checkpoint: false,
            has_grown_for_extents: false,
            running: None,
        }
    }

    pub(super) fn checkpoint_completed(&mut self) {
        self.has_new_checkpoint = true;
        self.has_grown_for_extents = false;
    }

    pub(super) fn extents_begun(&mut self) {
        self.has_grown_for_extents = false;
    }

    /// Starts a write if one is due. A defragmentation leaves enough consecutive pages by itself.
    pub(super) fn begin(
        &mut self,
        store: &mut Store,
        now: Instant,
        is_defragmenting: bool,
    ) -> Option<BackgroundWrite> {
        let tree = &store.working.tree;
        if tree.is_reclaiming() {
            return None;
        }
        let state = tree.disk_state();
        let has_new_checkpoint = std::mem::take(&mut self.has_new_checkpoint);
        let is_due = match state {
            DiskState::Available if tree.is_reserve_deferred() => false,
            DiskState::Available => {
                tree.lacks_reserve()
                    || (has_new_checkpoint && !is_defragmenting && tree.may_lack_consecutive_pages())
            }
            DiskState::Low | DiskState::Full => has_new_checkpoint || now >= self.retry_at,
        };
        if !is_due {
            return None;
        }

        let growth = store.working.tree.begin_growth()?;
        self.retry_at = now + RETRY_INTERVAL;
        self.running = Some(state);
        Some(BackgroundWrite::Growth(Box::new(growth)))
    }

    /// Starts a growth if the early write that is due would have to grow the file while commits wait. The changes that
    /// arrive meanwhile do not postpone that early write again.
    pub(super) fn begin_before_extents(&mut self, store: &mut Store) -> Option<FileGrowth> {
        let tree = &mut store.working.tree;
        let state = tree.disk_state();
        if self.has_grown_for_extents || !state.can_grow() {
            return None;
        }
        let growth = tree.begin_growth_for_values()?;
        self.has_grown_for_extents = true;
        self.running = Some(state);
        Some(growth)
    }

    /// Whether an attempt comes before a checkpoint that is due. Steady writes to a full file always make one due, and
    /// only an attempt finds out that the disk has space again.
    pub(super) fn is_overdue(&self, store: &Store, now: Instant) -> bool {
        !store.working.tree.disk_state().can_grow() && self.has_new_checkpoint && now >= self.retry_at
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Call it for each finished write. If that write only grew the file, returns the state at its start.
    pub(super) fn end(&mut self) -> Option<DiskState> {
        self.running.take()
    }
}

/// Grows the file on this thread if the background writer has fallen behind. `is_growing` means that the background
/// writer was idle, and has just been asked to do so.
pub(super) fn keep_reserve(store: &Store, is_growing: bool) -> Result<(), Error> {
    let tree = &store.working.tree;
    if !is_growing && !tree.is_reclaiming() && tree.disk_state().can_grow() {
        tree.secure_reserve(0)?;
    }
    tree.publish_deletion_room();
    Ok(())
}

/// Whether the file cannot grow, and the dirty pages fill half of its free pages. Further changes might not fit.
pub(super) fn is_filling_up(store: &Store) -> bool {
    let dirty = store.working.tree.bytes_to_write();
    !store.working.tree.disk_state().can_grow() && dirty > 0 && dirty >= store.working.tree.free_bytes() / 2
}

/// Whether a file that cannot grow needs a checkpoint now: while one still fits, or because it frees more than it
/// writes.
pub(super) fn needs_checkpoint(store: &Store) -> bool {
    if is_filling_up(store) || store.sweep.needs_checkpoint(&store.working) {
        return true;
    }
    if store.working.tree.disk_state().can_grow() || store.compaction_pending() {
        return false;
    }
    store.working.tree.replaced_bytes() > store.working.tree.bytes_to_write()
}

/// The most pages for a slice that copies live data, so that the next checkpoint still fits. It is 0 if that checkpoint
/// must come first.
pub(super) fn max_copied_pages(store: &Store) -> usize {
    if store.working.tree.reserve_bytes() == 0 {
        return usize::MAX;
    }
    if is_filling_up(store) {
        return 0;
    }
    let pages = store.working.tree.deletion_room_pages() / 4;
    usize::try_from(pages).unwrap_or(usize::MAX).max(1)
}

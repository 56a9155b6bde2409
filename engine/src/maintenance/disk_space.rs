//! When the file grows to keep its reserve (`btree::space::reserve`), and what maintenance does when it cannot.

use std::time::{Duration, Instant};

use crate::btree::Shortage;
use crate::error::Error;
use crate::mvcc::{ExtentWrite, Store};

/// The time between two attempts to grow a file that found no space.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Schedules the background writes that only grow the file.
#[derive(Debug)]
pub(super) struct GrowthSchedule {
    retry_at: Instant,
    /// A checkpoint has used and freed pages since the last attempt.
    has_new_checkpoint: bool,
    /// Set while such a write runs: the shortage at its start.
    running: Option<Shortage>,
}

impl GrowthSchedule {
    pub(super) fn new(now: Instant) -> GrowthSchedule {
        GrowthSchedule { retry_at: now, has_new_checkpoint: false, running: None }
    }

    pub(super) fn checkpoint_completed(&mut self) {
        self.has_new_checkpoint = true;
    }

    /// Starts a write if one is due. A defragmentation leaves enough consecutive pages by itself.
    pub(super) fn begin(
        &mut self,
        store: &mut Store,
        now: Instant,
        is_defragmenting: bool,
    ) -> Option<ExtentWrite> {
        let tree = &store.tree;
        if tree.is_reclaiming() {
            return None;
        }
        let (shortage, has_new_checkpoint) = (tree.shortage(), std::mem::take(&mut self.has_new_checkpoint));
        let is_due = match shortage {
            Shortage::None => {
                tree.lacks_reserve()
                    || (has_new_checkpoint && !is_defragmenting && tree.may_lack_consecutive_pages())
            }
            Shortage::Margin | Shortage::Reserve => has_new_checkpoint || now >= self.retry_at,
        };
        let write = is_due.then(|| store.begin_growth())??;
        (self.retry_at, self.running) = (now + RETRY_INTERVAL, Some(shortage));
        Some(write)
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Call it for each finished write. If that write only grew the file, returns the shortage at its start.
    pub(super) fn end(&mut self) -> Option<Shortage> {
        self.running.take()
    }
}

/// Grows the file on this thread if the background writer has fallen behind. `is_growing` means that the background
/// writer was idle, and has just been asked to do so.
pub(super) fn keep_reserve(store: &Store, is_growing: bool) -> Result<(), Error> {
    let tree = &store.tree;
    if !is_growing && !tree.is_reclaiming() && tree.shortage() == Shortage::None {
        tree.secure_reserve(0)?;
    }
    tree.publish_spare_pages();
    Ok(())
}

/// Whether the file cannot grow, and the dirty pages fill half of its free pages. Further changes might not fit.
fn is_filling_up(store: &Store) -> bool {
    let dirty = store.tree.dirty_bytes() as u64;
    store.tree.shortage() != Shortage::None && dirty > 0 && dirty >= store.tree.room_bytes() / 2
}

/// Whether a file that cannot grow needs a checkpoint now: while one still fits, or because it frees more than it
/// writes.
pub(super) fn needs_checkpoint(store: &Store) -> bool {
    let frees_pages = || store.tree.replaced_bytes() > store.tree.dirty_bytes() as u64;
    is_filling_up(store)
        || (store.tree.shortage() != Shortage::None && !store.compaction_pending() && frees_pages())
}

/// Whether compaction must wait for the file to grow, or else for a checkpoint, before it changes more pages.
pub(super) fn pauses_compaction(store: &Store) -> bool {
    let tree = &store.tree;
    match (tree.shortage(), tree.reserve_bytes()) {
        (Shortage::None, 0) => false,
        (Shortage::None, reserve) => tree.dirty_bytes() as u64 + reserve / 2 > tree.room_bytes(),
        (Shortage::Margin | Shortage::Reserve, _) => is_filling_up(store),
    }
}

/// The most records for a slice of compaction. Each may change another leaf, and the next checkpoint must still fit.
pub(super) fn max_compaction_records(store: &Store) -> usize {
    let spare = usize::try_from(store.tree.spare_pages()).unwrap_or(usize::MAX);
    if spare == 0 || store.tree.reserve_bytes() == 0 { usize::MAX } else { spare.div_ceil(2) }
}

//! The part of a step that runs on the owner's thread: removing swept extents, and slices of the swap,
//! defragmentation and release.

use std::time::{Duration, Instant};

use super::{Progress, Schedules};
use crate::error::Error;
use crate::maintenance::checkpoint_policy::MemoryPressure;
use crate::maintenance::defragmenter::{DefragmentFinished, DefragmentStarted};
use crate::maintenance::disk_space;
use crate::maintenance::slices::SliceKind;
use crate::mvcc::Store;
use crate::thresholds::REMOVED_EXTENTS;

/// What the slices of one step have done.
#[derive(Default)]
pub struct Slices {
    /// The slices in order; at most one of each kind.
    pub timed: Vec<TimedSlice>,
    /// Set if swept extents were removed: how long the step had worked by then.
    pub compacted: Option<Duration>,
    /// Set if a defragmentation started.
    pub defragmenting: Option<DefragmentStarted>,
    /// Set if a defragmentation ended.
    pub defragmented: Option<DefragmentFinished>,
    /// Whether more are ready.
    pub again: bool,
}

/// The timing of one slice.
#[derive(Clone, Copy, Debug)]
pub struct TimedSlice {
    /// The kind of slice.
    pub work: SliceKind,
    /// When it began.
    pub began: Instant,
    /// When it ended.
    pub ended: Instant,
}

impl Schedules {
    /// Measures the load, and works for at most about a millisecond. `holds_compaction` pauses the compaction,
    /// because the obsolete records are still needed.
    ///
    /// Fails if any thread has found a corrupt page, so that the owner of the store learns of it even if that thread
    /// only reports the error to a client.
    pub fn run_slices(
        &mut self,
        store: &mut Store,
        now: Instant,
        holds_compaction: bool,
        clock: &mut dyn FnMut() -> Instant,
    ) -> Result<Slices, Error> {
        store.check_corruption()?;
        self.configure(store);
        self.expire_verifications_if_due(store, now);
        // Writes that were admitted earlier still arrive, and only the swap frees memory for them.
        while self.is_swapping && self.memory_pressure(store) == MemoryPressure::Overfull {
            self.swap(store)?;
        }

        let mut done = Slices { defragmenting: self.defragmenter.poll(store, now), ..Slices::default() };
        self.defragmenter.pace_erasure(store, now);
        store.working.tree.set_prefers_short_file(self.defragmenter.is_shrinking());
        self.sweep.observe(store, now)?;
        store.sweep.reserve_for_fold(&mut store.working)?;
        store.sweep.shortage.is_overfull = self.checkpoints.is_out_of_space();
        let awaits_checkpoint = disk_space::is_filling_up(store) && !self.checkpoints.is_out_of_space();
        if !holds_compaction && !awaits_checkpoint {
            self.remove_swept_extents(store, now, clock, &mut done)?;
        }
        self.observe_load(store, now);

        let load = self.checkpoints.policy().load(store.checkpoint_backlog().dirty_bytes);
        if let Some(budget) = self.slices.budget(now, load >= MemoryPressure::Urgent) {
            self.run_each_kind(store, now, budget, clock, &mut done)?;
        }
        if self.is_erasing {
            done.again |= store.working.tree.reclaim_pages();
            self.defragmenter.was_incomplete |= store.working.tree.zeroing_lacked_space();
        }

        if done.again {
            self.record(Progress::Unfinished);
        } else if done.timed.iter().any(|slice| slice.work != SliceKind::Release) {
            self.record(Progress::Some);
        }
        Ok(done)
    }

    fn remove_swept_extents(
        &mut self,
        store: &mut Store,
        now: Instant,
        clock: &mut dyn FnMut() -> Instant,
        done: &mut Slices,
    ) -> Result<(), Error> {
        if !store.compaction_pending() {
            return Ok(());
        }
        let before = store.working.state;
        done.again |= store.remove_swept_extents(REMOVED_EXTENTS.get())?;
        // No step of the sweep begins before the compaction is published.
        if !store.is_published() {
            store.publish();
        }
        if store.working.state != before {
            self.record(Progress::Some);
            self.checkpoints.retry_now(now);
            done.compacted = Some(clock().saturating_duration_since(now));
        }
        Ok(())
    }

    /// Runs one slice of each kind that has work, until the time budget is used.
    fn run_each_kind(
        &mut self,
        store: &mut Store,
        begun: Instant,
        budget: Duration,
        clock: &mut dyn FnMut() -> Instant,
        done: &mut Slices,
    ) -> Result<(), Error> {
        let mut now = begun;
        for kind in self.slices.order() {
            if !self.is_wanted(kind, store, now) {
                continue;
            }
            if now.saturating_duration_since(begun) >= budget {
                done.again = true;
                break;
            }

            let has_more = self.slice(kind, store, now, done)?;
            let ended = clock();
            self.slices.took(kind, ended.saturating_duration_since(now), budget, has_more);
            done.again |= has_more;
            done.timed.push(TimedSlice { work: kind, began: now, ended });
            now = ended;
        }
        self.slices.ended(now, now.saturating_duration_since(begun));
        Ok(())
    }

    fn is_wanted(&self, kind: SliceKind, store: &Store, now: Instant) -> bool {
        match kind {
            SliceKind::Swap => self.is_swapping,
            SliceKind::Defragment => self.may_defragment(store) && self.wants_to_defragment(store, now),
            // Under load, free memory is needed again before the next checkpoint.
            SliceKind::Release => self.has_memory_to_release || self.slices.is_idle(now),
        }
    }

    /// At full speed a compaction goes first, because a defragmentation would copy records that it is about to drop.
    pub(super) fn wants_to_defragment(&self, store: &Store, now: Instant) -> bool {
        let waits_for_compaction = self.is_full_speed && store.compaction_pending();
        !waits_for_compaction && self.defragmenter.wants_slice(store, now)
    }

    fn may_defragment(&self, store: &Store) -> bool {
        // On a small disk, copies would take the space without which a backup must end.
        !self.is_swapping
            && self.checkpoints.may_defragment(store.checkpoint_backlog())
            && !store.working.tree.is_space_kept_for_view()
    }

    /// Runs one slice. Returns whether more work of this kind is ready.
    fn slice(
        &mut self,
        kind: SliceKind,
        store: &mut Store,
        now: Instant,
        done: &mut Slices,
    ) -> Result<bool, Error> {
        let size = self.slices.size(kind);
        match kind {
            SliceKind::Swap => self.swap(store),
            SliceKind::Defragment => {
                let (more, ended) = self.defragmenter.slice(store, size, now)?;
                done.defragmented = ended;
                Ok(more)
            }
            SliceKind::Release => {
                self.has_memory_to_release = false;
                let is_idle =
                    self.slices.is_idle(now) && store.is_checkpointed() && !store.compaction_pending();
                Ok(if is_idle { store.release_idle_memory() } else { store.release_memory() })
            }
        }
    }

    /// Runs one slice of the swap. Returns whether more remains.
    pub(super) fn swap(&mut self, store: &mut Store) -> Result<bool, Error> {
        let more = self.swap_unpublished(store)?;
        // The published view still pins the memory of the written pages.
        store.publish();
        Ok(more)
    }

    pub(super) fn swap_unpublished(&mut self, store: &mut Store) -> Result<bool, Error> {
        let more = store.swap_slice(self.slices.size(SliceKind::Swap))?;
        if !more {
            self.is_swapping = false;
            self.has_memory_to_release = true;
            store.compressor.resume();
            self.growth.checkpoint_completed();
            self.defragmenter.checkpoint_completed();
        }
        Ok(more)
    }
}

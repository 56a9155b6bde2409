//! The part of a step that runs on the owner's thread: slices of the swap, compaction, defragmentation and release.

use std::time::{Duration, Instant};

use super::{Maintainer, MaintenanceOutput, TimedSlice};
use crate::error::Error;
use crate::maintenance::disk_space;
use crate::maintenance::slices::SliceKind;
use crate::mvcc::{Slice, Store};

impl Maintainer {
    /// Runs one slice of each kind that has work, until the time budget is used.
    pub(super) fn run_slices(
        &mut self,
        store: &mut Store,
        begun: Instant,
        budget: Duration,
        holds_compaction: bool,
        clock: &mut dyn FnMut() -> Instant,
        output: &mut MaintenanceOutput,
    ) -> Result<(), Error> {
        let mut now = begun;
        for kind in self.slices.order() {
            let is_held = kind == SliceKind::Compact && holds_compaction;
            if !self.is_wanted(kind, store, now) || is_held {
                continue;
            }
            if now.saturating_duration_since(begun) >= budget {
                output.again = true;
                break;
            }

            let mut has_more = self.slice(kind, store, now, output)?;
            let mut ended = clock();
            self.slices.took(kind, ended.saturating_duration_since(now), budget, has_more);

            // A batch can add more history than the largest slice removes, so an overdue compaction gets more slices.
            while kind == SliceKind::Compact
                && self.is_compaction_overdue(store)
                && ended.saturating_duration_since(begun) < budget.max(self.lag.budget())
                && self.is_wanted(kind, store, ended)
            {
                has_more = self.slice(kind, store, ended, output)?;
                ended = clock();
            }

            output.again |= has_more;
            output.slices.push(TimedSlice { work: kind, began: now, ended });
            now = ended;
        }
        self.slices.ended(now, now.saturating_duration_since(begun));
        Ok(())
    }

    fn is_wanted(&self, kind: SliceKind, store: &Store, now: Instant) -> bool {
        match kind {
            SliceKind::Swap => self.is_swapping,
            SliceKind::Compact => self.may_compact(store),
            SliceKind::Defragment => self.may_repack(store) && self.wants_to_defragment(store, now),
            // Under load, free memory is needed again before the next checkpoint.
            SliceKind::Release => self.has_memory_to_release || self.slices.is_idle(now),
        }
    }

    fn may_compact(&self, store: &Store) -> bool {
        if !store.compaction_pending() || store.compaction_awaits_read_ahead() {
            return false;
        }
        if store.compaction_is_repacking() && !self.may_repack(store) {
            return false;
        }
        // If the checkpoint does not fit, only compaction can make it smaller.
        self.is_out_of_space() || !disk_space::pauses_compaction(store)
    }

    /// At full speed a compaction goes first, because a defragmentation would copy records that it is about to drop.
    pub(super) fn wants_to_defragment(&self, store: &Store, now: Instant) -> bool {
        let waits_for_compaction = self.is_full_speed && store.compaction_pending();
        !waits_for_compaction && self.defragmenter.wants_slice(store, now)
    }

    fn may_repack(&self, store: &Store) -> bool {
        !self.is_swapping
            && self.schedule.may_repack(store.checkpoint_backlog())
            && !self.yields_to_backup(store)
    }

    /// On a small disk, copies would take the space without which a backup must end. But writes never wait for a backup.
    fn yields_to_backup(&self, store: &Store) -> bool {
        store.tree.is_space_kept_for_view() && !self.is_compaction_behind(store)
    }

    /// Runs one slice. Returns whether more work of this kind is ready.
    fn slice(
        &mut self,
        kind: SliceKind,
        store: &mut Store,
        now: Instant,
        output: &mut MaintenanceOutput,
    ) -> Result<bool, Error> {
        let size = self.slices.size(kind);
        match kind {
            SliceKind::Swap => self.swap(store),
            SliceKind::Compact => {
                let (slice, more) = self.compact(store, size, now)?;
                let removed = slice.removed + output.compacted.map_or(0, |earlier| earlier.removed);
                output.compacted = Some(Slice { removed, ..slice });
                // Emptied pages are freed only after a publish. And if no entry is applied for a long time, only this
                // publish lets the end of the scan become durable. But after it, the slices copy each leaf again.
                let defers_publish = self.is_full_speed && store.compaction_is_within_list();
                if !defers_publish {
                    store.publish();
                }
                Ok(more)
            }
            SliceKind::Defragment => {
                let (more, ended) = self.defragmenter.slice(store, size, now)?;
                output.defragmented = ended;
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

    /// Runs one slice of compaction. Also returns whether the next slice is ready.
    fn compact(&mut self, store: &mut Store, records: usize, now: Instant) -> Result<(Slice, bool), Error> {
        let records = records.min(disk_space::max_compaction_records(store));
        let slice = store.compact_slice(records)?;
        // All obsolete records are dropped, so a checkpoint that found no space may fit now.
        if slice.done || store.compaction_is_repacking() {
            self.schedule.retry_now(now);
        }
        if slice.done {
            self.lag.reset();
        }
        let is_next_ready = !slice.done && !store.compaction_awaits_read_ahead();
        Ok((slice, is_next_ready))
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
            store.resume_compression();
            self.growth.checkpoint_completed();
            self.defragmenter.checkpoint_completed();
        }
        Ok(more)
    }

    /// Runs a short slice of compaction while the owner waits for the log, and returns whether another may follow. It
    /// publishes nothing, so the store may have changes that are not yet durable. The owner publishes before the next
    /// step, which reports the work.
    pub fn compact_while_waiting(
        &mut self,
        store: &mut Store,
        clock: &mut dyn FnMut() -> Instant,
    ) -> Result<bool, Error> {
        let began = clock();
        // A slice visits only what was read ahead in a view. So a compaction that is not yet published waits for the
        // next step.
        store.require_read_ahead();
        // On a full disk, only a step checks the reserve after a slice.
        if !store.tree.disk_state().can_grow() || !self.is_wanted(SliceKind::Compact, store, began) {
            return Ok(false);
        }
        let Some(size) = self.slices.size_while_waiting(began) else { return Ok(false) };

        let (slice, more) = self.compact(store, size, began)?;
        let time = clock().saturating_duration_since(began);
        self.slices.took_while_waiting(began, time, more);

        // The next step reports all of these slices as one.
        let empty = TimedSlice { work: SliceKind::Compact, began, ended: began };
        let (sum, timed) = self.compacted.get_or_insert((Slice::default(), empty));
        sum.removed += slice.removed;
        sum.done = slice.done;
        timed.ended += time;
        Ok(more)
    }
}

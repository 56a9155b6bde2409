//! The methods of [`Store`] for the base. They give the [`Sweep`](super::Sweep) the parts of the store that it needs.
//!
//! The sweep has no access to the readers. So these methods give its steps their views, and publish its changes.

use super::{BaseShape, SweepPurpose, SweepStep, Swept};
use crate::btree::Weight;
use crate::error::Error;
use crate::mvcc::{KeyRange, Slice, Store};
use crate::schema;

/// The most extents that one slice deletes.
const MAX_SLICE_EXTENTS: usize = 256;
/// [`Store::sweep_for_room`] stops at this many dirty bytes.
const MAX_DIRTY_BYTES: u64 = 1 << 20;
const REMOVED_EXTENTS: usize = 16;

impl Store {
    /// For tests.
    pub fn set_base_shape(&mut self, shape: BaseShape) {
        self.sweep.shape = shape;
    }

    /// Whether [`Write::put`](crate::Write::put) may omit its lookup in the base. The head that it returns and the
    /// [`Change`](crate::Change) that it reports then count the key as new. All reads stay exact.
    pub fn set_blind_puts(&mut self, is_allowed: bool) {
        self.sweep.puts_blindly = is_allowed;
    }

    /// Lets maintenance choose [blind puts](Store::set_blind_puts) while the base exceeds the memory.
    pub fn allow_blind_puts(&mut self) {
        self.sweep.allows_blind_puts = true;
        self.sweep.choose_blind_puts(&self.working);
    }

    /// Gives the steps about `bytes` of free pages to write their runs to, or takes those back if that is zero. Without
    /// them, the runs pass through the memory.
    pub fn lend_pages(&mut self, bytes: u64) -> Result<(), Error> {
        self.working.tree.lend_pages(bytes)
    }

    /// Whether the base is too large to stay in the page cache.
    pub fn base_exceeds_memory(&self) -> bool {
        self.working.base_exceeds_memory()
    }

    /// How far the sweep is behind: the stored bytes of the compacted history that some partition has not passed yet. It
    /// is as of the last step of maintenance. Cheap.
    pub fn unswept_bytes(&self) -> u64 {
        self.sweep.unswept_bytes(&self.working)
    }

    /// Updates [`Store::unswept_bytes`]. It reads one page per hundred extents that a compaction has added.
    pub fn measure_unswept(&mut self) -> Result<(), Error> {
        self.sweep.measure_unswept(&self.working)
    }

    /// The next step for a background thread, if a partition needs one. All changes must be published. Several steps may
    /// run at once, and each result must get to [`Store::end_sweep`].
    pub fn begin_sweep(&mut self) -> Result<Option<SweepStep>, Error> {
        self.begin_sweep_for(SweepPurpose::Rotation)
    }

    pub(crate) fn begin_sweep_for(&mut self, purpose: SweepPurpose) -> Result<Option<SweepStep>, Error> {
        if !self.is_published() || self.exclusive.is_some() {
            return Ok(None);
        }
        let plan = self.sweep.begin_step(&mut self.working, &self.compressor, purpose)?;
        Ok(plan.map(|plan| self.sweep.step_of(plan, self.reader.view())))
    }

    /// The next step that frees space or erases. These do not wait for the pace of the rotation.
    pub(crate) fn begin_urgent_sweep(&mut self) -> Result<Option<SweepStep>, Error> {
        let is_due = self.sweep.reclaims_all && !self.compaction_pending();
        if is_due || !self.working.tree.disk_state().can_grow() {
            let may_begin = self.is_published()
                && self.sweep.running.is_empty()
                && self.compressor.busy_partition(&self.working).is_none();
            match self.begin_sweep_for(SweepPurpose::Reclaim)? {
                Some(step) => return Ok(Some(step)),
                None if self.sweep.is_searching_hidden_keys(&self.working) => {}
                None if is_due
                    && may_begin
                    && self.sweep.has_room_to_begin(&self.working, SweepPurpose::Reclaim) =>
                {
                    self.sweep.reclaims_all = false;
                }
                None => {}
            }
        }
        if !self.sweep.is_erasing() || self.sweep.is_erasure_paused {
            return Ok(None);
        }
        Ok(self.begin_sweep_for(SweepPurpose::Erase)?.inspect(|_| self.sweep.count_erasure_step()))
    }

    /// Whether [`Store::reclaim_base`] has work left, for which the disk has room.
    pub fn is_reclaiming_base(&self) -> bool {
        self.sweep.reclaims_all && !self.sweep.is_stuck(&self.working, SweepPurpose::Reclaim)
    }

    /// Whether the young layer deletes at least a fifth of the base's keys, and does not add as many.
    pub fn has_lost_many_keys(&self) -> Result<bool, Error> {
        let (live, shadowing) = Weight::split(self.working.tree.bucket(schema::KEYS).root.count);
        let lost = shadowing.saturating_sub(live);
        Ok(lost > 0 && 4 * lost >= self.contents().count_at_most(&KeyRange::all())?)
    }

    /// Whether a partition has deltas.
    pub fn has_deltas(&mut self) -> Result<bool, Error> {
        self.sweep.has_deltas(&self.working)
    }

    pub(crate) fn sweep_here(&mut self, purpose: SweepPurpose) -> Result<bool, Error> {
        self.sweep.sweep_here(&mut self.working, &mut self.compressor, purpose)
    }

    /// Continues a compaction on this thread: deletes up to `max_extents` swept extents, or else runs a step.
    pub fn compact_slice(&mut self, max_extents: usize) -> Result<Slice, Error> {
        if !self.remove_swept_extents(max_extents.min(MAX_SLICE_EXTENTS))? && self.compaction_pending() {
            self.sweep_here(SweepPurpose::Rotation)?;
        }
        Ok(Slice { done: !self.compaction_pending() })
    }

    /// For a deletion that waits for room: sweeps on this thread, until a checkpoint should follow. Returns whether it
    /// has changed anything. All changes must be published, and are so afterwards.
    pub fn sweep_for_room(&mut self) -> Result<bool, Error> {
        let was_reclaiming = std::mem::replace(&mut self.sweep.reclaims_all, true);
        let mut has_swept = false;
        while self.working.tree.bytes_to_write() <= (self.working.tree.free_bytes() / 2).min(MAX_DIRTY_BYTES)
        {
            let before = self.working.state;
            self.remove_swept_extents(REMOVED_EXTENTS)?;
            let has_worked = self.working.state != before
                || self.sweep_if_room(SweepPurpose::Reclaim)?
                || self.sweep_if_room(SweepPurpose::Rotation)?;
            self.publish();
            if !has_worked {
                break;
            }
            has_swept = true;
        }
        self.sweep.reclaims_all = was_reclaiming;
        Ok(has_swept)
    }

    fn sweep_if_room(&mut self, purpose: SweepPurpose) -> Result<bool, Error> {
        match self.sweep_here(purpose) {
            Err(Error::NoSpace { .. }) => Ok(false),
            swept => swept,
        }
    }

    /// Lets maintenance fold each partition that has replaced or deleted entries, once the sweep is finished. Until then
    /// these count in [`Store::data_bytes`].
    pub fn reclaim_base(&mut self) {
        self.sweep.reclaims_all = true;
    }

    /// Whether the last compaction cannot end before the disk has more space, or a view ends.
    pub fn is_compaction_stuck(&self) -> bool {
        self.compaction_pending() && self.sweep.is_stuck(&self.working, SweepPurpose::Rotation)
    }

    /// Stores the result of a step, unless its partitions have changed since it began, or a full disk has no room for it.
    /// Returns the bytes of the records that it has moved. Publish afterwards.
    pub fn end_sweep(&mut self, swept: Swept) -> Result<u64, Error> {
        self.assert_no_partial_write();
        self.sweep.finish_step(&mut self.working, &mut self.compressor, swept)
    }

    pub(crate) fn remove_swept_extents(&mut self, max_extents: usize) -> Result<bool, Error> {
        self.sweep.remove_swept_extents(&mut self.working, &mut self.compressor, max_extents)
    }

    /// The memory of the hash tables over the base, which make lookups faster. They take 12 bytes for each entry.
    pub fn table_bytes(&self) -> usize {
        self.working.tables.used_bytes()
    }

    /// Limits [`Store::table_bytes`]. The default is a 32nd of the memory. Keys beyond it are looked up without tables.
    pub fn set_max_table_bytes(&mut self, bytes: usize) {
        self.working.tables.set_max_bytes(bytes);
    }
}

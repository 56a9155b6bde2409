//! Early writes: large values are written to the file before the next checkpoint.
//!
//! Delaying a checkpoint pays off for pages that change often, because it writes each page once. But the large values
//! of an append-only bucket never change. In memory they would only trigger checkpoints sooner, and so cause all other
//! pages to be written more often. So they are written separately once enough have accumulated, and the working state
//! then refers to the file.
//!
//! An early write borrows the free pages, like a checkpoint, so only one of the two runs at a time. It pins no view,
//! because under load a view would retain every page changed in the meantime. Instead, a value that is removed during
//! the write keeps its arena slots until the write ends ([`InFlight`]).
//!
//! # Crash safety
//!
//! The values are written to free pages, which no durable state and no view refers to. The first durable reference to
//! them is the next checkpoint's meta page, which follows a sync of the file. Until then the free map on disk lists the
//! pages as free. After a crash they are reused, and the WAL replays their contents.

use std::collections::VecDeque;
use std::sync::Arc;

use mutants::fault;

use crate::error::Error;
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::schema::Bucket;

use super::{BorrowedSpace, PaceFn, PageWriter, Placement, run_poisoning};
use crate::btree::Tree;
use crate::btree::edit::set_run;
use crate::btree::page::{Ref, RunRef};
use crate::btree::shared::Shared;
use crate::btree::space::allocator::Preference;
use crate::btree::space::disk_state::NeededPages;
use crate::btree::space::freelist::Space;

/// Free pages for the next checkpoint, on top of the current dirty pages, because more will be dirty when it
/// starts: 24 MiB, or a quarter of the file if that is less.
const FUTURE_DIRTY_PAGES: u64 = (24 << 20) / PAGE_BYTES as u64;

/// The key of a large value that was put. The value may have been replaced or moved since.
struct Candidate {
    bucket: Bucket,
    key: Vec<u8>,
    pages: usize,
}

struct EarlyValue {
    bucket: Bucket,
    key: Vec<u8>,
    run: RunRef,
    slot: u32,
}

/// The values that are queued for an early write or being written.
#[derive(Default)]
pub(in crate::btree) struct EarlyValues {
    /// Oldest first. Some may have been removed from the working state since.
    waiting: VecDeque<Candidate>,
    pages: usize,
    /// The pages of the longest value since the last checkpoint began.
    longest_run: u32,
    in_flight: InFlight,
}

/// Values that another thread is writing.
#[derive(Default)]
struct InFlight {
    is_running: bool,
    values: Vec<EarlyValue>,
    /// Slots of the values that were removed from the working state during the write.
    retired: Vec<u32>,
}

/// Values to be written early. Call `run` on a background thread. The write has no effect if it is dropped before
/// `run`, or if the disk is full.
#[must_use]
pub(crate) struct EarlyWrite {
    shared: Arc<Shared>,
    file: Arc<dyn File>,
    borrowed: BorrowedSpace,
    runs: Vec<RunRef>,
    /// Free pages to overwrite with zeros. Such a write has no values, and needs no space.
    unerased: Vec<(u32, u32)>,
    needed: NeededPages,
    generation: u64,
    grow_pages: u64,
    preference: Preference,
    pub(crate) overlap_read_back: bool,
}

#[must_use = "no checkpoint can start until the tree receives this"]
pub(crate) struct EarlyWriteDone {
    shared: Arc<Shared>,
    space: Space,
    /// In the order of [`InFlight::values`].
    placed: Vec<Placement>,
    /// `None` if there was no space for the zeros.
    zeroed: Option<Vec<(u32, u32)>>,
}

impl EarlyWrite {
    /// Writes the values and reads them back. Any error other than a lack of space poisons the tree.
    pub(crate) fn run(self, pace: PaceFn<'_>) -> Result<EarlyWriteDone, Error> {
        let shared = Arc::clone(&self.shared);
        run_poisoning(&shared, || self.write(pace))
    }

    fn write(self, pace: PaceFn<'_>) -> Result<EarlyWriteDone, Error> {
        let EarlyWrite {
            shared,
            file,
            mut borrowed,
            runs,
            unerased,
            needed,
            generation,
            grow_pages,
            preference,
            overlap_read_back,
        } = self;
        let mut writer =
            PageWriter::new(&*file, &shared, borrowed.space(), generation, grow_pages, preference, pace)?;
        writer.overlap_read_back = overlap_read_back;
        if !unerased.is_empty() {
            let zeroed = match writer.write_zeros(&unerased) {
                Err(error) if error.is_lack_of_space() => None,
                written => written.map(|()| Some(unerased))?,
            };
            return Ok(EarlyWriteDone { shared, space: borrowed.into_space(), placed: Vec::new(), zeroed });
        }
        // On a full disk, only a checkpoint can free pages, and it needs free pages to do so.
        needed.provide(&mut writer, &shared.growth)?;
        let sync_first = !file.writes_directly() && !runs.is_empty();
        let placed = writer.write_runs(&runs, sync_first)?;
        let space = borrowed.into_space();
        Ok(EarlyWriteDone { shared, space, placed, zeroed: Some(Vec::new()) })
    }
}

impl Tree {
    pub(in crate::btree) fn queue_early_write(&mut self, bucket: Bucket, key: Vec<u8>, run: RunRef) {
        let pages = run.pages() as usize;
        self.early.pages += pages;
        self.early.longest_run = self.early.longest_run.max(run.pages());
        self.early.waiting.push_back(Candidate { bucket, key, pages });
    }

    /// Whether an early write is in progress, so that the free pages will return without a checkpoint.
    pub(in crate::btree) fn is_writing_early(&self) -> bool {
        self.early.in_flight.is_running
    }

    pub(crate) fn early_bytes(&self) -> usize {
        self.early.pages * PAGE_BYTES
    }

    /// Clears the queue, because the checkpoint that is starting writes these values.
    pub(in crate::btree) fn clear_early_queue(&mut self) {
        self.early.waiting = VecDeque::new();
        self.early.pages = 0;
        self.early.longest_run = 0;
    }

    #[cfg(test)]
    pub(crate) fn begin_early(&mut self, bytes: usize) -> Option<EarlyWrite> {
        self.begin_early_except(bytes, |_, _| false)
    }

    /// Starts an early write of about `bytes` bytes, oldest values first. Returns `None` if a checkpoint or early write
    /// is in progress, a change is unpublished, the queue is empty, or the tree is poisoned. The values that `is_held`
    /// selects by bucket and key stay in the queue.
    pub(crate) fn begin_early_except(
        &mut self,
        bytes: usize,
        is_held: impl Fn(Bucket, &[u8]) -> bool,
    ) -> Option<EarlyWrite> {
        self.take_back_borrowed();
        // Only published arena pages are immutable: see `mmap`.
        if self.early.waiting.is_empty() || self.write_in_progress || !self.is_published() {
            return None;
        }
        self.check_usable().ok()?;
        let mut values = Vec::new();
        let mut pages = 0;
        let mut held = Vec::new();
        while pages * PAGE_BYTES < bytes
            && let Some(candidate) = self.early.waiting.pop_front()
        {
            let value = self.current_value(&candidate);
            if value.as_ref().is_some_and(|value| value.run.pages() as usize == candidate.pages)
                && is_held(candidate.bucket, &candidate.key)
            {
                held.push(candidate);
                continue;
            }
            self.early.pages -= candidate.pages;
            let is_new = |value: &EarlyValue| {
                !is_held(value.bucket, &value.key) && !contains_slot(&values, value.slot)
            };
            if let Some(value) = value.filter(is_new) {
                pages += value.run.pages() as usize;
                values.push(value);
            }
        }
        held.into_iter().rev().for_each(|candidate| self.early.waiting.push_front(candidate));
        if values.is_empty() {
            return None;
        }
        self.begin_writing(values)
    }

    /// Starts an early write without values, which only grows the file: see `disk_state`. Returns `None` if a
    /// background write is in progress or the tree is poisoned.
    pub(crate) fn begin_growth(&mut self) -> Option<EarlyWrite> {
        self.take_back_borrowed();
        if self.write_in_progress || self.check_usable().is_err() {
            return None;
        }
        self.begin_writing(Vec::new())
    }

    /// Starts an early write without values, which overwrites free pages: see `erasure`. Returns `None` if none waits
    /// for that, a background write is in progress, or the tree is poisoned.
    pub(crate) fn begin_zeroing(&mut self) -> Option<EarlyWrite> {
        if !self.has_unerased_free_pages() || self.has_background_write() || self.check_usable().is_err() {
            return None;
        }
        let unerased = Some(self.next_unerased_runs()).filter(|runs| !runs.is_empty())?;
        Some(EarlyWrite { unerased, ..self.begin_writing(Vec::new())? })
    }

    fn begin_writing(&mut self, values: Vec<EarlyValue>) -> Option<EarlyWrite> {
        let space = self.pages.lend_for_early_write()?;
        self.write_in_progress = true;
        let runs: Vec<RunRef> = values.iter().map(|value| value.run).collect();
        // The disk counts as available again only when values can be written early again.
        let future = match runs.is_empty() && self.disk_state().can_grow() {
            true => 0,
            false => FUTURE_DIRTY_PAGES.min(self.shared.file_pages() / 4),
        };
        // The queue may still count values that were removed.
        let queued = self.early.pages as u64 + runs.iter().map(|run| u64::from(run.pages())).sum::<u64>();
        let needed = self.needed_pages(future, queued.min(self.pages.dirty() as u64), self.early.longest_run);
        self.early.in_flight = InFlight { is_running: true, values, retired: Vec::new() };
        Some(EarlyWrite {
            shared: Arc::clone(&self.shared),
            file: Arc::clone(&self.file),
            borrowed: BorrowedSpace::new(space, &self.return_slot),
            runs,
            unerased: Vec::new(),
            needed,
            // The last checkpoint's generation suffices: no older view refers to these pages.
            generation: self.durable.generation,
            grow_pages: self.grow_pages(),
            preference: self.preference(),
            overlap_read_back: false,
        })
    }

    /// The current value under the candidate's key, if it is a run in the arena.
    fn current_value(&self, candidate: &Candidate) -> Option<EarlyValue> {
        let bucket = candidate.bucket;
        let key = candidate.key.clone();
        // An error means a bad file page. The next read that needs the page reports it.
        let run = self.bucket(bucket).run(&key).ok()??;
        Some(EarlyValue { bucket, key, run, slot: run.page.slot()? })
    }

    /// Points the working state at the written values and retires their arena slots. Publish afterwards. Ignores the
    /// result of another tree.
    pub(crate) fn end_early(&mut self, done: EarlyWriteDone) -> Result<(), Error> {
        let EarlyWriteDone { shared, space, placed, zeroed } = done;
        if !Arc::ptr_eq(&shared, &self.shared) {
            return Ok(());
        }
        let InFlight { values, retired, .. } = std::mem::take(&mut self.early.in_flight);
        self.pages.take_back(space);
        self.write_in_progress = false;
        match zeroed {
            Some(runs) => self.pages.unerased.on_zeroed(&runs),
            None => self.pages.unerased.on_lack_of_space(),
        }
        assert_eq!(values.len(), placed.len(), "every value was written");
        for (EarlyValue { bucket, key, run, .. }, placed) in values.into_iter().zip(placed) {
            self.pages.retire_slots(placed.slot, placed.pages);
            if retired.contains(&placed.slot) {
                self.pages.free_unused(placed.page, placed.pages);
                continue;
            }
            let leaf = self.descend(bucket, &key)?;
            let index =
                self.arena_page(leaf).search(&key).expect("a value that was not retired is under its key");
            let run = RunRef { page: Ref(placed.page), checksum: placed.checksum, len: run.len };
            set_run(self.pages.page_mut(leaf), index, run);
        }
        // A checkpoint of an older view would write these values again.
        self.swapped_epoch = self.pages.epoch();
        Ok(())
    }

    /// Cleans up after an early write that was dropped or ran out of space.
    pub(in crate::btree) fn abort_early_write(&mut self) {
        let InFlight { values, retired, .. } = std::mem::take(&mut self.early.in_flight);
        for EarlyValue { run, slot, .. } in values {
            if retired.contains(&slot) {
                self.pages.retire_slots(slot, run.pages());
            }
        }
    }

    /// Called for a removed value. Returns true if it is being written; its slots are then retired when the write ends.
    pub(in crate::btree) fn defer_retire(&mut self, slot: u32) -> bool {
        let in_flight = &mut self.early.in_flight;
        let is_in_flight = contains_slot(&in_flight.values, slot);
        fault!(EngineFault::FreesInFlightValue, return false);
        if is_in_flight {
            in_flight.retired.push(slot);
        }
        is_in_flight
    }
}

fn contains_slot(values: &[EarlyValue], slot: u32) -> bool {
    values.iter().any(|value| value.slot == slot)
}

//! Large values that go to the file before a checkpoint takes them there.
//!
//! A checkpoint is worth waiting for where pages change again and again: it writes each once. The large values of a
//! bucket that only grows never change. Kept in memory until the next checkpoint they would fill it, make that
//! checkpoint come sooner, and have everything else written more often. So when enough of them have come together they
//! are written on their own, and from then on the working state refers to the file.
//!
//! Such a write takes the free pages, as a checkpoint does: while one goes on, the other does not begin. It pins no view,
//! since under load that would keep every page that is changed meanwhile. Instead, a value that leaves the working state while it
//! is being written keeps its slots until that has ended ([`Flight`]).
//!
//! # Why a crash at any point is harmless
//!
//! The values go to pages that are free: in no durable state, and seen by no view. Nothing durable refers to them before
//! the next checkpoint, which syncs the file before it writes its meta page. Until then the free map on disk has them as
//! free, and whoever opens the file after a crash uses them for something else; the log has what was in them.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::error::Error;
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::planted::{Fault, planted};
use crate::schema::Bucket;

use super::Tree;
use super::checkpoint::{Lent, Out, Pace, Placed, run_poisoning};
use super::edit::set_run;
use super::page::{Ref, RunRef};
use super::shared::Shared;
use super::space::Space;

/// What has to be left of the free pages besides what the next checkpoint needs now, since it needs more when it begins: 24 MiB, or a
/// quarter of a smaller file, which can't change as much.
const ROOM_PAGES: u64 = (24 << 20) / PAGE_BYTES as u64;

/// Where a value was put that will not change. It may have been replaced or moved since.
struct Note {
    bucket: Bucket,
    key: Vec<u8>,
    pages: usize,
}

/// A value of the arena, and its key.
struct Whole {
    bucket: Bucket,
    key: Vec<u8>,
    run: RunRef,
    slot: u32,
}

/// What is to be written early, and what is being written.
#[derive(Default)]
pub(super) struct EarlyValues {
    /// Oldest first. Some may have left the working state since.
    waiting: VecDeque<Note>,
    /// Of those that wait.
    pages: usize,
    flight: Flight,
}

/// Values that another thread is writing.
#[derive(Default)]
struct Flight {
    values: Vec<Whole>,
    /// Slots of those that have left the working state meanwhile.
    gone: Vec<u32>,
}

/// Values on their way to the file. `run` belongs on a background thread; dropped before it has run, or when it found no
/// space, it never was.
#[must_use]
pub(crate) struct Early {
    shared: Arc<Shared>,
    file: Arc<dyn File>,
    lent: Lent,
    runs: Vec<RunRef>,
    /// Pages that the next checkpoint will need.
    dirty_pages: u64,
    generation: u64,
    grow_pages: u64,
    pub(crate) overlaps: bool,
}

/// What [`Tree::end_early`] needs to know.
#[must_use = "until it is taken over, no checkpoint begins"]
pub(crate) struct EarlyDone {
    shared: Arc<Shared>,
    space: Space,
    /// In the order of the flight.
    placed: Vec<Placed>,
}

impl Early {
    /// Writes the values and reads them back. After an error the tree is poisoned, unless all that failed was to find
    /// room for the file.
    pub(crate) fn run(self, pace: Pace<'_>) -> Result<EarlyDone, Error> {
        let shared = Arc::clone(&self.shared);
        run_poisoning(&shared, || self.write(pace))
    }

    fn write(self, pace: Pace<'_>) -> Result<EarlyDone, Error> {
        let Early { shared, file, mut lent, runs, dirty_pages, generation, grow_pages, overlaps } = self;
        let mut out = Out::new(&*file, &shared, lent.space(), generation, grow_pages, pace)?;
        out.overlaps = overlaps;
        // On a full disk the free pages of the file are what a checkpoint needs before anything becomes free.
        out.keep_free(dirty_pages + ROOM_PAGES.min(shared.file_pages() / 4))?;
        let sync_first = !file.writes_directly();
        let placed = out.place_runs(&runs, sync_first)?;
        let space = lent.keep();
        Ok(EarlyDone { shared, space, placed })
    }
}

impl Tree {
    /// The value under this key is whole: it may be written before a checkpoint.
    pub(super) fn note_whole(&mut self, bucket: Bucket, key: Vec<u8>, run: RunRef) {
        let pages = run.pages() as usize;
        self.early.pages += pages;
        self.early.waiting.push_back(Note { bucket, key, pages });
    }

    /// Whether the free pages will be back without a checkpoint.
    pub(super) fn writes_early(&self) -> bool {
        !self.early.flight.values.is_empty()
    }

    /// Bytes of values that could be written before the next checkpoint.
    pub(crate) fn early_bytes(&self) -> usize {
        self.early.pages * PAGE_BYTES
    }

    /// The next checkpoint takes them.
    pub(super) fn forget_early(&mut self) {
        (self.early.waiting, self.early.pages) = (VecDeque::new(), 0);
    }

    /// Has values of about so many bytes written, the oldest first. None while a checkpoint or another such write is under
    /// way, while something is not published, when there are none, and after a failure.
    pub(crate) fn begin_early(&mut self, bytes: usize) -> Option<Early> {
        self.take_back_lent();
        // What is published is never written again: see `mmap`.
        if self.early.waiting.is_empty() || self.checkpoint_runs || !self.is_published() {
            return None;
        }
        self.check().ok()?;
        let (mut values, mut pages) = (Vec::new(), 0);
        while pages * PAGE_BYTES < bytes
            && let Some(note) = self.early.waiting.pop_front()
        {
            pages += note.pages;
            values.extend(self.whole(note).filter(|whole| !has(&values, whole.slot)));
        }
        self.early.pages -= pages;
        if values.is_empty() {
            return None;
        }
        let space = self.pages.lend_for_values()?;
        self.checkpoint_runs = true;
        let runs = values.iter().map(|whole| whole.run).collect();
        self.early.flight = Flight { values, gone: Vec::new() };
        Some(Early {
            shared: Arc::clone(&self.shared),
            file: Arc::clone(&self.file),
            lent: Lent::new(space, &self.home),
            runs,
            dirty_pages: self.pages.dirty() as u64,
            // Of the last checkpoint: no view from before it refers to them, and more is not asked of a generation.
            generation: self.durable.generation,
            grow_pages: self.grow_pages(),
            overlaps: false,
        })
    }

    /// What the working state has under a key, if it is in memory.
    fn whole(&self, note: Note) -> Option<Whole> {
        let Note { bucket, key, .. } = note;
        // An error is one of a page of the file, and comes up where somebody needs it.
        let run = self.bucket(bucket).run(&key).ok()??;
        Some(Whole { bucket, key, run, slot: run.page.slot()? })
    }

    /// Refers to the file for what was written, and lets go of the memory. Publish afterwards. Values of another tree
    /// change nothing.
    pub(crate) fn end_early(&mut self, done: EarlyDone) -> Result<(), Error> {
        let EarlyDone { shared, space, placed } = done;
        if !Arc::ptr_eq(&shared, &self.shared) {
            return Ok(());
        }
        let Flight { values, gone } = std::mem::take(&mut self.early.flight);
        self.pages.take_back(space);
        self.checkpoint_runs = false;
        assert_eq!(values.len(), placed.len(), "every value has a place");
        for (Whole { bucket, key, run, .. }, placed) in values.into_iter().zip(placed) {
            self.pages.retire_slots(placed.slot, placed.pages);
            if gone.contains(&placed.slot) {
                self.pages.free_unused(placed.page, placed.pages);
                continue;
            }
            let leaf = self.descend(bucket, &key)?;
            let index = self.arena_page(leaf).search(&key).expect("what has not gone is where it was");
            let run = RunRef { page: Ref(placed.page), checksum: placed.checksum, len: run.len };
            set_run(self.pages.page_mut(leaf), index, run);
        }
        // A checkpoint of an older view would write them again.
        self.swapped_epoch = self.pages.epoch();
        Ok(())
    }

    /// The write came to nothing.
    pub(super) fn give_up_early(&mut self) {
        let Flight { values, gone } = std::mem::take(&mut self.early.flight);
        for Whole { run, slot, .. } in values {
            if gone.contains(&slot) {
                self.pages.retire_slots(slot, run.pages());
            }
        }
    }

    /// Whether a value that leaves the working state is being written: its slots are kept until that has ended.
    pub(super) fn keeps_flying(&mut self, slot: u32) -> bool {
        let flight = &mut self.early.flight;
        let flies = has(&flight.values, slot);
        if planted(Fault::FlightForgets) {
            return false;
        }
        if flies {
            flight.gone.push(slot);
        }
        flies
    }
}

fn has(values: &[Whole], slot: u32) -> bool {
    values.iter().any(|whole| whole.slot == slot)
}

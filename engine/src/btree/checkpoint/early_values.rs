//! Early writes: large values are written to the file before the next checkpoint.
//!
//! Delaying a checkpoint pays off for pages that change often, because it writes each page once. But the large values
//! of an append-only bucket never change. In memory they would only trigger checkpoints sooner, and so cause all other
//! pages to be written more often. So they are written separately once enough have accumulated, and the working state
//! then refers to the file.
//!
//! An early write borrows the freelist, like a checkpoint, so only one of the two runs at a time. It pins no view,
//! because under load a view would retain every page changed in the meantime. Instead, a value that is removed during
//! the write keeps its arena slots until the write ends ([`InFlight`]).
//!
//! # Crash safety
//!
//! The values are written to free pages, which no durable state and no view refers to. The first durable reference to
//! them is the next checkpoint's meta page, which follows a sync of the file. Until then the free map on disk lists the
//! pages as free. After a crash they are reused, and the WAL replays their contents.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use base::mutants::fault;

use super::page_writer::{PaceFn, Placement, WriteContext};
use crate::btree::Tree;
use crate::btree::page::{ArenaSpan, FileSpan, SpanRef, edit};
use crate::btree::pager::Pager;
use crate::btree::space::disk_state::NeededPages;
use crate::btree::space::freelist::Freelist;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::{ArenaSlot, PageRange};
use crate::schema::Bucket;

/// Free pages for the next checkpoint, on top of the current dirty pages, because more will be dirty when it
/// starts: 24 MiB, or a quarter of the file if that is less.
const FUTURE_DIRTY_PAGES: u64 = (24 << 20) / PAGE_BYTES as u64;

/// The most values in an early write of a limited size. The writer's thread looks each one up, before and afterward.
const MAX_VALUES: usize = 2048;

/// Where a large value comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::btree) enum Origin {
    /// It was the open value, so it has new data.
    Appended,
    /// It was put or moved, mostly by maintenance.
    Other,
}

/// The key of a large value that was put. The value may have been replaced or moved since.
struct Candidate {
    bucket: Bucket,
    key: Vec<u8>,
    pages: u32,
    origin: Origin,
}

/// A large value that is in the working state when its early write begins.
struct EarlyValue {
    bucket: Bucket,
    key: Vec<u8>,
    span: ArenaSpan,
}

/// The values that are queued for an early write or being written.
#[derive(Default)]
pub(in crate::btree) struct EarlyValues {
    /// Oldest first. Some may have been removed from the working state since.
    queue: VecDeque<Candidate>,
    /// The pages of all candidates in `queue`.
    queued_pages: u64,
    /// The part of them with [`Origin::Appended`].
    appended_pages: u64,
    /// The pages of the longest value since the last checkpoint began.
    longest_span: u32,
    /// `None` unless an early write is in progress.
    in_flight: Option<InFlight>,
}

/// Values that another thread is writing.
struct InFlight {
    values: Vec<EarlyValue>,
    /// The first slots of those that are still in the working state.
    current: BTreeSet<ArenaSlot>,
}

impl EarlyValues {
    /// Queues a large value that was just put.
    pub(in crate::btree) fn queue(&mut self, bucket: Bucket, key: Vec<u8>, span: ArenaSpan, origin: Origin) {
        let pages = span.slots().pages;
        self.queued_pages += u64::from(pages);
        if origin == Origin::Appended {
            self.appended_pages += u64::from(pages);
        }
        self.longest_span = self.longest_span.max(pages);
        self.queue.push_back(Candidate { bucket, key, pages, origin });
    }

    /// Call it for a candidate that has left the queue for good.
    fn uncount(&mut self, candidate: &Candidate) {
        self.queued_pages -= u64::from(candidate.pages);
        if candidate.origin == Origin::Appended {
            self.appended_pages -= u64::from(candidate.pages);
        }
    }

    pub(super) fn clear_queue(&mut self) {
        self.queue = VecDeque::new();
        self.queued_pages = 0;
        self.appended_pages = 0;
        self.longest_span = 0;
    }

    /// Whether an early write is in progress, so that the freelist will return without a checkpoint.
    pub(in crate::btree) fn is_writing(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Call it for a removed value that begins at `slot`. Returns true if the value is being written; its slots are
    /// then retired when the write ends.
    pub(in crate::btree) fn defer_retirement(&mut self, slot: ArenaSlot) -> bool {
        fault!(EngineFault::FreesInFlightValue, return false);
        self.in_flight.as_mut().is_some_and(|in_flight| in_flight.current.remove(&slot))
    }
}

/// Values to be written early. Call `run` on a background thread. The write has no effect if it is dropped before
/// `run`, or if the disk is full.
#[must_use]
pub(crate) struct EarlyWrite {
    pager: Arc<Pager>,
    context: WriteContext,
    spans: Vec<ArenaSpan>,
    /// Free pages to overwrite with zeros. Such a write has no values, and needs no space.
    unerased: Vec<PageRange>,
    pub(super) needed: NeededPages,
    /// The store does not serve yet.
    pub(crate) is_bulk: bool,
}

#[must_use = "no checkpoint can start until the tree receives this"]
pub(crate) struct EarlyWriteDone {
    pager: Arc<Pager>,
    freelist: Freelist,
    outcome: Outcome,
}

enum Outcome {
    /// The placements are in the order of [`InFlight::values`].
    Written(Vec<Placement>),
    Zeroed(Vec<PageRange>),
    NoSpaceForZeros,
}

impl EarlyWrite {
    /// Writes the values and reads them back. Any error other than a lack of space poisons the tree.
    pub(crate) fn run(self, pace: PaceFn<'_>) -> Result<EarlyWriteDone, Error> {
        let pager = Arc::clone(&self.pager);
        pager.run_write(|| self.write(pace))
    }

    fn write(mut self, pace: PaceFn<'_>) -> Result<EarlyWriteDone, Error> {
        let mut writer = self.context.page_writer(&self.pager, pace)?;

        let outcome = if self.unerased.is_empty() {
            // The file first grows for the next checkpoint. On a full disk only a checkpoint can free pages, and it
            // needs free pages to do so.
            self.needed.provide(&mut writer, &self.pager.growth)?;
            if self.is_bulk {
                writer.prepare_bulk_write()?;
            }
            Outcome::Written(writer.write_spans(&self.spans)?)
        } else {
            match writer.write_zeros(&self.unerased) {
                Ok(()) => Outcome::Zeroed(self.unerased),
                Err(error) if error.is_lack_of_space() => Outcome::NoSpaceForZeros,
                Err(error) => return Err(error),
            }
        };
        Ok(EarlyWriteDone { pager: self.pager, freelist: self.context.into_freelist(), outcome })
    }
}

impl Tree {
    /// Bytes of the values that wait for an early write.
    pub(crate) fn early_bytes(&self) -> usize {
        self.early.queued_pages as usize * PAGE_BYTES
    }

    /// The part of [`Tree::early_bytes`] that was appended, and not written by maintenance.
    pub(crate) fn appended_early_bytes(&self) -> usize {
        self.early.appended_pages as usize * PAGE_BYTES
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
        // Another thread may read only published slots, because only those do not change: see `mmap`.
        if self.has_background_write() || self.early.queue.is_empty() || !self.is_published() {
            return None;
        }
        self.check_usable().ok()?;
        let values = self.dequeue_values(bytes, is_held);
        if values.is_empty() {
            return None;
        }
        self.begin_writing(values)
    }

    /// Takes candidates from the queue until their values have `max_bytes`.
    fn dequeue_values(
        &mut self,
        max_bytes: usize,
        is_held: impl Fn(Bucket, &[u8]) -> bool,
    ) -> Vec<EarlyValue> {
        let mut values = Vec::new();
        let mut slots = BTreeSet::new();
        let mut held = Vec::new();
        let mut bytes = 0;
        while bytes < max_bytes
            && (values.len() < MAX_VALUES || max_bytes == usize::MAX)
            && let Some(candidate) = self.early.queue.pop_front()
        {
            let span = self.current_span(&candidate);
            // A candidate with another length than the current value is left from a replaced value.
            let is_current = span.is_some_and(|span| span.slots().pages == candidate.pages);
            if is_current && is_held(candidate.bucket, &candidate.key) {
                held.push(candidate);
                continue;
            }

            self.early.uncount(&candidate);
            let Candidate { bucket, key, .. } = candidate;
            // A key that was put several times has several candidates, which all lead to the same span.
            if let Some(span) = span
                && !is_held(bucket, &key)
                && slots.insert(span.first)
            {
                bytes += span.slots().bytes();
                values.push(EarlyValue { bucket, key, span });
            }
        }

        for candidate in held.into_iter().rev() {
            self.early.queue.push_front(candidate);
        }
        values
    }

    /// The current value under the candidate's key, if it is a span in the arena.
    fn current_span(&self, candidate: &Candidate) -> Option<ArenaSpan> {
        match self.bucket(candidate.bucket).span(&candidate.key) {
            Ok(Some(SpanRef::Arena(span))) => Some(span),
            Ok(Some(SpanRef::File(_)) | None) => None,
            // An error means a bad file page. The next read that needs the page reports it.
            Err(_) => None,
        }
    }

    /// Starts an early write without values, which only grows the file: see `disk_state`. Returns `None` if a
    /// background write is in progress or the tree is poisoned.
    pub(crate) fn begin_growth(&mut self) -> Option<EarlyWrite> {
        if self.has_background_write() || self.check_usable().is_err() {
            return None;
        }
        self.begin_writing(Vec::new())
    }

    /// Starts an early write without values, which overwrites free pages: see `erasure`. Returns `None` if no page
    /// waits for that, a background write is in progress, or the tree is poisoned.
    pub(crate) fn begin_zeroing(&mut self) -> Option<EarlyWrite> {
        if !self.has_unerased_free_pages() || self.has_background_write() || self.check_usable().is_err() {
            return None;
        }
        let unerased = self.next_unerased_spans();
        if unerased.is_empty() {
            return None;
        }
        let write = self.begin_writing(Vec::new())?;
        Some(EarlyWrite { unerased, ..write })
    }

    fn begin_writing(&mut self, values: Vec<EarlyValue>) -> Option<EarlyWrite> {
        let freelist = self.pages.file.lend_for_early_write()?;
        let freelist = self.checkpoints.begin_write(freelist);
        let spans: Vec<ArenaSpan> = values.iter().map(|value| value.span).collect();
        let needed = self.pages_needed_before(&spans);
        let current = spans.iter().map(|span| span.first).collect();
        self.early.in_flight = Some(InFlight { values, current });
        Some(EarlyWrite {
            pager: Arc::clone(&self.pager),
            // The last checkpoint's generation suffices, because no older view refers to these pages.
            context: WriteContext::new(self, freelist, self.generation()),
            spans,
            unerased: Vec::new(),
            needed,
            is_bulk: false,
        })
    }

    /// The free pages that the file must have before `spans` are written.
    pub(super) fn pages_needed_before(&self, spans: &[ArenaSpan]) -> NeededPages {
        // A disk that has failed to grow counts as available again only when values can be written early again. So an
        // attempt without values then needs the same pages as one with values.
        let only_grows = spans.is_empty() && self.disk_state().can_grow();
        let future = if only_grows { 0 } else { FUTURE_DIRTY_PAGES.min(self.pager.file_pages() / 4) };

        // The queue may still count values that were removed, so the dirty pages limit the sum.
        let dirty = self.pages_to_write();
        let pages_of_spans: u64 = spans.iter().map(|span| u64::from(span.slots().pages)).sum();
        let span_pages = dirty.min(self.early.queued_pages + pages_of_spans);
        NeededPages {
            dirty,
            reserve: self.reserve_pages(),
            key_span: self.key_span_pages(),
            future,
            span_pages,
            longest_span: self.early.longest_span,
        }
    }

    /// Points the working state at the written values and retires their arena slots. Publish afterwards. Ignores the
    /// result of another tree.
    pub(crate) fn end_early(&mut self, done: EarlyWriteDone) -> Result<(), Error> {
        let EarlyWriteDone { pager, freelist, outcome } = done;
        if !Arc::ptr_eq(&pager, &self.pager) {
            return Ok(());
        }
        let in_flight = self.early.in_flight.take().expect("an early write is in progress until it is ended");
        self.pages.take_back_freelist(freelist);
        self.checkpoints.end_write();

        match outcome {
            Outcome::Written(placements) => self.swap_early_values(in_flight, placements)?,
            Outcome::Zeroed(spans) => self.pages.file.unerased.on_zeroed(&spans),
            Outcome::NoSpaceForZeros => self.pages.file.unerased.on_lack_of_space(),
        }
        self.checkpoints.record_swap(self.pages.epoch());
        Ok(())
    }

    fn swap_early_values(&mut self, in_flight: InFlight, placements: Vec<Placement>) -> Result<(), Error> {
        let InFlight { values, current } = in_flight;
        assert_eq!(values.len(), placements.len(), "every value was written");
        for (value, placement) in values.into_iter().zip(placements) {
            self.pages.retire_slots(placement.slots);
            if !current.contains(&value.span.first) {
                // No state has ever referred to the copy, so it is free at once.
                self.pages.file.free(placement.range());
                continue;
            }
            if self.pages.is_exclusive() {
                self.pages.add_spilled(std::iter::once(placement.range()));
            }
            let leaf = self.descend(value.bucket, &value.key)?;
            let found = self.arena_page(leaf).search(&value.key);
            let index = found.expect("a value that was not removed is under its key");
            let copy = FileSpan { first: placement.page, len: value.span.len, checksum: placement.checksum };
            edit::set_span(self.pages.page_mut(leaf), index, SpanRef::File(copy));
        }
        Ok(())
    }

    /// Cleans up if the background write that was dropped or ran out of space was an early write.
    pub(super) fn abort_early_write(&mut self) {
        let Some(InFlight { values, current }) = self.early.in_flight.take() else { return };
        for value in values {
            if !current.contains(&value.span.first) {
                self.pages.retire_slots(value.span.slots());
            }
        }
    }
}

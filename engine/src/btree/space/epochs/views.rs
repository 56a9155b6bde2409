//! The published views that still exist, and the retired pages that are parked with each.

use std::sync::Arc;

use base::thresholds::crossed;

use super::{Garbage, Location};
use crate::btree::ExpiryCause;
use crate::btree::search::read::View;
use crate::thresholds::CHECKED_VIEWS;

/// A view with the pages that it *pins*: they are retired, and no newer view contains them.
struct Pin {
    /// A copy of the view's epoch, because readers write to the cache line of the view.
    epoch: u64,
    view: Arc<View>,
    garbage: Vec<Garbage>,
    /// The number of pages in `garbage`.
    garbage_pages: u64,
    /// The part of them that is in the arena.
    garbage_slots: u64,
}

impl Pin {
    fn new(view: Arc<View>) -> Pin {
        Pin { epoch: view.epoch, view, garbage: Vec::new(), garbage_pages: 0, garbage_slots: 0 }
    }

    /// Whether a reader or a checkpoint holds the view.
    fn is_held(&self) -> bool {
        Arc::strong_count(&self.view) > 1
    }
}

/// The memory that the views so far pin.
#[derive(Clone, Copy, Default)]
struct PinnedSlots {
    all: u64,
    of_largest_view: u64,
}

impl PinnedSlots {
    fn add(&mut self, pin: &Pin) {
        self.all += pin.garbage_slots;
        self.of_largest_view = self.of_largest_view.max(pin.garbage_slots);
    }

    /// One view may pin all that was dirty when it was taken, however fast its reader is. So the largest view may exceed
    /// the limit, as long as the others pin no more than a quarter of it.
    fn exceeds(&self, max_slots: u64) -> bool {
        self.all > max_slots && self.all - self.of_largest_view > max_slots / 4
    }
}

pub(in crate::btree) struct Views {
    /// In the order of their epochs. The last one is the newest, and stays even if no reader holds it.
    pins: Vec<Pin>,
    /// The epoch of the view that the checkpoint in progress, or its swap, holds.
    checkpoint_epoch: Option<u64>,
    /// The index in `pins` at which the next sweep resumes.
    sweep_at: usize,
}

impl Views {
    pub(super) fn new(view: Arc<View>) -> Views {
        Views { pins: vec![Pin::new(view)], checkpoint_epoch: None, sweep_at: 0 }
    }

    pub(in crate::btree) fn newest(&self) -> &Arc<View> {
        &self.pins.last().expect("the newest view is never dropped").view
    }

    pub(in crate::btree) fn count(&self) -> usize {
        self.pins.len()
    }

    pub(in crate::btree) fn oldest_epoch(&self) -> u64 {
        self.pins[0].epoch
    }

    /// The epoch of the newest view that a reader or a checkpoint holds.
    pub(super) fn newest_held_epoch(&self) -> Option<u64> {
        self.pins.iter().rfind(|pin| pin.is_held()).map(|pin| pin.epoch)
    }

    /// The epoch of the oldest view that is not older than `epoch`.
    #[inline]
    pub(super) fn oldest_epoch_from(&self, epoch: u64) -> Option<u64> {
        let older = self.pins.partition_point(|pin| pin.epoch < epoch);
        self.pins.get(older).map(|pin| pin.epoch)
    }

    #[inline]
    pub(super) fn checkpoint_epoch(&self) -> Option<u64> {
        self.checkpoint_epoch
    }

    pub(super) fn set_checkpoint_epoch(&mut self, epoch: Option<u64>) {
        self.checkpoint_epoch = epoch;
    }

    /// Adds the newest view, with room for `expected_garbage` retired pages.
    pub(super) fn push(&mut self, view: Arc<View>, expected_garbage: usize) {
        let mut pin = Pin::new(view);
        pin.garbage.reserve(expected_garbage);
        self.pins.push(pin);
    }

    /// Parks pages with the newest view that contains them. Returns false if there is none.
    #[inline]
    pub(super) fn try_park(&mut self, garbage: Garbage) -> bool {
        let before_retirement = self.pins.partition_point(|pin| pin.epoch < garbage.retired);
        let Some(pin) = self.pins[..before_retirement].last_mut() else { return false };
        if pin.epoch < garbage.birth {
            return false;
        }
        pin.garbage_pages += u64::from(garbage.pages);
        if let Location::Arena { .. } = garbage.first {
            pin.garbage_slots += u64::from(garbage.pages);
        }
        pin.garbage.push(garbage);
        true
    }

    /// Like [`Views::drop_unheld`], for all older views.
    pub(super) fn drop_all_unheld(&mut self, to_reclaim: &mut Vec<Vec<Garbage>>) {
        self.sweep_at = 0;
        for _ in 0..self.pins.len().div_ceil(CHECKED_VIEWS.get()) {
            self.drop_unheld(to_reclaim);
        }
    }

    /// Checks some of the older views, and drops those that nothing else holds. Their pages go to `to_reclaim`.
    pub(super) fn drop_unheld(&mut self, to_reclaim: &mut Vec<Vec<Garbage>>) {
        let newest = self.pins.len() - 1;
        let from = self.sweep_at.min(newest);
        let to = (from + CHECKED_VIEWS.get()).min(newest);
        if to < newest {
            crossed!(CHECKED_VIEWS);
        }

        // The held views move to the start of the range, in their order.
        let mut held_end = from;
        for index in from..to {
            let pin = &mut self.pins[index];
            // Unlike `is_held`, `get_mut` synchronizes with the reads of the earlier holders.
            if Arc::get_mut(&mut pin.view).is_none() {
                self.pins.swap(held_end, index);
                held_end += 1;
            } else if !pin.garbage.is_empty() {
                to_reclaim.push(std::mem::take(&mut pin.garbage));
            }
        }
        self.pins.drain(held_end..to);

        // The sweep wraps around before the newest view, which readers release only after the next publish.
        let has_unchecked_views = held_end + 1 < self.pins.len();
        self.sweep_at = if has_unchecked_views { held_end } else { 0 };
    }

    /// The older views that a reader or a checkpoint holds, oldest first.
    fn held_pins(&self) -> impl DoubleEndedIterator<Item = &Pin> {
        let older = &self.pins[..self.pins.len() - 1];
        older.iter().filter(|pin| pin.is_held())
    }

    /// Like [`Views::held_pins`], without the view of the checkpoint.
    fn reader_pins(&self) -> impl DoubleEndedIterator<Item = &Pin> {
        self.held_pins().filter(|pin| Some(pin.epoch) != self.checkpoint_epoch)
    }

    /// The older views that are still held, oldest first.
    pub(in crate::btree) fn held(&self) -> impl Iterator<Item = &View> {
        self.held_pins().map(|pin| &*pin.view)
    }

    /// The number of arena and file pages that only older views pin.
    pub(in crate::btree) fn held_pages(&self) -> u64 {
        self.held_pins().map(|pin| pin.garbage_pages).sum()
    }

    /// The number of arena pages that are parked with the views of readers.
    pub(in crate::btree) fn reader_slots(&self) -> u64 {
        self.reader_pins().map(|pin| pin.garbage_slots).sum()
    }

    /// The number of arena pages that are parked with the view of the checkpoint in progress.
    pub(in crate::btree) fn checkpoint_slots(&self) -> u64 {
        let Some(epoch) = self.checkpoint_epoch else { return 0 };
        match self.pins.binary_search_by_key(&epoch, |pin| pin.epoch) {
            Ok(index) => self.pins[index].garbage_slots,
            Err(_) => 0,
        }
    }

    /// Whether a reader has given its view priority.
    pub(in crate::btree) fn has_priority(&self) -> bool {
        self.pins.iter().any(|pin| pin.view.expiry.has_priority())
    }

    /// Keeps the newest views that together pin no more than these pages, and expires all older ones.
    ///
    /// The views with priority get their share of the memory first, so no other view can end them. They have their own
    /// limit for the file. One that has expired gets no share, because its reader is about to drop it.
    pub(in crate::btree) fn expire(&self, max_slots: u64, max_file_pages: u64, max_priority_file_pages: u64) {
        let has_priority = |pin: &&Pin| pin.view.expiry.has_priority();
        let unexpired = self.reader_pins().rev().filter(|pin| pin.view.expiry.cause().is_none());
        let with_priority = unexpired.filter(has_priority);
        let kept = expire_beyond(with_priority, PinnedSlots::default(), max_slots, max_priority_file_pages);

        let others = self.reader_pins().rev().filter(|pin| !has_priority(pin));
        expire_beyond(others, kept, max_slots, max_file_pages);
    }
}

/// Expires the views from the first one that exceeds a limit. Returns `slots` with the memory of the views before it.
fn expire_beyond<'p>(
    pins: impl Iterator<Item = &'p Pin>,
    mut slots: PinnedSlots,
    max_slots: u64,
    max_file_pages: u64,
) -> PinnedSlots {
    let mut kept = slots;
    let mut file_pages = 0;
    for pin in pins {
        slots.add(pin);
        file_pages += pin.garbage_pages - pin.garbage_slots;
        if slots.exceeds(max_slots) {
            pin.view.expiry.expire(ExpiryCause::Memory);
        } else if file_pages > max_file_pages {
            pin.view.expiry.expire(ExpiryCause::Disk);
        } else {
            kept = slots;
        }
    }
    kept
}

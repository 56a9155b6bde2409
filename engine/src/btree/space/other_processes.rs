//! Holds the pages that readers in other processes need. `pinned_file` has the reader's side.
//!
//! Such a reader *pins* the newest checkpoint (`reader_locks`). After the next checkpoint, and before it frees any page,
//! the writer looks for that pin. If it is there, the writer reads the pinned checkpoint's free map, which says exactly
//! which pages the checkpoint contains. Each of them is *held* when it would become free, until the pin has ended.
//!
//! Checkpoints, early writes, erasure and truncation destroy only free pages, so they need not know about readers. A
//! pin never holds a page that was written after it, so it holds at most the length that the file had at that time.
//!
//! # Restarts
//!
//! A stored free map lists the held pages as free, so no page leaks, and any release can open the file once the readers
//! are gone. A writer that opens it beside an older pin no longer knows that checkpoint's free map. It learns only its
//! length from the pin, and holds all pages below that.

use std::sync::Arc;

use base::mutants::fault;

use super::free_map;
use super::freelist::Freelist;
use crate::btree::Tree;
use crate::error::Error;
use crate::mmap::PageRange;
use crate::reader_locks::{PinId, ReaderLocks};

/// The pinned checkpoints that are older than the newest one.
pub(in crate::btree) struct OtherProcesses {
    locks: Arc<ReaderLocks>,
    /// Oldest first.
    pins: Vec<Pin>,
}

struct Pin {
    id: PinId,
    /// The checkpoint contains at most the pages below the bound that are not free here.
    free: Freelist,
    /// The pages that would be free without this pin, and that no older pin contains.
    held: Vec<PageRange>,
}

impl Pin {
    fn contains_any(&self, range: PageRange) -> bool {
        range.iter().any(|page| u64::from(page) < self.free.pages() && !self.free.is_free(page))
    }
}

impl OtherProcesses {
    /// Holds pages that would become free, if a pinned checkpoint contains them. Returns whether it does.
    pub(super) fn try_hold(&mut self, range: PageRange) -> bool {
        let Some(pin) = self.pins.iter_mut().find(|pin| pin.contains_any(range)) else { return false };
        pin.held.push(range);
        *self.locks.held_pages().entry(pin.id).or_default() += u64::from(range.pages);
        true
    }

    /// Forgets the pins that have ended, and adds their pages to `released`. A newer pin may contain those too.
    pub(super) fn release_ended(&mut self, released: &mut Vec<PageRange>) {
        self.pins.retain_mut(|pin| {
            if self.locks.is_pinned(pin.id) {
                return true;
            }
            self.locks.held_pages().remove(&pin.id);
            released.append(&mut pin.held);
            false
        });
    }

    fn add_pin(&mut self, id: PinId, free: Freelist) {
        self.pins.push(Pin { id, free, held: Vec::new() });
    }
}

impl Tree {
    /// From now on, keeps the pages of the checkpoints that other processes have pinned. Call it before the first write.
    pub(crate) fn share_with_readers(&mut self, locks: Arc<ReaderLocks>) -> Result<(), Error> {
        fault!(SharingFault::IgnoresPins, return Ok(()));
        let pins =
            locks.pins().map_err(|e| Error::io("find locks", 0, e).with_file_name(self.pager.name()))?;
        fault!(SharingFault::ForgetsPinsAtRestart, let pins = std::collections::BTreeMap::new());

        let mut others = Box::new(OtherProcesses { locks, pins: Vec::new() });
        let mut pinned_end = 0;
        for (id, pages) in pins {
            // The next checkpoint looks for the pin of the newest one.
            if id != PinId::of(self.generation()) {
                others.add_pin(id, Freelist::new(pages));
                pinned_end = pinned_end.max(pages);
            }
        }

        let file = &mut self.pages.file;
        file.other_processes = Some(others);
        file.hold_free_pages_below(pinned_end.min(self.pager.file_pages()));
        Ok(())
    }

    /// Looks for a pin of the checkpoint that a durable one has just replaced. The freelist must be back, and nothing
    /// may have been freed or allocated since.
    pub(in crate::btree) fn find_pin_of_replaced_checkpoint(&mut self) {
        let file = &mut self.pages.file;
        let Some(others) = &mut file.other_processes else { return };
        let (replaced, free_map_pages) = self.checkpoints.stored();
        let id = PinId::of(replaced.generation);
        // Generation 0 has only the meta pages.
        if replaced.generation == 0 || !others.locks.is_pinned(id) {
            return;
        }

        let free = match free_map::read(&self.pager, replaced.free_map, replaced.pages) {
            Ok(free_map) => free_map.freelist,
            // Holding too many pages is safe. The scrub reports corruption.
            Err(_) => Freelist::new(replaced.pages),
        };
        others.add_pin(id, free);
        // The checkpoint has freed these pages itself, but a reader that is just opening its store still reads them.
        for page in free_map_pages {
            file.hold_free(PageRange::single(*page));
        }
    }
}

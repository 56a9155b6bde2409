//! Read-ahead for the slices of a defragmentation, and for the memory of later changes.
//!
//! The slices run between requests and visit old pages, which must be read from the device. After
//! [`Store::require_read_ahead`], a slice that cleans or moves pages only visits what a background thread has read:
//!
//! ```text
//!  the writer's thread                                   a background thread
//!  defragment_read_ahead() -> ReadAhead  ------------->  ReadAhead::read(newest view)
//!  finish_read_ahead(ReadAhead)  <---------------------
//!  defragment_slice() ... until it needs the next range
//! ```
//!
//! `btree::cache::read_ahead` chooses the pages.

use crate::btree::DefragmentReadAhead;
use crate::error::Error;
use crate::mmap::SlotRange;
use crate::mvcc::{Store, View};

/// A request to read what the next slices will visit.
#[derive(Clone, Debug)]
pub struct ReadAhead {
    target: Target,
}

#[derive(Clone, Debug)]
enum Target {
    /// Reads the pages that a defragmentation moves.
    Move(DefragmentReadAhead),
    /// Takes the page faults of free slots in the arena.
    Memory { free_slots: SlotRange },
}

impl Store {
    /// From now on, [`Store::defragment_slice`] only visits what was read ahead: see [`ReadAhead`].
    pub fn require_read_ahead(&mut self) {
        self.tree.defragment_require_read_ahead();
    }

    /// The next read-ahead for [`Store::defragment_slice`], if one is due.
    pub fn defragment_read_ahead(&self) -> Option<ReadAhead> {
        self.tree.defragment_read_ahead().map(|ahead| ReadAhead { target: Target::Move(ahead) })
    }

    /// The next read-ahead that saves later changes their page faults, if one is due.
    pub(crate) fn memory_read_ahead(&mut self) -> Option<ReadAhead> {
        self.tree.slots_to_populate().map(|free_slots| ReadAhead { target: Target::Memory { free_slots } })
    }

    /// Records a completed read-ahead. One for an earlier defragmentation, or for a replaced store, is ignored.
    pub fn finish_read_ahead(&mut self, ahead: ReadAhead) {
        if let Target::Move(ahead) = ahead.target {
            self.tree.defragment_finish_read_ahead(ahead);
        }
    }
}

impl ReadAhead {
    /// Reads and verifies about `max_bytes` bytes. `view` must not be older than the request. Pass the result to
    /// [`Store::finish_read_ahead`]. This blocks on I/O, so call it on a background thread.
    pub fn read(mut self, view: &View, max_bytes: usize) -> Result<ReadAhead, Error> {
        let pager = &view.txn().view.pager;
        match &mut self.target {
            Target::Move(ahead) => {
                pager.expect_moves();
                // Two ranges, and the copies of two more, must stay cached.
                let max_bytes =
                    pager.max_scan_bytes().map_or(max_bytes, |limit| max_bytes.min(limit as usize / 4));
                view.txn().read_ahead_moves(ahead, max_bytes)?;
            }
            Target::Memory { free_slots } => pager.arena().populate(*free_slots),
        }
        Ok(self)
    }
}

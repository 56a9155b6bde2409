//! A copy-on-write B+tree in one file.
//!
//! # Guarantees
//!
//! - One ordered map of byte strings per *bucket* (`schema`), and the exact number of live entries in any key range in
//!   O(log n).
//! - One writer and any number of readers. A [`ReadTxn`] is an immutable state of all buckets. Readers and the writer
//!   never block each other.
//! - The file always holds a complete state: the last completed checkpoint, or the one that was in progress at a power
//!   cut. `check` verifies this.
//! - No byte of the file is used before its checksum is verified. Corruption is an error that names the page. A page
//!   that becomes corrupt later is never copied or written again: see "Corruption of an open file" below.
//! - The first failed or short write, or failed sync, stops all writing ([`crate::Error::Poisoned`]). Data that no
//!   checkpoint contains may then be lost, and a read of it returns an error. A full disk only aborts the checkpoint
//!   ([`crate::Error::NoSpace`]).
//! - The work after a checkpoint (`swap`), defragmentation (`defragment`) and page reclamation (`epochs`) run in
//!   bounded *slices* between changes.
//!
//! # Assumptions
//!
//! The WAL (the `wal` crate) makes single changes durable; the tree is only checkpointed from time to time. A write may
//! be torn at 512-byte boundaries, and writes between two syncs may reach the disk in any order. They are durable once
//! a sync has returned. No other process writes the file (the caller locks it) or truncates it while it is mapped. The
//! tree itself truncates only unreachable pages.
//!
//! # Pages in the file and in memory
//!
//! The *working state* is the writer's current tree. Each of its pages is either in the *file*, which is read through a
//! memory map, or *dirty* in a *slot* of the *arena*, which is anonymous memory. A reference says which
//! ([`page::PageRef`]). A change never edits a page that a reader or the file needs. It copies the path from the root
//! to its leaf into the arena, and *retires* the pages that the copies replace. To *publish* is to save the roots in a
//! *view*, which readers then get. Each page is copied only once per *epoch*, the time between two publishes.
//!
//! ```text
//!    published view, epoch 7             working state, epoch 8: put("kiwi") and not yet published
//!
//!          root A (file 12)                     root A' (slot 5)
//!         /       |       \                    /       |       \
//!     leaf B   leaf C   leaf D             leaf B   leaf C'  leaf D
//!    (file 9) (slot 3) (file 11)          (file 9) (slot 6) (file 11)
//! ```
//!
//! Here C was changed in epoch 7 and is in the arena (slot 3). The put copied it to slot 6 and the root to slot 5. Slot
//! 3 is free once the view of epoch 7 is dropped. Page 12 waits for that view too, and for a checkpoint that does not
//! contain it. A checkpoint of epoch 8 writes C' and then A', but not B or D: for example to pages 13 and 14, as
//! generation n + 1. The working state then refers to pages 13 and 14, and slots 5 and 6 are retired like slot 3.
//!
//! Most puts copy less than their leaf: a page that changes often is copied only in part (`space::previous_copies`),
//! and any other leaf in the arena gets a second header (`extend`). Other threads can search and make the remaining
//! copies in advance (`search::cached_positions`).
//!
//! One value of the working state may be *open*: it still grows, in slots to which the writer appends (`tail`). Each
//! view records how much of it is visible. The value enters a bucket, and a checkpoint, only when it is closed.
//!
//! # When a page is reused
//!
//! - A retired slot is reused once no reader holds a view that contains it.
//! - A retired page of the file is reused once no reader holds such a view, *and* a checkpoint without that page is
//!   durable. Until then, a crash would open a state that needs the page.
//!
//! `space::epochs` applies both rules.
//!
//! # File format
//!
//! Pages have 4096 bytes, and numbers are little endian. Pages 0 and 1 are the *meta pages*, each of which holds the
//! roots of one state. Every other page belongs to a tree, a large value or the free map, or is free.
//!
//! | part | its layout is described in |
//! |---|---|
//! | meta page | `checkpoint/meta.rs` |
//! | leaf and branch | `page/mod.rs`, `page/header.rs`, `page/cell.rs`, `page/reference.rs` |
//! | large value, in a *run* of consecutive pages | `page/run.rs` |
//! | *free map*, which lists the free pages of a state | `space/free_map.rs` |
//!
//! # Crash safety
//!
//! A *checkpoint* writes a view to the file, as the next *generation*. If the file holds generation n, the checkpoint
//! writes its pages only where n has none, and syncs them. Then it overwrites the meta page that does *not* hold n, and
//! syncs again. So a crash before the meta page is complete opens n, whose pages are untouched, and a later crash opens
//! n + 1, whose pages are durable. The WAL then replays the later changes. `checkpoint` explains each step.
//!
//! Opening writes nothing, so a crash while opening changes nothing. The only exception is creation: a file that is
//! empty, or holds only part of the initial meta page, is initialized again.
//!
//! If the process dies before the last sync of a checkpoint returns, or that sync fails, the next process can read a
//! meta page that a power cut can still undo. So opening first syncs the file, and then reads the meta pages from the
//! device: after a failed sync, the page cache can show data that was never stored. Without direct I/O this case cannot
//! be detected.
//!
//! An *early write* stores large values in free pages before the next checkpoint (`checkpoint::early_values`). The
//! first durable reference to them is that checkpoint's meta page, which follows a sync.
//!
//! After a lost or misdirected write, a page has a valid checksum, but not the one that its parent expects. The two are
//! compared on every visit. A flipped bit in a meta page looks like a torn write, so the previous state is opened. If
//! pages of that state were already overwritten, their checksums reveal it.
//!
//! # Corrupt and forged pages
//!
//! A page number is checked against the file length before the page is read. Offsets and lengths are validated on the
//! first visit, after the checksum (`page::validate`). Kind, bucket and level are checked on every visit, and each step
//! must lower the level by one. So a cycle is an immediate error, and no read leaves its page.
//!
//! # Corruption of an open file
//!
//! | access | what is verified |
//! |---|---|
//! | copy on write, merges, moves, [`CopyingCursor`] | the copy, after it is made |
//! | lookups of the writer, and others with [`Trust::Since`] | each mapped page, once during the operation |
//! | reads of a view ([`Trust::Unexpired`]) | each mapped page, if its last verification has expired (`verified`) |
//!
//! So only a read can use a corrupt page, until the next expiry. It may then return wrong bytes or an error, but it
//! does not panic. The first corrupt page that any thread finds is recorded for the writer. Arena pages have no
//! checksums.
//!
//! # Where to read on
//!
//! | subject | modules |
//! |---|---|
//! | the writer and its parts | `tree` |
//! | a put or delete | `write`, then `path` and `balance` |
//! | publishing | `working_state` |
//! | a read | `search`, then `pager` |
//! | a checkpoint | `checkpoint` |
//! | free pages, defragmentation, a full disk | `space` |
//! | pages that are not in the page cache | `cache` |
//! | verifying a whole file | `check`, `scrub` |

mod address_space;
mod balance;
mod cache;
mod check;
mod checkpoint;
mod extend;
mod locked_file;
mod page;
mod pager;
mod path;
mod scrub;
mod search;
mod sizes;
mod space;
mod tail;
#[cfg(test)]
mod tests;
mod tree;
mod verified;
mod walk;
mod working_state;
mod write;

use crate::limits::USER_META_BYTES;

pub(crate) use cache::read_ahead::DefragmentReadAhead;
pub use cache::read_mode::NotCached;
pub(crate) use cache::read_mode::{Misses, OnMiss, ReadContext, ReadMode};
pub use cache::warm_up::WarmUp;
#[cfg(test)]
pub(crate) use check::check;
pub(crate) use check::check_with;
pub use check::{BucketReport, Finding, Holes, Report};
pub(crate) use checkpoint::early_values::{EarlyWrite, EarlyWriteDone};
pub(crate) use checkpoint::meta::{
    Meta, decode_both as decode_meta_pages, mapped_bytes, newest as newest_meta,
};
pub(crate) use checkpoint::{Checkpoint, CheckpointDone};
pub(crate) use page::{FileRun, Page, RunRef, Value};
pub(crate) use pager::Pager;
pub use scrub::{ScrubCursor, ScrubProgress};
pub(crate) use search::cached_positions::{CachedPositions, Copies};
pub(crate) use search::copying_cursor::CopyingCursor;
pub(crate) use search::cursor::{Cursor, Direction, Skip};
pub(crate) use search::descent::Descent;
pub(crate) use search::interleaved_search::InterleavedSearch;
pub(crate) use search::read::{BucketView, Floor, ReadTxn};
pub(crate) use search::run_table::RunTable;
pub(crate) use space::defragment::Defragment;
pub(crate) use space::disk_state::DiskState;
pub(crate) use tail::OpenBytes;
pub(crate) use tree::Tree;
pub(crate) use verified::Trust;

/// Opaque bytes of the tree's user, which become durable together with the data.
pub(crate) type UserMeta = [u8; USER_META_BYTES];

/// Whether an entry counts in [`BucketView::count`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Weight {
    /// Counts 1.
    Live,
    /// Counts 0.
    Dead,
}

impl Weight {
    #[inline]
    fn count(self) -> i64 {
        match self {
            Weight::Live => 1,
            Weight::Dead => 0,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct TreeOptions {
    /// The most address space for the file, in bytes; the file cannot grow beyond.
    pub(crate) reserve_bytes: u64,
    /// The minimum growth step of the file, in bytes. A larger file grows by a sixteenth of its length.
    pub(crate) grow_bytes: u64,
    /// The most address space for the arena, in bytes.
    pub(crate) memory_bytes: usize,
}

impl Default for TreeOptions {
    fn default() -> Self {
        TreeOptions { reserve_bytes: 256 << 30, grow_bytes: 1 << 20, memory_bytes: 64 << 30 }
    }
}

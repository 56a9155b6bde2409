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
//! memory map, or dirty in a *slot* of the *arena*, which is anonymous memory. The top bit of a 32-bit reference
//! ([`page::Ref`]) says which. A change copies the path from the root to its leaf into the arena, but each page only
//! once per *epoch*, the time between two publishes. Publishing saves the roots in a view. `epochs` decides when a
//! replaced page can be reused. Most puts copy less than their leaf: a page that changes often is copied only in part
//! (`previous_copies`), and any other leaf in the arena gets a second header (`extend`). Other threads can search and make
//! the remaining copies in advance (`hints`).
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
//! # File format
//!
//! Pages have 4096 bytes, and numbers are little endian. Pages 0 and 1 are the meta pages. Every other page belongs to
//! a tree, a large value or the free map, or is free.
//!
//! *Meta page* (checksum seeded with the page's number; generation g is in page g mod 2):
//!
//! | offset | bytes | |
//! |---|---|---|
//! | 0 | 8 | magic number |
//! | 8 | 4 | format version |
//! | 12 | 4 | checksum of all the rest |
//! | 16 | 8 | generation: the number of checkpoints |
//! | 24 | 8 | pages of this state, the free ones included |
//! | 32 | 4 + 4 + 1 | free map: root page, its checksum, its level |
//! | 64 | 256 | the user's bytes (applied index, revision and the like) |
//! | 512 | 21 x 24 | root table by bucket: page 4, checksum 4, live entries 8, level 1, zeros 7 |
//! | 1020 | 4 | the same checksum |
//! | 1024 | 11 x 24 | the rest of the root table |
//! | 1532 | 4 | the same checksum |
//!
//! *Leaf and branch* (checksum seeded with the page's number; it covers the generation too):
//!
//! | offset | bytes | |
//! |---|---|---|
//! | 0 | 4 | checksum of bytes 4 to 4096 |
//! | 4 | 1 | kind: 1 leaf, 2 branch, 3 free map |
//! | 5 | 1 | bucket |
//! | 6 | 1 | level: 0 for a leaf, else one more than its children's |
//! | 7 | 1 | zero |
//! | 8 | 8 | generation of the checkpoint that wrote it |
//! | 16 | 2 | entries, n |
//! | 18 | 2 | length of the common prefix, p |
//! | 20 | 2 | offset of the cell area |
//! | 22 | 2 | unused bytes in the cell area |
//! | 24 | p | the common prefix of all keys |
//! | 24 + p | 6 n | slots in key order: offset of the cell 2, hint 4 |
//! | to the end | | cells in any order |
//!
//! A slot's hint is the first four bytes of the key's suffix, as a big-endian number; it decides most comparisons of a
//! search. A leaf cell is {suffix length 2, value word 2, suffix, value}. The value word holds the value's length,
//! 0x4000 if the entry is dead, and 0x8000 if the value is large. A large value is replaced by {first page 4, length 4,
//! checksum 4}. A branch cell is {suffix length 2, child 4, its checksum 4, its live entries 8, suffix of the
//! separator}. The first separator is empty and covers all smaller keys.
//!
//! *Large value*: a *run* of consecutive pages {checksum 4 of the rest, length 4, generation 8, the value, zeros}, so a
//! value of any size is contiguous in memory.
//!
//! *Free map*: the same header (n is the length of the body in bytes), then either a bitmap with a set bit for every
//! free page, or {page 4, checksum 4} for each page of the level below. One bitmap page covers 127 MiB of the file.
//!
//! Worked example: a leaf of bucket 0 with `pod-a` = `1` and `pod-b` = `22`, both live. The prefix is `pod-`, and the
//! suffixes are `a` and `b`:
//!
//! ```text
//!    0  checksum . . . | 01 00 00 00 | generation . . . . . . .        kind 1, bucket 0, level 0
//!   16  02 00 | 04 00 | f3 0f | 00 00                                  2 entries, prefix 4, cells from 4083
//!   24  70 6f 64 2d                                                    "pod-"
//!   28  fa 0f 00 00 00 61 | f3 0f 00 00 00 62                          slots: cells at 4090 and 4083, hints "a", "b"
//! 4083  01 00 | 02 00 | 62 | 32 32                                     key 1, value 2: "b" "22"
//! 4090  01 00 | 01 00 | 61 | 31                                        key 1, value 1: "a" "1"
//! ```
//!
//! *Open value*: one value of the working state may still grow, in an arena run to which the writer appends (`tail`).
//! Each view records how much of it is visible. The value enters a bucket, and a checkpoint, only when it is closed and
//! becomes an ordinary large value.
//!
//! # Crash safety
//!
//! A checkpoint of generation n + 1
//!
//! 1. writes only to pages that generation n does not use: they are free in n, or lie beyond its end;
//! 2. grows the file before it writes beyond the end;
//! 3. syncs and reads the pages back, which detects lost or misdirected writes while the pages are still in memory;
//! 4. overwrites the meta page that does *not* hold generation n;
//! 5. syncs again and reads that page back. Only then can n + 2 reuse the pages that n + 1 does not contain.
//!
//! A crash up to step 3 leaves the meta page and all pages of n untouched. A crash in step 4 leaves either a valid meta
//! page, whose pages are all durable, or a bad checksum, and then n is opened. The next attempt at n + 1 overwrites the
//! pages of the first attempt. A crash in *its* step 4 must not complete the torn meta page of the first attempt. So
//! each sector in use carries the checksum of the whole page, and sectors of two different attempts never match.
//! Opening writes nothing, so a crash while opening changes nothing. The only exception is creation: a file that is
//! empty, or holds only part of the initial meta page, is initialized again.
//!
//! If the process dies in step 5, or the sync fails, the next process can read a meta page that a power cut can still
//! undo. So opening first syncs the file, and then reads the meta pages from the device: after a failed sync, the page
//! cache can show data that was never stored. Without direct I/O this case cannot be detected.
//!
//! Large values are written and read back before the next checkpoint (`early_values`), to pages that are free as in
//! step 1. The first durable reference to them is that checkpoint's meta page, which follows a sync.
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
//! So only a read can use a corrupt page, until the next expiry. It may then return wrong bytes or an error, but it does
//! not panic. The first corrupt page that any thread finds is recorded for the writer. Arena pages have no checksums.

mod address_space;
mod balance;
mod cache;
mod check;
mod checkpoint;
mod edit;
mod extend;
mod locked_file;
mod page;
mod scrub;
mod search;
mod shared;
mod space;
mod tail;
#[cfg(test)]
mod tests;
mod tree;
mod verified;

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
pub(crate) use page::{Page, Value};
pub use scrub::{ScrubCursor, ScrubProgress};
pub(crate) use search::copying_cursor::CopyingCursor;
pub(crate) use search::cursor::{Cursor, Direction, Skip};
pub(crate) use search::descent::Descent;
pub(crate) use search::hints::{Copies, TreeHints};
pub(crate) use search::interleaved_search::InterleavedSearch;
pub(crate) use search::read::{BucketView, Floor, ReadTxn};
pub(crate) use search::run_table::RunTable;
pub(crate) use shared::Shared;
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

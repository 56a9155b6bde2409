//! Memory that threads share: the *map* shows the file, read-only, and the *arena* holds dirty pages.
//!
//! Both return `&[u8]`, so the bytes must not move or change while such a reference lives.
//!
//! # The arena
//!
//! It grows by segments, which stay as long as the arena. Every write borrows the single [`ArenaWriter`] mutably. So a
//! read that borrows the writer is safe for any slot ([`WriterPage`]). Any other read is an `unsafe fn`, and needs a
//! *held* slot: one that is allocated, and that the writer neither frees nor edits as a private page meanwhile.
//!
//! | write | why no reader sees it | ensured by |
//! |---|---|---|
//! | a private page or span | its epoch is unpublished | an assertion in [`ArenaWriter::span_mut`] |
//! | the gap of an [`OpenSpan`] | each byte is written once, before a state includes it | its handle, `btree::tail` |
//! | the gap of a published leaf | a reader's slices never cover it | `btree::page` and `btree::published_leaf` |
//! | freeing or reusing a slot | no view that contains it is left | `btree::space::epochs` |
//!
//! # The map
//!
//! It grows by mapping the whole file again. Its older mappings stay until no thread can refer to them
//! (`btree::address_space`).
//!
//! # What no type ensures
//!
//! - A state refers only to slots that are not retired in it (`btree::pager::held`).
//! - A leaf is published with a valid header and no patches (`btree::page::build`, `btree::page::edit`).
//! - A leaf is extended only at the end of the path, so that its parent gets the new header (`btree::write`).
//! - The file does not change under a reference, although any code or process could write to it. The tree writes only
//!   free pages, which no durable state and no view can reach (`btree::space::epochs`), also in another process
//!   (`btree::space::other_processes`).
#![allow(unsafe_code, reason = "memory maps; every block has a safety comment")]

mod arena;
mod arena_writer;
mod bus_error;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux_io;
mod map;
mod numbers;
mod open_span;
mod page;
mod process;
mod range_locks;
#[cfg(test)]
mod tests;

use std::ops::Range;

pub(crate) use arena::Arena;
pub(crate) use arena_writer::ArenaWriter;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(crate) use linux_io::{ReadRing, sync_file_range};
pub(crate) use map::{CacheChecks, CacheSettings, mapped_bytes_of_process};
pub use map::{Map, try_mincore};
pub(crate) use numbers::{ArenaSlot, FilePage, PageNumber, PageRange, SlotRange};
pub(crate) use open_span::OpenSpan;
pub(crate) use page::{
    LINE_BYTES, PageBuffer, PageBytes, SharedPage, WriterPage, prefetch, prefetch_line, prefetch_together,
};
pub use process::{ForkDetector, remaining_stack_bytes};
pub(crate) use range_locks::{HAS_RANGE_LOCKS, find_range_lock, find_range_locks, lock_range, unlock_ranges};

/// Caps `requested` bytes of address space at `1 / share` of the process's limit (`ulimit -v`).
pub(crate) fn within_limit(requested: u64, share: u64) -> u64 {
    let limit = rustix::process::getrlimit(rustix::process::Resource::As).current;
    match limit {
        Some(limit) => requested.min(limit / share),
        None => requested,
    }
}

/// The memory of the machine in bytes, if it is known.
pub(crate) fn machine_memory() -> Option<u64> {
    // SAFETY: the call takes no pointer.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    let pages = u64::try_from(pages).ok()?;
    pages.checked_mul(rustix::param::page_size() as u64)
}

/// The largest range within `bytes` that is aligned to `page` bytes; it may be empty.
fn aligned_range(bytes: Range<usize>, page: usize) -> Range<usize> {
    let start = bytes.start.next_multiple_of(page);
    let end = bytes.end / page * page;
    start..end.max(start)
}

//! Shared memory whose safety rests on rules instead of types. This is the only unsafe code in the crate.
//!
//! The *map* shows the file, read-only. The *arena* holds dirty pages. Both return `&[u8]`, and the bytes never move or
//! change while such a reference lives, because
//!
//! - a map grows by mapping the whole file again. Its older mappings stay until no thread can refer to them
//!   (`btree::address_space`). An arena grows by segments, which stay as long as the arena;
//! - a file page is written only while it is free, and it becomes free only when no durable state and no pinned view
//!   can reach it (`btree::space::epochs`), also in another process (`btree::space::other_processes`);
//! - an arena page is written only through the single [`ArenaWriter`], and only while its birth epoch is unpublished,
//!   so no reader can reach it. [`ArenaWriter::page_mut`] asserts this. The writer's own references borrow from the
//!   tree that owns the `ArenaWriter`;
//! - an arena run that grows while views see it is written only through an [`OpenRun`], and only in its gap: the bytes
//!   not written since the run was allocated. Each byte is written once. A view gets only the ranges that were written
//!   when it was published, and reads only those through [`Arena::part`];
//! - a published leaf is written only through [`ArenaWriter::unused_bytes`], outside the header, the cells and the
//!   patches that any view uses (`btree::published_leaf`). Readers get it as a [`SharedPage`], and take slices only of
//!   these parts. The offsets that lead to patches are the exception: [`ArenaWriter::store`] and [`SharedPage::load`]
//!   access them atomically, and no slice on another thread than the writer's covers them;
//! - an arena page is freed or reused only by [`ArenaWriter`], under the same rule as a file page.
#![allow(unsafe_code, reason = "memory maps; every block has a safety comment")]

mod arena;
mod arena_writer;
mod bus_error;
mod fork;
mod map;
mod numbers;
mod open_run;
mod page;
mod range_locks;
mod stack;
#[cfg(test)]
mod tests;

use std::ops::Range;

pub(crate) use arena::Arena;
pub(crate) use arena_writer::ArenaWriter;
pub use fork::ForkDetector;
pub(crate) use map::mapped_bytes_of_process;
pub use map::{Map, try_mincore};
pub(crate) use numbers::{ArenaSlot, FilePage, PageNumber, PageRange, SlotRange};
pub(crate) use open_run::OpenRun;
pub(crate) use page::{
    LINE_BYTES, PageBuffer, PageBytes, SharedPage, prefetch, prefetch_line, prefetch_together,
};
pub(crate) use range_locks::{HAS_RANGE_LOCKS, find_range_lock, lock_range};
pub use stack::remaining_stack_bytes;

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

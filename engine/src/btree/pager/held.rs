//! Following a reference into the arena, on any thread.
//!
//! A reference is a number in a page, so no type shows that its slot is still [held](crate::mmap). These functions, and
//! those of `read` that call them, rely on two rules of the tree:
//!
//! - The writer retires a slot only if no later state refers to it. `space::epochs` then keeps it for the older views.
//! - A thread follows only the references of a state that it has, and uses the bytes no longer than that state. The
//!   state is a view, the borrowed `Tree`, or the pinned spans of an early write.
//!
//! Breaking either is undefined behavior. Debug builds overwrite freed slots, and `tests/races` looks for data races.
#![expect(unsafe_code, reason = "readers do not borrow the writer of the arena")]

use super::Pager;
use crate::btree::page::{ArenaSpan, HeaderOffset, Page};
use crate::mmap::ArenaSlot;

impl Pager {
    /// A leaf or branch, with its patches up to `epoch`. The writer uses `Tree::arena_page`, which needs no rule.
    #[inline]
    pub(in crate::btree) fn arena_page(&self, slot: ArenaSlot, header: HeaderOffset, epoch: u64) -> Page<'_> {
        // SAFETY: by the rules above, the caller's state holds the slot, and refers to it with this header.
        unsafe { Page::in_arena(self.arena.shared_page(slot), header, epoch) }
    }

    /// All pages of a span.
    #[inline]
    pub(in crate::btree) fn arena_span(&self, span: ArenaSpan) -> &[u8] {
        // SAFETY: by the rules above, the caller's state holds the slots. A span gets a reference when it is complete.
        unsafe { self.arena.part(span.first, 0..span.slots().bytes()) }
    }
}

//! Free pages: the freelist, allocation, reuse after readers have left, the reserve, and defragmentation.

pub(super) mod allocator;
pub(super) mod defragment;
pub(super) mod epochs;
pub(super) mod freelist;
pub(super) mod reserve;

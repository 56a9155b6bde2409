//! Free pages: the freelist, allocation, reuse after readers have left, defragmentation, erasure, and the reserve
//! for a full disk.

pub(super) mod allocator;
pub(super) mod defragment;
pub(super) mod disk_state;
pub(super) mod epochs;
pub(super) mod erasure;
pub(super) mod freelist;
pub(super) mod previous_copies;
pub(super) mod reserve;
pub(super) mod slot_pool;

//! The space in the file and in the arena.
//!
//! | module | job |
//! |---|---|
//! | `epochs` | when a retired page is reused; start here |
//! | `freelist`, `free_map` | a set of free pages in memory, and as a checkpoint stores it |
//! | `allocator` | which free pages a background write takes |
//! | `file_space` | allocates them, and grows the file if they are too few |
//! | `previous_copies` | slots that make the next copy of a page cheaper |
//! | `disk_state`, `reserve` | growing the file, and the free pages that are kept for a full disk |
//! | `defragment` | shrinking the file |
//! | `erasure` | removing the bytes of deleted entries from the file |
//! | `lent_pages` | free pages to which other threads write large values |
//! | `other_processes` | the pages that readers in other processes hold |

pub(super) mod allocator;
pub(super) mod defragment;
pub(super) mod disk_state;
pub(super) mod epochs;
pub(super) mod erasure;
pub(super) mod file_space;
pub(super) mod free_map;
pub(super) mod freelist;
pub(super) mod lent_pages;
pub(super) mod other_processes;
pub(super) mod previous_copies;
pub(super) mod reserve;

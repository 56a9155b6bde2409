//! The tree's use of the page cache: pages that are not in it, scans, and reading ahead.
//!
//! | module | job |
//! |---|---|
//! | `page_cache` | finding out that a page is missing, and reading many at once; start here |
//! | `read_mode` | what a read does with a missing page, and whether the file exceeds the memory |
//! | `scan_pages` | keeping scans from filling the page cache |
//! | `read_ahead`, `warm_up` | loading pages for a defragmentation, and after a start |

pub(super) mod page_cache;
pub(super) mod read_ahead;
pub(super) mod read_mode;
pub(super) mod scan_pages;
pub(super) mod warm_up;

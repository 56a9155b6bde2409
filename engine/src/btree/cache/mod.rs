//! The tree's use of the page cache: pages that are not in it, scans, and reading ahead.

pub(super) mod direct_reads;
pub(super) mod page_cache;
pub(super) mod read_ahead;
pub(super) mod read_mode;
pub(super) mod scan_pages;
pub(super) mod warm_up;

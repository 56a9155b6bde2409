//! Reading a published state: lookups, counts and cursors.

mod child_search;
pub(super) mod copying_cursor;
pub(super) mod cursor;
pub(super) mod descent;
pub(super) mod hints;
pub(super) mod interleaved_search;
pub(super) mod read;
pub(super) mod run_table;

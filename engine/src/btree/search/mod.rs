//! Searches in a state: a view, or the working state.
//!
//! | module | job |
//! |---|---|
//! | `read` | views, lookups and counts; start here |
//! | `cursor`, `copying_cursor` | iteration |
//! | `descent`, `cached_positions` | searches that a later put reuses |
//! | `span_table` | finds the span of a numeric key without a search in the tree |

pub(super) mod cached_positions;
pub(super) mod copying_cursor;
pub(super) mod cursor;
pub(super) mod descent;
pub(super) mod read;
pub(super) mod span_table;

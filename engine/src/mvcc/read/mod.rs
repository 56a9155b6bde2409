//! Views of the store, and the reads that they offer.

pub(super) mod changes;
pub(super) mod contents;
pub(super) mod count;
pub(super) mod data_bytes;
pub(super) mod item;
pub(super) mod key_range;
pub(super) mod key_sizes;
pub(super) mod key_state;
pub(super) mod lease_keys;
mod many;
pub(super) mod prefetch;
pub(super) mod range;
pub(super) mod records;
pub(super) mod uncached;
pub(super) mod view;

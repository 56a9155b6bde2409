//! How keys, their history and the store's counters are encoded in the tree.

pub(super) mod extent;
pub(super) mod head;
pub(super) mod labels;
pub(super) mod long_keys;
pub(super) mod record;
pub(super) mod revision;
pub(super) mod state;
pub(super) mod varint;

//! Estimates the memory that the deletion of a range takes, when one entry of the log applies it.

use bytes::Bytes;

/// A deleted key takes about this much besides its name: its changed head, its tombstone, and the summary of its change.
const KEY_BYTES: usize = 256;
/// The copies of a name: in the index, in the tombstone, and in the event for watchers.
const NAME_COPIES: usize = 3;
/// A key with a lease also has an entry in the index of leases, which may change a leaf of its own.
const LEAF_BYTES: usize = 4096;

/// The key with which the deletion of a range reaches one of the limits. `None` if the whole range stays below them.
pub(super) fn key_at_limit(
    view: &engine::View,
    range: &engine::KeyRange,
    max_keys: usize,
    max_bytes: usize,
) -> Result<Option<Bytes>, engine::Error> {
    let mut items = view.range(range, 0).heads_only();
    let mut keys = 0;
    let mut bytes = 0;
    while let Some(item) = items.try_next()? {
        keys += 1;
        bytes += key_bytes(&item);
        if keys >= max_keys || bytes >= max_bytes {
            return Ok(Some(Bytes::copy_from_slice(item.key)));
        }
    }
    Ok(None)
}

fn key_bytes(item: &engine::Item<'_, '_>) -> usize {
    let lease_bytes = if item.head.lease == 0 { 0 } else { LEAF_BYTES };
    KEY_BYTES + NAME_COPIES * item.key.len() + lease_bytes
}

//! Estimates the memory that the deletion of a range takes, when one entry of the log applies it.

use bytes::Bytes;
use engine::End;

/// A deleted key takes about this much besides its name: its changed head, its tombstone, and the summary of its change.
const KEY_BYTES: usize = 256;
/// The copies of a name: in the index, in the tombstone, and in the event for watchers.
const NAME_COPIES: usize = 3;
/// A key with a lease also has an entry in the index of leases, which may change a leaf of its own.
const LEAF_BYTES: usize = 4096;

/// Whether the deletion of the ranges takes more than `max_bytes`. A count in logarithmic time decides for few keys and
/// for many. In between, it visits the keys that fit.
pub(super) fn exceeds(
    view: &engine::View,
    ranges: &[engine::KeyRange],
    max_bytes: usize,
) -> Result<bool, engine::Error> {
    // The memory for a single key is that of the request.
    let ranges = ranges.iter().filter(|range| range.end != End::Single);
    let mut keys = 0;
    for range in ranges.clone() {
        keys += view.count(range, 0)?;
    }
    if keys * KEY_BYTES as u64 > max_bytes as u64 {
        return Ok(true);
    }
    let at_most_bytes =
        keys * (KEY_BYTES + LEAF_BYTES) as u64 + NAME_COPIES as u64 * view.max_key_bytes(keys);
    if at_most_bytes <= max_bytes as u64 {
        return Ok(false);
    }

    let mut bytes = 0;
    for range in ranges {
        let mut items = view.range(range, 0).heads_only();
        while let Some(item) = items.try_next()? {
            bytes += key_bytes(&item);
            if bytes > max_bytes {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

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

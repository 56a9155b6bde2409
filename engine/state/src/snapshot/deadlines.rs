//! The deadlines that the library saves with its leases: opaque records at the end of the bucket `meta`.
//!
//! ```text
//!   key:   "ttl/", the snapshot's consistent index (8 bytes), its term (8 bytes), the record's number (8 bytes)
//! ```
//!
//! Servers and earlier releases ignore them. But etcd copies them to its own snapshots, whose leases may have been
//! renewed since. The index and the term show that.

use engine::Applied;

use crate::bolt::{Reader, Source};
use crate::snapshot::Error;
use crate::snapshot::restore::each_record;

/// It follows all other keys of the bucket.
const PREFIX: &[u8] = b"ttl/";

/// The key of a record. It must be written after all other keys.
pub(crate) fn deadlines_key(applied: Applied, number: u64) -> Vec<u8> {
    let numbers = [applied.index, applied.term, number].map(u64::to_be_bytes);
    [PREFIX, numbers.as_flattened()].concat()
}

/// The records that the library has saved in this snapshot file, if it has written it.
pub(crate) fn saved_deadlines<S: Source>(snapshot: &Reader<S>) -> Result<Vec<Vec<u8>>, Error> {
    let mut prefix = PREFIX.to_vec();
    let mut records = Vec::new();
    each_record(snapshot, "meta", |key, value| {
        if matches!(key, b"consistent_index" | b"term") {
            prefix.extend_from_slice(value);
        } else if key.split_last_chunk::<8>().is_some_and(|(start, _number)| start == prefix) {
            records.push(value.to_vec());
        }
        Ok(())
    })?;
    Ok(records)
}

//! The leases in a snapshot.

use api::leasepb::Lease;
use engine::{Applied, Store};
use prost::Message as _;

use crate::bolt::{Reader, Source};
use crate::lease::StoredLease;
use crate::snapshot::{Error, each_record};

// A lease's remaining TTL is meaningful only in its own cluster. In another cluster its client has had no chance to
// renew it, and an etcd without lease checkpoints would reset the lease to that TTL after every election.

/// Which TTL the leases in a snapshot have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseTimes {
    /// The TTL of their last checkpoint, for a peer whose leader clears them when needed.
    Remaining,
    /// The full granted TTL.
    Whole,
}

/// A stored lease with its full TTL, or `None` if it already has that.
pub(crate) fn renewed(stored: &[u8]) -> Option<Vec<u8>> {
    let lease = Lease::decode(stored).ok()?;
    if lease.remaining_ttl == 0 {
        return None;
    }
    Some(Lease { remaining_ttl: 0, ..lease }.encode_to_vec())
}

/// Durably resets every lease in a store to its full TTL.
pub(crate) fn renew_all(store: &mut Store) -> Result<(), engine::Error> {
    StoredLease::for_each(store.reader().view().contents(), |lease| match lease.remaining_ttl {
        0 => Ok(()),
        _ => lease.without_deadline(0).replace(&lease, store),
    })?;
    store.checkpoint_now()
}

// The deadlines that the library saves with its leases: opaque records at the end of the bucket `meta`.
//
// ```text
//   key:   "ttl/", the snapshot's consistent index (8 bytes), its term (8 bytes), the record's number (8 bytes)
// ```
//
// Servers and earlier releases ignore them. But etcd copies them to its own snapshots, whose leases may have been
// renewed since. The index and the term show that.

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

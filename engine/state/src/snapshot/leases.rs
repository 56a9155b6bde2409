//! The TTLs of the leases in a snapshot.
//!
//! A lease's remaining TTL is meaningful only in its own cluster. In another cluster its client has had no chance to
//! renew it, and an etcd without lease checkpoints would reset the lease to that TTL after every election.

use engine::Store;
use prost::Message as _;

use crate::lease::StoredLease;

/// Which TTL the leases in a snapshot have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseTimes {
    /// The TTL of their last checkpoint, for a peer whose leader clears them when needed.
    Remaining,
    /// The full granted TTL.
    Whole,
}

/// The record of a lease for a snapshot, or `None` if that is the stored one. It has no deadline of the library, because
/// the receiver gets neither their clock nor their index.
pub(crate) fn record_to_save(stored: &[u8], times: LeaseTimes) -> Option<Vec<u8>> {
    let lease = StoredLease::decode(stored).ok()?;
    let saved = lease.without_deadline(if times == LeaseTimes::Whole { 0 } else { lease.remaining_ttl });
    (saved != lease).then(|| saved.encode_to_vec())
}

/// Resets every lease in a store to its full TTL.
pub(crate) fn renew_all(store: &mut Store) -> Result<(), engine::Error> {
    StoredLease::for_each(store.reader().view().contents(), |lease| match lease.remaining_ttl {
        0 => Ok(()),
        _ => lease.without_deadline(0).replace(&lease, store),
    })
}

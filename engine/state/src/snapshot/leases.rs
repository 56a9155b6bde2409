//! A lease's remaining TTL is meaningful only in its own cluster. In another cluster its client has had no chance to
//! renew it, and an etcd without lease checkpoints would reset the lease to that TTL after every election.

use api::leasepb::Lease;
use engine::{Store, SystemBucket};
use prost::Message as _;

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
    store.reader().view().system_entries(SystemBucket::Lease, |id, stored| match renewed(stored) {
        Some(lease) => store.system_put(SystemBucket::Lease, id, &lease),
        None => Ok(()),
    })?;
    store.checkpoint_now()
}

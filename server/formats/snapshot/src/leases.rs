//! The time that leases have left means something in their own cluster only. Elsewhere their owners have had no chance to
//! keep them alive, and an etcd without lease checkpoints would cut them down to it after every election.

use api::leasepb::Lease;
use engine::{Store, SystemBucket};
use prost::Message as _;

/// How much time the leases in a snapshot have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseTimes {
    /// What their last checkpoint says: for a member of the same cluster.
    Remaining,
    /// All that they were granted.
    Whole,
}

/// A stored lease with all of its time, unless it has that.
pub(crate) fn renewed(stored: &[u8]) -> Option<Vec<u8>> {
    let lease = Lease::decode(stored).ok().filter(|lease| lease.remaining_ttl != 0)?;
    Some(Lease { remaining_ttl: 0, ..lease }.encode_to_vec())
}

/// Gives each lease of a store all of its time, durably.
pub(crate) fn renew_all(store: &mut Store) -> Result<(), engine::Error> {
    store.reader().view().system_entries(SystemBucket::Lease, |id, stored| {
        renewed(stored).map_or(Ok(()), |lease| store.system_put(SystemBucket::Lease, id, &lease))
    })?;
    store.store_all()
}

//! What raft may ask about a proposal without applying it.

use bytes::Bytes;
use entries::{Inspect, SpaceEffect};

use crate::cluster::{Members, Version};
use crate::kv::{Operation, Proposal, SimpleWrite, Txn};

/// Examines proposals on any thread.
#[derive(Clone)]
pub struct ProposalInspector(pub Members);

impl Inspect for ProposalInspector {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        // Only members of the oldest version propose requests of the v2 API.
        let allows_v2 = || self.0.get().version() <= Some(Version::OLDEST);
        Proposal::identify(proposal).filter(|_| !Proposal::is_v2(proposal) || allows_v2())
    }

    fn space_effect(&self, proposal: &[u8]) -> SpaceEffect {
        match SimpleWrite::decode(proposal) {
            Some(SimpleWrite::Txn(txn)) if txn.success.puts + txn.failure.puts == 0 => {
                return SpaceEffect::Frees;
            }
            Some(_) => return SpaceEffect::Needs,
            None => {}
        }
        Proposal::decode(Bytes::copy_from_slice(proposal))
            .map_or(SpaceEffect::Needs, |proposal| proposal.space_effect())
    }

    /// Puts and single-key transactions change only the store and the pending batch. A compaction publishes the store,
    /// lease operations change the lessor, and a range may take so long that the log write would look like a disk
    /// stall.
    fn can_apply_early(&self, proposal: &Bytes) -> bool {
        if Proposal::is_put(proposal) || SimpleWrite::decode(proposal).is_some() {
            return true;
        }
        let found = Proposal::decode(proposal.clone()).ok();
        let txn = found.filter(|found| found.operation == Operation::Txn);
        txn.and_then(|txn| Txn::decode_committed(txn.body).ok()).is_some_and(|txn| txn.has_only_single_keys())
    }
}

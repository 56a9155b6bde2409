//! Answers the questions of [`Inspect`] about a proposal, without applying it.

use bytes::Bytes;
use entries::{Inspect, SpaceEffect};

use crate::cluster::{Members, Version};
use crate::kv::{Operation, Proposal, SimpleWrite, Txn};

/// Examines proposals on any thread.
#[derive(Clone)]
pub struct ProposalInspector(pub Members);

impl Inspect for ProposalInspector {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        let id = Proposal::identify(proposal)?;
        // Only members of the oldest version propose requests of the v2 API.
        if Proposal::is_v2(proposal) && self.0.get().version() > Some(Version::OLDEST) {
            return None;
        }
        Some(id)
    }

    fn space_effect(&self, proposal: &[u8]) -> SpaceEffect {
        // A simple write is decoded without the copy that the general decoder needs.
        match SimpleWrite::decode(proposal) {
            Some(SimpleWrite::Txn(txn)) if txn.success.puts + txn.failure.puts == 0 => SpaceEffect::Frees,
            Some(_) => SpaceEffect::Needs,
            None => match Proposal::decode(Bytes::copy_from_slice(proposal)) {
                Ok(proposal) => proposal.space_effect(),
                Err(_) => SpaceEffect::Needs,
            },
        }
    }

    /// Puts and single-key transactions change only the store and the pending batch. A compaction publishes the store,
    /// lease operations change the lessor, and a range may take so long that the log write would look like a disk
    /// stall.
    fn can_apply_early(&self, proposal: &Bytes) -> bool {
        if Proposal::is_put(proposal) || SimpleWrite::decode(proposal).is_some() {
            return true;
        }
        let Ok(Proposal { operation: Operation::Txn, body }) = Proposal::decode(proposal.clone()) else {
            return false;
        };
        Txn::decode_committed(body).is_ok_and(|txn| txn.has_only_single_keys())
    }

    fn changes_permissions(&self, proposal: &[u8]) -> bool {
        !Proposal::is_put(proposal)
            && Proposal::operation_of(proposal).is_some_and(Operation::changes_permissions)
    }
}

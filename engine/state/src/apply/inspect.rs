//! Answers questions about a proposal without applying it: those of [`Inspect`], and whether etcd would differ.

use api::Rejection;
use bytes::Bytes;
use entries::{Inspect, SpaceEffect};

use crate::alarm::ActiveAlarms;
use crate::cluster::{Members, Version};
use crate::kv::{Op, Operation, Proposal, SimpleWrite, Txn};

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

/// Whether an etcd member may have applied a proposal that this member rejected. `cluster/versions.rs` lists the
/// releases. The result of the entry does not depend on this.
pub fn may_have_diverged(
    members: &Members,
    alarms: &ActiveAlarms,
    proposal: &Proposal,
    why: Rejection,
) -> bool {
    let is_denied =
        matches!(why, Rejection::PermissionDenied | Rejection::UserEmpty | Rejection::AuthOldRevision);
    let is_unreadable = why == Rejection::Compacted || why == Rejection::FutureRevision;
    let is_out_of_space = why == Rejection::NoSpace;
    if !is_denied && !is_unreadable && !is_out_of_space {
        return false;
    }

    // While an alarm is active, an outdated etcd may apply any request without permission.
    let is_outdated = members.may_have_outdated_etcd();
    if is_outdated && is_denied && !alarms.all().is_empty() {
        return true;
    }

    // All other differences concern transactions.
    let skips_ranges = members.has_etcd(|release| release.skips_ranges());
    let may_differ = is_outdated || skips_ranges;
    if proposal.operation != Operation::Txn || !may_differ {
        return false;
    }
    let Ok(txn) = Txn::decode_committed(proposal.body.clone()) else { return false };
    if is_out_of_space {
        return is_outdated && txn.has_only_nested_puts();
    }
    txn.outermost().operations().any(|op| match op {
        Op::Range(_) => skips_ranges,
        Op::Put(put) => is_outdated && is_denied && (put.prev_kv || put.lease != 0),
        Op::Txn(_) => is_outdated && is_denied,
        Op::DeleteRange(_) | Op::Unknown => false,
    })
}

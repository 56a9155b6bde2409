//! Finds entries that this member rejects and an etcd member may have applied. `cluster/versions.rs` lists the
//! releases. The result of the entry does not depend on anything here.

use api::Rejection;

use crate::alarm::ActiveAlarms;
use crate::cluster::Members;
use crate::kv::{Op, Operation, Proposal, Txn};

/// Whether an etcd member may have applied a proposal that this member rejected.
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

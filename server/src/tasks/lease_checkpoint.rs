//! The leader periodically writes the remaining TTLs of leases to the log, so that its successor continues from them.

use std::sync::Arc;

use peers::Request;
use state::lease::{CheckpointMode, checkpoint_interval};

use super::next_leader_tick;
use super::versions::PeerKinds;
use crate::Member;

/// The maximum number of checkpoints in one entry, as in etcd.
const MAX_CHECKPOINTS: usize = 1000;
/// An upper bound of one checkpoint's encoded size.
const CHECKPOINT_BYTES: usize = 32;

/// On the leader, proposes checkpoints of the remaining TTLs.
pub(super) async fn checkpoint_leases(member: &Member, peer_kinds: &PeerKinds) {
    let (mut last, mut before) = (member.lessor.now(), None);
    loop {
        next_leader_tick(member, checkpoint_interval(0)).await;
        let (Some(term), Some(wanted)) = (member.lessor.term(), checkpoints_wanted(member, peer_kinds))
        else {
            continue;
        };
        let now = member.lessor.now();
        if before == Some(wanted) && now < last + checkpoint_interval(member.lessor.count()) {
            continue;
        }
        (last, before) = (now, Some(wanted));
        update_checkpoints(member, wanted, term).await;
    }
}

/// Clears the checkpoints of a leader that is about to stop, if a peer has become etcd since the last poll of the
/// versions. That peer may be the next leader, and would never clear them.
pub(crate) fn clear_checkpoints_before_stop(member: &Arc<Member>) {
    let options = member.members.options();
    let Some(term) = member.lessor.term().filter(|_| !options.lease_checkpoint_gate) else { return };
    if member.status.successor().is_none() || member.lessor.outdated(CheckpointMode::Cleared).is_empty() {
        return;
    }
    let (leader, limit) = (Arc::clone(member), options.election);
    member.tasks.wait_for(async move {
        for (id, response) in leader.request_all_peers(&Request::get("/version"), limit).await {
            if let Some(response) = response {
                leader.members.set_release(id, crate::version::etcd_release_of(&response));
            }
        }
        if leader.members.has_etcd(|_| true) {
            leader.within(limit, update_checkpoints(&leader, CheckpointMode::Cleared, term)).await;
        }
    });
}

async fn update_checkpoints(member: &Member, wanted: CheckpointMode, term: u64) {
    let batch_size = (member.limits.max_request_bytes / CHECKPOINT_BYTES).clamp(1, MAX_CHECKPOINTS);
    // In the order of the store, and the same in every run.
    let mut outdated = member.lessor.outdated(wanted);
    outdated.sort_unstable();
    for ids in outdated.chunks(batch_size) {
        // Renewals clear checkpoints on this same thread, so their entries follow these in the log.
        let outcome = member.checkpoint(member.lessor.begin_checkpoints(ids, wanted), term).await;
        member.lessor.end_checkpoints(ids);
        if let Err(status) = outcome {
            tracing::debug!(error = %status.message, "failed to checkpoint leases");
            break;
        }
    }
}

/// `None` while a peer's implementation is unknown. A peer that has never started may turn out to be etcd.
fn checkpoints_wanted(member: &Member, peer_kinds: &PeerKinds) -> Option<CheckpointMode> {
    if member.members.options().lease_checkpoint_gate {
        return Some(CheckpointMode::Kept);
    }
    if member.members.has_etcd(|_| true) {
        return Some(CheckpointMode::Cleared);
    }
    let mut wanted = Some(CheckpointMode::Kept);
    for peer in member.members.get().others(member.member_id) {
        match peer_kinds.is_graven(peer.id) {
            Some(true) => {}
            None if !peer.name.is_empty() => wanted = None,
            Some(false) | None => return Some(CheckpointMode::Cleared),
        }
    }
    wanted
}

//! The leader's work for leases: it checkpoints their TTLs, and revokes those that have expired.
//!
//! The leader periodically writes the remaining TTLs of leases to the log, so that its successor continues from them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest};
use peers::Request;
use state::kv::Operation;
use state::lease::{CheckpointMode, ExpiredLease, RevocationPacer, checkpoint_interval};
use tokio::sync::watch;

use super::revision_skip::is_skip_pending;
use super::versions::PeerKinds;
use crate::Member;
use crate::apply::{InternalProposal, Ticket};
use crate::member::IDLE_INTERVAL;

/// The maximum number of checkpoints in one entry, as in etcd.
const MAX_CHECKPOINTS: usize = 1000;
/// An upper bound of one checkpoint's encoded size.
const CHECKPOINT_BYTES: usize = 32;
/// The checkpoints of a lease with this much time left are at least [`IDLE_INTERVAL`] apart.
const LONG_TTL: Duration = Duration::from_secs(500);
/// The longest wait for the versions of the voters before a transfer or a stop.
const MAX_VERSION_WAIT: Duration = Duration::from_secs(2);

/// On the leader, proposes checkpoints of the remaining TTLs.
pub(super) async fn checkpoint_leases(member: &Member, peer_kinds: &PeerKinds) {
    let (mut last, mut before) = (member.handles.lessor.now(), None);
    let mut added = watch_added_members(member);
    loop {
        // A new member may be etcd, and may be the leader in less than an interval.
        tokio::select! {
            biased;
            _ = added.changed() => {}
            () = next_pass(member) => {}
        }
        if !member.status.is_leader() {
            clear_checkpoints_under_etcd(member, peer_kinds).await;
            continue;
        }
        // A checkpoint would replace a deadline of the library that is not converted yet.
        if super::has_clock_of_library(member) {
            continue;
        }
        let wanted = checkpoints_wanted(member, peer_kinds, &added.borrow());
        let Some((term, wanted)) = member.handles.lessor.term().zip(wanted) else { continue };
        let now = member.handles.lessor.now();
        if before == Some((term, wanted)) && now < last + checkpoint_interval(member.handles.lessor.count()) {
            continue;
        }
        (last, before) = (now, Some((term, wanted)));
        update_checkpoints(member, wanted, term).await;
    }
}

async fn next_pass(member: &Member) {
    let (lessor, interval) = (&member.handles.lessor, checkpoint_interval(0));
    let has_only_long_leases = || lessor.time_to_next_expiry().is_some_and(|time| time > LONG_TTL);
    if lessor.count() == 0 || (member.is_sole_member() && has_only_long_leases()) {
        member.next_poll(interval, IDLE_INTERVAL).await;
    } else {
        member.sleep(interval).await;
    }
}

/// The current members that had not started yet at some time during this run.
fn watch_added_members(member: &Member) -> watch::Receiver<BTreeSet<u64>> {
    let (sender, receiver) = watch::channel(BTreeSet::new());
    member.members().on_change(move |membership| {
        sender.send_if_modified(|added| {
            added.retain(|id| membership.member(*id).is_some());
            let known = added.len();
            added.extend(membership.members.iter().filter(|peer| peer.name.is_empty()).map(|peer| peer.id));
            added.len() > known
        });
    });
    receiver
}

/// On a voting follower, clears the checkpoints that an etcd leader has inherited, because it never clears them itself. A
/// Graven leader leaves them if it crashes before it notices an etcd member.
async fn clear_checkpoints_under_etcd(member: &Member, peer_kinds: &PeerKinds) {
    if member.members().options().lease_checkpoint_gate
        || !member.is_voter()
        || peer_kinds.is_graven(member.status.leader()) != Some(false)
    {
        return;
    }
    for ids in member.handles.lessor.with_checkpoints().chunks(batch_size(member)) {
        let checkpoints = ids.iter().map(|&id| LeaseCheckpoint { id, remaining_ttl: 0 }).collect();
        let request = LeaseCheckpointRequest { checkpoints };
        if let Err(status) = member.commit(Operation::LeaseCheckpoint, &request).await {
            return tracing::debug!(error = %status.message, "failed to clear lease checkpoints");
        }
    }
}

/// Clears the checkpoints of a leader that is about to stop, if any peer has become etcd. Blocks.
pub(crate) fn clear_checkpoints_before_stop(member: &Arc<Member>) {
    let Some(term) = term_with_checkpoints(member).filter(|_| member.status.successor().is_some()) else {
        return;
    };
    let leader = Arc::clone(member);
    member.tasks.wait_for(async move { clear_checkpoints_beside_etcd(&leader, term).await });
}

/// The same before a transfer. Not only `to` matters, because it may fail before it has learned of an etcd member.
pub(crate) async fn clear_checkpoints_before_transfer(leader: &Member, to: u64) {
    let is_peer = leader.members().get().others(leader.member_id()).any(|peer| peer.id == to);
    if let Some(term) = term_with_checkpoints(leader).filter(|_| is_peer) {
        clear_checkpoints_beside_etcd(leader, term).await;
    }
}

/// An etcd leader would renew a lease only for the TTL of its checkpoint. A voter may have become etcd since the last poll.
async fn clear_checkpoints_beside_etcd(leader: &Member, term: u64) {
    let limit = leader.election_timeout().min(MAX_VERSION_WAIT);
    let versions = leader.request_voters(&Request::get("/version"), limit).await;
    for (id, response) in versions {
        if let Some(response) = response {
            leader.members().set_release(id, crate::version::etcd_release_of(&response));
        }
    }
    if leader.members().has_etcd(|_| true) {
        leader
            .within(leader.election_timeout(), update_checkpoints(leader, CheckpointMode::Cleared, term))
            .await;
    }
}

/// The term of a leader that has checkpoints which an etcd member must not inherit.
fn term_with_checkpoints(member: &Member) -> Option<u64> {
    let is_gate_on = member.members().options().lease_checkpoint_gate;
    member
        .handles
        .lessor
        .term()
        .filter(|_| !is_gate_on && !member.handles.lessor.outdated(CheckpointMode::Cleared).is_empty())
}

pub(super) fn batch_size(member: &Member) -> usize {
    (member.limits.max_request_bytes / CHECKPOINT_BYTES).clamp(1, MAX_CHECKPOINTS)
}

async fn update_checkpoints(member: &Member, wanted: CheckpointMode, term: u64) {
    // In the order of the store, and the same in every run.
    let mut outdated = member.handles.lessor.outdated(wanted);
    outdated.sort_unstable();
    for ids in outdated.chunks(batch_size(member)) {
        // A transfer may have found an etcd member meanwhile. It has cleared only the checkpoints so far.
        if wanted == CheckpointMode::Kept
            && !member.members().options().lease_checkpoint_gate
            && member.members().has_etcd(|_| true)
        {
            break;
        }
        // Renewals clear checkpoints on this same thread, so their entries follow these in the log.
        let outcome = member.checkpoint(member.handles.lessor.begin_checkpoints(ids, wanted), term).await;
        member.handles.lessor.end_checkpoints(ids);
        if let Err(status) = outcome {
            tracing::debug!(error = %status.message, "failed to checkpoint leases");
            break;
        }
    }
}

/// `None` while the implementation of an older peer is unknown. A peer that was `added` counts as etcd until it responds.
fn checkpoints_wanted(
    member: &Member,
    peer_kinds: &PeerKinds,
    added: &BTreeSet<u64>,
) -> Option<CheckpointMode> {
    if member.members().options().lease_checkpoint_gate {
        return Some(CheckpointMode::Kept);
    }
    if member.members().has_etcd(|_| true) {
        return Some(CheckpointMode::Cleared);
    }
    let mut wanted = Some(CheckpointMode::Kept);
    for peer in member.members().get().others(member.member_id()) {
        match peer_kinds.is_graven(peer.id) {
            Some(true) => {}
            // It cannot lead before it responds.
            None if peer.is_learner && !added.contains(&peer.id) => {}
            None if !added.contains(&peer.id) => wanted = None,
            Some(false) | None => return Some(CheckpointMode::Cleared),
        }
    }
    wanted
}

const SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// The interval between two groups of revocations while more leases wait.
const PACE_INTERVAL: Duration = Duration::from_millis(1);

/// Lease expiry: the leader finds expired leases and proposes their revocation.
///
/// A lease expires when its TTL has passed on the leader's clock since the last renewal (`state::lease`). A new
/// leader restarts the TTL, or continues from a lease checkpoint. The keys are deleted when the revocation is applied,
/// which `etcd_debugging_server_lease_expired_total` counts.
pub(super) struct LeaseExpiry {
    next_scan: Instant,
    pacer: RevocationPacer,
    has_backlog: bool,
}

impl LeaseExpiry {
    pub(super) fn new(now: Instant) -> LeaseExpiry {
        LeaseExpiry { next_scan: now, pacer: RevocationPacer::default(), has_backlog: false }
    }

    /// Proposes the revocations that are due, and returns the time until the next step. Each scan also removes expired
    /// tokens.
    pub(super) fn step(&mut self, member: &Member, now: Instant) -> Duration {
        if now >= self.next_scan {
            self.next_scan = now + SCAN_INTERVAL;
            // Unrelated to leases: the authorizer's tokens and login failures expire on the same timer.
            member.authorizer().remove_expired();
            // A revocation takes a revision.
            self.has_backlog = !is_skip_pending(member);
        }
        self.has_backlog = self.has_backlog && revoke_expired(member, &mut self.pacer);
        if self.has_backlog { PACE_INTERVAL } else { self.next_scan.saturating_duration_since(now) }
    }
}

/// Proposes as many revocations as the pace allows. Returns whether more leases may be waiting.
fn revoke_expired(member: &Member, pacer: &mut RevocationPacer) -> bool {
    // The pacer uses the raft driver's clock. The lessor has a separate clock, for TTLs.
    let now = member.now();
    while pacer.admits(now, member.handles.lessor.revocations_in_flight()) {
        let Some(expired) = member.handles.lessor.next_expired() else {
            pacer.idle();
            return false;
        };
        // The number of keys only sets the pace. A read error is ignored: apply reads the same pages and handles it.
        let keys = member.reader().view().contents().count_lease_keys(expired.id).unwrap_or(0);
        pacer.proposed(now, keys as usize);
        revoke(member, expired);
    }
    true
}

/// Proposes an ordinary revocation, but only in the term that detected the expiry: the next leader extends every lease.
fn revoke(member: &Member, ExpiredLease { id, term, .. }: ExpiredLease) {
    // No client waits for this proposal. With this ticket, the state machine reports the result to the lessor.
    let ticket = Ticket::Internal(InternalProposal::ExpireLease);
    if let Err(status) =
        member.propose_own(ticket, Operation::LeaseRevoke, &LeaseRevokeRequest { id }, Some(term))
    {
        member.handles.lessor.revocation_ended(Err(status.message.into()));
    }
}

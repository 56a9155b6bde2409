//! Changes of members, versions and leadership.

use std::fmt::Display;
use std::time::Duration;

use api::graven::MemberRecord;
use tracing::{info, warn};

use super::{cluster_id, hex, list, local_member_id};

/// Logs a line that names the cluster and the local member.
macro_rules! info_in_cluster {
    ($($rest:tt)*) => { info!(cluster_id = cluster_id(), local_member_id = local_member_id(), $($rest)*) };
}

/// Logs how a member's record differs from the one before.
pub(crate) fn member_changed(before: Option<&MemberRecord>, after: &MemberRecord) {
    let member_id = hex(after.id);
    let urls = peer_urls(after);
    let is_learner = after.is_learner;
    let Some(before) = before else {
        return info_in_cluster!(
            added_peer_id = member_id,
            added_peer_peer_urls = urls,
            added_peer_is_learner = is_learner,
            member_id,
            is_learner,
            "added member"
        );
    };
    if before.is_learner != is_learner {
        info_in_cluster!(promoted_member_id = member_id, member_id, is_learner, "promote member");
    }
    if before.peer_urls != after.peer_urls {
        info_in_cluster!(
            updated_remote_peer_id = member_id,
            updated_remote_peer_urls = urls,
            updated_remote_peer_is_learner = is_learner,
            member_id,
            is_learner,
            "updated member"
        );
    }
}

/// A member was removed.
pub(crate) fn member_removed(member: &MemberRecord) {
    info_in_cluster!(
        removed_remote_peer_id = hex(member.id),
        removed_remote_peer_urls = peer_urls(member),
        removed_remote_peer_is_learner = member.is_learner,
        member_id = hex(member.id),
        "removed member"
    );
}

fn peer_urls(member: &MemberRecord) -> Box<[u8]> {
    let redacted: Vec<String> =
        member.peer_urls.iter().map(|url| base::text::redact_passwords(url)).collect();
    list(&redacted)
}

/// A membership change that this member proposed was applied.
pub fn change_applied(kind: entries::MembershipKind, member: u64) {
    use entries::MembershipKind::{AddLearner, AddVoter, Remove, Update};
    let raft_conf_change = match kind {
        AddVoter => "ConfChangeAddNode",
        AddLearner => "ConfChangeAddLearnerNode",
        Remove => "ConfChangeRemoveNode",
        Update => "ConfChangeUpdateNode",
    };
    info!(
        local_member_id = local_member_id(),
        raft_conf_change,
        raft_conf_change_node_id = hex(member),
        "applied a configuration change through raft"
    );
}

/// The leader proposes a cluster version.
pub fn version_proposed<V: Display>(from: Option<V>, to: V) {
    match from {
        None => info!(cluster_version = %to, "setting up initial cluster version using v3 API"),
        Some(from) => info!(%from, %to, "updating cluster version using v3 API"),
    }
}

/// The leader's proposal of a cluster version was applied.
pub fn version_accepted(version: impl Display) {
    info!(cluster_version = %version, "cluster version is updated");
}

/// Logs how the applied cluster version differs from the one before.
pub(crate) fn version_changed<V: Display + Ord>(before: Option<V>, after: Option<V>, server_version: &str) {
    let Some(to) = after else { return };
    if before.as_ref() == Some(&to) {
        return;
    }

    match &before {
        None => info_in_cluster!(cluster_version = %to, "set initial cluster version"),
        Some(from) => info_in_cluster!(%from, %to, "updated cluster version"),
    }
    info!(cluster_version = %to, "enabled capabilities for version");
    if before.is_some_and(|from| to < from) {
        info!(target_version = %to, server_version, "The server is ready to downgrade");
    }
}

/// A peer did not report its version.
pub fn version_unknown(member: &MemberRecord) {
    let remote_member_id = hex(member.id);
    let error = "the member does not respond";
    for url in &member.peer_urls {
        let address = format!("{}/version", base::text::redact_passwords(url));
        warn!(name: "starting", address, remote_member_id, error, "failed to reach the peer URL");
    }
    warn!(name: "starting", remote_member_id, error, "failed to get version");
}

/// A peer has a newer version than this leader.
pub fn higher_version_found(own: &str, member: u64, version: &str) {
    warn!(
        name: "starting",
        local_member_version = own,
        remote_member_id = hex(member),
        remote_member_version = version,
        "leader found higher-versioned member"
    );
}

/// A leader transfer begins.
pub fn transfer_starting(to: u64) {
    info!(
        local_member_id = local_member_id(),
        current_leader_member_id = local_member_id(),
        transferee_member_id = hex(to),
        "leadership transfer starting"
    );
}

/// A leader transfer has succeeded.
pub fn transfer_finished(leader: u64, took: Duration) {
    info!(
        local_member_id = local_member_id(),
        old_leader_member_id = local_member_id(),
        new_leader_member_id = hex(leader),
        ?took,
        "leadership transfer finished"
    );
}

/// A leader transfer has failed.
pub fn transfer_failed(error: &str) {
    warn!(name: "starting", local_member_id = local_member_id(), error, "leadership transfer failed");
}

/// A member stops without a leader transfer.
pub fn transfer_skipped(status: &entries::Status, voters: usize) {
    let reason = if !status.is_leader() {
        "; local server is not leader"
    } else if voters == 1 {
        " for single voting member cluster"
    } else {
        return transfer_failed("etcdserver: unhealthy cluster");
    };
    info!(
        local_member_id = local_member_id(),
        current_leader_member_id = hex(status.leader()),
        "skipped leadership transfer{reason}"
    );
}

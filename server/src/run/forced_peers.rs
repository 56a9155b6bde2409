//! Keeps a cluster running when a peer was forced behind a partition, where no probe could find the others.
//!
//! A forced peer reports to every old member that it was removed, as the peers of a removed member do. That stops the
//! members which the operator has given up, when they start again. But a process that was connected to the peer before has
//! not failed, so it asks its own cluster: a linearizable read applies every removal that the peer can know of, unless the
//! peer has another history. If the member is still listed then, it ignores that peer for good.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use peers::RemovalReport;
use tracing::error;

use crate::Member;

/// How long the cluster may be without a leader when the partition ends.
const MAX_ELECTIONS: u32 = 5;
const FILE: &str = "forced-peers";

/// The file with the IDs of those peers. Without it a restart would stop the member.
#[derive(Clone)]
pub(crate) struct ForcedPeers(PathBuf);

impl ForcedPeers {
    pub(crate) fn in_dir(member: &Path) -> ForcedPeers {
        ForcedPeers(member.join(FILE))
    }

    /// Call this before the member sends requests to its peers.
    pub(crate) fn ignore_at(&self, member: &Member) {
        self.ids().into_iter().for_each(|id| member.ignore_peer(id));
    }

    /// Calls `stop`, now or from a task, unless the peer was forced. There is no `member` early in a start.
    pub(crate) fn check(
        &self,
        RemovalReport { peer, was_connected }: RemovalReport,
        member: Option<Arc<Member>>,
        stop: impl FnOnce() + Send + 'static,
    ) {
        if self.ids().contains(&peer) {
            return log_split(peer);
        }
        let Some(member) = member.filter(|member| was_connected && member.status.leader() != peer) else {
            return stop();
        };
        member.ignore_peer(peer);
        let (file, owned) = (self.clone(), Arc::clone(&member));
        member.tasks.spawn(async move {
            if !is_still_listed(&owned).await {
                return stop();
            }
            file.add(peer);
            log_split(peer);
        });
    }

    fn ids(&self) -> Vec<u64> {
        let text = fs::read_to_string(&self.0).unwrap_or_default();
        text.lines().filter_map(|line| u64::from_str_radix(line, 16).ok()).collect()
    }

    fn add(&self, peer: u64) {
        let lines: String = self.ids().into_iter().chain([peer]).map(|id| format!("{id:x}\n")).collect();
        if let Err(error) = base::files::write_atomic(&self.0, lines.as_bytes()) {
            error!(%error, "cannot write member/{FILE}; remove the forced peer before this member restarts");
        }
    }
}

async fn is_still_listed(member: &Member) -> bool {
    let (started, election) = (member.now(), member.election_timeout());
    while member.catch_up().await.is_err() {
        if member.elapsed(started) >= MAX_ELECTIONS * election {
            return false;
        }
        member.sleep(election / 4).await;
    }
    member.members().get().member(member.member_id()).is_some()
}

fn log_split(peer: u64) {
    error!(
        remote_peer_id = format!("{peer:x}"),
        "a peer was forced while this cluster was running, so two clusters may accept writes. To keep this one, stop that \
         peer and run `gravenctl member remove` for it. To keep the forced one, stop all members of this one"
    );
}

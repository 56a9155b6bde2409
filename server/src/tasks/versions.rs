//! The leader polls the members' versions, sets the cluster version, and ends a completed downgrade.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use api::membershippb::{ClusterVersionSetRequest, DowngradeInfoSetRequest};
use front::grpc::Status;
use peers::Request;

use super::StartupCheckError;
use crate::cluster::{GRAVEN_HEADER, Version};
use crate::kv::Operation;
use crate::logging::events;
use crate::member::Member;

/// The polling interval, as in etcd.
const INTERVAL: Duration = Duration::from_secs(4);

/// The polling interval until the cluster version is decided.
const UNDECIDED_INTERVAL: Duration = Duration::from_millis(250);

/// Whether each peer was Graven or etcd in its last response.
#[derive(Default)]
pub(super) struct PeerKinds(RefCell<BTreeMap<u64, bool>>);

impl PeerKinds {
    pub(super) fn is_graven(&self, id: u64) -> Option<bool> {
        self.0.borrow().get(&id).copied()
    }
}

impl Member {
    /// Fails if this member reports a version lower than the cluster version.
    pub fn check_version(&self) -> Result<(), StartupCheckError> {
        let server = self.members.options().version.clone();
        match self.members.get().version() {
            Some(cluster) if Version::parse(&server) < Some(cluster) => {
                Err(StartupCheckError::Version { server, cluster: cluster.to_string() })
            }
            _ => Ok(()),
        }
    }

    /// Followers poll too: when one becomes leader, its predecessor may no longer respond.
    pub(super) async fn monitor_versions(&self, peer_kinds: &PeerKinds) {
        let mut leadership = self.peering.notifier.leadership();
        loop {
            if !leadership.borrow_and_update().is_leader {
                self.reported_versions(peer_kinds).await;
                self.learn_version().await;
            } else if let Err(status) = self.decide_version(peer_kinds).await {
                tracing::warn!(error = %status.message, "failed to update cluster version");
            }
            let is_decided = self.members.get().version() > Some(Version::PROVISIONAL);
            self.within(if is_decided { INTERVAL } else { UNDECIDED_INTERVAL }, leadership.changed()).await;
        }
    }

    /// Copies the leader's cluster version if this member has none. etcdutl's restore keeps the version and gravenutl's
    /// does not, so an etcd leader may have one that is in no log entry.
    async fn learn_version(&self) -> Option<()> {
        let is_missing = || self.members.get().version().is_none().then_some(());
        is_missing()?;
        let response = self.request_peer(self.status.leader(), Request::get("/version"), INTERVAL).await?;
        let body: serde_json::Value = serde_json::from_slice(&response.body).ok()?;
        let ver = Version::parse(body["etcdcluster"].as_str()?)?.with_patch();
        self.with_timeout(self.catch_up()).await.ok()?;
        is_missing()?;
        self.propose_and_wait(Operation::ClusterVersionSet, &ClusterVersionSetRequest { ver }, None)
            .await
            .ok()
    }

    async fn decide_version(&self, peer_kinds: &PeerKinds) -> Result<(), Status> {
        self.catch_up().await?;
        let ids = || self.members.get().members.iter().map(|member| member.id).collect::<Vec<_>>();
        let (queried, term) = (ids(), self.lessor.term());
        let reported = self.reported_versions(peer_kinds).await;
        // A member that was added meanwhile may have a lower version.
        let next = self.members.get().next_version(&reported).filter(|_| term.is_some() && queried == ids());
        let Some(next) = next else { return Ok(()) };
        events::cluster::version_proposed(self.members.get().version(), next);
        let request = ClusterVersionSetRequest { ver: next.with_patch() };
        self.propose_and_wait(Operation::ClusterVersionSet, &request, term).await?;
        events::cluster::version_accepted(next);
        Ok(())
    }

    pub(super) async fn monitor_downgrade(&self, peer_kinds: &PeerKinds) {
        loop {
            self.next_leader_tick(self.members.options().downgrade_check).await;
            let Some(target) = self.members.get().downgrade.clone() else { continue };
            let reported = self.reported_versions(peer_kinds).await;
            if self.members.get().is_downgraded(&reported) {
                match self.set_downgrade(None).await {
                    Ok(()) => tracing::info!("cluster-version" = target, "the cluster has been downgraded"),
                    Err(status) => tracing::warn!(error = %status.message, "failed to cancel downgrade"),
                }
            }
        }
    }

    pub(crate) async fn set_downgrade(&self, target: Option<Version>) -> Result<(), Status> {
        let ver = target.map(Version::with_patch).unwrap_or_default();
        let request = DowngradeInfoSetRequest { enabled: target.is_some(), ver };
        self.with_timeout(self.propose_and_wait(Operation::DowngradeInfoSet, &request, None)).await
    }

    /// The versions of all members; `None` for one that does not respond.
    async fn reported_versions(&self, peer_kinds: &PeerKinds) -> Vec<Option<Version>> {
        let options = self.members.options();
        let responses = self
            .request_all_peers(&Request::get("/version"), Duration::from_secs(1) + options.election)
            .await;
        // A new cluster polls often, and its members are still starting.
        let warns = self.status.is_leader() && self.members.get().version() > Some(Version::PROVISIONAL);
        let of_peers = responses.into_iter().map(|(id, response)| {
            if warns
                && response.is_none()
                && let Some(member) = self.members.get().member(id)
            {
                events::cluster::version_unknown(member);
            }
            let response = response?;
            let body: serde_json::Value = serde_json::from_slice(&response.body).ok()?;
            let reported = body["etcdserver"].as_str()?;
            let version = Version::parse(reported)?;
            if warns && Some(version) > Version::parse(&options.version) {
                events::cluster::higher_version_found(&options.version, id, reported);
            }
            peer_kinds.0.borrow_mut().insert(id, response.header(GRAVEN_HEADER).is_some());
            self.members.set_release(id, crate::cluster::etcd_release_of(&response));
            Some(version)
        });
        of_peers.chain([Version::parse(&options.version)]).collect()
    }
}

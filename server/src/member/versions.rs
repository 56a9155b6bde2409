//! The leader asks all members for their versions, settles the cluster's, and ends a downgrade that is complete.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use api::membershippb::{ClusterVersionSetRequest, DowngradeInfoSetRequest};
use front::grpc::Status;
use peers::Request;
use tokio::time::timeout;

use super::{Member, Unfit};
use crate::cluster::Version;
use crate::kv::Operation;

/// The header by which `/version` tells peers that a member is Graven's.
pub(crate) const GRAVEN_HEADER: &str = "X-Graven-Version";

/// How often the members are asked, as in etcd.
const INTERVAL: Duration = Duration::from_secs(4);

/// The same while the cluster has no version of its members' yet.
const UNDECIDED_INTERVAL: Duration = Duration::from_millis(250);

/// Which peers were Graven's when they last answered.
#[derive(Default)]
pub(super) struct Census(RefCell<BTreeMap<u64, bool>>);

impl Census {
    pub(super) fn is_graven(&self, id: u64) -> Option<bool> {
        self.0.borrow().get(&id).copied()
    }
}

impl Member {
    /// Refuses a member that reports an older version than its cluster has.
    pub fn check_version(&self) -> Result<(), Unfit> {
        let server = self.members.options().version.clone();
        match self.members.get().version() {
            Some(cluster) if Version::parse(&server) < Some(cluster) => {
                Err(Unfit::Version { server, cluster: cluster.to_string() })
            }
            _ => Ok(()),
        }
    }

    /// Followers ask as well: when one of them comes to lead, its predecessor may not answer any more.
    pub(super) async fn monitor_versions(&self, census: &Census) {
        let mut leadership = self.peering.notices.leadership();
        loop {
            if !leadership.borrow_and_update().is_leader {
                self.reported_versions(census).await;
                self.learn_version().await;
            } else if let Err(status) = self.settle_version(census).await {
                tracing::warn!(error = %status.message, "failed to update cluster version");
            }
            let is_decided = self.members.get().version() > Some(Version::PROVISIONAL);
            _ = timeout(if is_decided { INTERVAL } else { UNDECIDED_INTERVAL }, leadership.changed()).await;
        }
    }

    /// etcdutl's restore keeps the cluster version and gravenutl's does not, so an etcd may lead with one that is in no entry.
    async fn learn_version(&self) -> Option<()> {
        let is_missing = || self.members.get().version().is_none().then_some(());
        is_missing()?;
        let answer = self.ask(self.status.leader(), Request::get("/version"), INTERVAL).await?;
        let page: serde_json::Value = serde_json::from_slice(&answer.body).ok()?;
        let ver = Version::parse(page["etcdcluster"].as_str()?)?.in_full();
        self.in_time(self.catch_up()).await.ok()?;
        is_missing()?;
        self.agree(Operation::ClusterVersionSet, &ClusterVersionSetRequest { ver }, None).await.ok()
    }

    async fn settle_version(&self, census: &Census) -> Result<(), Status> {
        self.catch_up().await?;
        let ids = || self.members.get().members.iter().map(|member| member.id).collect::<Vec<_>>();
        let (asked, term) = (ids(), self.lessor.term());
        let reported = self.reported_versions(census).await;
        // Whoever was added meanwhile may be older.
        let next = self.members.get().next_version(&reported).filter(|_| term.is_some() && asked == ids());
        let Some(next) = next else { return Ok(()) };
        self.agree(Operation::ClusterVersionSet, &ClusterVersionSetRequest { ver: next.in_full() }, term)
            .await
    }

    pub(super) async fn monitor_downgrade(&self, census: &Census) {
        loop {
            self.next_round(self.members.options().downgrade_check).await;
            let Some(target) = self.members.get().downgrade.clone() else { continue };
            let reported = self.reported_versions(census).await;
            if self.members.get().is_downgraded(&reported) {
                match self.set_downgrade(None).await {
                    Ok(()) => tracing::info!("cluster-version" = target, "the cluster has been downgraded"),
                    Err(status) => tracing::warn!(error = %status.message, "failed to cancel downgrade"),
                }
            }
        }
    }

    /// Begins a downgrade, or ends it.
    pub(crate) async fn set_downgrade(&self, target: Option<Version>) -> Result<(), Status> {
        let ver = target.map(Version::in_full).unwrap_or_default();
        let request = DowngradeInfoSetRequest { enabled: target.is_some(), ver };
        self.in_time(self.agree(Operation::DowngradeInfoSet, &request, None)).await
    }

    /// Of all members; `None` for one that does not tell.
    async fn reported_versions(&self, census: &Census) -> Vec<Option<Version>> {
        let options = self.members.options();
        let answers =
            self.ask_all(&Request::get("/version"), Duration::from_secs(1) + options.election).await;
        let of_peers = answers.into_iter().map(|(id, answer)| {
            let answer = answer?;
            let page: serde_json::Value = serde_json::from_slice(&answer.body).ok()?;
            let version = Version::parse(page["etcdserver"].as_str()?)?;
            census.0.borrow_mut().insert(id, answer.header(GRAVEN_HEADER).is_some());
            Some(version)
        });
        of_peers.chain([Version::parse(&options.version)]).collect()
    }
}

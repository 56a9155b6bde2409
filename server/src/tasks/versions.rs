//! The leader polls the members' versions, sets the cluster version, and ends a completed downgrade.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use api::membershippb::{ClusterVersionSetRequest, DowngradeInfoSetRequest};
use net::front::grpc::Status;
use peers::Request;
use state::cluster::{GRAVEN_HEADER, Version};
use state::kv::Operation;

use super::corruption_check::StartupCheckError;
use super::next_leader_tick;
use crate::Member;
use crate::logging::events;
use crate::version::version_in;

/// The polling interval, as in etcd.
const INTERVAL: Duration = Duration::from_secs(4);

/// The polling interval until the cluster version is decided.
const UNDECIDED_INTERVAL: Duration = Duration::from_millis(250);

/// Whether each peer was Graven or etcd in its last response, and its version then.
#[derive(Default)]
pub(super) struct PeerKinds(RefCell<BTreeMap<u64, (bool, Version)>>);

impl PeerKinds {
    pub(super) fn is_graven(&self, id: u64) -> Option<bool> {
        self.0.borrow().get(&id).map(|(is_graven, _)| *is_graven)
    }

    fn version(&self, id: u64) -> Option<Version> {
        self.0.borrow().get(&id).map(|(_, version)| *version)
    }
}

/// Fails if this member reports a version lower than the cluster version.
pub(crate) fn check_version(member: &Member) -> Result<(), StartupCheckError> {
    let server = member.members().options().version.clone();
    match member.members().get().version() {
        Some(cluster) if Version::parse(&server) < Some(cluster) => {
            Err(StartupCheckError::Version { server, cluster: cluster.to_string() })
        }
        _ => Ok(()),
    }
}

/// Followers poll too: when one becomes leader, its predecessor may no longer respond.
pub(super) async fn monitor_versions(member: &Member, peer_kinds: &PeerKinds) {
    let mut leadership = member.handles.notifier.leadership();
    loop {
        if !leadership.borrow_and_update().is_leader {
            reported_versions(member, peer_kinds).await;
            learn_version(member).await;
        } else if let Err(status) = decide_version(member, peer_kinds).await {
            tracing::warn!(name: "starting", error = %status.message, "failed to update cluster version");
        }
        let is_decided = member.members().get().version() > Some(Version::PROVISIONAL);
        member.within(if is_decided { INTERVAL } else { UNDECIDED_INTERVAL }, leadership.changed()).await;
        if is_decided && member.is_sole_member() {
            member.handles.activity.resumed().await;
        }
    }
}

/// Copies the leader's cluster version if this member has none. etcdutl's restore keeps the version and gravenutl's
/// does not, so an etcd leader may have one that is in no log entry.
async fn learn_version(member: &Member) -> Option<()> {
    let is_missing = || member.members().get().version().is_none().then_some(());
    is_missing()?;
    let response = member.request_peer(member.status.leader(), Request::get("/version"), INTERVAL).await?;
    let ver = Version::parse(&version_in(&response, "etcdcluster")?)?.with_patch();
    member.with_timeout(member.catch_up()).await.ok()?;
    is_missing()?;
    member.propose_and_wait(Operation::ClusterVersionSet, &ClusterVersionSetRequest { ver }, None).await.ok()
}

async fn decide_version(member: &Member, peer_kinds: &PeerKinds) -> Result<(), Status> {
    member.catch_up().await?;
    let ids = || member.members().get().members.iter().map(|record| record.id).collect::<Vec<_>>();
    let (queried, term) = (ids(), member.handles.lessor.term());
    let reported = reported_versions(member, peer_kinds).await;
    // A member that was added meanwhile may have a lower version.
    let next = member.members().get().next_version(&reported).filter(|_| term.is_some() && queried == ids());
    let Some(next) = next else { return Ok(()) };
    events::cluster::version_proposed(member.members().get().version(), next);
    let request = ClusterVersionSetRequest { ver: next.with_patch() };
    member.propose_and_wait(Operation::ClusterVersionSet, &request, term).await?;
    events::cluster::version_accepted(next);
    Ok(())
}

pub(super) async fn monitor_downgrade(member: &Member, peer_kinds: &PeerKinds) {
    loop {
        if member.members().get().downgrade.is_none() {
            member.handles.activity.resumed().await;
        }
        next_leader_tick(member, member.members().options().downgrade_check).await;
        let Some(target) = member.members().get().downgrade.clone() else { continue };
        let reported = reported_versions(member, peer_kinds).await;
        if member.members().get().is_downgraded(&reported) {
            match set_downgrade(member, None).await {
                Ok(()) => tracing::info!("cluster-version" = target, "the cluster has been downgraded"),
                Err(status) => tracing::warn!(error = %status.message, "failed to cancel downgrade"),
            }
        }
    }
}

pub(crate) async fn set_downgrade(member: &Member, target: Option<Version>) -> Result<(), Status> {
    let ver = target.map(Version::with_patch).unwrap_or_default();
    let request = DowngradeInfoSetRequest { enabled: target.is_some(), ver };
    member.commit(Operation::DowngradeInfoSet, &request).await
}

/// The versions of all members; `None` for one that does not respond. A silent learner that has run before counts with
/// its last version. If that is unknown it is left out, so that a lost learner blocks no upgrade of the voters.
async fn reported_versions(member: &Member, peer_kinds: &PeerKinds) -> Vec<Option<Version>> {
    let options = member.members().options();
    let mut responses =
        member.request_all_peers(&Request::get("/version"), Duration::from_secs(1) + options.election).await;
    let membership = member.members().get();
    let is_optional = |id| membership.member(id).is_some_and(|peer| peer.is_learner && !peer.name.is_empty());
    let silent = responses.extract_if(.., |(id, response)| response.is_none() && is_optional(*id));
    let remembered: Vec<_> = silent.filter_map(|(id, _)| peer_kinds.version(id)).map(Some).collect();
    // A new cluster polls often, and its members are still starting.
    let warns = member.status.is_leader() && member.members().get().version() > Some(Version::PROVISIONAL);
    let of_peers = responses.into_iter().map(|(id, response)| {
        if warns
            && response.is_none()
            && let Some(record) = member.members().get().member(id)
        {
            events::cluster::version_unknown(record);
        }
        let response = response?;
        let reported = &version_in(&response, "etcdserver")?;
        let version = Version::parse(reported)?;
        if warns && Some(version) > Version::parse(&options.version) {
            events::cluster::higher_version_found(&options.version, id, reported);
        }
        peer_kinds.0.borrow_mut().insert(id, (response.header(GRAVEN_HEADER).is_some(), version));
        member.members().set_release(id, crate::version::etcd_release_of(&response));
        Some(version)
    });
    of_peers.chain(remembered).chain([Version::parse(&options.version)]).collect()
}

//! `--initial-cluster-state existing`: `member add` has already given this member an id.
//!
//! The cluster must list this member's peer URLs. The other entries of `--initial-cluster` only say where to ask,
//! because members may have joined, left or moved since `member add` printed the list.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use api::graven::MemberRecord;
use replication::Identity;
use state::cluster::Version;
use tracing::warn;

use super::peer_queries::{self, RemoteCluster, Reply};
use super::{
    InitialPeers, Origin, RESOLVE_TIMEOUT, has_run_before, own, reject_duplicate_urls, reject_outdated,
};
use crate::config::{Config, InitialCluster, InitialMember, MemberSource};
use crate::version::version_in;

const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn join(config: &Config, listed: InitialCluster, client: &peers::Client) -> Result<InitialPeers> {
    own(&listed, &config.name)?;
    reject_duplicate_urls(&listed)?;
    if matches!(config.cluster.bootstrap.source, MemberSource::Service(_)) {
        bail!("discovery URL should not be set when joining existing initial cluster");
    }
    let urls = listed.urls_of_others(&config.name);
    let remotes = successful(
        peer_queries::remotes(client, &urls, MEMBER_LIST_TIMEOUT),
        "failed to get cluster response",
    );
    let first = find_self(&remotes, &listed, &config.name)?;
    let is_learner = first.members.iter().any(|own| own.id == first.identity.member_id && own.is_learner);
    ensure!(
        is_learner || !config.is_replica,
        "--replica needs a learner, but this member was added without --learner"
    );
    ensure!(is_compatible(config, client, &urls), "incompatible with current running cluster");
    // The cluster may have members that `--initial-cluster` does not list.
    let unlisted = first.peer_urls_of_others().into_iter().filter(|url| !urls.contains(url));
    let urls: Vec<_> = urls.iter().cloned().chain(unlisted).collect();
    let (cluster, cluster_id) = (&config.cluster, first.identity.cluster_id);
    reject_outdated(cluster, client, cluster_id, &urls, cluster.request_timeout())?;
    let learners = first.members.iter().filter(|member| member.is_learner).count();
    ensure!(learners <= config.membership.max_learners, "membership: too many learner members in cluster");
    Ok(first)
}

/// Fails unless this member may join the cluster that the member at `url` has listed.
pub(in crate::run) fn check_versions(
    config: &Config,
    client: &peers::Client,
    url: &str,
    remote: &RemoteCluster,
) -> Result<()> {
    let is_compatible = is_compatible(config, client, &[url.to_owned()]);
    ensure!(is_compatible, "the cluster version is undecided, or above this member's");
    let listed = remote.members.iter().flat_map(|member| &member.peer_urls);
    let urls: Vec<_> = listed.filter(|url| !config.cluster.peer_urls.contains(url)).cloned().collect();
    reject_outdated(&config.cluster, client, remote.cluster_id, &urls, config.cluster.request_timeout())
}

fn successful<T>(replies: Vec<Reply<T>>, failure: &str) -> Vec<T> {
    let logged = |Reply { url, response }| {
        response.map_err(|error| warn!(name: "starting", address = url, error, "{failure}")).ok()
    };
    replies.into_iter().filter_map(logged).collect()
}

/// A lagging peer does not list this member yet, or still lists the one it replaces. Use any peer that is up to date.
fn find_self(remotes: &[RemoteCluster], listed: &InitialCluster, name: &str) -> Result<InitialPeers> {
    let mut rejection = anyhow!(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    );
    let mut wiped = None;
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    let mut remotes: Vec<_> = remotes.iter().collect();
    // A peer that agrees with the list is at least as recent as the list.
    remotes.sort_by_key(|remote| !has_same_urls(remote, listed));
    for remote in &remotes {
        match own_id(remote, listed, name, deadline) {
            Ok(id) if remotes.iter().any(|any| any.has_seen_running(id)) => wiped = Some(id),
            Ok(member_id) => {
                if !has_same_urls(remote, listed) {
                    warn!(
                        initial_cluster = %listed,
                        cluster = describe(remote),
                        "--initial-cluster differs from the cluster's member list; using the cluster's"
                    );
                }
                let identity = Identity { cluster_id: remote.cluster_id, member_id };
                return Ok(InitialPeers {
                    identity,
                    origin: Origin::Joiner,
                    members: remote.members.clone(),
                });
            }
            Err(why) => rejection = why.context(format!("error validating peerURLs {}", describe(remote))),
        }
    }
    Err(wiped.map_or(rejection, has_run_before))
}

/// Finds the member with this member's peer URLs. Resolves host names only if no text matches.
fn own_id(remote: &RemoteCluster, listed: &InitialCluster, name: &str, deadline: Instant) -> Result<u64> {
    let own = own(listed, name)?;
    if let Some(member) = remote.members.iter().find(|member| has_urls_of(member, own)) {
        return Ok(member.id);
    }
    let mut mismatch = anyhow!("no member has the peer URLs of {name:?}");
    for member in remote.members.iter().filter(|member| !listed.0.iter().any(|one| has_urls_of(member, one)))
    {
        // Only the name of a member that has not run yet is worth waiting for.
        let deadline = if member.client_urls.is_empty() { deadline } else { Instant::now() };
        let Err(why) = net::discovery::compare_urls(&member.peer_urls, &own.peer_urls, deadline) else {
            return Ok(member.id);
        };
        let (id, urls) = (member.id, member.peer_urls.join(" "));
        mismatch = anyhow!(
            "PeerURLs: no match found for existing member ({id:x}, [{urls}]), last resolver error ({why})"
        );
    }
    ensure!(remote.members.len() == listed.0.len(), "member count is unequal");
    Err(mismatch)
}

fn has_urls_of(member: &MemberRecord, listed: &InitialMember) -> bool {
    let mut urls = member.peer_urls.clone();
    urls.sort();
    urls == listed.peer_urls
}

fn has_same_urls(remote: &RemoteCluster, listed: &InitialCluster) -> bool {
    remote.members.len() == listed.0.len()
        && remote.members.iter().all(|member| listed.0.iter().any(|one| has_urls_of(member, one)))
}

/// Formats a cluster as etcd does.
fn describe(remote: &RemoteCluster) -> String {
    let member = |MemberRecord { id, name, peer_urls, client_urls, is_learner }: &MemberRecord| {
        let (peer_urls, client_urls) = (peer_urls.join(" "), client_urls.join(" "));
        format!(
            "&{{ID:{id:x} RaftAttributes:{{PeerURLs:[{peer_urls}] IsLearner:{is_learner}}} \
             Attributes:{{Name:{name} ClientURLs:[{client_urls}]}}}}"
        )
    };
    let members: Vec<_> = remote.members.iter().map(member).collect();
    format!("{{ClusterID:{:x} Members:[{}] RemovedMemberIDs:[]}}", remote.cluster_id, members.join(" "))
}

/// The cluster version must be decided, and not higher than this member's. In a downgrade the leader lowers it before
/// any member is replaced.
fn is_compatible(config: &Config, client: &peers::Client, urls: &[String]) -> bool {
    let request = peers::Request::get("/version");
    let replies = peer_queries::all(client, urls, &request, config.cluster.request_timeout(), |response| {
        Version::parse(&version_in(response, "etcdcluster")?)
    });
    let Some(newest) = successful(replies, "failed to get version").into_iter().max() else { return false };
    let fits = newest >= Version::PROVISIONAL && Some(newest) <= Version::parse(&config.membership.version);
    if !fits {
        warn!(
            remote_member_cluster_version = %newest,
            reported_version = config.membership.version,
            "cluster version of remote member is not compatible"
        );
    }
    fits
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each member is (id, socket, has run).
    fn remote(members: &[(u64, &str, bool)]) -> RemoteCluster {
        let member = |&(id, socket, has_run): &(u64, &str, bool)| MemberRecord {
            id,
            peer_urls: vec![format!("unix://{socket}")],
            client_urls: has_run.then(|| "unix://clients".to_owned()).into_iter().collect(),
            ..MemberRecord::default()
        };
        RemoteCluster { cluster_id: 9, members: members.iter().map(member).collect() }
    }

    fn id_by(remotes: &[RemoteCluster]) -> Result<u64, String> {
        let listed = InitialCluster::parse("a=unix://a,b=unix://b").unwrap();
        find_self(remotes, &listed, "b")
            .map(|first| first.identity.member_id)
            .map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn other_members_may_have_changed_since_member_add() {
        let own = (2, "b", false);
        for members in [&[own][..], &[(1, "moved", true), own], &[(1, "a", true), (3, "c", false), own]] {
            assert_eq!(id_by(&[remote(members)]), Ok(2), "{members:?}");
        }
        for (members, text) in [
            (&[(1, "a", true)][..], "member count is unequal"),
            (&[(1, "a", true), (3, "c", false)], "no match found for existing member (3, [unix://c])"),
            (&[(2, "b", true)], "member 2 has already been bootstrapped"),
        ] {
            assert!(id_by(&[remote(members)]).unwrap_err().contains(text), "{members:?}");
        }
    }

    #[test]
    fn lagging_peers_neither_block_a_new_member_nor_admit_a_wiped_one() {
        let with = |id, has_run| remote(&[(1, "a", true), (id, "b", has_run)]);
        assert_eq!(id_by(&[remote(&[(1, "a", true)]), with(2, true), with(3, false)]), Ok(3));
        assert_eq!(
            id_by(&[with(2, false), with(2, true)]).unwrap_err(),
            "member 2 has already been bootstrapped"
        );
    }
}

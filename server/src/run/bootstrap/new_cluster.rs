//! `--initial-cluster-state new`: every member computes the same ids from the same list.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use api::graven::MemberRecord;
use net::discovery;
use replication::Identity;
use state::cluster::{cluster_id, member_id};
use tracing::warn;

use super::{
    InitialPeers, Origin, RESOLVE_TIMEOUT, has_run_before, own, peer_queries, reject_duplicate_urls,
};
use crate::config::{Cluster, Config, InitialCluster, InitialMember, MemberSource};
use crate::run::hosting::{Hosting, Interrupted};

/// Short, because founders that start together already listen, but respond only after their own queries.
const FIRST_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn found(
    config: &Config,
    mut listed: InitialCluster,
    client: &peers::Client,
    hosting: &Hosting,
) -> Result<InitialPeers> {
    let bootstrap = &config.cluster.bootstrap;
    let own = own(&listed, &config.name)?;
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    discovery::check_advertised(&own.name, &own.peer_urls, &config.cluster.peer_urls, deadline)?;
    reject_duplicate_urls(&listed)?;
    let id = member_id(&own.peer_urls, &bootstrap.token, None);
    if let MemberSource::Service(service) = &bootstrap.source {
        listed = discover(service, id, &listed, hosting)?;
    }
    let mut first = founders(&listed, id, &bootstrap.token);
    ensure!(
        first.members.iter().any(|member| member.id == id),
        "discovery cluster {listed} has another member called {:?}: each needs a --name of its own",
        config.name
    );
    if !confirm(&first, &config.cluster, client, FIRST_QUERY_TIMEOUT)? {
        first.origin = Origin::Unconfirmed;
    }
    Ok(first)
}

pub(in crate::run) fn single_member(config: &Config) -> InitialPeers {
    let (urls, token) = (&config.cluster.peer_urls, &config.cluster.bootstrap.token);
    founders(&InitialCluster::of_one(&config.name, urls), member_id(urls, token, None), token)
}

/// Whether this founder and the peers that confirm it never ran form a majority. Fails if a peer has seen it run, or
/// runs an outdated release.
pub(in crate::run) fn confirm(
    first: &InitialPeers,
    cluster: &Cluster,
    client: &peers::Client,
    limit: Duration,
) -> Result<bool> {
    let Identity { cluster_id, member_id } = first.identity;
    let mut confirming_urls = Vec::new();
    for reply in peer_queries::remotes(client, &first.peer_urls_of_others(), limit) {
        let Ok(remote) = reply.response else { continue };
        if remote.has_seen_running(member_id) {
            return Err(has_run_before(member_id));
        }
        reject_if_added(first, &remote)?;
        if remote.cluster_id == cluster_id && remote.member(member_id).is_some() {
            confirming_urls.push(reply.url);
        }
    }
    super::reject_outdated(cluster, client, cluster_id, &confirming_urls, limit)?;
    let has_confirmed =
        |member: &&MemberRecord| member.peer_urls.iter().any(|url| confirming_urls.contains(url));
    Ok(first.members.iter().filter(has_confirmed).count() >= first.members.len() / 2)
}

/// `member add` creates a member without a name, with an id that no founder computes.
fn reject_if_added(first: &InitialPeers, remote: &peer_queries::RemoteCluster) -> Result<()> {
    let Some(own) = first.members.iter().find(|member| member.id == first.identity.member_id) else {
        return Ok(());
    };
    let is_added = |member: &MemberRecord| {
        member.id != own.id && member.name.is_empty() && member.peer_urls == own.peer_urls
    };
    ensure!(
        !remote.members.iter().any(is_added),
        "this member was added to the running cluster {:x}: start it with --initial-cluster-state existing, on an empty directory",
        remote.cluster_id
    );
    Ok(())
}

fn founders(listed: &InitialCluster, own_id: u64, token: &str) -> InitialPeers {
    let record = |InitialMember { name, peer_urls }| MemberRecord {
        id: member_id(&peer_urls, token, None),
        name,
        peer_urls,
        ..MemberRecord::default()
    };
    let mut members: Vec<_> = listed.0.iter().cloned().map(record).collect();
    members.sort_by_key(|member| member.id);
    let ids: Vec<_> = members.iter().map(|member| member.id).collect();
    let identity = Identity { cluster_id: cluster_id(&ids), member_id: own_id };
    InitialPeers { identity, origin: Origin::Founder, members }
}

fn discover(
    service: &discovery::Service,
    id: u64,
    own: &InitialCluster,
    hosting: &Hosting,
) -> Result<InitialCluster> {
    let failed = |why: &dyn std::fmt::Display| anyhow!("failed to join discovery cluster ({why})");
    let found = discovery::register_while(service, id, &own.to_string(), &|| hosting.check().is_ok())
        .map_err(|error| {
            if error == discovery::Error::Full {
                warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
            }
            failed(&error)
        })?;
    let listed = InitialCluster::parse(&found.ok_or(Interrupted)?)
        .map_err(|_| failed(&"discovery: invalid peer URL"))?;
    ensure!(!listed.has_duplicate_url(), "discovery cluster {listed} has duplicate url");
    Ok(listed)
}

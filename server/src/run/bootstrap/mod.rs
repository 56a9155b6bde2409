//! How a member without a log learns its id and its peers.
//!
//! ```text
//!  --initial-cluster ─┐             ┌─ new:      ids from URLs and token ──────────────────┐
//!  SRV records ───────┼─> names and ┤                                                      ├─> InitialPeers
//!  discovery service ─┘   URLs      └─ existing: ids from the cluster (join.rs) ───────────┘
//! ```
//!
//! A member with a wiped disk looks new, but has forgotten its votes and the entries that it acknowledged. Its peers
//! can tell the difference, because a member that has run has published client URLs. A joining member always reads
//! their member list. A founder may find no peer running, so it starts, but sends no raft messages until a majority
//! confirms that it is new ([`confirm`]).
//!
//! With `--auto-join`, `auto_join/` takes the place of these sources.

mod first_peers;
mod join;
pub(super) mod peer_queries;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use api::graven::MemberRecord;
pub(super) use first_peers::{InitialPeers, Origin};
pub(super) use join::check_versions;
use net::discovery::{self, Resolver};
pub(super) use peer_queries::{check_upgrade, record_release, reject_outdated};
use replication::Identity;
use state::cluster::{cluster_id, member_id};
use tracing::warn;

use super::hosting::Hosting;
use crate::config::{Cluster, Config, InitialCluster, InitialMember, MemberSource};
use crate::run::hosting::Interrupted;

/// How long to wait for the host names in URLs to resolve.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Queries the sources that the flags name. Writes nothing.
pub(super) fn begin(config: &Config, client: &peers::Client, hosting: &Hosting) -> Result<InitialPeers> {
    ensure!(
        !config.is_replica || config.cluster.bootstrap.joins,
        "--replica needs an existing cluster: use `member add --learner` and --initial-cluster-state existing"
    );
    let (name, peer_urls) = (&config.name, &config.cluster.peer_urls);
    let listed = match &config.cluster.bootstrap.source {
        MemberSource::Listed(listed) => listed.clone()?,
        MemberSource::Service(_) => InitialCluster::of_one(name, peer_urls),
        MemberSource::Dns { domain, cluster, name_server } => {
            let resolver = name_server
                .map_or_else(Resolver::from_system, |server| Resolver::with_server(server, Vec::new()));
            let found = net::discovery::members_in_dns(&resolver, domain, cluster, name, peer_urls);
            InitialCluster::parse(&found.context("error setting up initial cluster")?)?
        }
    };
    match config.cluster.bootstrap.joins {
        true => join::join(config, listed, client),
        false => found(config, listed, client, hosting),
    }
}

fn own<'a>(listed: &'a InitialCluster, name: &str) -> Result<&'a InitialMember> {
    let own = listed.0.iter().find(|member| member.name == name);
    own.with_context(|| format!("couldn't find local name {name:?} in the initial cluster configuration"))
}

fn reject_duplicate_urls(listed: &InitialCluster) -> Result<()> {
    ensure!(!listed.has_duplicate_url(), "initial cluster {listed} has duplicate url");
    Ok(())
}

fn has_run_before(member_id: u64) -> anyhow::Error {
    tracing::warn!(
        "this member has run before and has lost its data: remove it from the cluster, add it again, and start it on an \
         empty directory with --initial-cluster-state existing"
    );
    anyhow!("member {member_id:x} has already been bootstrapped")
}

/// Short, because founders that start together already listen, but respond only after their own queries.
const FIRST_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// `--initial-cluster-state new`: every member computes the same ids from the same list.
fn found(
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
    reject_outdated(cluster, client, cluster_id, &confirming_urls, limit)?;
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

#[cfg(test)]
mod tests {
    use harness::test_support::Port;

    use super::*;
    use crate::config::{Flags, Parsed};

    #[test]
    fn rejects_an_inconsistent_initial_cluster() {
        let ports = [(); 2].map(|()| Port::reserve().unwrap());
        let [own, other] = ports.each_ref().map(|port| format!("http://{}", port.address()));
        let client = peers::Client::start(peers::DialOptions::default()).unwrap();
        for (state, list, expected) in [
            ("new", format!("m1={own}"), "couldn't find local name"),
            ("new", format!("m0={other}"), "but missing from --initial-advertise-peer-urls="),
            ("new", format!("m0={own},m0={own}"), "failed to resolve"),
            ("new", format!("m0={own},m1={own}"), "has duplicate url"),
            ("existing", format!("m0={own},m1={own}"), "has duplicate url"),
            ("existing", format!("m0={own},m1={other}"), "cannot fetch cluster info from peer urls"),
        ] {
            let words = [
                "--name=m0".to_owned(),
                format!("--initial-advertise-peer-urls={own}"),
                format!("--initial-cluster-state={state}"),
                format!("--initial-cluster={list}"),
            ];
            let Ok(Parsed::Run(flags)) = Flags::parse(words, []) else { panic!("invalid flags") };
            let config = Config::from_flags(&flags).unwrap();
            let error = begin(&config, &client, &Hosting::default()).map(drop).unwrap_err();
            assert!(format!("{error:#}").contains(expected), "{state} {list}: {error:#}");
        }
    }
}

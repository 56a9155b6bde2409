//! How a member without a log learns its id and its peers.
//!
//! ```text
//!  --initial-cluster ─┐             ┌─ new:      ids from URLs and token (new_cluster.rs) ─┐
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
mod new_cluster;
pub(super) mod peer_queries;
mod peer_releases;

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
pub(super) use first_peers::{InitialPeers, Origin};
pub(super) use join::check_versions;
use net::discovery::Resolver;
pub(super) use new_cluster::{confirm, single_member};
pub(super) use peer_releases::{check_upgrade, record_release, reject_outdated};

use super::hosting::Hosting;
use crate::config::{Config, InitialCluster, InitialMember, MemberSource};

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
        false => new_cluster::found(config, listed, client, hosting),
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

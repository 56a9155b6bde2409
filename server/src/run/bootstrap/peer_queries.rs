//! Queries that a member sends to its peers before it starts, and the check of their releases.
//!
//! A member starts beside no older release of Graven than the previous one, and beside no etcd that applies entries
//! differently.
//!
//! Only a peer that responds can prevent a start. So members that were all stopped can go from any release to this one.
//!
//! A member with data asks only until it has run with this release, which `member/release` records. After that, an
//! older peer that comes back must not keep the others from restarting, and a silent one must not delay them.

use std::fs;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Result, ensure};
use api::graven::MemberRecord;
use base::files;
use peers::{Client, Request, Response};
use state::cluster::{GRAVEN_HEADER, Version};
use state::data_dir::DataDir;

use super::InitialPeers;
use crate::config::Cluster;
use crate::version::etcd_release_of;

/// How long to wait for the other peers after the first valid response.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

pub(in crate::run) struct Reply<T> {
    pub(in crate::run) url: String,
    pub(in crate::run) response: Result<T, String>,
}

pub(in crate::run) struct RemoteCluster {
    pub(in crate::run) cluster_id: u64,
    pub(in crate::run) members: Vec<MemberRecord>,
}

impl RemoteCluster {
    /// Decodes the response to `GET /members`.
    pub(in crate::run) fn from_response(response: &Response) -> Option<RemoteCluster> {
        let members = members_from_json(&response.body)?;
        Some(RemoteCluster { cluster_id: response.cluster_id()?, members })
    }

    pub(in crate::run) fn member(&self, id: u64) -> Option<&MemberRecord> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(in crate::run) fn has_seen_running(&self, id: u64) -> bool {
        self.member(id).is_some_and(|member| !member.client_urls.is_empty())
    }
}

pub(in crate::run) fn remotes(
    client: &Client,
    urls: &[String],
    limit: Duration,
) -> Vec<Reply<RemoteCluster>> {
    all(client, urls, &Request::get("/members"), limit, RemoteCluster::from_response)
}

/// Decodes a member list in etcd's JSON. `None` if it is empty or has an id of 0.
pub(in crate::run) fn members_from_json(list: &[u8]) -> Option<Vec<MemberRecord>> {
    state::cluster::members_from_json(list)
        .filter(|all| !all.is_empty() && all.iter().all(|member| member.id != 0))
}

/// Queries all URLs concurrently, so that a peer that is down delays no other.
pub(in crate::run) fn all<T>(
    client: &Client,
    urls: &[String],
    request: &Request,
    limit: Duration,
    read: impl Fn(&Response) -> Option<T>,
) -> Vec<Reply<T>> {
    let (_, path, _) = request.clone().into_parts();
    let (sender, responses) = mpsc::channel();
    for url in urls {
        let (client_handle, sender, url) = (client.clone(), sender.clone(), url.clone());
        let request = request.clone();
        client.spawn(async move {
            let response = client_handle.request(&url, request, limit).await;
            // The receiver may have stopped waiting.
            let _ = sender.send((url, response));
        });
    }
    drop(sender);
    let (mut replies, mut timeout) = (Vec::new(), Duration::MAX);
    while let Ok((url, response)) = responses.recv_timeout(timeout) {
        let response =
            response.map_err(|error| error.to_string()).and_then(|response| match response.status {
                200 => {
                    read(&response).ok_or_else(|| format!("the response to GET {path} is not from a member"))
                }
                status => Err(format!("GET {path} returned status {status}")),
            });
        if response.is_ok() {
            timeout = STRAGGLER_TIMEOUT;
        }
        replies.push(Reply { url, response });
    }
    replies
}

const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// The oldest Graven that may run beside this one.
const PREVIOUS_RELEASE: &str = "0.7.0";
const FILE: &str = "release";

/// For a new member. Fails if an older Graven responds at one of the `urls`, or an outdated etcd without
/// `--allow-outdated-etcd`.
pub(in crate::run) fn reject_outdated(
    cluster: &Cluster,
    client: &peers::Client,
    cluster_id: u64,
    urls: &[String],
    limit: Duration,
) -> Result<()> {
    let responses = ask(client, urls, limit);
    reject_older_graven(&responses, cluster_id)?;
    let outdated = responses.iter().filter_map(|(url, response)| {
        let release = etcd_release_of(response)?;
        Some(format!("{url} runs etcd {release} and needs {}", release.required_upgrade()?))
    });
    let outdated: Vec<_> = outdated.collect();
    ensure!(
        outdated.is_empty() || cluster.allow_outdated_etcd,
        "the cluster has outdated etcd members: {}. They apply some requests that lack a permission or arrive under the \
         NOSPACE alarm, which this member would reject, so the members' data could differ. Upgrade them first, or accept \
         the risk with --allow-outdated-etcd",
        outdated.join(", ")
    );
    Ok(())
}

/// For a member with data. Fails if it has not run with this release yet, and one of its peers runs an older Graven.
pub(in crate::run) fn check_upgrade(
    cluster: &Cluster,
    client: &peers::Client,
    data_dir: &DataDir,
    known: &InitialPeers,
) -> Result<()> {
    if has_run_in(&data_dir.locked(data_dir.member().path())?) {
        return Ok(());
    }
    let responses = ask(client, &known.peer_urls_of_others(), 2 * cluster.election);
    reject_older_graven(&responses, known.identity.cluster_id)
}

/// Records that this release has run in the directory `member`. If that fails, the next start only asks again.
pub(in crate::run) fn record_release(member: &Path) {
    if !has_run_in(member) {
        _ = files::write_atomic_on(&files::OsDisk, &member.join(FILE), RELEASE.as_bytes());
    }
}

fn has_run_in(member: &Path) -> bool {
    fs::read(member.join(FILE)).is_ok_and(|release| release == RELEASE.as_bytes())
}

/// The responses to `GET /version`, each with its URL.
fn ask(client: &peers::Client, urls: &[String], limit: Duration) -> Vec<(String, peers::Response)> {
    let request = peers::Request::get("/version");
    let replies = all(client, urls, &request, limit, |response| Some(response.clone()));
    replies.into_iter().filter_map(|reply| Some((reply.url, reply.response.ok()?))).collect()
}

fn reject_older_graven(responses: &[(String, peers::Response)], cluster_id: u64) -> Result<()> {
    // Another cluster may have taken over the address of a lost member.
    let of_peers = responses.iter().filter(|(_, response)| response.cluster_id() == Some(cluster_id));
    let older = of_peers.filter_map(|(url, response)| {
        let release = Version::parse(response.header(GRAVEN_HEADER)?)?;
        (Some(release) < Version::parse(PREVIOUS_RELEASE)).then(|| format!("{url} runs Graven {release}"))
    });
    let older: Vec<_> = older.collect();
    ensure!(
        older.is_empty(),
        "Graven {RELEASE} runs only beside {PREVIOUS_RELEASE}, but {}. Install {PREVIOUS_RELEASE} on all members first, \
         or stop all members and start them with {RELEASE}",
        older.join(", ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_previous_release_follows_the_version() {
        let minor: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().unwrap();
        assert_eq!(PREVIOUS_RELEASE, format!("{}.{}.0", env!("CARGO_PKG_VERSION_MAJOR"), minor - 1));
    }
}

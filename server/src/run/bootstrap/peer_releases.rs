//! The releases beside which a member starts: of Graven only the previous one, and no etcd that applies entries
//! differently.
//!
//! Only a peer that responds can prevent a start. So members that were all stopped can go from any release to this one.
//!
//! A member with data asks only until it has run with this release, which `member/release` records. After that, an
//! older peer that comes back must not keep the others from restarting, and a silent one must not delay them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use base::files;
use state::cluster::{GRAVEN_HEADER, Version};
use state::data_dir::DataDir;

use super::{InitialPeers, peer_queries};
use crate::config::Cluster;
use crate::version::etcd_release_of;

const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// The oldest Graven that may run beside this one.
const PREVIOUS_RELEASE: &str = "0.6.0";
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
        _ = files::write_atomic_on(&files::OsDisk, &member.join(FILE), 0o600, RELEASE.as_bytes());
    }
}

fn has_run_in(member: &Path) -> bool {
    fs::read(member.join(FILE)).is_ok_and(|release| release == RELEASE.as_bytes())
}

/// The responses to `GET /version`, each with its URL.
fn ask(client: &peers::Client, urls: &[String], limit: Duration) -> Vec<(String, peers::Response)> {
    let request = peers::Request::get("/version");
    let replies = peer_queries::all(client, urls, &request, limit, |response| Some(response.clone()));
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

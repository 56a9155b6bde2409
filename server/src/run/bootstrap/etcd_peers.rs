//! A new member does not form a cluster with an etcd that applies entries differently.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::peer_queries;
use crate::config::Cluster;

/// Fails if an outdated etcd responds at one of the `urls`, unless `--allow-outdated-etcd` is set.
pub(in crate::run) fn reject_outdated(
    cluster: &Cluster,
    client: &peers::Client,
    urls: &[String],
    limit: Duration,
) -> Result<()> {
    if cluster.allow_outdated_etcd {
        return Ok(());
    }
    let replies = peer_queries::all(client, urls, "/version", limit, |response| {
        Some(crate::version::etcd_release_of(response))
    });
    let outdated = replies.into_iter().filter_map(|reply| {
        let release = reply.response.ok()??;
        Some(format!("{} runs etcd {release} and needs {}", reply.url, release.required_upgrade()?))
    });
    let outdated: Vec<_> = outdated.collect();
    ensure!(
        outdated.is_empty(),
        "the cluster has outdated etcd members: {}. They apply some requests that lack a permission or arrive under the \
         NOSPACE alarm, which this member would reject, so the members' data could differ. Upgrade them first, or accept \
         the risk with --allow-outdated-etcd",
        outdated.join(", ")
    );
    Ok(())
}

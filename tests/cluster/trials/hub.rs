//! The store of a witness: a single member of another cluster, 10 ms away from the two members.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::{Client, Cluster, Member, Plan, eventually};
use serde_json::Value;

use crate::program::check_exits;

const ROUND_TRIP: Duration = Duration::from_millis(10);

pub(crate) struct Hub {
    cluster: Cluster,
    /// Bypasses the proxy.
    client: Client,
    proxy: SocketAddr,
    /// Each witness gets a key of its own.
    witnesses: usize,
}

impl Hub {
    /// A hub for these members, with their binary. It is not started.
    pub(crate) fn prepare(pair: &Cluster) -> anyhow::Result<Self> {
        let cluster = Plan::mix(&[&pair[0].program]).real_timers().prepare()?;
        let proxy = pair.proxy_for_witness(cluster[0].endpoint().parse()?, ROUND_TRIP)?;
        Ok(Self { client: cluster[0].client(), cluster, proxy, witnesses: 0 })
    }

    pub(crate) async fn start(&mut self) -> anyhow::Result<()> {
        self.cluster.start().await
    }

    pub(crate) fn member(&self) -> &Member {
        &self.cluster[0]
    }

    pub(crate) fn member_mut(&mut self) -> &mut Member {
        &mut self.cluster[0]
    }

    /// The URL for a new witness, whose record the other methods then read.
    pub(crate) fn next_url(&mut self) -> String {
        self.witnesses += 1;
        format!("http://{}{}", self.proxy, self.key())
    }

    pub(crate) async fn add_to(&mut self, pair: &Cluster) -> anyhow::Result<()> {
        let url = self.next_url();
        pair[pair.leader().await?].ctl(&["witness", "add", &url]).await?;
        self.wait_until_together(pair).await
    }

    pub(crate) async fn record(&self) -> anyhow::Result<String> {
        self.client.get(&self.key()).await?.context("there is no record")
    }

    /// Each change of the record raises this by one.
    pub(crate) async fn generation(&self) -> anyhow::Result<u64> {
        let record: Value = serde_json::from_str(&self.record().await?)?;
        record["generation"].as_u64().with_context(|| format!("the record is {record}"))
    }

    /// Each write to the hub raises this by one.
    pub(crate) async fn revision(&self) -> anyhow::Result<i64> {
        Ok(self.client.status().await?.header.unwrap_or_default().revision)
    }

    /// Waits until both members serve reads and neither writes alone.
    pub(crate) async fn wait_until_together(&self, pair: &Cluster) -> anyhow::Result<()> {
        eventually("both members have all writes", async || {
            let up = pair.up();
            ensure!(up.len() == 2, "only {up:?} are up");
            for n in up {
                pair[n].client().get("nothing").await?;
            }
            let record: Value = serde_json::from_str(&self.record().await?)?;
            ensure!(record["alone"] == "0", "the record is {record}");
            Ok(())
        })
        .await
    }

    /// Stops the hub after a trial, which must pass [`check_exits`].
    pub(crate) fn stop_checked(&mut self) -> anyhow::Result<()> {
        check_exits(&self.cluster)?;
        self.member_mut().kill()
    }

    /// Removes its files without printing its log.
    pub(crate) fn close(self) {
        self.cluster.close();
    }

    fn key(&self) -> String {
        format!("/witness/{}", self.witnesses)
    }
}

//! What a witness costs while nothing fails: the members' puts, and the load on the hub.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{CompactionRequest, Compare, PutRequest, RequestOp, TxnRequest};
use cluster_tests::Client;
use futures_util::future::try_join_all;
use harness::test_support::{MetricsPage, TestCommand};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Site;
use crate::clients::Clients;
use crate::hub::Hub;

const PUT_LOAD: [&str; 5] = ["put", "--clients=100", "--warm-up=1s", "--duration=3s", "--allow-other-keys"];
const MIN_RATIO: f64 = 0.98;
/// How often a member reads its record.
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// How often a member writes the unchanged record as a test.
const PROBE_MINUTES: u32 = 20;

/// Each turn measures the same processes twice, and adds or removes the witness in between. So the order alternates.
/// The goal counts as missed only if the ratio is below it by twice its standard error.
pub(super) async fn compare_puts(site: &mut Site, bench: &Path, turns: u32) -> anyhow::Result<bool> {
    let (mut with, mut without) = (Vec::new(), Vec::new());
    put_rate(site, bench).await?;
    for turn in 0..turns {
        if turn % 2 == 0 {
            with.push(put_rate(site, bench).await?);
            site.cluster[0].ctl(&["witness", "remove"]).await?;
            without.push(put_rate(site, bench).await?);
        } else {
            without.push(put_rate(site, bench).await?);
            site.hub.add_to(&site.cluster).await?;
            with.push(put_rate(site, bench).await?);
        }
    }
    let mean = |values: &[f64]| values.iter().sum::<f64>() / f64::from(turns);
    let ratios: Vec<_> = with.iter().zip(&without).map(|(with, without)| with / without).collect();
    let ratio = mean(&ratios);
    let squares: Vec<_> = ratios.iter().map(|each| (each - ratio).powi(2)).collect();
    let error = (mean(&squares) / f64::from(turns - 1)).sqrt();
    println!(
        "Puts, {turns} turns: {:.0} a second with a witness, {:.0} without; ratio {ratio:.3}, standard error \
         {error:.3} (goal {MIN_RATIO})",
        mean(&with),
        mean(&without)
    );
    Ok(ratio + 2.0 * error >= MIN_RATIO)
}

async fn put_rate(site: &Site, bench: &Path) -> anyhow::Result<f64> {
    let (leader, file) = (&site.cluster[site.cluster.leader().await?], site.cluster.dir().join("puts.json"));
    let mut command = Command::for_test(bench);
    command.args(PUT_LOAD).args(["--endpoints", &leader.endpoint(), "--json"]).arg(&file);
    let output = tokio::task::spawn_blocking(move || command.output()).await?.context("graven-bench")?;
    ensure!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&std::fs::read(&file)?)?;
    std::fs::remove_file(&file)?;
    // Each turn begins with the same amount of data.
    let revision = site.cluster.put("key", "value").await?;
    leader.client().kv().compact(CompactionRequest { revision, physical: true }).await?;
    report["results"]["per_second"].as_f64().context("the report has no rate")
}

/// Both members have clients for half of the time, and are idle for the other half.
pub(super) async fn count_writes(site: &Site, minutes: u32) -> anyhow::Result<bool> {
    let generation = site.hub.generation().await?;
    let (before, half) = (site.hub.revision().await?, Duration::from_secs(30) * minutes);
    let (first, second) = (Clients::start(&site.cluster[0]).await?, Clients::start(&site.cluster[1]).await?);
    sleep(half).await;
    let puts = first.finish().await?.writes.len() + second.finish().await?.writes.len();
    sleep(half).await;
    site.cluster.put("key", "value").await?;
    let writes = site.hub.revision().await? - before;
    let changes = site.hub.generation().await? - generation;
    let probes = 2 * i64::from(1 + minutes / PROBE_MINUTES);
    println!(
        "NoFailure, {minutes} minutes with {puts} puts: {writes} writes to the witness (goal at most {probes}), of \
         which {changes} change the record (goal 0)"
    );
    Ok(writes <= probes && changes == 0)
}

/// Stands in for the members of other sites: two connections for each, which read its record as members do.
pub(super) struct OtherSites {
    /// One connection of each site.
    clients: Vec<Client>,
    readers: JoinSet<tonic::Status>,
    record: String,
    began: Instant,
    cpu_before: f64,
}

impl OtherSites {
    pub(super) async fn start(hub: &Hub, sites: usize) -> anyhow::Result<Self> {
        let files = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
        let (record, mut clients, mut readers) = (hub.record().await?, Vec::new(), JoinSet::new());
        for site in 0..sites {
            let client = hub.member().client();
            client.put(&key(site), &record).await?;
            for (member, client) in [client.clone(), hub.member().client()].into_iter().enumerate() {
                let offset = READ_INTERVAL.mul_f64((2 * site + member) as f64 / (2 * sites) as f64);
                readers.spawn_local(read_until_error(client, key(site), offset));
            }
            clients.push(client);
        }
        sleep(READ_INTERVAL).await;
        let cpu_before = metric(hub, "process_cpu_seconds_total")?;
        Ok(Self { clients, readers, record, began: Instant::now(), cpu_before })
    }

    /// Makes all sites write their records at once, as after a regional outage, and prints what the hub has used.
    pub(super) async fn finish(mut self, hub: &Hub) -> anyhow::Result<()> {
        let cpu = metric(hub, "process_cpu_seconds_total")? - self.cpu_before;
        let (cores, began) = (cpu / self.began.elapsed().as_secs_f64(), Instant::now());
        let swaps = self.clients.iter().enumerate().map(|(site, client)| swap(client, site, &self.record));
        try_join_all(swaps).await?;
        println!(
            "Sites: with {} more, the hub uses {cores:.2} cores and {:.0} MiB; one write of each at once takes {:.0?}",
            self.clients.len(),
            metric(hub, "process_resident_memory_bytes")? / f64::from(1 << 20),
            began.elapsed()
        );
        if let Some(error) = self.readers.try_join_next() {
            bail!("a site cannot read its record: {}", error?);
        }
        Ok(())
    }
}

fn key(site: usize) -> String {
    format!("/sites/{site}")
}

fn metric(hub: &Hub, name: &str) -> anyhow::Result<f64> {
    MetricsPage::get(hub.member().endpoint())?.value(name).with_context(|| format!("the hub has no {name}"))
}

async fn read_until_error(client: Client, key: String, offset: Duration) -> tonic::Status {
    sleep(offset).await;
    loop {
        if let Err(status) = client.get(&key).await {
            return status;
        }
        sleep(READ_INTERVAL).await;
    }
}

async fn swap(client: &Client, site: usize, record: &str) -> anyhow::Result<()> {
    let is_unchanged = Compare {
        key: key(site).into(),
        target: CompareTarget::Version as i32,
        target_union: Some(TargetUnion::Version(1)),
        ..Default::default()
    };
    let put = PutRequest { key: key(site).into(), value: record.to_owned().into(), ..Default::default() };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    let txn = TxnRequest { compare: vec![is_unchanged], success, ..Default::default() };
    ensure!(client.kv().txn(txn).await?.into_inner().succeeded, "the record of site {site} has changed");
    Ok(())
}

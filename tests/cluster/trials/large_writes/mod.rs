//! Members with little memory apply one write that deletes very many keys.
//!
//! No member may exceed its memory, and the leader must stay. Meanwhile each member answers `/livez` and serializable
//! reads. Watchers get every event, with fragments or in one response, unless that would exceed gRPC's limit.
//! The members must then have the right keys and equal hashes. A snapshot and a compaction must fit too.

mod observers;
mod write;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::{CompactionRequest, HashKvRequest, RangeRequest, SnapshotRequest};
use cluster_tests::{Cluster, Member, Role, eventually, within};
use futures_util::future::try_join_all;
use observers::{Probes, Watcher};
use tests::SeededRng;
use tokio::task::spawn_local;
use tonic::transport::{Channel, Endpoint};
use write::{LargeWrite, Shape};

use crate::limits::memory::{Cgroup, Peak, confine};
use crate::program::{Members, close_checked};

/// The limit for each step that takes time in proportion to the keys.
const STEP_TIMEOUT: Duration = Duration::from_secs(1800);

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    members: Members,
    /// Each member's memory limit in MiB. Only root with cgroup v1 can enforce it
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(128..=4096))]
    memory: u64,
    /// The number of keys that the write deletes
    #[arg(long, default_value_t = 3_000_000, value_parser = clap::value_parser!(u64).range(2..1_000_000_000))]
    keys: u64,
    /// The length of a key
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u64).range(12..=100_000))]
    key_bytes: u64,
    /// The kind of the write
    #[arg(long, value_enum, default_value_t = Shape::Range)]
    shape: Shape,
    /// Kills a follower when it has committed the write, and starts it again
    #[arg(long)]
    kill: bool,
    /// Adds a replica
    #[arg(long)]
    replica: bool,
    /// Lets the seed draw the memory, the kills and this many writes, in place of the options for those
    #[arg(long, value_name = "WRITES")]
    random: Option<u32>,
    /// The largest random write, as a multiple of the memory. The smallest is a hundredth of the memory
    #[arg(long, default_value_t = 10.0)]
    max_size: f64,
}

struct Trial {
    cluster: Cluster,
    memory_bytes: u64,
    peaks: Vec<Arc<Peak>>,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let memory_mib = if options.random.is_some() { *rng.pick(&[256, 256, 384, 512]) } else { options.memory };
    let memory_bytes = memory_mib << 20;
    println!("each member has {memory_mib} MiB");
    // Dropped after the members.
    let mut cgroups = Vec::new();
    let mut trial = Trial::start(options, memory_bytes, &mut cgroups).await?;

    for number in 0..options.random.unwrap_or(1) {
        let Options { keys, key_bytes, shape, kill, .. } = *options;
        let (write, kills) = match options.random {
            Some(_) => (LargeWrite::draw(number, memory_bytes, options.max_size, rng), rng.one_in(2)),
            None => (LargeWrite { number, shape, keys, key_bytes }, kill),
        };
        println!("{write:?}, kills a follower: {kills}");
        let result = trial.check_write(&write, kills).await;
        ensure!(!cgroups.iter().any(Cgroup::has_killed), "a member was killed for its memory");
        result?;
    }
    close_checked(trial.cluster)
}

/// A connection whose calls have no timeout.
fn connect(member: &Member) -> anyhow::Result<Channel> {
    Ok(Endpoint::from_shared(member.client_url())?.connect_lazy())
}

impl Trial {
    async fn start(options: &Options, memory_bytes: u64, cgroups: &mut Vec<Cgroup>) -> anyhow::Result<Trial> {
        let flags = [write::MAX_TXN_OPS_FLAG, "--quota-backend-bytes=68719476736"];
        let mut cluster = options.members.plan()?.flags(&flags).prepare()?;
        for member in cluster.iter_mut() {
            confine(member, memory_bytes, cgroups)?;
        }
        cluster.start().await?;
        if options.replica {
            let replica = cluster.add(&options.members.programs[0].path, Role::Replica).await?;
            confine(&mut cluster[replica], memory_bytes, cgroups)?;
            cluster.start().await?;
        }

        let mut peaks = Vec::new();
        for member in cluster.iter() {
            let peak = Peak::start();
            peak.follow(member.pid().context("a member has exited")?);
            peaks.push(peak);
        }
        Ok(Trial { cluster, memory_bytes, peaks })
    }

    async fn check_write(&mut self, write: &LargeWrite, kills: bool) -> anyhow::Result<()> {
        let began = Instant::now();
        write.load(&self.cluster[self.cluster.leader().await?].client()).await?;
        let before = self.cluster.put("loaded", "").await?;
        self.wait_for_revision(before).await?;
        self.report("loading", began)?;

        let leader = self.cluster.leader().await?;
        let [watched, killed] = [1, 2].map(|distance| (leader + distance) % 3);
        let client = self.cluster[leader].client();
        let term = client.status().await?.raft_term;
        write.check_rejection_of_previous_values(&client, self.memory_bytes).await?;
        let whole = Watcher::create(&self.cluster[leader], write, false).await?;
        let fragmented = Watcher::create(&self.cluster[watched], write, true).await?;
        let watchers = [whole, fragmented].map(|watcher| spawn_local(watcher.check(before + 1)));
        let stays_up = (0..self.cluster.len()).filter(|n| !kills || *n != killed);
        let probes = Probes::start(stays_up.map(|n| self.cluster[n].endpoint()).collect());

        let began = Instant::now();
        let index = self.cluster[killed].client().status().await?.raft_index;
        let sent = spawn_local(write.clone().send(client.clone()));
        if kills {
            self.restart_after_commit(killed, index).await?;
        }
        sent.await??;
        self.wait_for_revision(before + 1).await?;
        println!("{} ns for each key", began.elapsed().as_nanos() / u128::from(write.keys));
        self.report("the write", began)?;

        let began = Instant::now();
        for outcome in tokio::time::timeout(STEP_TIMEOUT, try_join_all(watchers)).await?? {
            println!("{}", outcome?);
        }
        println!("the slowest probe took {:.1?}", probes.finish()?);
        ensure!(client.status().await?.raft_term == term, "there was an election");
        self.report("the watchers", began)?;

        self.check_contents(write).await?;
        self.check_maintenance(watched).await
    }

    async fn restart_after_commit(&mut self, n: usize, earlier_index: u64) -> anyhow::Result<()> {
        let client = self.cluster[n].client();
        eventually("the write is committed", async || {
            ensure!(client.status().await?.raft_index > earlier_index, "not yet");
            Ok(())
        })
        .await?;
        self.cluster[n].kill()?;
        self.cluster[n].start()?;
        self.peaks[n].follow(self.cluster[n].pid().context("the member has exited")?);
        Ok(())
    }

    async fn wait_for_revision(&self, revision: i64) -> anyhow::Result<()> {
        for member in self.cluster.iter() {
            let client = member.client();
            within(STEP_TIMEOUT, &format!("{} reaches revision {revision}", member.name()), async || {
                if member.is_running() {
                    let reached = client.status().await?.header.unwrap_or_default().revision;
                    ensure!(reached >= revision, "it is at {reached}");
                }
                Ok(())
            })
            .await?;
            ensure!(member.is_running(), "{} has ended: {:?}", member.name(), member.exit_status());
        }
        Ok(())
    }

    /// The keys around the deleted ones must remain.
    async fn check_contents(&self, write: &LargeWrite) -> anyhow::Result<()> {
        let began = Instant::now();
        let (key, range_end) = write.range_with_neighbors();
        let request = RangeRequest { key, range_end, serializable: true, limit: 10, ..Default::default() };
        for member in self.cluster.iter() {
            let found = member.client().kv().range(request.clone()).await?.into_inner().kvs;
            let found: Vec<_> = found.into_iter().map(|kv| kv.key).collect();
            ensure!(found == write.remaining_keys(), "{} has the keys {found:?}", member.name());
        }
        self.check_hashes().await?;
        self.report("the hashes", began)
    }

    async fn check_hashes(&self) -> anyhow::Result<()> {
        let hashes = try_join_all(self.cluster.iter().map(async |member| {
            let mut client = MaintenanceClient::new(connect(member)?);
            let response = client.hash_kv(HashKvRequest { revision: 0 }).await?.into_inner();
            anyhow::Ok((response.compact_revision, response.hash))
        }))
        .await?;
        ensure!(hashes.iter().all(|hash| *hash == hashes[0]), "the compactions and hashes are {hashes:?}");
        Ok(())
    }

    /// Takes a snapshot of member `n`, and then compacts the write.
    async fn check_maintenance(&self, n: usize) -> anyhow::Result<()> {
        let began = Instant::now();
        let channel = connect(&self.cluster[n])?;
        let mut parts =
            MaintenanceClient::new(channel.clone()).snapshot(SnapshotRequest {}).await?.into_inner();
        while parts.message().await?.is_some() {}
        self.report("a snapshot", began)?;

        let began = Instant::now();
        let revision = self.cluster.put("compacted", "").await?;
        KvClient::new(channel).compact(CompactionRequest { revision, physical: true }).await?;
        self.wait_for_revision(self.cluster.put("compacted", "").await?).await?;
        self.check_hashes().await?;
        self.report("a compaction", began)
    }

    /// Prints and checks the anonymous memory since the last call.
    fn report(&self, step: &str, began: Instant) -> anyhow::Result<()> {
        let peaks: Vec<u64> = self.peaks.iter().map(|peak| peak.take()).collect();
        let mib: Vec<u64> = peaks.iter().map(|bytes| bytes >> 20).collect();
        println!("{step}: {:.1?}, at most {mib:?} MiB", began.elapsed());
        ensure!(
            peaks.iter().all(|bytes| (1..=self.memory_bytes).contains(bytes)),
            "a member exceeds its memory"
        );
        Ok(())
    }
}

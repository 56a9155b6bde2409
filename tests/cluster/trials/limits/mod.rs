//! All limits at once: one member with little memory and a small disk, under a seeded mix of clients that do not read,
//! large writes, a neighbor that fills the disk, and restarts.
//!
//! An innocent client's small puts and gets must succeed without a retry: on its own connection, on the offenders'
//! connection, and on their connection to the gRPC proxy. Only while the disk is full may puts fail, and then deleting
//! and compacting must make room. The member's memory must stay within the limit, also during a start.

pub(crate) mod memory;

use std::fs::{self, File};
use std::io::{self, Write};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use bytes::Bytes;
use cluster_tests::{Client, Cluster, Plan, eventually};
use futures_util::future::join_all;
use harness::test_support::{MetricsPage, Proxy, half_compressible, http, incompressible};
use memory::{Cgroup, Peak};
use prost::Message;
use tests::SeededRng;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::disks::Disks;
use crate::program::Program;

const DISK_BYTES: u64 = 640 << 20;
const VALUE_BYTES: usize = 1_000_000;
/// Enough for a response that is sent while it is read.
const LARGE_KEYS: usize = 16;
const ROUTES: [&str; 3] = ["its own connection", "a shared connection", "the proxy"];

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Graven's binary
    program: Program,
    /// The number of steps
    #[arg(long, default_value_t = 40)]
    steps: u32,
    /// The member's memory limit in MiB
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(256..=4096))]
    memory: u64,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    UnreadRanges,
    UnreadStreams,
    SlowWatchers,
    StalledSockets,
    LargeWrites,
    FullDisk,
    Restart,
}

struct Trial {
    cluster: Cluster,
    peak: Arc<Peak>,
    /// A client for each of [`ROUTES`]. Offenders use all but the first.
    routes: [Client; 3],
    unread_calls: JoinSet<()>,
    stalled_sockets: Vec<http::Connection>,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let cgroup = Cgroup::create("limits", options.memory << 20);
    let result = run_steps(options, cgroup.as_ref(), rng).await;
    match cgroup.is_ok_and(|cgroup| cgroup.has_killed()) {
        true => {
            result.and(Err(anyhow!("no step has failed"))).context("the member was killed for its memory")
        }
        false => result,
    }
}

/// Gives the member its disk and its memory limit, in a cgroup if the machine allows it.
fn confine(
    cluster: &mut Cluster,
    cgroup: Result<&Cgroup, &anyhow::Error>,
    limit: u64,
) -> anyhow::Result<Disks> {
    let enforced = cgroup.map_err(|error| anyhow!("{error:#}")).and_then(|cgroup| {
        let mut disks = Disks::default();
        disks.mount_ext4(&cluster[0], DISK_BYTES)?;
        Ok((cgroup, disks))
    });
    let (program, disks) = match enforced {
        Ok((cgroup, disks)) => {
            println!("a cgroup enforces the memory limit, and the disk is ext4");
            (cgroup.program(cluster.dir(), &cluster[0].program)?, disks)
        }
        Err(error) => {
            println!("the memory limit is only sampled, and the disk is a tmpfs: {error:#}");
            let mut disks = Disks::default();
            disks.mount(&cluster[0])?;
            disks.leave_free(&cluster[0], DISK_BYTES)?;
            (memory::program_with_shown_limit(cluster.dir(), &cluster[0].program, limit)?, disks)
        }
    };
    cluster[0].program = program;
    Ok(disks)
}

async fn run_steps(
    options: &Options,
    cgroup: Result<&Cgroup, &anyhow::Error>,
    rng: &mut SeededRng,
) -> anyhow::Result<()> {
    use Step::*;
    let limit = options.memory << 20;
    let mut cluster = Plan::mix(&[&options.program.path]).prepare()?;
    let disks = confine(&mut cluster, cgroup, limit)?;
    let peak = Peak::start();
    start(&mut cluster, &peak).await?;
    let budget = MetricsPage::get(cluster[0].endpoint())?.value("graven_response_memory_limit_bytes");
    // The metric is a quarter of the budget for responses, which is half of the memory.
    ensure!(budget == Some(limit as f64 / 8.0), "the member has not found its memory limit");
    let endpoints = format!("--endpoints={}", cluster[0].endpoint());
    let proxy = Proxy::start(&options.program.path, "grpc-proxy", &[&endpoints])?;
    let address = cluster[0].endpoint().parse()?;
    let mut trial = Trial {
        routes: [address, address, proxy.address()].map(Client::with_stream_windows),
        cluster,
        peak,
        unread_calls: JoinSet::new(),
        stalled_sockets: Vec::new(),
    };
    trial.write_large_keys(LARGE_KEYS).await?;
    for number in 0..options.steps {
        let steps =
            [UnreadRanges, UnreadStreams, SlowWatchers, StalledSockets, LargeWrites, FullDisk, Restart];
        let step = steps[rng.weighted(&[4, 2, 2, 2, 4, 1, 1])];
        let context = || format!("step {number}, {step:?}");
        trial.take(step, rng).await.with_context(context)?;
        trial.small_requests().await.with_context(context)?;
        let peak = trial.peak.take();
        let database = trial.routes[0].status().await?.db_size;
        println!("{}: at most {} MiB, a database of {} MiB", context(), peak >> 20, database >> 20);
        ensure!(database as usize >= LARGE_KEYS * VALUE_BYTES / 2, "the values compress too well");
        ensure!((1..=limit).contains(&peak), "the member's memory is not within its limit");
    }
    disks.close_checked(trial.cluster)
}

async fn start(cluster: &mut Cluster, peak: &Peak) -> anyhow::Result<()> {
    cluster[0].start()?;
    peak.follow(cluster[0].pid().context("the member has exited")?);
    cluster[0].ready().await
}

impl Trial {
    async fn take(&mut self, step: Step, rng: &mut SeededRng) -> anyhow::Result<()> {
        let (route, count) = (1 + rng.below(2), 1 + rng.below(12));
        // Responses below and above the size from which they are sent while they are read.
        let range_end = Bytes::from_static(rng.pick(&["k03", "l"]).as_bytes());
        let range = RangeRequest { key: "k".into(), range_end: range_end.clone(), ..Default::default() };
        match step {
            Step::UnreadRanges => self.leave_unread(route, count, "/etcdserverpb.KV/Range", &range),
            Step::UnreadStreams => {
                self.leave_unread(route, count, "/etcdserverpb.KV/RangeStream", &range);
                self.leave_unread(route, 1 + count / 4, "/etcdserverpb.Maintenance/Snapshot", &());
            }
            Step::SlowWatchers => {
                let prev_kv = rng.one_in(2);
                let create = WatchCreateRequest { key: "k".into(), range_end, prev_kv, ..Default::default() };
                let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
                self.leave_unread(route, count, "/etcdserverpb.Watch/Watch", &request);
            }
            Step::StalledSockets => (0..count).try_for_each(|_| self.stall_socket())?,
            Step::LargeWrites => self.write_at_once(route, 12 * count).await?,
            Step::FullDisk => self.fill_disk(rng).await?,
            Step::Restart => self.restart(rng).await?,
        }
        Ok(())
    }

    /// The innocent client's requests.
    async fn small_requests(&self) -> anyhow::Result<()> {
        for (client, route) in self.routes.iter().zip(ROUTES) {
            let before = client.get("small").await.with_context(|| format!("a small get through {route}"))?;
            let next = (before.map_or(Ok(0), |count| count.parse::<u64>())? + 1).to_string();
            client.put("small", &next).await.with_context(|| format!("a small put through {route}"))?;
            ensure!(self.routes[0].get("small").await? == Some(next), "a put through {route} is lost");
        }
        Ok(())
    }

    fn leave_unread(&mut self, route: usize, count: usize, path: &'static str, request: &impl Message) {
        for _ in 0..count {
            let (client, request) = (self.routes[route].clone(), request.encode_to_vec().into());
            self.unread_calls.spawn_local(async move {
                let _unread = tests::raw::open(client.channel(), path, request, None).await;
                std::future::pending().await
            });
        }
    }

    /// Requests the keys from `k` to `k03` as JSON, on a socket that is never read.
    fn stall_socket(&mut self) -> io::Result<()> {
        let mut socket = http::Connection::open(self.cluster[0].endpoint())?;
        socket.send(http::request("POST", "/v3/kv/range", &[], r#"{"key":"aw==","range_end":"azAz"}"#))?;
        self.stalled_sockets.push(socket);
        Ok(())
    }

    /// Returns the revision. No two values are alike, and every second one does not compress at all.
    async fn large_put(&self, route: usize, number: usize) -> Result<i64, Status> {
        let key = format!("k{:02}", number % LARGE_KEYS).into();
        let value = if number.is_multiple_of(2) { incompressible } else { half_compressible }(VALUE_BYTES);
        let put = PutRequest { key, value: value.into(), ..Default::default() };
        Ok(self.routes[route].kv().put(put).await?.into_inner().header.unwrap_or_default().revision)
    }

    async fn write_large_keys(&self, count: usize) -> anyhow::Result<()> {
        for number in 0..count {
            eventually("a large put succeeds", async || Ok(self.large_put(0, number).await?)).await?;
        }
        Ok(())
    }

    /// Sends all puts at once, beside the innocent client. They may be rejected. A compaction keeps the disk from
    /// filling.
    async fn write_at_once(&self, route: usize, count: usize) -> anyhow::Result<()> {
        let innocent = async {
            loop {
                self.small_requests().await?;
                // While the memory for changes is full, the member accepts only 1,024 small writes.
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        };
        let results = tokio::select! {
            results = join_all((0..count).map(|number| self.large_put(route, number))) => results,
            failure = innocent => return failure,
        };
        match results.into_iter().flatten().max() {
            Some(revision) => self.compact(revision).await,
            None => Ok(()),
        }
    }

    async fn compact(&self, revision: i64) -> anyhow::Result<()> {
        let request = CompactionRequest { revision, physical: false };
        self.routes[0].kv().compact(request).await.context("a compaction").map(drop)
    }

    /// The neighbor's file stays until the member has made room by itself.
    async fn fill_disk(&mut self, rng: &mut SeededRng) -> anyhow::Result<()> {
        let path = self.cluster[0].dir().join("neighbor");
        let mut neighbor = File::create(&path)?;
        let filler = vec![1; VALUE_BYTES];
        while neighbor.write_all(&filler).is_ok() {}
        self.write_until_rejected().await?;
        if rng.one_in(3) {
            self.restart(rng).await?;
        }
        for (client, route) in self.routes.iter().zip(ROUTES) {
            client.get("small").await.with_context(|| format!("a get on the full disk through {route}"))?;
        }
        let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        let deleted = self.routes[0].kv().delete_range(delete).await.context("a deletion")?.into_inner();
        self.compact(deleted.header.unwrap_or_default().revision).await?;
        self.write_large_keys(4).await.context("deleting and compacting makes no room")?;
        drop(neighbor);
        fs::remove_file(path)?;
        self.write_large_keys(LARGE_KEYS).await
    }

    async fn write_until_rejected(&self) -> anyhow::Result<()> {
        for number in 0..DISK_BYTES as usize / VALUE_BYTES {
            match self.large_put(0, number).await {
                Err(status) if status.message().contains("space") => return Ok(()),
                Err(status) if status.code() != Code::ResourceExhausted => return Err(status.into()),
                _ => {}
            }
        }
        bail!("puts are not rejected for lack of space")
    }

    async fn restart(&mut self, rng: &mut SeededRng) -> anyhow::Result<()> {
        let before = self.routes[0].get("small").await?;
        if rng.one_in(2) {
            self.cluster[0].kill()?;
        } else {
            self.cluster[0].terminate().await?;
        }
        self.unread_calls.abort_all();
        self.stalled_sockets.clear();
        start(&mut self.cluster, &self.peak).await?;
        for client in &self.routes {
            let after = eventually("a client reconnects", async || Ok(client.get("small").await?)).await?;
            ensure!(after == before, "the restart has changed {before:?} to {after:?}");
        }
        Ok(())
    }
}

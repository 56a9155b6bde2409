//! Takeover of etcd's directories in place, and the way back. See `docs/MIGRATE.md`.

pub(crate) mod cases;
pub(crate) mod histories;
pub(crate) mod kills;
mod rejections;
pub(crate) mod rolling;
mod round_trips;
pub(crate) mod speed;

use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use cluster_tests::{Cluster, Member, Plan, eventually};
use harness::test_support::TestCommand;
use tests::SeededRng;

use crate::program::{Program, REPAIRED};

/// The image sets this variable, and a pod's manifest may leave it to etcd too.
const VARIABLE: &str = "ETCD_ADOPT_ETCD_DATA";
const TOOK_OVER: &str = "took over etcd's data";
/// Makes a single member ready soon after its start.
const QUICK_ELECTION: [&str; 2] = ["--heartbeat-interval=20", "--election-timeout=200"];

/// The two programs that take turns on a directory.
#[derive(clap::Args)]
pub(crate) struct Programs {
    /// etcd 3.5 or later
    etcd: Program,
    /// Graven. gravenutl must be in the same directory
    graven: Program,
}

impl Programs {
    /// A cluster of etcd members, not yet started.
    fn prepare(&self, members: usize, adjust: impl FnOnce(Plan) -> Plan) -> anyhow::Result<Cluster> {
        ensure!(!self.etcd.is_graven() && self.graven.is_graven(), "name etcd first, and then Graven");
        let plan = Plan::mix(&vec![self.etcd.path.as_path(); members]).real_timers().on_disk();
        let mut cluster = adjust(plan).prepare()?;
        cluster.iter_mut().for_each(set_variable);
        Ok(cluster)
    }

    /// Changes nothing but the program.
    fn start_graven(&self, member: &mut Member) -> anyhow::Result<()> {
        member.program.clone_from(&self.graven.path);
        member.start()
    }

    fn start_etcd(&self, member: &mut Member) -> anyhow::Result<()> {
        member.program.clone_from(&self.etcd.path);
        member.start()
    }

    fn export_command(&self, member: &Member) -> Command {
        let mut command = Command::for_test(self.graven.path.with_file_name("gravenutl"));
        command.args(["export", "--in-place", "--data-dir"]).arg(member.data_dir());
        if let Some(dir) = wal_dir(member) {
            command.arg("--wal-dir").arg(dir);
        }
        command
    }

    /// Runs on another thread, so that clients go on. The error has the command's output.
    async fn export(&self, member: &Member, flags: &[&str]) -> anyhow::Result<()> {
        let mut command = self.export_command(member);
        command.args(flags);
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}

fn set_variable(member: &mut Member) {
    member.environment = vec![(VARIABLE.into(), "true".into())];
}

fn wal_dir(member: &Member) -> Option<PathBuf> {
    member.flag("--wal-dir").map(PathBuf::from)
}

/// Waits until a started member has caught up. It must have done so on its converted files.
async fn serving(member: &Member) -> anyhow::Result<()> {
    member.ready().await?;
    let (client, what) = (member.client(), format!("{} serves a linearizable read", member.name()));
    eventually(&what, async || Ok(client.get("nothing").await?)).await?;
    ensure!(!member.log().contains(REPAIRED), "{} has discarded its files as corrupt", member.name());
    Ok(())
}

/// Whether the leader can send entries to a new member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reachable {
    Yes,
    No,
}

/// Starts a new member, and kills it as soon as it has a log.
async fn begin_to_join(member: &mut Member, reachable: Reachable) -> anyhow::Result<()> {
    let elsewhere = harness::test_support::Port::reserve()?;
    if reachable == Reachable::No {
        member.set_flag(&format!("--listen-peer-urls=http://{}", elsewhere.address()));
    }
    member.start()?;
    eventually("the new member has a log", async || {
        ensure!(member.data_dir().join("member/wal").exists(), "not yet");
        Ok(())
    })
    .await?;
    member.set_flag(&format!("--listen-peer-urls={}", member.peer_url()));
    member.kill()
}

/// Writes about this many bytes, as objects of Kubernetes's sizes that are each written twice on average.
async fn fill(member: &Member, bytes: usize, rng: &mut SeededRng) -> anyhow::Result<()> {
    const PUTS_PER_TXN: usize = 100;
    const MEAN_VALUE_BYTES: usize = 2300;
    let txns = bytes.div_ceil(PUTS_PER_TXN * MEAN_VALUE_BYTES);
    let (client, noise) = (member.client(), bytes::Bytes::from(rng.bytes(1 << 20)));
    for _ in 0..txns {
        let put = |namespace| {
            let key = format!("/registry/pods/namespace-{namespace}/pod-{:08}", rng.below(txns.div_ceil(2)));
            let (start, length) = (rng.below(1 << 19), 300 + rng.below(4000));
            let put = PutRequest {
                key: key.into(),
                value: noise.slice(start..start + length),
                ..Default::default()
            };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let txn = TxnRequest { success: (0..PUTS_PER_TXN).map(put).collect(), ..Default::default() };
        eventually("a transaction", async || Ok(client.kv().txn(txn.clone()).await?)).await?;
    }
    Ok(())
}

//! What happens to a running cluster of etcd. All members run again after each event.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, ensure};
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::*;
use cluster_tests::{Role, eventually};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use harness::test_support::{Port, TestCommand, http};
use tonic::Code;

use super::super::round_trips::put_v2_key;
use super::super::{fill, set_variable};
use super::{History, succeeds};
use crate::mixed::users;

const V2_DEPRECATION: &str = "--v2-deprecation";

#[derive(Clone, Copy, Debug)]
enum Event {
    Writes,
    Compaction,
    Leases,
    Alarm,
    Auth,
    V2Key,
    KillInLargeWrites,
    Join,
    Removal,
    ForcedCluster,
    Restore,
    Upgrade,
}

impl History<'_> {
    pub(super) async fn random_event(&mut self) -> anyhow::Result<()> {
        use Event::*;
        let mut possible = vec![Writes, Compaction, Leases, Alarm, Auth, KillInLargeWrites, Restore];
        possible.extend(if self.current.len() < 3 { &[Join][..] } else { &[Removal, ForcedCluster] });
        if self.etcd().is_etcd("3.5") {
            possible.push(V2Key);
        }
        if self.version + 1 < self.options.etcds.len() {
            possible.extend([Upgrade; 3]);
        }
        let event = *self.rng.pick(&possible);
        println!("  {event:?}");
        match event {
            Writes => self.write().await,
            Compaction => self.compact().await,
            Leases => self.change_leases().await,
            Alarm => self.alarm(AlarmAction::Activate).await,
            Auth => self.change_auth().await,
            V2Key => self.write_v2_key().await,
            KillInLargeWrites => self.kill_in_large_writes().await.map(drop),
            Join => self.add_learner().await.map(drop),
            Removal => self.remove().await,
            ForcedCluster => self.force_new_cluster().await,
            Restore => self.restore().await,
            Upgrade => self.upgrade().await,
        }
        .with_context(|| format!("{event:?}"))?;
        self.start_all().await.with_context(|| format!("etcd after {event:?}"))
    }

    pub(super) async fn write(&mut self) -> anyhow::Result<()> {
        self.disarm().await?;
        fill(&self.cluster[self.current[0]], 1 + self.rng.below(1 << 20), self.rng).await?;
        for _ in 0..self.rng.below(30) {
            self.cluster.put(&format!("key/{}", self.rng.below(10)), "value").await?;
        }
        Ok(())
    }

    async fn compact(&mut self) -> anyhow::Result<()> {
        self.write().await?;
        let (key, range_end) = ("/registry/pods/namespace-3".into(), "key/5".into());
        let (client, delete) = (self.client(), DeleteRangeRequest { key, range_end, prev_kv: false });
        eventually("a deletion", async || Ok(client.kv().delete_range(delete.clone()).await?)).await?;
        let revision = self.cluster.converged().await? - self.rng.between(0, 1);
        let request = CompactionRequest { revision, physical: self.rng.one_in(2) };
        eventually("a compaction", async || match client.kv().compact(request).await {
            Err(status) if status.code() != Code::OutOfRange => Err(status.into()),
            _ => Ok(()),
        })
        .await?;
        if self.rng.one_in(2) {
            client.maintenance().defragment(DefragmentRequest {}).await?;
        }
        Ok(())
    }

    /// No lease expires within a history.
    async fn change_leases(&mut self) -> anyhow::Result<()> {
        self.disarm().await?;
        let client = self.client();
        for number in 0..self.rng.between(1, 6) {
            let (ttl, is_revoked) = (self.rng.between(3600, 1 << 30), self.rng.one_in(3));
            eventually("a lease with a key", async || {
                let id = client.lease().lease_grant(LeaseGrantRequest { id: 0, ttl }).await?.into_inner().id;
                let key = format!("key/{number}").into();
                client.kv().put(PutRequest { key, lease: id, ..Default::default() }).await?;
                if is_revoked {
                    client.lease().lease_revoke(LeaseRevokeRequest { id }).await?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// An alarm stays until the next write.
    pub(super) async fn disarm(&self) -> anyhow::Result<()> {
        self.alarm(AlarmAction::Deactivate).await
    }

    pub(super) async fn alarm(&self, action: AlarmAction) -> anyhow::Result<()> {
        let request = AlarmRequest { action: action.into(), member_id: 5, alarm: AlarmType::Nospace.into() };
        eventually("an alarm", async || Ok(self.client().maintenance().alarm(request).await?)).await.map(drop)
    }

    async fn change_auth(&mut self) -> anyhow::Result<()> {
        let client = self.client();
        users::create(&client).await?;
        for _ in 0..self.rng.below(10) {
            users::change(&client, self.rng).await;
        }
        users::enable(&client).await?;
        if self.rng.one_in(4) {
            users::disable(&client).await?;
        }
        Ok(())
    }

    async fn write_v2_key(&mut self) -> anyhow::Result<()> {
        let (n, port) = (self.any_member(), Port::reserve()?);
        let listen = format!("--listen-client-urls={}", self.cluster[n].client_url());
        self.stop(n).await?;
        self.cluster[n].set_flag("--enable-v2=true");
        self.cluster[n].set_flag(&format!("{listen},http://{}", port.address()));
        self.start_all().await?;
        eventually("a v2 key", async || put_v2_key(&port.address().to_string())).await?;
        self.stop(n).await?;
        self.cluster[n].unset_flag("--enable-v2");
        self.has_v2_key = true;
        self.cluster[n].set_flag(&listen);
        Ok(())
    }

    /// Kills all members when a few of many large puts are acknowledged. Returns the last acknowledged revision.
    pub(super) async fn kill_in_large_writes(&mut self) -> anyhow::Result<i64> {
        self.disarm().await?;
        let (client, mut revision) = (self.client(), self.cluster.converged().await?);
        let mut puts = FuturesUnordered::new();
        for number in 0..8 {
            let (client, value) = (client.clone(), "v".repeat(100_000 + self.rng.below(1_300_000)));
            puts.push(async move { client.put(&format!("large/{number}"), &value).await });
        }
        for _ in 0..=self.rng.below(4) {
            revision = revision.max(puts.next().await.and_then(Result::ok).unwrap_or_default());
        }
        self.kill_all().map(|()| revision)
    }

    /// The learner is not started.
    pub(super) async fn add_learner(&mut self) -> anyhow::Result<usize> {
        let new = self.cluster.add(&self.etcd().path, Role::Learner).await?;
        set_variable(&mut self.cluster[new]);
        let first = &self.cluster[self.current[0]];
        let flag = first.flag(V2_DEPRECATION).map(|value| format!("{V2_DEPRECATION}={value}"));
        flag.iter().for_each(|flag| self.cluster[new].set_flag(flag));
        self.current.push(new);
        Ok(new)
    }

    async fn remove(&mut self) -> anyhow::Result<()> {
        let n = self.any_member();
        self.stop(n).await?;
        self.current.retain(|other| *other != n);
        self.cluster.remove(n).await
    }

    async fn force_new_cluster(&mut self) -> anyhow::Result<()> {
        let n = self.any_member();
        self.cluster.converged().await?;
        // A killed member may not have stored that its last entries are committed, and would drop them.
        self.cluster[n].terminate().await?;
        self.kill_all()?;
        self.current = vec![n];
        self.cluster[n].set_flag("--force-new-cluster=true");
        self.start_all().await?;
        self.cluster[n].unset_flag("--force-new-cluster");
        Ok(())
    }

    /// Restores all members from one snapshot, and does not start them.
    pub(super) async fn restore(&mut self) -> anyhow::Result<()> {
        self.cluster.converged().await?;
        let (path, mut bytes) = (self.cluster.dir().join("snapshot.db"), Vec::new());
        let mut stream = self.client().maintenance().snapshot(SnapshotRequest {}).await?.into_inner();
        while let Some(response) = stream.message().await? {
            bytes.extend_from_slice(&response.blob);
        }
        fs::write(&path, bytes)?;
        let is_old = self.etcd().is_etcd("3.5");
        let program = if is_old { &self.options.old_etcdctl } else { &self.options.etcdutl };
        let mut flags = vec![
            format!("--initial-cluster={}", self.cluster.initial_cluster(self.current.clone())),
            format!("--initial-cluster-token={}", self.rng.next_u64()),
        ];
        if !is_old && self.rng.one_in(2) {
            flags.extend(["--bump-revision=1000".into(), "--mark-compacted".into()]);
        }
        for n in &self.current {
            let member = &mut self.cluster[*n];
            member.wipe()?;
            let mut command = Command::for_test(program);
            command.args(["snapshot", "restore"]).arg(&path).args(&flags).args(["--name", &member.name()]);
            command.args(["--initial-advertise-peer-urls", &member.peer_url()]);
            succeeds(command.arg("--data-dir").arg(member.data_dir()))?;
        }
        Ok(())
    }

    async fn upgrade(&mut self) -> anyhow::Result<()> {
        for n in self.current.clone() {
            self.upgrade_member(n).await?;
        }
        self.version += 1;
        self.wait_for_cluster_version().await
    }

    pub(super) async fn upgrade_member(&mut self, n: usize) -> anyhow::Result<()> {
        self.wait_for_cluster_version().await?;
        if self.has_v2_key || self.etcd().is_etcd("3.6") && self.options.etcds[0].is_etcd("3.5") {
            // etcd 3.6 panics if it replays a client's v2 request, and 3.7 also on those that 3.5 writes for itself.
            // So they must be in a snapshot.
            self.cluster[n].terminate().await?;
            self.cluster[n].set_flag("--snapshot-count=3");
            self.start_all().await?;
            for _ in 0..5 {
                self.disarm().await?;
            }
            self.cluster.converged().await?;
        }
        self.cluster[n].terminate().await?;
        let next = &self.options.etcds[self.version + 1];
        self.cluster[n].program.clone_from(&next.path);
        // etcd 3.6 otherwise exits if there is a v2 key.
        self.cluster[n].set_flag(&format!("{V2_DEPRECATION}=write-only-skip-check"));
        self.start_all().await
    }

    async fn wait_for_cluster_version(&self) -> anyhow::Result<()> {
        let (release, _) =
            self.etcd().version().and_then(|own| own.rsplit_once('.')).context("it is etcd")?;
        eventually(&format!("the cluster version is {release}"), async || {
            for n in &self.current {
                let body =
                    http::get(self.cluster[*n].peer_url().trim_start_matches("http://"), "/version")?.body;
                ensure!(body.contains(&format!(r#""etcdcluster":"{release}."#)), "{body}");
            }
            Ok(())
        })
        .await
    }
}

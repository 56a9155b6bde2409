//! Members that join through a snapshot, membership changes that must be rejected, and restarts with other flags.

use anyhow::{Context, ensure};
use api::etcdserverpb::{MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest};
use cluster_tests::{Role, eventually};
use futures_util::future::try_join_all;
use harness::test_support::Port;

use super::Run;

/// Without this check more of the rejected changes enter the log.
pub(super) const NO_STRICT_CHECK: &str = "--strict-reconfig-check=false";

/// More than the members keep in their logs.
const ENTRIES_BEFORE_JOIN: usize = 350;

/// Settings that must not change the result of a replayed entry.
const OTHER_FLAGS: [&str; 4] =
    ["--max-learners=3", "--max-txn-ops=1", "--max-request-bytes=4096", "--election-timeout=2000"];

const UNKNOWN_ID: u64 = 7;

impl Run<'_> {
    /// Replaces an etcd member under a Graven leader and a Graven member under an etcd leader.
    pub(super) async fn join_by_snapshots(&mut self) -> anyhow::Result<()> {
        let client = self.cluster[self.cluster.leader().await?].client();
        let put = async |n: usize| {
            eventually("a put", async || Ok(client.put("early", &n.to_string()).await?)).await
        };
        try_join_all((0..ENTRIES_BEFORE_JOIN).map(put)).await?;
        for is_graven in [false, true] {
            let Some(at) = self.current.iter().position(|n| self.is_graven(*n) == is_graven) else {
                continue;
            };
            let old = self.current[at];
            let others = self.current.iter().filter(|n| **n != old);
            let leader =
                *others.max_by_key(|n| self.is_graven(**n) != is_graven).context("no other member")?;
            self.cluster.move_leader(leader).await?;

            let program = self.members.program_of(&self.cluster[old]);
            let new = program.add_to(&mut self.cluster, &self.members.programs).await?;
            self.cluster[new].set_flag(NO_STRICT_CHECK);
            self.cluster[new].start()?;
            self.cluster[new].ready().await?;
            self.cluster.promote(new).await?;
            let log = self.cluster[new].log();
            ensure!(
                log.contains("applied snapshot") || log.contains("installed snapshot"),
                "m{new} got no snapshot"
            );
            self.cluster.remove(old).await?;
            self.cluster[old].wipe()?;
            self.current[at] = new;
            self.compare().await.with_context(|| format!("after m{new} has joined"))?;
        }
        Ok(())
    }

    /// Sends invalid changes to every member, while the cluster has as many learners as it may. Then a Graven member
    /// replays them with other flags.
    pub(super) async fn reject_changes_and_replay(&mut self) -> anyhow::Result<()> {
        let program = self.cluster[self.current[0]].program.clone();
        let learner = self.cluster.add(&program, Role::Learner).await?;
        for at in 0..self.current.len() {
            self.send_invalid_changes(self.current[at], learner).await?;
        }
        let gravens: Vec<_> = self.current.iter().copied().filter(|n| self.is_graven(*n)).collect();
        if !gravens.is_empty() {
            let n = *self.rng.pick(&gravens);
            // Like etcd, a member uses its current flag for an entry of etcd that it has never applied.
            super::users::wait_until_caught_up(&self.cluster[n].client()).await?;
            OTHER_FLAGS.iter().for_each(|flag| self.cluster[n].set_flag(flag));
            self.restart(n).await?;
            self.compare().await.with_context(|| format!("after m{n} has restarted with other flags"))?;
            OTHER_FLAGS.iter().for_each(|flag| self.cluster[n].unset_flag(flag));
            self.restart(n).await?;
        }
        self.cluster.remove(learner).await
    }

    async fn send_invalid_changes(&self, to: usize, learner: usize) -> anyhow::Result<()> {
        let (port, voter) = (Port::reserve()?, self.cluster[to].id().await?);
        let (free, taken) = (format!("http://{}", port.address()), self.cluster[learner].peer_url());
        let mut client = self.cluster[to].client().cluster();
        for id in [0, UNKNOWN_ID] {
            ensure!(client.member_remove(MemberRemoveRequest { id }).await.is_err(), "m{to} removed {id}");
        }
        // When etcd 3.7 replays a rejected update after a restart, it applies it. So this one is for the learner, which is
        // removed in the same round.
        let listed = self.cluster[to].client().members().await?;
        let learner = listed.iter().find(|member| member.is_learner).context("no learner is listed")?.id;
        for (id, url) in [(0, &free), (UNKNOWN_ID, &free), (learner, &self.cluster[to].peer_url())] {
            let request = MemberUpdateRequest { id, peer_urls: vec![url.clone()] };
            ensure!(client.member_update(request).await.is_err(), "m{to} moved {id:x} to {url}");
        }
        for id in [0, voter] {
            ensure!(
                client.member_promote(MemberPromoteRequest { id }).await.is_err(),
                "m{to} promoted {id:x}"
            );
        }
        for (url, is_learner) in [(&taken, false), (&free, true)] {
            let request = MemberAddRequest { peer_urls: vec![url.clone()], is_learner };
            ensure!(client.member_add(request).await.is_err(), "m{to} added {url}");
        }
        Ok(())
    }

    async fn restart(&mut self, n: usize) -> anyhow::Result<()> {
        self.cluster[n].kill()?;
        self.cluster[n].start()?;
        self.cluster[n].ready().await
    }
}

//! Membership changes. Each is retried until the member list shows it.

use std::path::Path;

use anyhow::Context;
use api::etcdserverpb::{Member as Listed, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest};

use crate::{Client, Cluster, eventually};

/// The role of a new member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Does not vote.
    Learner,
    /// A learner that serves clients.
    Replica,
    /// Votes.
    Voter,
}

impl Cluster {
    /// Adds a member, starts it and waits until it is ready. Returns its number.
    pub async fn join(&mut self, program: &Path, role: Role) -> anyhow::Result<usize> {
        let new = self.add(program, role).await?;
        self[new].start()?;
        self[new].ready().await?;
        Ok(new)
    }

    /// Adds a member and gives it the flags to join with, without starting it. Returns its number.
    pub async fn add(&mut self, program: &Path, role: Role) -> anyhow::Result<usize> {
        let new = self.prepare_member(program)?;
        let request =
            MemberAddRequest { peer_urls: vec![self[new].peer_url()], is_learner: role != Role::Voter };
        let listed = eventually(&format!("m{new} is added"), async || match self.look_up(new).await? {
            (leader, Some(_)) => Ok(leader.members().await?),
            (leader, None) => Ok(leader.cluster().member_add(request.clone()).await?.into_inner().members),
        })
        .await?;
        let is_listed =
            |n: &usize| listed.iter().any(|member| member.peer_urls.contains(&self[*n].peer_url()));
        let initial = self.initial_cluster((0..self.len()).filter(is_listed));
        self[new].set_flag(&format!("--initial-cluster={initial}"));
        self[new].set_flag("--initial-cluster-state=existing");
        if role == Role::Replica {
            self[new].set_flag("--replica=true");
        }
        self.wait_until_applied().await?;
        Ok(new)
    }

    /// Promotes a learner once it has caught up.
    pub async fn promote(&self, n: usize) -> anyhow::Result<()> {
        eventually(&format!("m{n} is promoted"), async || {
            let (leader, listed) = self.look_up(n).await?;
            let listed = listed.context("it is not a member")?;
            if listed.is_learner {
                leader.cluster().member_promote(MemberPromoteRequest { id: listed.id }).await?;
            }
            Ok(())
        })
        .await?;
        self.wait_until_applied().await
    }

    /// Removes a member. Its process is left to exit on its own.
    pub async fn remove(&self, n: usize) -> anyhow::Result<()> {
        eventually(&format!("m{n} is removed"), async || {
            if let (leader, Some(listed)) = self.look_up(n).await? {
                leader.cluster().member_remove(MemberRemoveRequest { id: listed.id }).await?;
            }
            Ok(())
        })
        .await
    }

    /// A client of the leader, and the entry of member `n` in the leader's list.
    async fn look_up(&self, n: usize) -> anyhow::Result<(Client, Option<Listed>)> {
        let leader = self[self.leader().await?].client();
        let listed =
            leader.members().await?.into_iter().find(|member| member.peer_urls.contains(&self[n].peer_url()));
        Ok((leader, listed))
    }

    /// Waits until every member that has a leader has applied the latest entry. A new member fetches the member list
    /// from any of them, and exits if it is not listed.
    async fn wait_until_applied(&self) -> anyhow::Result<()> {
        let mut wanted = None;
        eventually("all members apply the change", async || {
            let mut statuses = Vec::new();
            for n in self.up() {
                statuses.extend(self[n].client().status().await);
            }
            let wanted =
                *wanted.get_or_insert_with(|| statuses.iter().map(|own| own.raft_index).max().unwrap_or(0));
            let has_applied = statuses.iter().all(|own| own.leader == 0 || own.raft_applied_index >= wanted);
            has_applied.then_some(()).with_context(|| format!("a member has not applied entry {wanted}"))
        })
        .await
    }
}

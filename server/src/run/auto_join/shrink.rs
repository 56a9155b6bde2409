//! Removes the members that are beyond the replicas of the StatefulSet.
//!
//! Kubernetes stops all surplus pods at once, and they may be a majority. So each keeps voting until it is removed. A
//! pod that stays is stopped at the same time if the template has changed too, so it also waits for the removals. All
//! choose the same member to remove next, and a repeated removal has no effect.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use tracing::{info, warn};

use super::AutoJoin;
use crate::Member;
use crate::logging::error_chain;

/// How long a member delays its stop for the removals. The pod's grace period must be longer.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(40);

/// How long a member delays its stop if it cannot read the replicas.
const REPLICAS_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How often a leader reads the replicas while a member is down.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl AutoJoin {
    /// Call this before a ready member stops. Blocks until this member is removed, or no member is surplus.
    pub(in crate::run) fn shrink_before_stop(self: &Arc<Self>, member: &Arc<Member>) {
        if self.stateful_set.is_none() || member.members().get().members.len() == 1 {
            return;
        }
        let (this, stopping) = (Arc::clone(self), Arc::clone(member));
        if let Some(Err(error)) = member.tasks.wait_for(async move { this.shrink(&stopping).await }) {
            warn!(error = error_chain(error.as_ref()), "the member stops, and stays in the cluster");
        }
    }

    async fn shrink(&self, member: &Member) -> Result<()> {
        let (started, mut timeout) = (Instant::now(), REPLICAS_TIMEOUT);
        let is_removed = || member.health.availability.is_removed();
        while !is_removed() {
            let step = async {
                let count = self.wanted_count().await?;
                timeout = SHRINK_TIMEOUT;
                self.remove_next(member, count).await
            };
            match step.await {
                Ok(None) => return Ok(()),
                Ok(Some(name)) => info!(name, "removed a member, because the StatefulSet has fewer replicas"),
                Err(error) if started.elapsed() > timeout && !is_removed() => return Err(error),
                Err(_) => {}
            }
            member.sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Removes the members that could not leave, because they were down or had not started. Never returns.
    pub(super) async fn remove_surplus_while_leader(self: Arc<Self>, member: Arc<Member>) {
        let mut last_error = String::new();
        loop {
            member.sleep(CHECK_INTERVAL).await;
            if !member.status.is_leader()
                || member.connections().len() == member.members().get().members.len()
            {
                continue;
            }
            let step = async { self.remove_next(&member, self.wanted_count().await?).await };
            let error = step.await.err().map(|error| error_chain(error.as_ref())).unwrap_or_default();
            if !error.is_empty() && error != last_error {
                warn!(error, "cannot adapt the members to the replicas of the StatefulSet");
            }
            last_error = error;
        }
    }

    /// Returns the name of the member that it has removed, if any was surplus. Members that are down go first, because
    /// the quorum of the next step must not depend on them. A member that is not listed was added by an operator, and
    /// stays.
    async fn remove_next(&self, member: &Member, count: usize) -> Result<Option<&str>> {
        let (membership, connections) = (member.members().get(), member.connections());
        // No replicas means that the whole cluster is stopped, with its members.
        let is_surplus = |position: &usize| count > 0 && *position >= count;
        let surplus = membership.members.iter().filter_map(|known| {
            let position = self.position_of(&known.peer_urls).filter(is_surplus)?;
            Some((!connections.contains_key(&known.id), position, known.id))
        });
        let Some((_, position, id)) = surplus.max() else { return Ok(None) };
        let name = &self.listed[position].name;
        member
            .remove_member(id)
            .await
            .map_err(|status| anyhow!("cannot remove {name}: {}", status.message))?;
        Ok(Some(name))
    }
}

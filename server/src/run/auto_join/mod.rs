//! `--auto-join`: a member founds, joins, rejoins and leaves its cluster without an operator.
//!
//! ```text
//!   has a log ────────────────────> starts as usual ── told that it is removed ──┐ marks its data, restarts
//!   empty, or data marked removed ─> waits (waiting.rs) <────────────────────────┘
//!        ├── a member with a quorum admits it (admission.rs) ──> learner ──> catches up ──> voter
//!        └── it claims the founding record (founding_record.rs) ──> a cluster of one, which admits the others
//!   no longer among the StatefulSet's replicas ──> removed before it stops
//! ```
//!
//! # Rules
//!
//! 1. **Silence proves nothing.** A member without data cannot tell a first start from the loss of every volume, or
//!    from peers that it cannot reach. So it waits, for any length of time.
//! 2. **Founding uses up a record** that lives outside the data: an empty file or ConfigMap. The founder writes the
//!    cluster's random id into it, by a write that succeeds only once, before it creates a log. A missing or used
//!    record permits nothing. In case the record was emptied by mistake, only the first listed member founds, and only
//!    when every other wanted member responds that it is empty too; and a running member fills an empty record.
//! 3. **An id belongs to one process until that process has a log.** A waiting process draws a random id and runs no
//!    raft. The cluster removes the earlier member at its URLs and adds the new id as a learner. So no vote or
//!    acknowledgment is ever given under an id whose promises were lost. Both changes need the quorum of the members
//!    that still have their data: if a majority has lost its data, nothing happens.
//! 4. **A request to join is not trusted.** The admitting member dials the URL from its own list or membership, and
//!    takes the id from that response. A caller can neither add an address nor displace a member that has its data,
//!    so the request needs no user, and gives nothing to a caller that the peer listener accepts.
//! 5. **Data is never deleted.** A removed member's data is set aside once a cluster with the same id has admitted its
//!    successor. The id does not prove that the cluster has what the member acknowledged: it may have been forced from
//!    a member that lagged, or restored.
//! 6. **Only the wanted size removes a member**, never a signal or an absence. A member that is told to stop reads the
//!    replicas of its StatefulSet. It keeps voting until the members beyond them are removed, one at a time and
//!    subject to `--strict-reconfig-check`. If that fails, they stay members, and their data stays valid.
//!
//! # Crashes
//!
//! | after | the next start |
//! |---|---|
//! | the founder has noted the cluster's id in `member/founding` | claims the record with the same id |
//! | it has claimed the record | finds its own id there, and continues. Without the note it waits |
//! | it has created the log | starts as usual. The note is deleted before the member serves, so it works only once |
//! | the earlier member was removed, or the learner added | draws another id, which replaces that learner |
//! | the learner has created its log | starts as usual, and promotes itself |
//! | the data was marked, or set aside | waits |
//! | some of the surplus members were removed | the leader removes those that are down, if it has a quorum |
//!
//! # Scaling down
//!
//! Kubernetes stops all surplus pods at once, and they may be a majority. So each keeps voting until it is removed. A
//! pod that stays is stopped at the same time if the template has changed too, so it also waits for the removals. All
//! choose the same member to remove next, and a repeated removal has no effect.

mod admission;
mod founding_record;
mod kubernetes;
mod local_state;
mod waiting;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use founding_record::FoundingRecord;
use kubernetes::Kubernetes;
use replication::Identity;
use state::data_dir::DataDir;
use tracing::{error, info, warn};

use crate::Member;
use crate::config::{AutoJoinSettings, Config, FoundingRecordLocation, InitialCluster};
use crate::logging::error_chain;
pub(super) use admission::Admission;
#[cfg(test)]
pub(crate) use admission::AdmissionStep;
pub(crate) use local_state::LocalState;
pub(super) use local_state::warn_of_data_set_aside;

/// The path at which a member takes requests to join.
const JOIN_PATH: &str = "/members/join";
/// The path at which a waiting process describes itself.
const CANDIDATE_PATH: &str = "/members/candidate";

pub(super) struct AutoJoin {
    listed: InitialCluster,
    /// The position of this member in `listed`.
    position: usize,
    record: Option<FoundingRecord>,
    stateful_set: Option<(Kubernetes, String)>,
    local: LocalState,
    /// Set once the log is open.
    cluster_id: OnceLock<u64>,
}

impl AutoJoin {
    /// `None` without `--auto-join`. Sends no request, and writes nothing.
    pub(super) fn new(config: &Config) -> Result<Option<Arc<AutoJoin>>> {
        let Some(settings) = config.cluster.auto_join.validate(config)? else { return Ok(None) };
        let AutoJoinSettings { listed, position, founding_record, stateful_set } = settings;
        let stateful_set = match stateful_set {
            Some(name) => Some((Kubernetes::of_pod().context("--statefulset")?, name)),
            None => None,
        };
        let record = match (founding_record, &stateful_set) {
            (None, _) => None,
            (Some(FoundingRecordLocation::File(path)), _) => Some(FoundingRecord::File(path)),
            (Some(FoundingRecordLocation::ConfigMap(name)), Some((api, _))) => {
                Some(FoundingRecord::ConfigMap(api.clone(), name))
            }
            (Some(FoundingRecordLocation::ConfigMap(name)), None) => {
                Some(FoundingRecord::ConfigMap(Kubernetes::of_pod().context("--founding-record")?, name))
            }
        };
        let (local, cluster_id) = (LocalState::new(&config.storage.data_dir), OnceLock::new());
        Ok(Some(Arc::new(AutoJoin { listed, position, record, stateful_set, local, cluster_id })))
    }

    /// Call this when the log exists, before the member sends or serves anything.
    pub(super) fn on_log_opened(&self, identity: Identity, data_dir: &DataDir) -> Result<()> {
        self.local.bind(data_dir);
        self.cluster_id.get_or_init(|| identity.cluster_id);
        self.local.end_founding()
    }

    /// Starts the tasks of a member that is ready.
    pub(super) fn on_ready(self: &Arc<Self>, member: &Arc<Member>) {
        let (this, cluster_id) = (Arc::clone(self), member.cluster_id());
        member.tasks.spawn(async move {
            // A cluster that was restored or reinstalled has not used the record yet.
            if let Some(record) = &this.record
                && let Err(error) = record.fill_if_empty(cluster_id).await
            {
                warn!(error = error_chain(error.as_ref()), "cannot check the founding record");
            }
        });
        if self.stateful_set.is_some() {
            member.tasks.spawn(Arc::clone(self).remove_surplus_while_leader(Arc::clone(member)));
        }
    }

    /// Marks the data as a removed member's, and restarts the process to join again. Returns only if that fails.
    pub(super) fn restart_after_removal(&self) {
        if !self.mark_removed() {
            return;
        }
        warn!("the member was removed, and restarts to join the cluster again under a new id");
        let error = super::repair::exec(|| {});
        error!(%error, "cannot restart; the next start joins the cluster");
    }

    /// Makes the next start join again. Returns false if that fails.
    pub(super) fn mark_removed(&self) -> bool {
        let Some(cluster_id) = self.cluster_id.get() else { return false };
        let marked = self.local.mark_removed(*cluster_id);
        marked
            .inspect_err(|error| {
                error!(error = error_chain(error.as_ref()), "cannot prepare to join the cluster again")
            })
            .is_ok()
    }

    /// How many of the listed members are wanted now, from the first on.
    async fn wanted_count(&self) -> Result<usize> {
        match &self.stateful_set {
            Some((api, name)) => Ok(api.replicas(name).await?.min(self.listed.0.len())),
            None => Ok(self.listed.0.len()),
        }
    }

    fn position_of(&self, peer_urls: &[String]) -> Option<usize> {
        self.listed.0.iter().position(|listed| is_same_set(&listed.peer_urls, peer_urls))
    }
}

fn is_same_set(one: &[String], other: &[String]) -> bool {
    one.len() == other.len() && one.iter().all(|url| other.contains(url))
}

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
    async fn remove_surplus_while_leader(self: Arc<Self>, member: Arc<Member>) {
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
        let name = &self.listed.0[position].name;
        member
            .remove_member(id)
            .await
            .map_err(|status| anyhow!("cannot remove {name}: {}", status.message))?;
        Ok(Some(name))
    }
}

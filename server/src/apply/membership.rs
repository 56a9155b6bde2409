//! Applies changes of the members, the cluster version and the downgrade.

use api::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest};
use bytes::Bytes;
use engine::Store;
use replication::MembershipChange;

use super::errors::{decode, undecodable};
use crate::cluster::{self, LearnerLimits, Members, Membership, Version};
use crate::kv::{Failure, Operation};

/// Changes the membership in the store, and publishes it at the end of a batch.
pub(super) struct MembershipApplier {
    shared: Members,
    pub(super) learner_limits: LearnerLimits,
    changed: bool,
}

impl MembershipApplier {
    pub(super) fn new(store: &Store, shared: Members) -> Result<MembershipApplier, engine::Error> {
        shared.set(Membership::load(store.contents())?);
        let learner_limits = LearnerLimits::new(shared.options().max_learners);
        Ok(MembershipApplier { shared, learner_limits, changed: false })
    }

    pub(super) fn members(&self) -> &Members {
        &self.shared
    }

    /// Whether the cluster may have members that propose requests of the v2 API.
    pub(super) fn allows_v2_requests(&self) -> bool {
        self.shared.get().version() <= Some(Version::OLDEST)
    }

    /// Applies a version, attribute or downgrade request.
    pub(super) fn execute(
        &mut self,
        store: &mut Store,
        operation: Operation,
        body: Bytes,
    ) -> Result<(), Failure> {
        self.changed = true;
        match operation {
            Operation::ClusterVersionSet => {
                cluster::store_version(store, &decode::<ClusterVersionSetRequest>(body)?.ver)?;
            }
            Operation::ClusterMemberAttrSet => {
                let request = decode::<ClusterMemberAttrSetRequest>(body)?;
                let attributes = request.member_attributes.unwrap_or_default();
                cluster::store_attributes(store, request.member_id, attributes.name, attributes.client_urls)?;
            }
            Operation::DowngradeInfoSet => {
                let request = decode::<DowngradeInfoSetRequest>(body)?;
                cluster::store_downgrade(store, request.enabled.then_some(request.ver))?;
            }
            _ => return Err(undecodable().into()),
        }
        Ok(())
    }

    pub(super) fn admits(&self, store: &Store, change: &MembershipChange) -> Result<bool, engine::Error> {
        let membership = Membership::load(store.contents())?;
        Ok(cluster::validate(&membership, change, self.learner_limits.of(change)).is_ok())
    }

    /// Applies a membership change. `conf_state` is raft's state after the change, even if the change is invalid.
    pub(super) fn change(
        &mut self,
        store: &mut Store,
        change: &MembershipChange,
        conf_state: &[u8],
    ) -> Result<(), Failure> {
        cluster::store_conf_state(store, conf_state)?;
        // A full disk must not stop apply, which frees space.
        if let Err(error) = self.learner_limits.record(change) {
            tracing::warn!(%error, "failed to record --max-learners; do not change it before the next checkpoint");
        }
        let membership = Membership::load(store.contents())?;
        let effect = cluster::validate(&membership, change, self.learner_limits.of(change))?;
        self.changed = true;
        Ok(cluster::store_change(store, &effect)?)
    }

    pub(super) fn publish(&mut self, store: &Store) -> Result<(), engine::Error> {
        if std::mem::take(&mut self.changed) {
            self.replace(Membership::load(store.contents())?);
        }
        Ok(())
    }

    pub(super) fn replace(&self, membership: Membership) {
        assert!(!self.changed, "a membership is replaced between two batches");
        log_differences(&self.shared.get(), &membership);
        self.shared.set(membership);
    }
}

/// Uses etcd's log messages, because runbooks wait for them.
fn log_differences(before: &Membership, after: &Membership) {
    for member in &after.members {
        let what = match before.member(member.id) {
            None => "added member",
            Some(old) if old.is_learner != member.is_learner => "promote member",
            Some(old) if old.peer_urls != member.peer_urls => "updated member",
            Some(_) => continue,
        };
        tracing::info!(member_id = format_args!("{:x}", member.id), is_learner = member.is_learner, "{what}");
    }
    for member in before.members.iter().filter(|member| after.member(member.id).is_none()) {
        tracing::info!(member_id = format_args!("{:x}", member.id), "removed member");
    }
    match (before.version(), after.version()) {
        (None, Some(version)) => tracing::info!("cluster-version" = %version, "set initial cluster version"),
        (Some(from), Some(to)) if from != to => {
            tracing::info!(%from, %to, "updated cluster version");
            if to < from {
                tracing::info!("target-version" = %to, "The server is ready to downgrade");
            }
        }
        _ => {}
    }
}

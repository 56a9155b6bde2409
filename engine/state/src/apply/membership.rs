//! Applies changes of the members, the cluster version and the downgrade.

use api::Rejection;
use api::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest};
use bytes::Bytes;
use engine::Store;
use entries::MembershipChange;
use entries::witness::{FORCED_REMOVAL, is_witness, witness_id};

use super::errors::decode;
use crate::cluster::{self, Effect, LearnerLimits, Members, Membership, Witness};
use crate::events;
use crate::kv::{Failure, Operation};

/// Changes the membership in the store, and publishes it at the end of a batch.
pub(super) struct MembershipApplier {
    /// The copy that all threads read.
    members: Members,
    pub(super) learner_limits: LearnerLimits,
    /// The store may have a newer membership than `members`.
    changed: bool,
}

impl MembershipApplier {
    pub(super) fn new(store: &Store, members: Members) -> Result<MembershipApplier, engine::Error> {
        members.set_witness(Witness::load(store.contents())?);
        members.set(Membership::load(store.contents())?);
        let learner_limits = LearnerLimits::new(members.options().max_learners);
        Ok(MembershipApplier { members, learner_limits, changed: false })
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
                let request = decode::<ClusterVersionSetRequest>(body)?;
                cluster::store_version(store, &request.ver)?;
            }
            Operation::ClusterMemberAttrSet => {
                let request = decode::<ClusterMemberAttrSetRequest>(body)?;
                let attributes = request.member_attributes.unwrap_or_default();
                cluster::store_attributes(store, request.member_id, attributes.name, attributes.client_urls)?;
            }
            Operation::DowngradeInfoSet => {
                let request = decode::<DowngradeInfoSetRequest>(body)?;
                let target = request.enabled.then_some(request.ver);
                cluster::store_downgrade(store, target)?;
            }
            _ => return Err(Rejection::UndecodableEntry.into()),
        }
        Ok(())
    }

    pub(super) fn admits(&self, store: &Store, change: &MembershipChange) -> Result<bool, engine::Error> {
        Ok(self.validate(store, change)?.is_ok())
    }

    /// The inner result is the verdict on the change. It reads the store, because `members` lacks the changes of the
    /// current batch.
    fn validate(
        &self,
        store: &Store,
        change: &MembershipChange,
    ) -> Result<Result<Effect, Rejection>, engine::Error> {
        let membership = Membership::load(store.contents())?;
        let witness = Witness::load(store.contents())?;
        let max_learners = self.learner_limits.of(change);
        Ok(cluster::validate_with_witness(&membership, witness.as_ref(), change, max_learners))
    }

    /// Applies a membership change. `conf_state` is raft's state after the change, even if the change is invalid.
    pub(super) fn change(
        &mut self,
        store: &mut Store,
        change: &MembershipChange,
        conf_state: &[u8],
    ) -> Result<(), Failure> {
        cluster::store_conf_state(store, conf_state)?;

        // The limit is recorded before the result is visible, so that a replay has the same result. A failure is only
        // logged: a full disk must not stop apply, which frees space.
        if let Err(error) = self.learner_limits.record(change) {
            tracing::warn!(%error, "failed to record --max-learners; do not change it before the next checkpoint");
        }

        // A forced removal skips revisions even if the change is invalid, as it is without a witness. Only the forced
        // member applies it, before it has a watcher: a new member starts from a snapshot.
        if is_witness(change.member_id) && change.context == FORCED_REMOVAL {
            crate::lost_revisions::skip_to(store, change.id.cast_signed())?;
        } else if change.member_id == witness_id(0)
            && let Ok(entries) = change.context[..].try_into()
        {
            // This invalid change precedes a forced removal.
            crate::lost_revisions::set_uncommitted(store, u64::from_be_bytes(entries))?;
        }

        let verdict = self.validate(store, change)?;
        let effect = verdict?;
        self.changed = true;
        cluster::store_change(store, &effect)?;
        Ok(())
    }

    /// Publishes the stored membership, if the batch may have changed it.
    pub(super) fn publish(&mut self, store: &Store) -> Result<(), engine::Error> {
        if !self.changed {
            return Ok(());
        }
        self.changed = false;
        let membership = Membership::load(store.contents())?;
        let witness = Witness::load(store.contents())?;
        self.replace(membership, witness);
        Ok(())
    }

    pub(super) fn replace(&self, membership: Membership, witness: Option<Witness>) {
        assert!(!self.changed, "a membership is replaced between two batches");
        log_differences(&self.members.get(), &membership, &self.members.options().version);
        match (self.members.witness().as_deref(), &witness) {
            (before, Some(new)) if before != Some(new) => tracing::info!(url = new.url, "added witness"),
            (Some(old), None) => tracing::info!(url = old.url, "removed witness"),
            _ => {}
        }

        // `set` notifies the observers, which must find the new witness.
        self.members.set_witness(witness);
        self.members.set(membership);
    }
}

fn log_differences(before: &Membership, after: &Membership, server_version: &str) {
    for member in &after.members {
        events::cluster::member_changed(before.member(member.id), member);
    }
    for member in before.members.iter().filter(|member| after.member(member.id).is_none()) {
        events::cluster::member_removed(member);
    }
    events::cluster::version_changed(before.version(), after.version(), server_version);
}

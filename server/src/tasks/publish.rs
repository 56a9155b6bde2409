//! After startup a member publishes its name and client URLs, and a learner may promote itself.

use api::graven::MemberRecord;
use api::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use engine::SystemBucket;
use state::kv::Operation;
use state::lease::CLOCK_KEY;

use crate::Member;

/// Publishes the member's name and client URLs, unless the cluster already has them.
pub(super) async fn publish(member: &Member, attributes: Attributes) {
    let request = ClusterMemberAttrSetRequest {
        member_id: member.member_id(),
        member_attributes: Some(attributes.clone()),
    };
    let is_match =
        |known: &MemberRecord| known.name == attributes.name && known.client_urls == attributes.client_urls;
    let is_known = || member.members().get().member(member.member_id()).is_some_and(is_match);
    let mut leadership = member.notifier().leadership();
    loop {
        _ = leadership.wait_for(|leadership| leadership.leader != 0).await;
        member.wait_until_available().await;
        let attempt = async {
            // Unapplied entries may contain other attributes, from an earlier run.
            member.catch_up().await?;
            if is_known() && !has_clock_of_library(member) {
                Ok(())
            } else {
                member.propose_and_wait(Operation::ClusterMemberAttrSet, &request, None).await
            }
        };
        match member.with_timeout(attempt).await {
            Ok(()) => return,
            Err(status) => {
                tracing::warn!(
                    name: "starting",
                    error = %status.message,
                    "failed to publish local member to cluster through raft"
                )
            }
        }
        member.sleep(member.election_timeout() / 2).await;
    }
}

/// The library has written last. Only the entry that publishes a member gives its leases the time that they have left.
pub(crate) fn has_clock_of_library(member: &Member) -> bool {
    let view = member.reader().view();
    matches!(view.contents().system_get(SystemBucket::Meta, CLOCK_KEY), Ok(Some(_)))
}

/// `--learner-auto-promote`. A learner that completes a linearizable read within an election timeout has caught up,
/// so it needs neither the leader's check nor a user's token.
pub(super) async fn promote_itself(member: &Member) {
    let options = member.members().options();
    let is_learner = || member.members().get().member(member.member_id()).is_some_and(|own| own.is_learner);
    while options.auto_promote && is_learner() {
        if let Some(Ok(())) = member.within(options.election, member.catch_up()).await
            && let Err(status) = member.propose_promotion(member.member_id()).await
        {
            tracing::warn!(name: "starting", error = %status.message, "failed to promote the local member");
        }
        member.sleep(options.election).await;
    }
}

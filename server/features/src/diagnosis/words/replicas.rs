//! What a replica reports about itself, in the words that all tools use.

use server_base::admin_api::gravenpb::{MemberReport, ReplicaFacts, ReplicaStatusResponse};

use super::millis;

/// `None` unless the member is a replica.
pub fn replica_facts(status: &ReplicaStatusResponse) -> Option<ReplicaFacts> {
    status.is_replica.then_some(ReplicaFacts {
        lag_ms: status.is_staleness_known.then_some(status.staleness_ms),
        is_diverged: status.is_diverged,
        is_over_quota: status.is_over_quota,
    })
}

/// The lag for a table.
pub fn lag_text(replica: ReplicaFacts) -> String {
    replica.lag_ms.map_or_else(|| "unknown".to_owned(), millis)
}

/// The lag as a sentence, without a capital and a period.
pub fn age_of_data(replica: ReplicaFacts) -> String {
    match replica.lag_ms {
        Some(lag_ms) => format!("the replica's data is up to {} old", millis(lag_ms)),
        None => "the replica's data is of unknown age".to_owned(),
    }
}

/// Only a replica itself knows that it is one, so this includes a learner that has run before and reports nothing.
pub(crate) fn may_be_replica(member: &MemberReport) -> bool {
    member.is_learner
        && member.facts.as_ref().map_or(!member.name.is_empty(), |facts| facts.replica.is_some())
}

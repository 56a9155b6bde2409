//! What a replica reports about itself.
//!
//! Released messages can get no field, so [`MemberFacts`] has this in its list of alarms, where the console reads it too.

use server_base::admin_api::gravenpb::{AlarmFacts, MemberFacts, MemberReport, ReplicaStatusResponse};

use crate::diagnosis::words::millis;

const REPLICA: &str = "REPLICA";
const DIVERGED: &str = "REPLICA_DIVERGED";
const OVER_QUOTA: &str = "REPLICA_OVER_QUOTA";
const LAG_PREFIX: &str = "REPLICA_LAG_MS=";

/// The state of a learner that serves clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaState {
    /// It has every write that was acknowledged this long ago. `None` if it knows no such time.
    pub lag_ms: Option<u64>,
    /// Its hash differs from the leader's.
    pub is_diverged: bool,
    /// It rejects its own clients' writes.
    pub is_over_quota: bool,
}

impl ReplicaState {
    /// `None` unless the member is a replica.
    pub fn from_status(status: &ReplicaStatusResponse) -> Option<ReplicaState> {
        status.is_replica.then_some(ReplicaState {
            lag_ms: status.is_staleness_known.then_some(status.staleness_ms),
            is_diverged: status.is_diverged,
            is_over_quota: status.is_over_quota,
        })
    }

    /// `None` unless the member is a replica.
    pub fn of(facts: &MemberFacts) -> Option<ReplicaState> {
        let has = |name: &str| facts.alarms.iter().any(|alarm| alarm.name == name);
        has(REPLICA).then(|| ReplicaState {
            lag_ms: facts.alarms.iter().find_map(|alarm| alarm.name.strip_prefix(LAG_PREFIX)?.parse().ok()),
            is_diverged: has(DIVERGED),
            is_over_quota: has(OVER_QUOTA),
        })
    }

    /// Records that the member is a replica in this state.
    pub fn add_to(self, facts: &mut MemberFacts) {
        let names = [
            Some(REPLICA.to_owned()),
            self.lag_ms.map(|lag_ms| format!("{LAG_PREFIX}{lag_ms}")),
            self.is_diverged.then(|| DIVERGED.to_owned()),
            self.is_over_quota.then(|| OVER_QUOTA.to_owned()),
        ];
        let member_id = facts.member_id;
        facts.alarms.extend(names.into_iter().flatten().map(|name| AlarmFacts { member_id, name }));
    }

    /// The lag for a table.
    pub fn lag_text(self) -> String {
        self.lag_ms.map_or_else(|| "unknown".to_owned(), millis)
    }

    /// The lag as a sentence, without a capital and a period.
    pub fn age_of_data(self) -> String {
        match self.lag_ms {
            Some(lag_ms) => format!("the replica's data is up to {} old", millis(lag_ms)),
            None => "the replica's data is of unknown age".to_owned(),
        }
    }
}

pub(crate) fn is_replica(facts: &MemberFacts) -> bool {
    ReplicaState::of(facts).is_some()
}

/// Only a replica itself knows that it is one, so this includes a learner that has run before and reports nothing.
pub(crate) fn may_be_replica(member: &MemberReport) -> bool {
    member.is_learner && member.facts.as_ref().map_or(!member.name.is_empty(), is_replica)
}

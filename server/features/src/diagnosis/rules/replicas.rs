//! Replicas that are behind, full or wrong, or that use up `--max-learners`.

use base::text::byte_size;
use server_base::admin_api::gravenpb::MemberFacts;
use server_base::admin_api::gravenpb::finding::Severity::{Critical, Warning};

use crate::diagnosis::cluster::{Cluster, Findings, Problem};
use crate::diagnosis::peer_probe::is_replaced;
use crate::diagnosis::words::age_of_data;

/// A longer election timeout takes its place, because a replica measures its lag only twice in that time.
const MAX_LAG_MS: u64 = 10_000;

pub(super) const ADD_AGAIN: &str =
    "If the voters were restored, stop the replica, and add it again to their new cluster without its data.";

pub(super) fn apply(cluster: &Cluster, findings: &mut Findings) {
    findings.for_each(cluster, diverged);
    findings.for_each(cluster, |facts| stale(cluster, facts));
    findings.for_each(cluster, over_quota);
    learner_limit(cluster, findings);
}

fn setting(cluster: &Cluster, id: u64, flag: &str) -> Option<u64> {
    cluster.details(id)?.settings.iter().find(|setting| setting.flag == flag)?.value.parse().ok()
}

fn diverged(facts: &MemberFacts) -> Option<Problem> {
    facts.replica?.is_diverged.then(|| {
        let cause = "the replica's data differs from the leader's, so it rejects its clients";
        let remedy = "Check its disk and memory. Then remove it, and add it again without data.";
        Problem::new(Critical, "replica-diverged", cause, remedy)
    })
}

fn stale(cluster: &Cluster, facts: &MemberFacts) -> Option<Problem> {
    let replica = facts.replica?;
    let max_lag_ms = setting(cluster, facts.member_id, "election-timeout").unwrap_or(0).max(MAX_LAG_MS);
    let mut cause = age_of_data(replica);
    if facts.leader == 0 {
        cause += ". It has no leader, so it serves only serializable reads";
    } else if replica.lag_ms.unwrap_or(facts.uptime_ms) <= max_lag_ms {
        return None;
    }
    if facts.leader == 0 && cluster.members().iter().any(|member| !member.is_learner && is_replaced(member)) {
        cause += ". It cannot catch up, because another cluster runs at the voters' addresses";
        return Some(Problem::new(Warning, "replica-stale", cause, ADD_AGAIN));
    }
    let remedy = "Check its link to the voters, its disk and its CPU. The voters do not wait for it, and it catches \
                  up by itself.";
    Some(Problem::new(Warning, "replica-stale", cause, remedy))
}

fn over_quota(facts: &MemberFacts) -> Option<Problem> {
    facts.replica?.is_over_quota.then(|| {
        let quota = byte_size(facts.quota_bytes);
        let cause = format!("the replica is over its quota of {quota}, so it rejects its clients' writes");
        Problem::new(Warning, "replica-over-quota", cause, "Give it the voters' --quota-backend-bytes.")
    })
}

/// Each member checks its own flag, so the lowest counts.
fn learner_limit(cluster: &Cluster, findings: &mut Findings) {
    let replicas: Vec<_> =
        cluster.examined().filter(|(_, facts)| facts.replica.is_some()).map(|(member, _)| member).collect();
    let max_learners =
        cluster.members().iter().filter_map(|member| setting(cluster, member.id, "max-learners")).min();
    if !replicas.is_empty() && max_learners.is_some_and(|max| max <= replicas.len() as u64) {
        let cause = "replicas take every slot of --max-learners, so no member can join as a learner, as with \
                     --auto-join or kubeadm";
        let remedy = format!(
            "Give all members --max-learners={}, and restart them one at a time.",
            replicas.len() + 1
        );
        findings.add(&replicas, Problem::new(Warning, "no-learner-slot", cause, remedy));
    }
}

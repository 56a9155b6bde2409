//! Alarms, the quota and history. All members have the same data, so each rule reports the worst of them.

use base::text::{byte_size, count};
use server_base::admin_api::gravenpb::finding::Severity::{Critical, Note, Warning};
use server_base::admin_api::gravenpb::{MemberFacts, MemberReport};

use crate::diagnosis::cluster::{Cluster, Findings, Problem};

const NEAR_QUOTA_PERCENT: u64 = 80;
/// History matters from a tenth of the quota or from this size on, if there are this many revisions for each key.
const LARGE_HISTORY_BYTES: u64 = 256 << 20;
const REVISIONS_PER_KEY: u64 = 4;
const MIN_REVISIONS: u64 = 100;
const MAX_COMPACTION_AGE_MS: u64 = 3600 * 1000;
/// etcd's file is fragmented if half of it and at least this much is free.
const FRAGMENTED_BYTES: u64 = 100_000_000;

const FREE_SPACE: &str = "Raise --quota-backend-bytes, or delete keys (`gravenctl du`), compact (which \
                          ends `undo`) and defragment";

const COMPACTION: &str = "`gravenctl compact REVISION` discards the history that `undo` needs. Follow it with \
                          `gravenctl defrag --cluster`.";

pub(super) fn apply(cluster: &Cluster, findings: &mut Findings) {
    if let Some(members) = with_alarm(cluster, "CORRUPT") {
        let cause = "the CORRUPT alarm is active, so requests are rejected";
        let remedy = "Compare `gravenctl endpoint hashkv --cluster`, replace any member whose hash differs, then run \
                      `gravenctl alarm disarm`.";
        findings.add(&members, Problem::new(Critical, "data-corrupt", cause, remedy));
    }
    // A replica's quota does not limit the cluster.
    let all = || cluster.examined().map(|(_, facts)| facts);
    let Some(fullest) = all().max_by_key(|facts| (facts.replica.is_none(), quota_percent(facts))) else {
        return;
    };
    let history = all().all(is_history_unbounded).then(|| history(fullest));
    for problem in [history, quota(fullest, with_alarm(cluster, "NOSPACE").is_some())].into_iter().flatten() {
        findings.add(&[], problem);
    }
    findings.for_each(cluster, fragmented);
}

/// The members that an active alarm names. It may name none.
fn with_alarm<'a>(cluster: &'a Cluster, name: &str) -> Option<Vec<&'a MemberReport>> {
    let alarms = cluster.examined().flat_map(|(_, facts)| &facts.alarms).filter(|alarm| alarm.name == name);
    let ids: Vec<u64> = alarms.map(|alarm| alarm.member_id).collect();
    (!ids.is_empty()).then(|| cluster.members().iter().filter(|member| ids.contains(&member.id)).collect())
}

fn quota_percent(facts: &MemberFacts) -> u64 {
    facts.quota_used_bytes.saturating_mul(100).checked_div(facts.quota_bytes).unwrap_or(0)
}

fn quota(facts: &MemberFacts, has_alarm: bool) -> Option<Problem> {
    let (percent, quota) = (quota_percent(facts), byte_size(facts.quota_bytes));
    let usage = format!("the database uses {percent} % of its quota of {quota}");
    if has_alarm {
        let cause = format!("the NOSPACE alarm is active, so writes are rejected: {usage}");
        let remedy = match percent {
            ..50 => "Run `gravenctl alarm disarm`: there is room now.".to_owned(),
            _ => format!("{FREE_SPACE}; then run `gravenctl alarm disarm`. {COMPACTION}"),
        };
        return Some(Problem::new(Critical, "quota-exceeded", cause, remedy));
    }
    (percent >= NEAR_QUOTA_PERCENT)
        .then(|| Problem::new(Warning, "quota-near", usage, format!("{FREE_SPACE}. {COMPACTION}")))
}

fn kept_revisions(facts: &MemberFacts) -> u64 {
    facts.revision.saturating_sub(facts.compact_revision.max(0)).max(0).cast_unsigned()
}

fn is_history_unbounded(facts: &MemberFacts) -> bool {
    // A member forgets the time of the last compaction when it restarts.
    let age_ms = match facts.compacted_at_ms {
        0 if facts.compact_revision <= 0 => u64::MAX,
        0 => facts.uptime_ms,
        at => facts.time_ms.saturating_sub(at).max(0).cast_unsigned(),
    };
    // etcd's quota also counts free pages. Graven's counts the data before compression.
    let size = if facts.graven_version.is_empty() { facts.in_use_bytes } else { facts.quota_used_bytes };
    let is_large = size >= LARGE_HISTORY_BYTES || (facts.quota_bytes > 0 && size >= facts.quota_bytes / 10);
    let is_mostly_history =
        kept_revisions(facts) >= facts.keys.saturating_mul(REVISIONS_PER_KEY).max(MIN_REVISIONS);
    !facts.has_auto_compaction && age_ms > MAX_COMPACTION_AGE_MS && is_large && is_mostly_history
}

fn history(facts: &MemberFacts) -> Problem {
    let when = if facts.compact_revision <= 0 { "never compacted" } else { "not compacted in the last hour" };
    let (revisions, keys, size) =
        (count(kept_revisions(facts)), count(facts.keys), byte_size(facts.quota_used_bytes));
    let cause = format!("history was {when}: {revisions} revisions of {keys} keys take {size}");
    let remedy = format!(
        "Set --auto-compaction-retention, or under Kubernetes check kube-apiserver's --etcd-compaction-interval. \
         `gravenctl compact {}` discards all history now.",
        facts.revision
    );
    Problem::new(Warning, "no-compaction", cause, remedy)
}

/// Graven's quota does not count free pages.
fn fragmented(facts: &MemberFacts) -> Option<Problem> {
    let free = facts.file_bytes.saturating_sub(facts.in_use_bytes);
    (facts.graven_version.is_empty() && free >= FRAGMENTED_BYTES.max(facts.in_use_bytes)).then(|| {
        let cause =
            format!("{} of etcd's file are free pages, which count against the quota", byte_size(free));
        let remedy = "Run `gravenctl defrag` on one member at a time. etcd does not serve meanwhile.";
        Problem::new(Note, "fragmented", cause, remedy)
    })
}

//! Certificates, the next start, clocks, backups, and members that are configured differently.

use std::collections::{BTreeMap, BTreeSet};

use base::text::byte_size;
use server_base::admin_api::gravenpb::finding::Severity::{self, Critical, Note, Warning};
use server_base::admin_api::gravenpb::{MemberFacts, MemberReport, RecordedMember, StartCheck};

use crate::diagnosis::DEFAULT_SINCE;
use crate::diagnosis::backup_risk::backup_risk;
use crate::diagnosis::cluster::{Cluster, Findings, Problem};
use crate::diagnosis::rules::Groups;
use crate::diagnosis::words::{may_be_replica, millis, names};

const CERTIFICATE_WARNING_MS: i64 = 14 * 24 * 3600 * 1000;
/// As in etcd.
const MAX_CLOCK_DRIFT_MS: u64 = 1000;
/// A backup is stale after this many times `--backup-max-lag`.
const STALE_BACKUP_LAGS: u64 = 3;
/// For a member that reports only its metrics.
const ASSUMED_BACKUP_LAG_MS: u64 = 60_000;

pub(super) fn apply(cluster: &Cluster, findings: &mut Findings) {
    findings.for_each(cluster, certificates);
    findings.for_each(cluster, |facts| record(cluster, facts));
    clock_drift(cluster, findings);
    stale_backup(cluster, findings);
    findings.for_each(cluster, backup_at_risk);
    differences(cluster, findings);
}

fn certificates(facts: &MemberFacts) -> Vec<Problem> {
    let problems = facts.certificates.iter().filter_map(|certificate| {
        let left = certificate.expires_at_ms.saturating_sub(facts.time_ms);
        let time = millis(left.unsigned_abs());
        let (severity, code, state) = match left {
            ..=0 => (Critical, "certificate-expired", format!("expired {time} ago")),
            1..CERTIFICATE_WARNING_MS => (Warning, "certificate-expiring", format!("expires in {time}")),
            _ => return None,
        };
        let name = base::text::quote(certificate.common_name.as_bytes());
        let cause = format!("the certificate {name} in {} {state}", certificate.file);
        let remedy =
            "Renew it, or remove a CA that is no longer used. The member reloads the file by itself.";
        Some(Problem::new(severity, code, cause, remedy))
    });
    problems.collect()
}

/// The checks of what the next start needs, and a note if the record is missing or unsaved.
fn record(cluster: &Cluster, facts: &MemberFacts) -> Vec<Problem> {
    let record = cluster.observations.records.iter().find(|record| record.id == facts.member_id);
    let has_recorder = !facts.graven_version.is_empty();
    let Some(record) = record.filter(|record| has_recorder || record.error.is_empty()) else {
        let is_asked = !cluster.observations.since.is_zero() && cluster.observations.since != DEFAULT_SINCE;
        let (cause, remedy) = ("there is no record, so only the present was examined", "etcd keeps none.");
        return Vec::from_iter(is_asked.then(|| Problem::new(Note, "no-record", cause, remedy)));
    };
    let unread = |record: &RecordedMember, examined: &str| {
        let cause = format!("the record was not read, so only {examined} was examined ({})", record.error);
        let remedy = "Try again at this member's endpoint with a longer --command-timeout, then check its CPU and disk.";
        Problem::new(Note, "no-record", cause, remedy)
    };
    if !record.error.is_empty() {
        return vec![unread(record, "the present")];
    }
    let long =
        cluster.observations.long_records.iter().find(|long| long.id == record.id && !long.error.is_empty());
    let problems = record.start_checks.iter().filter(|check| check.failed).map(|check| {
        let error = error_of(check);
        let subject = match check.name.as_str() {
            "backup" => {
                let cause = format!("the member cannot use its backup{error}");
                return Problem::of_symptom(Warning, "backup-failing", cause);
            }
            "client-tls" => "the certificate, key or CA for clients",
            "peer-tls" => "the certificate, key or CA for peers",
            "auth-token" => "the keys of --auth-token",
            "directories" => "the directory of its data or its log",
            "users-file" => "--users-file",
            _ => "its configuration",
        };
        let cause = format!("the next start will fail on {subject}{error}");
        Problem::of_symptom(Warning, "next-start-fails", cause)
    });
    let unsaved = (!record.save_error.is_empty() && !cluster.observations.since.is_zero()).then(|| {
        let cause = format!("the newest part of the record is only in memory ({})", record.save_error);
        Problem::new(Note, "no-record", cause, "A restart loses that part, and no other data.")
    });
    let unchecked = record.start_checks.iter().find(|check| check.name == "timeout").map(|check| {
        let cause =
            format!("the member could not check in time what its next start needs{}", error_of(check));
        let remedy = "If this repeats, check its CPU, its disks, and the store of --backup-url.";
        Problem::new(Note, "not-examined", cause, remedy)
    });
    let long = long.map(|long| unread(long, "the last half hour"));
    problems.chain(long).chain(unsaved).chain(unchecked).collect()
}

/// Only the root role gets it.
fn error_of(check: &StartCheck) -> String {
    if check.error.is_empty() { String::new() } else { format!(" ({})", check.error.replace('`', "'")) }
}

/// How far the member's clock is ahead of each clock that it disagrees with, by its own or the other's measurement.
fn drifts(cluster: &Cluster, member: &MemberReport) -> Vec<i64> {
    let seen = |observer: &MemberReport, id| {
        let peer = observer.facts.as_ref()?.peers.iter().find(|peer| peer.id == id)?;
        Some(peer.clock_drift_ms).filter(|drift| drift.unsigned_abs() > MAX_CLOCK_DRIFT_MS)
    };
    let drift = |other| seen(other, member.id).or_else(|| seen(member, other.id).map(i64::saturating_neg));
    cluster.members().iter().filter_map(drift).collect()
}

/// Blames the members that disagree with the most others.
fn clock_drift(cluster: &Cluster, findings: &mut Findings) {
    let all: Vec<_> = cluster.members().iter().map(|member| (member, drifts(cluster, member))).collect();
    let most = all.iter().map(|(_, drifts)| drifts.len()).max().unwrap_or(0);
    for (member, drifts) in all.iter().filter(|(_, drifts)| most > 0 && drifts.len() == most) {
        let direction = if drifts[0] > 0 { "ahead of" } else { "behind" };
        let others = if most == 1 { "another member's" } else { "the other members'" };
        let cause = format!("the clock is {} {direction} {others}", millis(drifts[0].unsigned_abs()));
        let remedy =
            "Check NTP on that machine. Certificates, signed tokens and restores to a time depend on clocks.";
        findings.add(&[member], Problem::new(Warning, "clock-drift", cause, remedy));
    }
}

/// The backup is as recent as the newest state that any member knows of. Only the leader knows where it ends.
fn stale_backup(cluster: &Cluster, findings: &mut Findings) {
    let backups = || cluster.examined().filter_map(|(_, facts)| Some((facts, facts.backup?)));
    let Some(max_lag_ms) = backups().map(|(_, backup)| backup.max_lag_ms).max() else { return };
    let limit_ms =
        if max_lag_ms == 0 { ASSUMED_BACKUP_LAG_MS } else { max_lag_ms }.saturating_mul(STALE_BACKUP_LAGS);
    let restorable = backups().map(|(_, backup)| backup).filter(|backup| backup.is_restorable);
    let leader = cluster.examined().find(|(member, facts)| member.is_leader && facts.leader == member.id);
    let mut cause = match restorable.min_by_key(|backup| backup.age_ms) {
        Some(newest) if newest.age_ms > limit_ms && leader.is_none() => format!(
            "as last known here, the backup had revision {} and was current {} ago; it may have later writes",
            newest.revision,
            millis(newest.age_ms)
        ),
        Some(newest) if newest.age_ms > limit_ms => {
            format!("the backup is {} old, and ends at revision {}", millis(newest.age_ms), newest.revision)
        }
        None if backups().any(|(facts, _)| facts.uptime_ms > limit_ms) => {
            "the backup has no state that is known to be restorable".to_owned()
        }
        _ => return,
    };
    let remedy = if leader.is_none() {
        "No leader was examined, so run `gravenutl restore --list` to see how far the backup reaches."
    } else if leader.is_some_and(|(_, facts)| facts.backup.is_none()) {
        cause += ". Only the leader writes it, and the leader has no --backup-url";
        "Give all members the same --backup-url."
    } else {
        "Read the leader's log, and check the address, the credentials and the space of --backup-url."
    };
    findings.add(&[], Problem::new(Warning, "backup-stale", cause, remedy));
}

fn backup_at_risk(facts: &MemberFacts) -> Option<Problem> {
    let place = backup_risk(facts)?.description();
    let remedy = "Mount the backup's volume, or set --backup-url to another disk or a bucket.";
    Some(Problem::new(Warning, "backup-at-risk", format!("the backup's directory is on {place}"), remedy))
}

fn differences(cluster: &Cluster, findings: &mut Findings) {
    let distinct = |of: fn(&MemberFacts) -> Option<String>| {
        let values: BTreeSet<String> = cluster.examined().filter_map(|(_, facts)| of(facts)).collect();
        (values.len() > 1).then(|| Vec::from_iter(values).join(", "))
    };
    let quota = |facts: &MemberFacts| {
        let quota = if facts.quota_bytes == 0 { "none".to_owned() } else { byte_size(facts.quota_bytes) };
        facts.replica.is_none().then_some(quota)
    };
    if let Some(quotas) = distinct(quota) {
        let cause =
            format!("the members have different quotas ({quotas}), and the smallest stops writes on all");
        findings
            .add(&[], Problem::new(Note, "quotas-differ", cause, "Give all the same --quota-backend-bytes."));
    }
    let version = |facts: &MemberFacts| match facts.graven_version.as_str() {
        "" => Some(format!("etcd {}", facts.etcd_version)),
        version => Some(format!("Graven {version}")),
    };
    if let Some(versions) = distinct(version) {
        let cause = format!("the members run different versions ({versions})");
        findings.add(&[], Problem::new(Note, "versions-differ", cause, "Complete the upgrade or migration."));
    }
    let members = cluster.members().iter().filter(|member| !may_be_replica(member));
    let (learners, voters): (Vec<_>, Vec<_>) = members.partition(|member| member.is_learner);
    if !voters.is_empty() && voters.len().is_multiple_of(2) && !cluster.has_witness() {
        let cause = format!("{} voters survive no more failures than {}", voters.len(), voters.len() - 1);
        let remedy = match learners.as_slice() {
            [] if cluster.members().len() == 2
                && cluster.examined().all(|(_, facts)| !facts.graven_version.is_empty()) =>
            {
                "Add a third member, or a witness with `gravenctl witness add URL`.".to_owned()
            }
            [] => "Add or remove a member.".to_owned(),
            learners => format!("Promote {} with `gravenctl member promote`.", names(learners)),
        };
        findings.add(&[], Problem::new(Note, "even-voters", cause, remedy));
    }
}

/// Flags that differ between members, or that must not stay set.
pub(super) fn apply_to_flags(cluster: &Cluster, findings: &mut Findings) {
    findings.for_each(cluster, |facts| {
        cluster.details(facts.member_id)?.forces_new_cluster.then(|| {
            let severity = if cluster.members().len() > 1 { Critical } else { Warning };
            let cause = "the member runs with --force-new-cluster, which is meant for one start";
            let remedy =
                "Take it out of the member's flags, variables or file, and only then restart the member.";
            Problem::new(severity, "force-new-cluster", cause, remedy)
        })
    });
    let mut flags = BTreeMap::<_, Groups<'_>>::new();
    for member in cluster.members() {
        for setting in cluster.details(member.id).into_iter().flat_map(|details| &details.settings) {
            flags.entry(&setting.flag).or_default().add(setting.value.clone(), member);
        }
    }
    for (flag, groups) in flags.iter().filter(|(_, groups)| groups.differ()) {
        let (severity, effect) = effect_of_difference(flag);
        let cause = format!("--{flag} differs ({}), so {effect}", groups.describe());
        let remedy = format!("Give all members the same --{flag}, and restart them one at a time.");
        findings.add(&groups.minority(), Problem::new(severity, "settings-differ", cause, remedy));
    }
}

fn effect_of_difference(flag: &str) -> (Severity, &'static str) {
    match flag {
        "heartbeat-interval" | "election-timeout" => {
            (Warning, "members disagree on when a leader has failed")
        }
        "max-request-bytes" | "max-txn-ops" => (Warning, "one member rejects requests that another accepts"),
        "auth-token" => (Warning, "a token from one member is invalid on another"),
        "client-cert-auth" | "peer-client-cert-auth" => (Warning, "not all members check certificates"),
        "auto-compaction-retention" => (Warning, "the history that is kept depends on which member leads"),
        "auto-compaction-before-quota" => (Warning, "a member without it can raise NOSPACE for all"),
        "backup-url" | "backup-key-file" => (Warning, "the backup depends on which member leads"),
        _ => (Note, "the members behave differently"),
    }
}

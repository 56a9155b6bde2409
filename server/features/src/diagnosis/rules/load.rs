//! Clients that harm the cluster.

use base::text::{byte_size, count};
use server_base::admin_api::gravenpb::finding::Severity::{Note, Warning};
use server_base::admin_api::gravenpb::{LoadFacts, MemberFacts};

use super::limit_advice;
use super::load_summary::summarize_loads;
use crate::diagnosis::cluster::{Cluster, Findings, Problem, recent};
use crate::diagnosis::words::{client, millis, under};

/// Growth is a finding if it fills the quota within two of Kubernetes' compaction intervals.
const FILL_HORIZON_MS: u64 = 10 * 60 * 1000;
/// Growth must last this long, and come from this many revisions. etcd's file grows in steps of 16 MiB.
const MIN_GROWTH_WINDOW_MS: u64 = 5000;
const MIN_GROWTH_REVISIONS: u64 = 50;
const ETCD_FILE_STEP_BYTES: u64 = 17 << 20;
/// Growth is only a note, as during a large installation, while more time is left and less of the quota is used.
const URGENT_FILL_MS: u64 = 3 * 60 * 1000;
const URGENT_QUOTA_PERCENT: u64 = 10;
/// A reader hammers if it receives this much a second in large responses.
const HAMMER_BYTES_PER_SECOND: u64 = 5_000_000;
/// A watcher that starts in the past is behind for a moment too.
const STUCK_WATCHER_MS: u64 = 5000;
const STUCK_WATCHER_REVISIONS: u64 = 100;
const MAX_GROWTH_PER_WRITTEN_BYTE: u64 = 100;
const MAX_OPEN_FILES_PERCENT: u64 = 80;
/// Graven keeps these from its clients, or half of a low limit.
const RESERVED_FILES: u64 = 64;

pub(super) fn apply(cluster: &Cluster, findings: &mut Findings) {
    let loads = summarize_loads(cluster.examined().flat_map(|(_, facts)| &facts.loads));
    growth(cluster, &loads, findings);
    loads.iter().filter_map(|load| hammering(cluster, load)).for_each(|problem| findings.add(&[], problem));
    for rule in [stuck_watcher, open_files, wrong_passwords] {
        findings.for_each(cluster, rule);
    }
}

/// The time until the member reaches its quota, and its growth per second.
fn time_to_fill(facts: &MemberFacts) -> Option<(u64, u64)> {
    let recent = recent(facts);
    let growth = u64::try_from(recent.growth_bytes).ok()?;
    let min_growth = if facts.graven_version.is_empty() { ETCD_FILE_STEP_BYTES } else { 0 };
    let is_brief = recent.window_ms < MIN_GROWTH_WINDOW_MS || recent.revisions < MIN_GROWTH_REVISIONS;
    if is_brief || growth <= min_growth {
        return None;
    }
    let per_second = growth.saturating_mul(1000) / recent.window_ms;
    let left = facts.quota_bytes.checked_sub(facts.quota_used_bytes)?;
    Some((left.saturating_mul(1000).checked_div(per_second)?, per_second))
}

/// Whether the data stays near the quota only because it is compacted as fast as `load` writes.
fn displaces_history(facts: &MemberFacts, load: &LoadFacts) -> bool {
    facts.quota_bytes > 0
        && facts.alarms.iter().all(|alarm| alarm.name != "NOSPACE")
        && facts.quota_used_bytes >= facts.quota_bytes / 4 * 3
        && facts.compacted_at_ms > 0
        && facts.time_ms.abs_diff(facts.compacted_at_ms) <= FILL_HORIZON_MS / 10
        && load.write_bytes >= facts.quota_bytes / (FILL_HORIZON_MS / 1000)
}

/// The client that caused the growth may be gone. A put with `ignore_value` adds far more bytes than it sends.
fn explains_growth(facts: &MemberFacts, load: &LoadFacts, bytes_per_second: u64) -> bool {
    let recent = recent(facts);
    load.write_bytes >= bytes_per_second / MAX_GROWTH_PER_WRITTEN_BYTE
        || load.writes.saturating_mul(recent.window_ms) / 1000 >= recent.revisions / 2
}

fn growth(cluster: &Cluster, loads: &[LoadFacts], findings: &mut Findings) {
    // A follower also grows quickly while it catches up.
    let Some((_, facts)) = cluster.examined().find(|(member, _)| member.is_leader) else { return };
    let all = loads.iter().fold(0_u64, |sum, load| sum.saturating_add(load.write_bytes));
    let mut writer = loads.iter().find(|load| load.write_bytes > all / 2);
    let effect = match time_to_fill(facts) {
        _ if writer.is_some_and(|load| displaces_history(facts, load)) => {
            "only compactions keep the data below the quota".to_owned()
        }
        Some((left_ms, per_second)) if left_ms <= FILL_HORIZON_MS => {
            writer = writer.filter(|load| explains_growth(facts, load, per_second));
            let (rate, left) = (byte_size(per_second), millis(left_ms));
            format!("the data grows by {rate}/s, and would reach the quota in about {left}")
        }
        _ => return,
    };
    let is_early = facts.quota_used_bytes < facts.quota_bytes / 100 * URGENT_QUOTA_PERCENT
        && time_to_fill(facts).is_some_and(|(left_ms, _)| left_ms > URGENT_FILL_MS);
    let severity = if is_early { Note } else { Warning };
    let problem = match writer {
        Some(load) => {
            let (who, place, bytes) =
                (client(&load.client), under(&load.prefix), byte_size(load.write_bytes));
            let cause =
                format!("{who} writes {bytes}/s in {} requests/s{place}: {effect}", count(load.writes));
            let remedy = format!(
                "Unless intended, stop that load. {} A compaction frees what it has overwritten, but also discards the \
                 history that `gravenctl undo` needs.",
                limit_advice::for_writer(cluster, facts, load)
            );
            Problem::new(severity, "runaway-writer", cause, remedy)
        }
        None if facts.alarms.iter().any(|alarm| alarm.name == "NOSPACE") => return,
        None => {
            let remedy = "Find the writers with `gravenctl top`. If the load is intended, compact more often or raise \
                          --quota-backend-bytes.";
            Problem::new(severity, "fast-growth", effect, remedy)
        }
    };
    findings.add(&[], problem);
}

/// A member reports only the reads that repeat themselves.
fn hammering(cluster: &Cluster, load: &LoadFacts) -> Option<Problem> {
    let average = load.read_bytes / load.reads.max(1);
    (load.read_bytes >= HAMMER_BYTES_PER_SECOND).then(|| {
        let (who, place) = (client(&load.client), under(&load.prefix));
        let (bytes, average) = (byte_size(load.read_bytes), byte_size(average));
        let cause = format!("{who} reads {bytes}/s{place}, in responses of about {average}");
        let remedy =
            format!("Make the client list once and then watch. {}", limit_advice::for_reader(cluster, load));
        Problem::new(Warning, "hammering-reader", cause, remedy)
    })
}

fn stuck_watcher(facts: &MemberFacts) -> Option<Problem> {
    let behind_ms = recent(facts).slow_watchers_ms;
    let cause = match facts.slow_watchers.first() {
        _ if behind_ms < STUCK_WATCHER_MS => return None,
        Some(slowest) if slowest.lag_revisions < STUCK_WATCHER_REVISIONS => return None,
        Some(slowest) => {
            let (who, lag) = (client(&slowest.client), count(slowest.lag_revisions));
            format!("a watcher of {who} is {lag} revisions behind")
        }
        None => format!("watchers have been behind the store for {}", millis(behind_ms)),
    };
    Some(Problem::of_symptom(Warning, "stuck-watcher", cause))
}

fn open_files(facts: &MemberFacts) -> Option<Problem> {
    let (open, max) = (facts.open_files, facts.max_open_files);
    let usable = max - if facts.graven_version.is_empty() { 0 } else { RESERVED_FILES.min(max / 2) };
    (open.saturating_mul(100).checked_div(usable)? >= MAX_OPEN_FILES_PERCENT).then(|| {
        let (open, max) = (count(open), count(max));
        let cause = format!("{open} of {max} file descriptors are in use. Near that, new connections fail");
        let remedy = "Look for a client that leaks connections with `gravenctl top`, or raise the limit (LimitNOFILE).";
        Problem::new(Warning, "too-many-connections", cause, remedy)
    })
}

fn wrong_passwords(facts: &MemberFacts) -> Option<Problem> {
    let recent = recent(facts);
    (recent.rejected_logins > 0).then(|| {
        let (count, window) = (count(recent.rejected_logins), millis(recent.window_ms));
        let cause =
            format!("{count} logins in the last {window} were rejected after too many wrong passwords");
        Problem::of_symptom(Warning, "wrong-passwords", cause)
    })
}

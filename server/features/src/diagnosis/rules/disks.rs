//! Disks that are full, stalled, slow or corrupt.

use base::text::{byte_size, count};
use server_base::admin_api::gravenpb::MemberFacts;
use server_base::admin_api::gravenpb::finding::Severity::{Critical, Warning};

use crate::diagnosis::Overload;
use crate::diagnosis::cluster::{Cluster, Findings, Problem, recent};
use crate::diagnosis::words::{duration, millis, remedy};

/// The median decides, because a busy CPU also delays some writes.
const SLOW_MEDIAN_MICROS: u64 = 10_000;
pub(crate) const MIN_SYNCS: u64 = 10;
/// A write that has not ended after this time hangs.
const STALL_MS: u64 = 2000;
const FULL_BYTES: u64 = 1 << 20;
/// A disk is nearly full below this and below a tenth of its size.
const NEARLY_FULL_BYTES: u64 = 1 << 30;
const RECENT_REPAIR_MS: i64 = 24 * 3600 * 1000;

pub(super) fn apply(cluster: &Cluster, findings: &mut Findings) {
    findings.for_each(cluster, corrupt);
    findings.for_each(cluster, full);
    findings.for_each(cluster, |facts| stalled(cluster, facts));
    findings.for_each(cluster, slow);
    findings.for_each(cluster, |facts| overloaded(cluster, facts));
}

fn corrupt(facts: &MemberFacts) -> Option<Problem> {
    let since_repair = facts.time_ms.saturating_sub(facts.repaired_at_ms);
    let cause = if facts.corruptions > 0 {
        "the member has found corrupt data on its disk".to_owned()
    } else if facts.repaired_at_ms > 0 && (0..RECENT_REPAIR_MS).contains(&since_repair) {
        let age = millis(since_repair.cast_unsigned());
        format!("the member replaced corrupt files with its peers' data {age} ago")
    } else {
        return None;
    };
    let remedy = "Check the kernel's log, and replace the disk if it has errors.";
    Some(Problem::new(Warning, "disk-corrupt", cause, remedy))
}

fn full(facts: &MemberFacts) -> Option<Problem> {
    let (free, size) = (facts.disk_free_bytes, facts.disk_bytes);
    let (severity, code, state) = if facts.is_disk_full {
        (Critical, "disk-full", "full, so requests that add data are rejected")
    } else if size > 0 && free < FULL_BYTES {
        (Warning, "disk-full", "full, and writes use up the space within the member's files")
    } else {
        (free < NEARLY_FULL_BYTES.min(size / 10)).then_some((Warning, "disk-nearly-full", "nearly full"))?
    };
    let cause = format!("the disk is {state}: {} of {} are free", byte_size(free), byte_size(size));
    Some(Problem::new(severity, code, cause, remedy("disk-full")))
}

fn stalled(cluster: &Cluster, facts: &MemberFacts) -> Option<Problem> {
    // A write also takes long while the process is frozen.
    let paused_ms = cluster.details(facts.member_id).map_or(0, |details| details.paused_ms);
    let recent = recent(facts);
    let (severity, cause) = if facts.stall_ms >= STALL_MS {
        (Critical, format!("the disk does not respond: a write has hung for {}", millis(facts.stall_ms)))
    } else if recent.stalled_syncs > 0 && paused_ms < 1000 {
        let (count, window) = (count(recent.stalled_syncs), millis(recent.window_ms));
        (Warning, format!("{count} of the log's writes to the disk in the last {window} took over a second"))
    } else {
        return None;
    };
    Some(Problem::of_symptom(severity, "disk-stalled", cause))
}

fn slow(facts: &MemberFacts) -> Option<Problem> {
    let recent = recent(facts);
    (recent.syncs >= MIN_SYNCS && recent.sync_p50_us > SLOW_MEDIAN_MICROS).then(|| {
        let (median, p99) = (duration(recent.sync_p50_us), duration(recent.sync_p99_us));
        let cause = format!("durable writes to the disk take {median} (median), and {p99} at p99");
        Problem::of_symptom(Warning, "disk-slow", cause)
    })
}

fn overloaded(cluster: &Cluster, facts: &MemberFacts) -> Vec<Problem> {
    let window = millis(recent(facts).window_ms);
    let failed = cluster.details(facts.member_id).into_iter().flat_map(|details| &details.failed_requests);
    let problems = failed.filter(|failed| failed.method == Overload::METHOD).filter_map(|failed| {
        let cause = Overload::ALL.into_iter().find(|cause| cause.label() == failed.code)?;
        let code = if cause.is_of_database() { "checkpoints-behind" } else { "too-many-writes" };
        let text = format!(
            "{}, so {} writes were rejected in the last {window}",
            cause.summary(),
            count(failed.count)
        );
        (failed.count > 0).then(|| Problem::new(Warning, code, text, cause.remedy()))
    });
    problems.collect()
}

//! Disks that are full, stalled, slow or corrupt.

use admin_api::gravenpb::MemberFacts;
use admin_api::gravenpb::finding::Severity::{Critical, Warning};
use text::byte_size;

use crate::cluster::{Cluster, Findings, Problem, recent};
use crate::remedies::remedy;
use crate::words::{duration, millis};

/// The median decides, because a busy CPU also delays some writes.
const SLOW_MEDIAN_MICROS: u64 = 10_000;
const MIN_SYNCS: u64 = 10;
/// A write that has not ended after this time hangs.
const STALL_MS: u64 = 2000;
const FULL_BYTES: u64 = 1 << 20;
/// A disk is nearly full below this and below a tenth of its size.
const NEARLY_FULL_BYTES: u64 = 1 << 30;
const RECENT_REPAIR_MS: i64 = 24 * 3600 * 1000;

pub(super) fn apply(cluster: &Cluster, findings: &mut Findings) {
    for rule in [corrupt, full, stalled, slow, checkpoints_behind] {
        findings.for_each(cluster, rule);
    }
}

fn corrupt(facts: &MemberFacts) -> Option<Problem> {
    let since_repair = facts.time_ms.saturating_sub(facts.repaired_at_ms);
    let cause = if facts.corruptions > 0 {
        "the member has found corrupt data on its disk".to_owned()
    } else if facts.repaired_at_ms > 0 && (0..RECENT_REPAIR_MS).contains(&since_repair) {
        format!(
            "the member replaced corrupt files with its peers' data {} ago",
            millis(since_repair.cast_unsigned())
        )
    } else {
        return None;
    };
    let remedy = "Check the kernel's log for errors of the disk, and replace the disk.";
    Some(Problem::new(Warning, "disk-corrupt", cause, remedy))
}

fn full(facts: &MemberFacts) -> Option<Problem> {
    let (free, size) = (facts.disk_free_bytes, facts.disk_bytes);
    let remedy = remedy("disk-full");
    let space = format!("{} of {} are free", byte_size(free), byte_size(size));
    if facts.is_disk_full {
        let cause = format!("the disk is full, so requests that add data are rejected: {space}");
        return Some(Problem::new(Critical, "disk-full", cause, remedy));
    }
    if size > 0 && free < FULL_BYTES {
        let cause =
            format!("the disk is full, and writes use up the space within the member's files: {space}");
        return Some(Problem::new(Warning, "disk-full", cause, remedy));
    }
    (free < NEARLY_FULL_BYTES.min(size / 10)).then(|| {
        Problem::new(Warning, "disk-nearly-full", format!("the disk is nearly full: {space}"), remedy)
    })
}

fn stalled(facts: &MemberFacts) -> Option<Problem> {
    let recent = recent(facts);
    let (severity, cause) = if facts.stall_ms >= STALL_MS {
        (Critical, format!("the disk does not respond: a write has hung for {}", millis(facts.stall_ms)))
    } else if recent.stalled_syncs > 0 {
        let (count, window) = (recent.stalled_syncs, millis(recent.window_ms));
        (
            Warning,
            format!("the disk stalls: {count} of the log's writes in the last {window} took over a second"),
        )
    } else {
        return None;
    };
    Some(Problem::of_symptom(severity, "disk-stalled", cause))
}

fn slow(facts: &MemberFacts) -> Option<Problem> {
    let recent = recent(facts);
    (recent.syncs >= MIN_SYNCS && recent.sync_p50_us > SLOW_MEDIAN_MICROS).then(|| {
        let (median, p99) = (duration(recent.sync_p50_us), duration(recent.sync_p99_us));
        let cause =
            format!("the disk is slow: durable writes of the log take {median} (median), and {p99} at p99");
        Problem::of_symptom(Warning, "disk-slow", cause)
    })
}

fn checkpoints_behind(facts: &MemberFacts) -> Option<Problem> {
    let recent = recent(facts);
    (recent.rejected_for_memory > 0).then(|| {
        let (count, window) = (recent.rejected_for_memory, millis(recent.window_ms));
        let cause = format!(
            "checkpoints or a compaction do not keep up, so {count} writes were rejected in the last {window}"
        );
        let remedy =
            "Use a faster disk for the database, or raise --checkpoint-bytes if there is memory for it.";
        Problem::new(Warning, "checkpoints-behind", cause, remedy)
    })
}

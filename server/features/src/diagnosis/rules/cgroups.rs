//! Quotas of CPU time and limits on I/O that a member reaches.

use server_base::admin_api::gravenpb::finding::Severity::Warning;
use server_base::admin_api::gravenpb::{MemberFacts, Throttling};

use crate::diagnosis::CgroupLimit;
use crate::diagnosis::cluster::{Cluster, Findings, Problem, recent};
use crate::diagnosis::words::millis;

/// A limit is a finding once it was used up for this long, and for this share of the time.
const MIN_THROTTLED_MS: u64 = 2000;
const THROTTLED_PERCENT: u64 = 10;

pub(super) fn apply_to_cgroups(cluster: &Cluster, findings: &mut Findings) {
    findings.for_each(cluster, |facts| {
        let all = cluster.details(facts.member_id).into_iter().flat_map(|details| &details.throttling);
        Vec::from_iter(all.filter_map(|throttling| throttled(facts, throttling)))
    });
}

fn throttled(facts: &MemberFacts, throttling: &Throttling) -> Option<Problem> {
    let window_ms = recent(facts).window_ms;
    // The kernel counts whole periods, so the time can exceed the window.
    let throttled_ms = throttling.throttled_ms.min(window_ms);
    if throttled_ms < MIN_THROTTLED_MS.max(window_ms / 100 * THROTTLED_PERCENT) {
        return None;
    }
    let (code, limit) = match CgroupLimit::from_labels(&throttling.resource, &throttling.limit)? {
        CgroupLimit::Cpu(cpus) => ("cpu-throttled", format!("quota of {cpus} CPUs")),
        CgroupLimit::Io(limit) => ("io-throttled", format!("I/O limit of {limit}")),
    };
    let (time, window) = (millis(throttled_ms), millis(window_ms));
    let cause = format!("a cgroup's {limit} throttled the process during {time} of the last {window}");
    Some(Problem::of_symptom(Warning, code, cause))
}

//! Tells a client that lists a prefix again and again from one that lists it once, as an API server does at its start.

use std::ops::ControlFlow;
use std::time::Duration;

use engine::{KeyRange, View};
use features::usage::Scope;
use server_base::admin_api::gravenpb::{LoadFacts, TrafficRequest, TrafficResponse};

use crate::Member;

const WINDOW_SECONDS: u32 = 60;
/// Three API servers that start together list a prefix less often than this.
const MIN_LISTS: u64 = 4;
/// A smaller load is no part of a finding.
const MIN_BYTES_PER_SECOND: u64 = 100_000;
/// A prefix with more keys is not measured.
const MAX_MEASURED_KEYS: u64 = 1_000_000;
/// For all prefixes together. The disk may be stalled.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(500);

/// Removes the reads of the loads that do not repeat them.
pub(super) async fn only_repeated_reads(member: &Member, mut loads: Vec<LoadFacts>) -> Vec<LoadFacts> {
    let started = member.now();
    for load in loads.iter_mut().filter(|load| features::diagnosis::has_large_reads(load)) {
        let time_left = MEASURE_TIMEOUT.saturating_sub(member.elapsed(started));
        if load.read_bytes < MIN_BYTES_PER_SECOND || !is_repeated(member, load, time_left).await {
            (load.reads, load.read_bytes) = (0, 0);
        }
    }
    loads
}

async fn is_repeated(member: &Member, load: &LoadFacts, time_left: Duration) -> bool {
    let prefix = load.prefix.clone();
    let request = TrafficRequest {
        prefix,
        depth: 1,
        seconds: WINDOW_SECONDS,
        limit: 1,
        with_steps: true,
        ..Default::default()
    };
    let traffic = member.metrics().statistics.traffic(&request, &Scope::ROOT);
    if is_sustained(&traffic, load) {
        return true;
    }
    let sums = traffic.total.and_then(|total| total.sums).unwrap_or_default();
    let reader = member.reader().clone();
    let is_small =
        move || is_at_most(&reader.view().for_random_reads(), &request.prefix, sums.read_bytes / MIN_LISTS);
    sums.reads >= MIN_LISTS
        && !time_left.is_zero()
        && member.within(time_left, member.run_blocking(is_small)).await == Some(Some(true))
}

/// Whether the load has lasted for most of the window. It may then repeat a small part of a large prefix.
fn is_sustained(traffic: &TrafficResponse, load: &LoadFacts) -> bool {
    let step_bytes = load.read_bytes.saturating_mul(traffic.step_ms) / 1000;
    let steps = traffic.total.iter().flat_map(|total| &total.steps);
    let busy_steps = steps.filter(|step| step.read_bytes >= step_bytes / 4).count() as u64;
    busy_steps * traffic.step_ms >= u64::from(WINDOW_SECONDS) * 750
}

/// Whether the keys below `prefix` have at most `max` bytes.
fn is_at_most(view: &View, prefix: &[u8], max: u64) -> bool {
    let (keys, mut sum) = (KeyRange::prefix(prefix), 0);
    let add = |_: &[u8], bytes: i64| {
        sum += bytes.unsigned_abs();
        if sum > max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    view.count(&keys, 0).is_ok_and(|count| count <= MAX_MEASURED_KEYS)
        && view.contents().live_sizes(&keys, add).is_ok_and(|flow| flow.is_continue())
}

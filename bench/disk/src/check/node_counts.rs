//! Chooses the node counts of `--find-nodes`. Uses no clock and no file.
//!
//! Short steps raise the count until the disk is unfit, and then bisect. A longer step confirms a count below that
//! limit, because the p99 of a real member is mostly higher than the predicted one.

use super::turns::MIN_NODES;
use crate::document::{Capacity, Fitness, Measurement, Program, Search, Step};
use crate::verdict::rules::{P99_US, USUAL_ERROR, fitness, wait_p99_us};

pub(super) const MAX_SEARCH_STEPS: usize = 6;
pub(super) const MAX_CONFIRMATIONS: usize = 4;
/// The result is at most this share of the highest count that was fit.
const MARGIN: f64 = 0.75;
/// The p99 of etcd rises earlier before the limit.
const ETCD_MARGIN: f64 = 0.55;
/// The share of the nodes that remains after a failed confirmation.
const BACKOFF: f64 = 0.65;
const GROWTH: f64 = 5.0;
/// The bisection ends when the counts differ by this factor.
const RESOLUTION: f64 = 1.25;
/// A single stall counts as if a short step were this many times as long. Otherwise chance would direct the search.
const STALL_STEPS: f64 = 5.0;

/// The stalls of all steps that did not overload the disk. One step is too short to tell how frequent they are.
#[derive(Default)]
pub(super) struct RareStalls {
    periods: Vec<(f64, f64)>,
    seconds: f64,
}

impl RareStalls {
    /// Collects the stalls of `step`. A confirmation is judged by all stalls so far.
    pub(super) fn apply(&mut self, step: &mut Measurement, program: Program, confirms: bool) {
        if step.of(program).p99_us <= P99_US {
            self.periods.extend(step.rare_stalls_us.iter().map(|us| (1.0, *us)));
            self.seconds += step.seconds;
        }
        if confirms {
            step.add_slowdown(wait_p99_us(&self.periods, self.seconds * 1e6));
        } else if step.rare_stalls_us.len() == 1 {
            step.seconds *= STALL_STEPS;
        }
    }
}

/// The highest count that a search up to `top` measures.
pub(super) fn highest_count(top: u32) -> u32 {
    round(f64::from(top) / MARGIN)
}

/// To two digits, within the range.
fn round(nodes: f64) -> u32 {
    let unit = 10_f64.powf(nodes.max(100.0).log10().floor() - 1.0);
    (((nodes / unit).round() * unit) as u32).max(MIN_NODES)
}

/// A step without a verdict directs the search by its latencies too.
fn misses_a_bound(step: &Step) -> bool {
    fitness(step.judgment.p99_us, step.judgment.longest_us) == Fitness::Unfit
}

/// The nodes of the next step, and whether it is a confirmation.
pub(super) fn next_step(steps: &[Step], program: Program, top: u32) -> Option<(u32, bool)> {
    let confirmations = steps.iter().filter(|step| step.confirms).count();
    if let Some(Step { nodes, judgment, .. }) = steps.last().filter(|step| step.confirms) {
        let share = match judgment.fitness {
            _ if *nodes == MIN_NODES || confirmations == MAX_CONFIRMATIONS => return None,
            // "None" must rest on the smallest count.
            Fitness::Unfit if confirmations + 1 == MAX_CONFIRMATIONS => 0.0,
            Fitness::Unfit => BACKOFF,
            Fitness::Fit if confirmations == 1 && judgment.p99_us * USUAL_ERROR > P99_US => MARGIN,
            _ => return None,
        };
        return Some((round(f64::from(*nodes) * share), true));
    }
    let counts = |is_unfit: bool| {
        let chosen = steps.iter().filter(move |step| misses_a_bound(step) == is_unfit);
        chosen.map(|step| step.nodes)
    };
    let passed = counts(false).max();
    let Some(failed) = counts(true).min().map(f64::from) else {
        let mut rising =
            [2, 1, 0].into_iter().map(|power| round(f64::from(highest_count(top)) / GROWTH.powi(power)));
        return Some(rising.find(|nodes| Some(*nodes) > passed).map_or((top, true), |nodes| (nodes, false)));
    };
    let passed = f64::from(passed.unwrap_or(MIN_NODES));
    Some(if failed > passed * RESOLUTION && steps.len() < MAX_SEARCH_STEPS {
        (round((passed * failed).sqrt()), false)
    } else {
        (round(passed * [MARGIN, ETCD_MARGIN][program as usize]).min(top), true)
    })
}

pub(super) fn conclude_search(seed: u32, steps: Vec<Step>, top: u32) -> Search {
    let nodes = steps.last().filter(|step| step.judgment.fitness == Fitness::Fit).map(|step| step.nodes);
    let at_least = nodes == Some(top) && !steps.iter().any(misses_a_bound);
    Search { seed, nodes, at_least, steps }
}

/// The index of the search that decides the verdict. "None" is below "unknown", which is below every count.
pub(super) fn lowest_search(searches: &[Search]) -> usize {
    let rank = |search: &Search| (search.nodes, !search.found_none(), search.at_least);
    (0..searches.len()).min_by_key(|index| rank(&searches[*index])).expect("a run has at least one search")
}

pub(super) fn capacity_of(searches: Vec<Search>) -> Capacity {
    let Search { nodes, at_least, steps, .. } = searches[lowest_search(&searches)].clone();
    let highest_nodes = searches.iter().filter_map(|search| search.nodes).max();
    Capacity { nodes, at_least, steps, highest_nodes, searches }
}

//! Applies the rule of `check` to saved results.
//!
//! They have the latencies of syncs, not of requests. A write is taken to wait for the sync in progress and then for its
//! own. In etcd it may also wait for a backend commit, which is taken to be two more syncs unless the text has commits.

use bench::measure::units::{micros, number};

use super::MEASURE;
use super::results::{Bounds, Doubt, LeftOut, Results, Source, Syncs, worst};
use crate::document::{Fitness, Judgment, Program, Requirement, Size};
use crate::verdict::rules::{
    COMMIT_P99_US, Finding, LATENCY_REMEDY, MIN_SAMPLES, P99_US, STALL_REMEDY, STALL_US, SYNC_P99_US, fitness,
};
use crate::verdict::size;

/// A member of a small cluster has so many syncs in an hour. Rarer stalls may be long past.
const MAX_SYNCS_PER_STALL: f64 = 100e3;
/// A sync that takes this multiple of the median is a stall.
const STALL_FACTOR: f64 = 8.0;
const SCRAPE_TWICE: &str =
    "save /metrics twice, an hour apart, into one file: the verdict is then for that hour";

/// Leaves out the results that are incomplete and show nothing bad, if others are complete.
pub(super) fn select(results: &mut Results) {
    for syncs in &mut results.syncs {
        if let Some(count) = syncs.count.filter(|_| has_few(syncs) && syncs.doubt.is_none()) {
            syncs.doubt =
                Doubt::incomplete(format!("has too few syncs for a p99: {}", number(count)), MEASURE);
        }
    }
    if results.syncs.iter().all(|syncs| syncs.doubt.is_some()) {
        return;
    }
    for syncs in std::mem::take(&mut results.syncs) {
        // A long maximum is a bad sign, if nothing shows that it was rare.
        let [low_us, high_us] = write_us(&syncs, 3.0);
        let p99_us = if syncs.source == Source::Fio && high_us.is_finite() { high_us } else { low_us };
        let is_fast = fitness(p99_us, syncs.longest_us) == Fitness::Fit;
        match syncs.doubt {
            Some(Doubt { why, looks_bad: false, .. }) if is_fast => {
                results.left_out.push(LeftOut { name: syncs.name, why, looks_bad: false });
            }
            _ => results.syncs.push(syncs),
        }
    }
}

fn has_few(syncs: &Syncs) -> bool {
    syncs.count.is_some_and(|count| count < MIN_SAMPLES as f64)
}

/// The p99 of a write that needs so many syncs after the one in progress.
fn write_us(syncs: &Syncs, more: f64) -> Bounds {
    [0, 1].map(|end| syncs.wait_us[end] + more * syncs.p50_us[end])
}

/// A result, and the p99 of a write that follows from it.
struct Estimate<'a> {
    syncs: &'a Syncs,
    /// `sync` or `backend commit`.
    what: &'static str,
    write_us: Bounds,
}

fn estimates(results: &Results, program: Program) -> Vec<Estimate<'_>> {
    let members = Vec::from_iter(results.syncs.iter().filter(|syncs| !syncs.source.is_fio()).cloned());
    let mut all = Vec::new();
    for syncs in &results.syncs {
        let has_commits = !syncs.source.is_fio() && results.commits.len() >= members.len();
        let more = if program == Program::Graven || has_commits { 1.0 } else { 3.0 };
        all.push(Estimate { syncs, what: "sync", write_us: write_us(syncs, more) });
    }
    let sync_us = worst(&members, |syncs| syncs.p50_us);
    for commits in results.commits.iter().filter(|_| program == Program::Etcd) {
        let write_us = [0, 1].map(|end| commits.wait_us[end] + sync_us[end]);
        all.push(Estimate { syncs: commits, what: "backend commit", write_us });
    }
    all
}

pub(super) fn judge(results: &Results, program: Program, is_graven: bool) -> (Size, Judgment) {
    let all = estimates(results, program);
    let mut findings = Vec::from_iter(all.iter().filter_map(|one| one.finding(program, results.syncs.len())));
    if let Some(part) = results.left_out.iter().find(|part| part.looks_bad) {
        let cause = format!("{} is left out, and may show a problem", part.name);
        findings.push((Fitness::CouldNotTell, cause, MEASURE));
    }
    if is_graven && program == Program::Etcd {
        let cause = "these are Graven's metrics, and etcd writes differently".to_owned();
        findings.push((Fitness::CouldNotTell, cause, MEASURE));
    }
    let deciding = findings.into_iter().min_by_key(|finding| finding.0 != Fitness::Unfit);
    let finding = deciding.unwrap_or((Fitness::Fit, String::new(), ""));
    let fitness = finding.0;

    let write_us = [0, 1].map(|end| all.iter().map(|one| one.write_us[end]).fold(0.0, f64::max));
    let longest_us = all.iter().map(|one| one.syncs.longest_us).fold(0.0, f64::max);
    let mut demands = vec![
        at_most("longest known sync", [longest_us; 2], STALL_US),
        at_most("estimated p99 of a write", write_us, P99_US),
    ];
    if fitness == Fitness::CouldNotTell {
        demands.iter_mut().filter(|one| one.fitness == Fitness::Unfit).for_each(|one| one.fitness = fitness);
    }
    let p99_us = if write_us[1].is_finite() { write_us[1] } else { write_us[0] };
    (Size { fitness, ..size(program.name(), demands) }, Judgment::new(finding, p99_us, write_us, longest_us))
}

impl Estimate<'_> {
    /// `None` if the result is fit.
    fn finding(&self, program: Program, results: usize) -> Option<Finding> {
        let Estimate { syncs, what, write_us } = *self;
        let place = if results > 1 { format!("in {}, ", syncs.name) } else { String::new() };
        let count = syncs.count.unwrap_or(0.0);
        let has_rare_stalls = syncs.source == Source::Scrape
            && syncs.stalls > 0.0
            && count > syncs.stalls * MAX_SYNCS_PER_STALL;
        let stalls =
            format!("{} of {} {what}s took over {}", number(syncs.stalls), number(count), micros(STALL_US));
        let missed = format!(
            "{place}the estimated p99 of a write is {}, and must be <= {}",
            bounds_text(write_us),
            micros(P99_US)
        );
        let doubt = syncs.doubt.as_ref().map(|doubt| (format!("{} {}", syncs.name, doubt.why), doubt.remedy));

        if fitness(0.0, syncs.longest_us) == Fitness::Unfit && !has_rare_stalls {
            let [longest, bound] = [syncs.longest_us, STALL_US].map(micros);
            let counted = if syncs.stalls > 0.0 { format!("; {stalls}") } else { String::new() };
            let cause =
                format!("{place}the longest known {what} is {longest}, and must be <= {bound}{counted}");
            return Some((Fitness::Unfit, cause, STALL_REMEDY));
        }
        // A few syncs do show a slow median.
        if fitness(write_us[0], 0.0) == Fitness::Unfit && (!has_few(syncs) || syncs.p50_us[0] > SYNC_P99_US) {
            let (reason, remedy) = self.explain(program);
            return Some((Fitness::Unfit, missed + &reason, remedy));
        }
        let (cause, remedy) = match doubt {
            Some(doubt) => doubt,
            None if has_rare_stalls => {
                (format!("{place}{stalls}, at an unknown time since the member's start"), SCRAPE_TWICE)
            }
            None if fitness(write_us[1], 0.0) == Fitness::Fit => return None,
            None if syncs.wait_us[1] > syncs.p99_us[1] && syncs.source == Source::Scrape => (
                format!("{missed}: under 1 % of the {what}s are slow, but each may have delayed many writes"),
                SCRAPE_TWICE,
            ),
            None => (format!("the file is too coarse: {missed}"), MEASURE),
        };
        Some((Fitness::CouldNotTell, cause, remedy))
    }

    /// The rest of the sentence on a missed p99, and the remedy.
    fn explain(&self, program: Program) -> (String, &'static str) {
        let Estimate { syncs, what, .. } = *self;
        let is_fast = syncs.p50_us[1] * [2.0, 4.0][program as usize] <= P99_US * 0.7;
        match &syncs.doubt {
            Some(doubt) if syncs.source == Source::FioRate => {
                (format!(": it {}. To get that, {}", doubt.why, doubt.remedy), LATENCY_REMEDY)
            }
            _ if is_fast && syncs.longest_us > STALL_FACTOR * syncs.p50_us[1] => {
                (format!(": the disk stalls for {}", micros(syncs.longest_us)), STALL_REMEDY)
            }
            _ => {
                let write = if syncs.shown_us()[1] == syncs.p99_us { "" } else { " and its write" };
                (format!(": the p99 of a {what}{write} is {}", bounds_text(syncs.p99_us)), LATENCY_REMEDY)
            }
        }
    }
}

/// As with `check DIR`, it is shown and does not decide.
pub(super) fn guidance(results: &Results) -> Size {
    let p99 = |all| worst(all, |syncs| syncs.shown_us()[1]);
    let mut demands = vec![at_most("p99 of a sync", p99(&results.syncs), SYNC_P99_US)];
    if !results.commits.is_empty() {
        demands.push(at_most("p99 of a backend commit", p99(&results.commits), COMMIT_P99_US));
    }
    if results.syncs.iter().any(|syncs| syncs.doubt.is_some()) {
        demands[0].fitness = demands[0].fitness.and(Fitness::CouldNotTell);
    }
    size("etcd's guidance", demands)
}

fn at_most(what: &str, found: Bounds, bound_us: f64) -> Requirement {
    let fitness = match found.map(|us| us <= bound_us) {
        [true, true] => Fitness::Fit,
        [false, false] => Fitness::Unfit,
        _ => Fitness::CouldNotTell,
    };
    let bound = format!("<= {}", micros(bound_us));
    Requirement { what: what.to_owned(), found: bounds_text(found), lacks: String::new(), bound, fitness }
}

pub(super) fn bounds_text(bounds: Bounds) -> String {
    match bounds {
        [0.0, 0.0 | f64::INFINITY] => "unknown".to_owned(),
        [low, high] if low == high => micros(low),
        [low, f64::INFINITY] => format!("over {}", micros(low)),
        [0.0, high] => format!("up to {}", micros(high)),
        [low, high] => format!("{} to {}", micros(low), micros(high)),
    }
}

//! `--find-rate`: doubles the rate of an open loop until it misses a bound on the p99, and then bisects.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::document::Document;
use super::limit::Limit;
use super::plan::Plan;
use super::schedule::{End, Pace};
use crate::error::Result;
use crate::measure::report::{Figure, Line, Lines, Scale, Section, Threshold};
use crate::measure::{Align, Table, units};

pub(super) const FIRST_RATE: f64 = 1000.0;
pub(super) const STEP_DURATION: Duration = Duration::from_secs(3);
/// The search ends when a rate that misses the bound is at most this factor above one that meets it.
const PRECISION: f64 = 1.05;
/// The search does not go down to steps with fewer requests.
const MIN_REQUESTS: f64 = 20.0;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Search {
    bound_us: f64,
    /// The highest rate that met the bound.
    pub(super) rate: Option<f64>,
    steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Step {
    rate: f64,
    p50_us: f64,
    p99_us: f64,
    /// No request failed, and no backlog grew.
    kept_up: bool,
}

/// Returns the results at the highest rate, with the limit of the next higher one. If no rate meets the bound, or the
/// search ends early, it returns those of the last step.
pub(super) fn find_rate(
    plan: &Plan,
    bound: Duration,
    mut measure: impl FnMut(&str, &Plan) -> Result<Document>,
) -> Result<Document> {
    let (Pace::Open { per_second: mut rate, is_fixed }, End::After(duration)) = (plan.pace, plan.end) else {
        unreachable!("the plan of a search has a rate and a duration")
    };
    let mut search = Search { bound_us: bound.as_secs_f64() * 1e6, ..Search::default() };
    let (mut plan, mut best, mut limits) = (plan.clone(), None, Vec::new());
    loop {
        let last = measure(&format!("{} at {}/s", plan.kind.name(), units::number(rate)), &plan)?;
        let is_full = last.results.failures.iter().any(|one| one.what.contains("database space exceeded"));
        if is_full || last.error_text().is_some() {
            return Ok(Document { search: Some(search), ..last });
        }
        let (summary, kept_up) = (last.summary(), last.failed() == 0 && last.keeps_up());
        if search.add(Step { rate, p50_us: summary.p50_us, p99_us: summary.p99_us, kept_up }) {
            best = Some(last.clone());
        } else {
            limits.push((rate, Limit::at_peak(&last)));
        }
        let Some(next) = search.next_rate(MIN_REQUESTS / duration.as_secs_f64()) else {
            let mut found = best.unwrap_or(last);
            found.results.limit =
                limits.into_iter().rfind(|(rate, _)| Some(*rate) > search.rate).map(|one| one.1);
            return Ok(Document { search: Some(search), ..found });
        };
        rate = next;
        // No step repeats the values of an earlier one.
        let (pace, seed) = (Pace::Open { per_second: rate, is_fixed }, plan.seed.wrapping_add(1));
        plan = Plan { pace, seed, fills: false, checks_other_keys: false, ..plan };
    }
}

impl Search {
    /// Returns whether the step met the bound.
    fn add(&mut self, step: Step) -> bool {
        let is_met = step.kept_up && step.p99_us <= self.bound_us;
        self.rate = is_met.then_some(step.rate).or(self.rate);
        self.steps.push(step);
        is_met
    }

    fn next_rate(&self, min: f64) -> Option<f64> {
        let mut missed = self.steps.iter().rev().filter(|step| Some(step.rate) > self.rate);
        let Some(lowest) = missed.next() else { return self.rate.map(|met| 2.0 * met) };
        // One stall can spoil a p99, so a rate with a good median gets a second step.
        if lowest.p50_us <= self.bound_us && missed.all(|step| step.rate != lowest.rate) {
            return Some(lowest.rate);
        }
        match self.rate {
            Some(met) => (lowest.rate > PRECISION * met).then(|| met.midpoint(lowest.rate)),
            None => Some(lowest.rate / 2.0).filter(|rate| *rate >= min),
        }
    }

    pub(super) fn conclusion(&self) -> String {
        let bound = format!("a p99 within {}", units::micros(self.bound_us));
        let Some(rate) = self.rate else { return format!("no rate that was tried has {bound}") };
        let unfinished = if self.next_rate(0.0).is_some() { " or more; the search ended early" } else { "" };
        format!("the highest rate with {bound} is {} requests/s{unfinished}", units::number(rate))
    }

    pub(super) fn section(&self) -> Section {
        let mut section = Section::new("search", "Steps of the search");
        let chart = self.chart();
        if chart.lines[0].points.len() > 1 {
            let caption = "Of a rate that was tried twice, the chart shows the second step.";
            section = section.with(Figure::new("p99 against the rate", chart).caption(caption));
        }
        section.with(self.table())
    }

    fn chart(&self) -> Lines {
        // A step without a successful request has no latency.
        let mut steps = Vec::from_iter(self.steps.iter().rev().filter(|step| step.p99_us > 0.0));
        steps.sort_by(|one, other| one.rate.total_cmp(&other.rate));
        steps.dedup_by_key(|step| step.rate);
        let line = |name: &str, us: fn(&Step) -> f64| Line {
            name: name.to_owned(),
            points: steps.iter().map(|step| (step.rate, us(step))).collect(),
        };
        let label = format!("bound: {}", units::micros(self.bound_us));
        Lines {
            x: "requests/s".to_owned(),
            unit: "us".to_owned(),
            scale: Scale::Log,
            lines: vec![line("p99", |step| step.p99_us), line("p50", |step| step.p50_us)],
            spans: Vec::new(),
            thresholds: vec![Threshold { at: self.bound_us, label }],
        }
    }

    pub(super) fn table(&self) -> Table {
        let mut table =
            Table::new(["requests/s", "p50", "p99", "kept up", "passed"].map(|name| (name, Align::Right)));
        for Step { rate, p50_us, p99_us, kept_up } in &self.steps {
            let [kept_up, passed] = [*kept_up, *kept_up && *p99_us <= self.bound_us]
                .map(|is| if is { "yes" } else { "no" }.to_owned());
            let [p50, p99] = [*p50_us, *p99_us].map(units::micros);
            table.row([units::number(*rate), p50, p99, kept_up, passed]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_the_best_step_with_the_limit_of_the_next() {
        let plan = crate::put_load::plan(&["--find-rate", "--p99=1h", "--seed=1"]).unwrap();
        let saved: Document = serde_json::from_str(include_str!("../../tests/reports/load-1.json")).unwrap();
        let mut seeds = std::collections::BTreeSet::new();
        let found = find_rate(&plan, plan.max_p99.unwrap(), |_, step| {
            let Pace::Open { per_second, .. } = step.pace else { panic!("a closed loop") };
            assert!(seeds.insert(step.seed));
            let mut one = saved.clone();
            (one.load.rate, one.load.total, one.load.duration_seconds) = (Some(per_second), None, Some(3.0));
            one.results.seconds = if per_second > 3000.0 { 3.5 } else { 3.0 };
            one.results.generator.get_or_insert_default().running = per_second / 3125.0;
            Ok(one)
        });
        let Document { load, search, results, .. } = found.unwrap();
        assert_eq!((load.rate, search.unwrap().rate), (Some(3000.0), Some(3000.0)));
        assert!(results.limit.unwrap().text.contains("runs 100 %"));
    }

    #[test]
    fn the_page_names_the_server_and_begins_with_the_chart() {
        let mut search = Search { bound_us: 10.0, ..Search::default() };
        for (rate, p99_us) in [(1000.0, 90.0), (1000.0, 5.0), (2000.0, 40.0), (1500.0, 8.0)] {
            search.add(Step { rate, p50_us: 1.0, p99_us, kept_up: true });
        }
        assert_eq!(search.chart().lines[0].points, [(1000.0, 5.0), (1500.0, 8.0), (2000.0, 40.0)]);
        let mut saved: Document =
            serde_json::from_str(include_str!("../../tests/reports/load-1.json")).unwrap();
        saved.search = Some(search.clone());
        saved.server.name = Some("Graven 0.4.0".to_owned());
        let page = crate::document::Document::page(&saved);
        assert!(page.subtitle.starts_with("Graven 0.4.0, ") && page.facts.is_empty());
        assert_eq!(page.sections[0], search.section());
        assert!(page.html().contains("p99 against the rate"));
    }

    #[test]
    fn a_step_passes_only_if_it_keeps_up_within_the_bound() {
        for (p99_us, kept_up, expected) in [(10.0, true, "yes"), (11.0, true, "no"), (9.0, false, "no")] {
            let mut search = Search { bound_us: 10.0, ..Search::default() };
            assert_eq!(
                search.add(Step { rate: FIRST_RATE, p50_us: 1.0, p99_us, kept_up }),
                expected == "yes"
            );
            let table = search.table();
            let column = table.columns().position(|(name, _)| name == "passed").unwrap();
            assert_eq!(table.rows().next().unwrap()[column].text, expected);
        }
    }

    #[test]
    fn finds_any_capacity_although_one_step_stalls() {
        for capacity in [3.0, 40.0, 1000.0, 77_777.0, 1_300_000.0] {
            for (stall, is_slow_above) in (0..20).flat_map(|stall| [(stall, true), (stall, false)]) {
                let (mut search, mut next) =
                    (Search { bound_us: 10.0, ..Search::default() }, Some(FIRST_RATE));
                while let Some(rate) = next {
                    let p50_us = if rate > capacity && is_slow_above { 50.0 } else { 1.0 };
                    let p99_us = if search.steps.len() == stall { 99.0 } else { p50_us };
                    search.add(Step { rate, p50_us, p99_us, kept_up: rate <= capacity || is_slow_above });
                    assert!(search.steps.len() < 30);
                    next = search.next_rate(7.0);
                }
                let is_close = search.rate.map(|rate| rate <= capacity && capacity < rate * PRECISION);
                assert_eq!(is_close, (capacity > 7.0).then_some(true), "{search:?}");
                assert!(!search.conclusion().contains("early"));
            }
        }
    }
}

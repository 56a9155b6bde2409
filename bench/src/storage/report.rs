//! The results of `storage`, as JSON and as a table.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::measure::machine::Machine;
use crate::measure::units::number;
use crate::measure::{Align, Probe, Table, median};

/// The version of the JSON format. Readers reject newer versions.
pub(crate) const FORMAT: u32 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    /// [`FORMAT`].
    pub(crate) format: u32,
    pub(crate) version: String,
    /// The run used smoke-test sizes, so its results are meaningless.
    pub(crate) quick: bool,
    pub(crate) machine: Machine,
    /// In the order of `rows::ALL`.
    pub(crate) rows: Vec<Row>,
}

/// One row of the goals: a group of measures from the same rounds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Row {
    /// The name for `--only`.
    pub(crate) name: String,
    pub(crate) title: String,
    pub(crate) conditions: String,
    /// The disk baseline before and after the row.
    pub(crate) floor: BaselineProbes,
    /// The rounds that were kept, repeated because the baseline changed, or kept although it changed.
    pub(crate) rounds: Rounds,
    /// The duration of all rounds and baseline probes, without the setup before the first probe.
    pub(crate) seconds: f64,
    /// Why the row was not measured.
    pub(crate) skipped: Option<String>,
    pub(crate) measures: Vec<Measure>,
}

/// The disk baseline before and after a row.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BaselineProbes {
    pub(crate) before: Probe,
    pub(crate) after: Probe,
    /// The two probes differ by more than 30 %.
    pub(crate) moved: bool,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Rounds {
    pub(crate) kept: usize,
    pub(crate) repeated: usize,
    pub(crate) unsteady: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Measure {
    /// The measured store, in old reports that compared several. Otherwise empty.
    pub(crate) of: String,
    pub(crate) what: String,
    pub(crate) unit: String,
    pub(crate) goal: Option<Goal>,
    /// One value for each round that measured it.
    pub(crate) values: Vec<f64>,
    /// `None` if there are no values.
    pub(crate) median: Option<f64>,
    pub(crate) min: Option<f64>,
    pub(crate) max: Option<f64>,
    pub(crate) verdict: Verdict,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Goal {
    AtLeast(f64),
    AtMost(f64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    Reached,
    Missed,
    Shown,
    NotMeasured,
}

/// The name, unit and goal of a measure.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spec {
    pub(crate) what: &'static str,
    pub(crate) unit: &'static str,
    pub(crate) goal: Option<Goal>,
}

impl Spec {
    pub(crate) const fn shown(what: &'static str, unit: &'static str) -> Spec {
        Spec { what, unit, goal: None }
    }

    pub(crate) const fn at_least(what: &'static str, unit: &'static str, bound: f64) -> Spec {
        Spec { what, unit, goal: Some(Goal::AtLeast(bound)) }
    }

    pub(crate) const fn at_most(what: &'static str, unit: &'static str, bound: f64) -> Spec {
        Spec { what, unit, goal: Some(Goal::AtMost(bound)) }
    }
}

impl Measure {
    /// Compares the median with the goal. Values that are not finite count as not measured.
    pub(crate) fn new(spec: Spec, values: Vec<f64>) -> Measure {
        let Spec { what, unit, goal } = spec;
        let values: Vec<f64> = values.into_iter().filter(|value| value.is_finite()).collect();
        let median = median(&values);
        let verdict = match (goal, median) {
            (_, None) => Verdict::NotMeasured,
            (None, _) => Verdict::Shown,
            (Some(Goal::AtLeast(bound)), Some(value)) if value >= bound => Verdict::Reached,
            (Some(Goal::AtMost(bound)), Some(value)) if value <= bound => Verdict::Reached,
            _ => Verdict::Missed,
        };
        Measure {
            of: String::new(),
            what: what.to_owned(),
            unit: unit.to_owned(),
            goal,
            median,
            min: values.iter().copied().reduce(f64::min),
            max: values.iter().copied().reduce(f64::max),
            values,
            verdict,
        }
    }
}

impl Report {
    pub(crate) fn read(path: &Path) -> Result<Report> {
        let rejected = |why: String| Error::Usage(format!("{}: {why}", path.display()));
        let text = crate::measure::read_text(path)?;
        let report: Report = serde_json::from_str(&text)
            .map_err(|error| rejected(format!("is not a report of this graven-bench: {error}")))?;
        if report.format > FORMAT {
            return Err(rejected(format!("has format {}, this graven-bench reads {FORMAT}", report.format)));
        }
        Ok(report)
    }

    /// A table for the terminal, which is also valid Markdown.
    pub(crate) fn table(&self) -> String {
        let names = ["row", "measure", "goal", "median [min..max]", "disk baseline before/after", "verdict"];
        let aligns = [Align::Left, Align::Left, Align::Right, Align::Right, Align::Left, Align::Left];
        let mut table = Table::new(names.into_iter().zip(aligns));
        for row in &self.rows {
            if let Some(why) = &row.skipped {
                table.row([&*row.name, &*row.title, "", "", "", &*format!("SKIPPED: {why}")]);
            }
            let floor = row.baseline_text();
            for (number, measure) in row.measures.iter().enumerate() {
                let (name, floor) = if number == 0 { (&*row.name, &*floor) } else { ("", "") };
                let goal = measure.goal.map_or_else(String::new, |goal| goal.to_string());
                table.row([
                    name,
                    &measure.label(),
                    &goal,
                    &measure.value_text(),
                    floor,
                    measure.verdict.text(),
                ]);
            }
        }
        table.to_string()
    }
}

impl Row {
    /// The baseline before and after, and the number of kept rounds in which it changed.
    fn baseline_text(&self) -> String {
        match self.rounds.unsteady {
            0 => self.floor.to_string(),
            unsteady => format!("{}, {unsteady} of {} rounds unstable", self.floor, self.rounds.kept),
        }
    }
}

impl Measure {
    fn label(&self) -> String {
        let of = if self.of.is_empty() { String::new() } else { format!("{}: ", self.of) };
        match &*self.unit {
            "" => format!("{of}{}", self.what),
            unit => format!("{of}{} ({unit})", self.what),
        }
    }

    fn value_text(&self) -> String {
        match (self.median, self.min, self.max) {
            (Some(median), Some(min), Some(max)) if self.values.len() > 1 => {
                format!("{} [{}..{}]", number(median), number(min), number(max))
            }
            (Some(median), ..) => number(median),
            _ => String::new(),
        }
    }
}

impl Verdict {
    fn text(self) -> &'static str {
        match self {
            Verdict::Reached => "reached",
            Verdict::Missed => "MISSED",
            Verdict::Shown => "",
            Verdict::NotMeasured => "not measured",
        }
    }
}

impl std::fmt::Display for Goal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Goal::AtLeast(bound) => write!(f, ">= {}", number(*bound)),
            Goal::AtMost(bound) => write!(f, "<= {}", number(*bound)),
        }
    }
}

impl std::fmt::Display for BaselineProbes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mark = if self.moved { ", MOVED" } else { "" };
        write!(f, "{:.0}/{:.0} us{mark}", self.before.p50_us, self.after.p50_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_uses_the_median() {
        let judged = |goal, values: &[f64]| {
            let spec = Spec { goal: Some(goal), ..Spec::shown("x", "") };
            Measure::new(spec, values.to_vec()).verdict
        };
        assert_eq!(judged(Goal::AtMost(2.0), &[1.0, 2.0, 9.0]), Verdict::Reached);
        assert_eq!(judged(Goal::AtMost(2.0), &[1.0, 2.1, 9.0]), Verdict::Missed);
        assert_eq!(judged(Goal::AtLeast(2.0), &[1.0, 3.0]), Verdict::Reached);
        assert_eq!(judged(Goal::AtLeast(2.0), &[1.0, 2.9]), Verdict::Missed);
        assert_eq!(judged(Goal::AtLeast(2.0), &[f64::NAN]), Verdict::NotMeasured);
    }
}

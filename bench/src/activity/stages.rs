//! The CPU time of a Graven's serial stages, from its metrics, and the limit on the rate of writes that follows.
//!
//! Only one core at a time runs a stage. So a stage that needs 2 us for a write allows at most 500,000 writes a second,
//! on any number of such cores.

use base::text::Series;
use serde::{Deserialize, Serialize};

use crate::measure::{median, units};

const STAGE_SECONDS: &str = "graven_stage_cpu_seconds_total";
/// The applied index. Each write is one entry.
pub(super) const APPLIED: &str = "etcd_server_proposals_applied_total";
/// With fewer writes, the result would show the member's other work.
const MIN_WRITES: f64 = 100.0;

/// A member's totals since its start.
#[derive(Clone, Debug, PartialEq)]
pub struct StageTotals {
    writes: f64,
    seconds: Vec<(String, f64)>,
}

/// The cost of one serial stage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stage {
    pub name: String,
    /// CPU time for a write.
    pub cpu_us: f64,
}

/// The cost of all serial stages of one member during a load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stages {
    pub each: Vec<Stage>,
    /// The name of the stage with the most CPU time.
    pub limited_by: String,
    /// The writes for which that stage needs one second.
    pub max_per_second: f64,
}

impl StageTotals {
    /// `None` for the metrics of a server that does not report its stages.
    pub fn parse(page: &str) -> Option<StageTotals> {
        let named = |name: &'static str| {
            let lines = page.lines().filter(move |line| line.starts_with(name));
            lines
                .filter_map(Series::parse)
                .filter(move |series| series.name == name && series.value.is_finite())
        };
        let seconds =
            Vec::from_iter(named(STAGE_SECONDS).map(|one| (one.label("stage").to_owned(), one.value)));
        let writes = named(APPLIED).next()?.value;
        (!seconds.is_empty()).then_some(StageTotals { writes, seconds })
    }

    /// `None` if there were hardly any writes since `before`, or the member has restarted.
    pub fn since(&self, before: &StageTotals) -> Option<Stages> {
        let writes = Some(self.writes - before.writes).filter(|writes| *writes >= MIN_WRITES)?;
        let stage = |(name, seconds): &(String, f64)| {
            let earlier =
                before.seconds.iter().find(|(other, _)| other == name).map_or(0.0, |(_, seconds)| *seconds);
            (*seconds >= earlier)
                .then(|| Stage { name: name.clone(), cpu_us: (seconds - earlier) * 1e6 / writes })
        };
        Stages::new(self.seconds.iter().map(stage).collect::<Option<_>>()?)
    }
}

impl Stages {
    fn new(each: Vec<Stage>) -> Option<Stages> {
        let used = each.iter().filter(|stage| stage.cpu_us > 0.0);
        let longest = used.max_by(|one, other| one.cpu_us.total_cmp(&other.cpu_us))?.clone();
        Some(Stages { each, limited_by: longest.name, max_per_second: 1e6 / longest.cpu_us })
    }

    /// The median of each stage. `None` without measurements.
    pub(crate) fn median(all: &[&Stages]) -> Option<Stages> {
        let stage = |Stage { name, .. }: &Stage| {
            let same = all.iter().flat_map(|stages| &stages.each).filter(|stage| stage.name == *name);
            Some(Stage {
                name: name.clone(),
                cpu_us: median(&Vec::from_iter(same.map(|stage| stage.cpu_us)))?,
            })
        };
        Stages::new(all.first()?.each.iter().filter_map(stage).collect())
    }

    /// `raft 400 ns, apply 2 us`, without the stages that did nothing.
    pub fn times(&self) -> String {
        let used = self.each.iter().filter(|stage| stage.cpu_us > 0.0);
        Vec::from_iter(used.map(|stage| format!("{} {}", stage.name, units::micros(stage.cpu_us)))).join(", ")
    }

    /// `at most 500,000 a second, limited by stage apply, at this batch size`. More clients make larger batches, which
    /// cost less for each write.
    pub fn limit(&self) -> String {
        format!(
            "at most {} a second, limited by stage {}, at this batch size",
            units::rounded(self.max_per_second),
            self.limited_by
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn totals(applied: u64, raft: f64, apply: f64) -> StageTotals {
        let stage = |name: &str, seconds: f64| format!("{STAGE_SECONDS}{{stage=\"{name}\"}} {seconds}\n");
        let stages = [stage("raft", raft), stage("apply", apply), stage("peers", 0.0)].concat();
        StageTotals::parse(&format!("{APPLIED} {applied}\n# TYPE {STAGE_SECONDS} counter\n{stages}")).unwrap()
    }

    #[test]
    fn the_longest_stage_limits_the_rate() {
        let stages = totals(1_000_007, 1.5, 3.0).since(&totals(7, 1.0, 1.0)).unwrap();
        assert_eq!(stages.times(), "raft 500 ns, apply 2 us");
        assert_eq!(stages.limit(), "at most 500,000 a second, limited by stage apply, at this batch size");
        let other = |raft| totals(1_000_000, raft, 1.0).since(&totals(0, 0.0, 0.0)).unwrap();
        let median = Stages::median(&[&stages, &other(4.0), &other(5.0)]).unwrap();
        assert_eq!(median.limit(), "at most 250,000 a second, limited by stage raft, at this batch size");
    }

    #[test]
    fn there_is_no_result_without_the_metric_without_writes_or_after_a_restart() {
        assert_eq!(StageTotals::parse(&format!("{APPLIED} 7\n")), None);
        let before = totals(1000, 1.0, 1.0);
        for after in [totals(1001, 2.0, 2.0), totals(9000, 0.5, 2.0), totals(9000, 1.0, 1.0)] {
            assert_eq!(after.since(&before), None);
        }
    }
}

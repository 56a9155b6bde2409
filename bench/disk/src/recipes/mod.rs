//! The `recipes` phase: runs well-known fio benchmarks, so that the results are comparable with published figures.
//!
//! Like fio, a recipe allocates the whole file with `fallocate` and writes it sequentially, with one fdatasync after
//! each write. The percentiles cover only the fdatasync. There is one writer and no other load; later phases add those.

mod beside_fio;
mod job;
mod show;

use std::time::Duration;

use bench::measure::units::micros;
use bench::measure::{Latencies, Result, note};
pub(crate) use beside_fio::{Arguments as BesideFioArguments, run as run_beside_fio};
use job::{Job, run_job};
use serde::{Deserialize, Serialize};
pub(crate) use show::{section, table};

use super::phase::{Context, Cost, Settings};

/// A published fio benchmark.
#[derive(Clone, Copy, Debug)]
struct Recipe {
    name: &'static str,
    by: &'static str,
    job: Job,
    bound: Duration,
}

const RECIPES: [Recipe; 2] = [
    Recipe {
        name: "ibm",
        by: "IBM 2019: fio, 22 MB in writes of 2,300 B",
        job: Job { total: 22 << 20, bytes: 2300 },
        bound: Duration::from_millis(10),
    },
    Recipe {
        name: "openshift",
        by: "OpenShift etcd-perf: fio, 100 MB in writes of 8,000 B",
        job: Job { total: 100 << 20, bytes: 8000 },
        bound: Duration::from_millis(10),
    },
];

const TYPICAL_TIME: Duration = Duration::from_secs(3);
/// The time limit of a recipe, as in OpenShift's. Runs shorter than the default use a lower limit.
const MAX_TIME: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Recipes {
    pub(crate) rows: Vec<Row>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) by: String,
    pub(crate) bytes: u64,
    pub(crate) total_bytes: u64,
    pub(crate) bound_us: f64,
    /// False if the time limit ended the recipe early.
    pub(crate) complete: bool,
    pub(crate) seconds: f64,
    pub(crate) sync: Latencies,
}

impl Row {
    /// Whether the disk meets the recipe's limit. OpenShift's applies to the p99.9 too.
    pub(crate) fn passes(&self) -> bool {
        let share = if self.name == "openshift" { 0.999 } else { 0.99 };
        self.sync.count() > 0 && self.sync.micros(share) < self.bound_us
    }

    pub(crate) fn writes_per_second(&self) -> f64 {
        self.sync.count() as f64 / self.seconds.max(1e-9)
    }
}

fn time_limit(settings: &Settings) -> Duration {
    if settings.scale < 1.0 {
        settings.scaled(4 * TYPICAL_TIME).max(Duration::from_secs(2))
    } else {
        MAX_TIME
    }
}

pub(crate) fn cost(settings: &Settings) -> Cost {
    let written = RECIPES.iter().map(|recipe| recipe.job.total).sum();
    let peak_bytes = RECIPES.iter().map(|recipe| recipe.job.total).max().unwrap_or(0);
    let time = TYPICAL_TIME.min(time_limit(settings)) * RECIPES.len() as u32;
    Cost { written, peak_bytes, time }
}

pub(crate) fn run(context: &Context) -> Result<Recipes> {
    let mut rows = Vec::new();
    for recipe in RECIPES {
        let scratch = context.dir.scratch_dir(recipe.name)?;
        let result = run_job(recipe.job, scratch.path(), time_limit(&context.settings), &context.stop)?;
        note(format_args!("recipes: {}: p99 {}", recipe.name, micros(result.sync.micros(0.99))));
        rows.push(Row {
            name: recipe.name.to_owned(),
            by: recipe.by.to_owned(),
            bytes: recipe.job.bytes as u64,
            total_bytes: recipe.job.total,
            bound_us: recipe.bound.as_secs_f64() * 1e6,
            complete: result.complete,
            seconds: result.took.as_secs_f64(),
            sync: result.sync,
        });
    }
    Ok(Recipes { rows })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openshift_bounds_the_p999_at_ten_milliseconds() {
        let mut sync = Latencies::new();
        sync.record_many(Duration::from_millis(1), 995);
        sync.record_many(Duration::from_millis(11), 5);
        let passes = RECIPES.map(|Recipe { name, bound, .. }| {
            let (name, bound_us, sync) = (name.to_owned(), bound.as_secs_f64() * 1e6, sync.clone());
            Row {
                name,
                by: String::new(),
                bytes: 0,
                total_bytes: 0,
                bound_us,
                complete: true,
                seconds: 1.0,
                sync,
            }
            .passes()
        });
        assert_eq!(passes, [true, false]);
    }
}

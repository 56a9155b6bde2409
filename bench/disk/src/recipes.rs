//! The `recipes` phase: runs well-known fio benchmarks, so that the results are comparable with published figures.
//!
//! Like fio, a recipe allocates the whole file with `fallocate` and writes it sequentially, with one fdatasync after
//! each write. The percentiles cover only the fdatasync. There is one writer and no other load; later phases add those.
//!
//! The results are shown as a table and as an HTML section.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use bench::measure::report::Section;
use bench::measure::units::{micros, rounded};
use bench::measure::{Cell, Error, Latencies, Result, Stop, Table, Tone, note};
use bench::runner::Runner;
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use serde::{Deserialize, Serialize};

use super::phase::{Context, Cost, Settings};
use crate::terminal::paragraph;
use crate::writes::scramble;

/// A published fio benchmark.
#[derive(Clone, Copy, Debug)]
struct Recipe {
    name: &'static str,
    by: &'static str,
    /// The file size. A remainder smaller than one write is not written.
    total_bytes: u64,
    bytes: u64,
}

/// The limit of both recipes.
const BOUND_US: f64 = 10_000.0;

const RECIPES: [Recipe; 2] = [
    Recipe {
        name: "ibm",
        by: "IBM 2019: fio, 22 MB in writes of 2,300 B",
        total_bytes: 22 << 20,
        bytes: 2300,
    },
    Recipe {
        name: "openshift",
        by: "OpenShift etcd-perf: fio, 100 MB in writes of 8,000 B",
        total_bytes: 100 << 20,
        bytes: 8000,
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

    fn ending(&self) -> &'static str {
        if self.complete { "" } else { ", stopped at the time limit" }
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
    let written = RECIPES.iter().map(|recipe| recipe.total_bytes).sum();
    let peak_bytes = RECIPES.iter().map(|recipe| recipe.total_bytes).max().unwrap_or(0);
    let time = TYPICAL_TIME.min(time_limit(settings)) * RECIPES.len() as u32;
    Cost { written, peak_bytes, time }
}

pub(crate) fn run(context: &Context) -> Result<Recipes> {
    let mut rows = Vec::new();
    for recipe in RECIPES {
        let scratch = context.dir.scratch_dir(recipe.name)?;
        let row = run_recipe(recipe, scratch.path(), time_limit(&context.settings), &context.stop)?;
        note(format_args!("recipes: {}: p99 {}", row.name, micros(row.sync.micros(0.99))));
        rows.push(row);
    }
    Ok(Recipes { rows })
}

/// Writes as fio does, and leaves a file in `dir`.
fn run_recipe(recipe: Recipe, dir: &Path, time_limit: Duration, stop: &Stop) -> Result<Row> {
    let (Recipe { name, by, total_bytes, bytes }, path) = (recipe, dir.join("recipe"));
    let mut file = File::create_new(&path).map_err(Error::io("create", &path))?;
    // fio also ignores a failure here.
    let _ = fallocate(&file, FallocateFlags::empty(), 0, total_bytes);
    let _ = fadvise(&file, 0, None, Advice::Sequential);
    let (mut data, mut sync) = (vec![0; bytes as usize], Latencies::new());
    let runner = Runner::bounded(stop, total_bytes / bytes, time_limit);
    runner.measure("write", &path, |number| {
        // Make every write different, to defeat deduplication.
        scramble(&mut data, number);
        file.write_all(&data)?;
        sync.time(|| file.sync_data())
    })?;
    let (complete, seconds) = (sync.count() == total_bytes / bytes, runner.elapsed().as_secs_f64());
    let (name, by) = (name.to_owned(), by.to_owned());
    Ok(Row { name, by, bytes, total_bytes, bound_us: BOUND_US, complete, seconds, sync })
}

fn rows(recipes: &Recipes) -> Table {
    let mut table = Table::labeled(1, ["recipe", "syncs", "p50", "p99", "p99.9", "longest", "bound"])
        .with_label("passes");
    for row in &recipes.rows {
        let (passes, tone) = if row.passes() { ("yes", Tone::Good) } else { ("no", Tone::Bad) };
        let times = row.sync.texts([0.5, 0.99, 0.999, 1.0]).into_iter().chain([micros(row.bound_us)]);
        let cells = [row.name.clone(), row.sync.count().to_string()].into_iter().chain(times);
        table.row(cells.map(Cell::from).chain([Cell::new(passes, tone)]));
    }
    table
}

pub(crate) fn table(recipes: &Recipes) -> String {
    let table = rows(recipes);
    let mut out =
        format!("Known recipes (one writer, write + fdatasync; latency of the fdatasync)\n{table}\n");
    for row in &recipes.rows {
        let rate = rounded(row.sync.count() as f64 / row.seconds.max(1e-9));
        out += &paragraph(&format!("{}: {}; {rate} writes/s{}", row.name, row.by, row.ending()));
    }
    out
}

pub(crate) fn section(recipes: &Recipes) -> Section {
    let passed = recipes.rows.iter().filter(|row| row.passes()).count();
    let title = match (passed, recipes.rows.len()) {
        (passed, all) if passed == all => "The disk passes the known recipes".to_owned(),
        (0, _) => "The disk fails the known recipes".to_owned(),
        (passed, all) => format!("The disk passes {passed} of {all} known recipes"),
    };
    let text = "The recipes run as in fio: one writer calls fdatasync after each write, and the table shows the latency of \
         that call. They do not cover several writers, background I/O, or changes over time.";
    let sources = recipes.rows.iter().map(|row| format!("{}: {}{}.", row.name, row.by, row.ending()));
    Section::new("recipes", title).with(text).with(rows(recipes)).with_all(sources)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openshift_bounds_the_p999_at_ten_milliseconds() {
        let mut sync = Latencies::new();
        sync.record_many(Duration::from_millis(1), 995);
        sync.record_many(Duration::from_millis(11), 5);
        let passes = RECIPES.map(|Recipe { name, .. }| {
            let (name, bound_us, sync) = (name.to_owned(), BOUND_US, sync.clone());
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

    fn run_in_memory(total_bytes: u64, time_limit: Duration) -> Row {
        let dir = harness::test_support::memory_dir();
        run_recipe(Recipe { total_bytes, ..RECIPES[0] }, dir.path(), time_limit, &Stop::default()).unwrap()
    }

    #[test]
    fn syncs_every_write() {
        let row = run_in_memory(50_000, Duration::MAX);
        assert_eq!((row.sync.count(), row.complete), (21, true));
        assert!(row.seconds >= row.sync.quantile(1.0).as_secs_f64());
    }

    #[test]
    fn stops_at_the_time_limit() {
        assert!(!run_in_memory(1 << 30, Duration::from_millis(3)).complete);
    }
}

//! Checks that the seeds of a model take the path behind each threshold, and that the model finds a bug there.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use super::draw::lock;
use super::{Draw, Row};

/// One search for a bug tries this many of the seeds that reach it.
const MAX_SEEDS_PER_BUG: usize = 12;

/// The seeds that a model has run with shrunk thresholds, and the paths that each has taken.
#[derive(Default)]
pub struct Paths {
    runs: Mutex<Vec<(u64, Draw)>>,
    /// The seeds that have passed with the bug of a row.
    misses: Mutex<BTreeSet<(&'static str, u64)>>,
}

#[expect(clippy::print_stdout, reason = "only tests call these, and a failed one shows the output")]
impl Paths {
    /// Runs one seed of a model, with the thresholds that this seed draws. A thread that the model starts itself must
    /// wrap its work in [`super::inherited`].
    pub fn run<T>(&self, seed: u64, model: impl FnOnce() -> T) -> T {
        let draw = Draw::new(seed);
        lock(&self.runs).push((seed, draw.clone()));
        draw.run(model)
    }

    /// The names of the rows whose path no seed has taken. It prints the uses of each row.
    pub fn untaken(&self, rows: &[Row]) -> Vec<&'static str> {
        let runs = lock(&self.runs);
        let is_untaken = |row: &&Row| {
            let uses: u64 = runs.iter().map(|(_, draw)| draw.uses(**row)).sum();
            println!("{}: {uses} uses", row.name);
            uses == 0
        };
        rows.iter().filter(is_untaken).map(|row| row.name).collect()
    }

    /// Plants the bug of each row that has one, and repeats the seeds that have reached it, those with the most uses
    /// first. Returns the names of the rows with which all of them still pass. A panic counts as a failure.
    pub fn undetected(&self, rows: &[Row], passes: impl Fn(u64) -> bool) -> Vec<&'static str> {
        let runs = lock(&self.runs).clone();
        let is_undetected = |row: &&Row| {
            let mut reaching = Vec::from_iter(runs.iter().filter(|(_, draw)| draw.has_reached_bug(**row)));
            reaching.sort_by_key(|(seed, draw)| (std::cmp::Reverse(draw.uses(**row)), *seed));
            let still_passes = |&&(seed, _): &&(u64, Draw)| {
                println!("seed {seed} with the bug of {}", row.name);
                let draw = Draw::with_bug(seed, **row);
                let has_passed =
                    catch_unwind(AssertUnwindSafe(|| draw.run(|| passes(seed)))).unwrap_or(false);
                // A failure without the bug has another cause.
                let has_missed = has_passed || !draw.has_reached_bug(**row);
                lock(&self.misses).extend(has_missed.then_some((row.name, seed)));
                has_missed
            };
            let is_untried = |(seed, _): &&&(u64, Draw)| !lock(&self.misses).contains(&(row.name, *seed));
            !reaching.is_empty()
                && reaching.iter().filter(is_untried).take(MAX_SEEDS_PER_BUG).all(still_passes)
        };
        rows.iter().filter(is_undetected).map(|row| row.name).collect()
    }

    /// Panics unless each row's path is taken and its bug is found. Until then it advances `further_runs`, which runs
    /// more seeds. So a change of the code or of the model needs no new choice of seeds.
    pub fn assert_complete(
        &self,
        mut rows: Vec<Row>,
        passes: impl Fn(u64) -> bool,
        mut further_runs: impl Iterator<Item = ()>,
    ) {
        loop {
            let (untaken, undetected) = (self.untaken(&rows), self.undetected(&rows, &passes));
            rows.retain(|row| untaken.contains(&row.name) || undetected.contains(&row.name));
            if rows.is_empty() {
                return;
            }
            assert!(further_runs.next().is_some(), "untaken: {untaken:?}, undetected: {undetected:?}");
        }
    }
}

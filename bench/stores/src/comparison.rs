//! The order of the turns, their repetition, and the checks of what they have read.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use clap::ValueEnum;

use crate::arguments::Args;
use crate::cgroup::Cgroup;
use crate::data::{Checksum, Dataset};
use crate::directory::{Directory, Stage};
use crate::files;
use crate::report::{Figure, Figures, Report};
use crate::rows::Row;
use crate::stores::{Kind, print_versions};
use crate::table::{Line, MAX_STEAL_PERCENT, Table, rounded};
use crate::turn::{Purpose, Turn};

/// Measures all chosen rows and prints the tables. If one store fails, the others continue.
pub fn run(args: &Args) -> Result<()> {
    // A limit that cannot be set should not fail only after the first load.
    args.memory_bytes().map(Cgroup::create).transpose()?;
    let mut comparison =
        Comparison { args, table: Table::default(), contents: BTreeMap::new(), reads: BTreeMap::new() };
    let mut failures = 0;
    let kinds = args.stores();
    print_versions(&kinds)?;
    for (dataset, keys) in sizes(args) {
        for round in 0..if args.prepare { 1 } else { args.rounds } {
            // Each round starts with another store.
            for &kind in kinds.iter().cycle().skip(round as usize).take(kinds.len()) {
                let mut lines = lines(args, dataset, keys);
                lines.retain(|line| args.has_turn(kind, line.row));
                if lines.is_empty() {
                    continue;
                }
                let directory = Directory::new(args, kind, dataset, keys);
                if let Err(error) = comparison.run_store(&directory, &lines, round) {
                    eprintln!("{} failed: {error:#}", kind.name());
                    failures += 1;
                }
                if !args.keep && !args.prepare {
                    directory.remove()?;
                }
            }
        }
    }
    comparison.table.print();
    ensure!(failures == 0, "the tables are incomplete because of {failures} of the errors above");
    Ok(())
}

/// The datasets of the chosen rows, each with each of its numbers of keys.
fn sizes(args: &Args) -> Vec<(Dataset, u64)> {
    let datasets: BTreeSet<_> = rows(args).map(Row::dataset).collect();
    if args.keys.is_empty() {
        return datasets.into_iter().map(|dataset| (dataset, args.data(dataset).default_keys())).collect();
    }
    args.keys.iter().flat_map(|&keys| datasets.iter().map(move |&dataset| (dataset, keys))).collect()
}

fn rows(args: &Args) -> impl Iterator<Item = Row> {
    let is_chosen = |row: &Row| if args.rows.is_empty() { row.is_default() } else { args.rows.contains(row) };
    Row::value_variants().iter().copied().filter(is_chosen)
}

fn lines(args: &Args, dataset: Dataset, keys: u64) -> Vec<Line> {
    let mut lines = Vec::new();
    for row in rows(args).filter(|row| row.dataset() == dataset) {
        let lengths = if row.has_range_keys() { &args.range_keys[..] } else { &[1] };
        lines.extend(lengths.iter().map(|&range_keys| Line {
            row,
            range_keys,
            data: args.data(dataset),
            keys,
        }));
    }
    lines
}

struct Comparison<'a> {
    args: &'a Args,
    table: Table,
    /// By the number of loaded keys and the stage.
    contents: BTreeMap<(Dataset, u64, Stage), Agreement>,
    /// By the round.
    reads: BTreeMap<(Line, u64), Agreement>,
}

impl Comparison<'_> {
    /// Runs the rows one after the other in one store's directory.
    fn run_store(&mut self, directory: &Directory, lines: &[Line], round: u64) -> Result<()> {
        if self.args.prepare {
            let mut stages = lines.iter().map(|line| line.row.stage_before());
            return directory.prepare(stages.find(|&stage| stage != Stage::Empty).unwrap_or(Stage::Empty));
        }
        for (at, &line) in lines.iter().enumerate() {
            let next = lines.get(at + 1).map(|next| next.row);
            if let Err(error) = self.run_row(directory, line, round, next) {
                for &missing in &lines[at..] {
                    self.table.add_failure(missing, directory.kind);
                }
                return Err(error.context(line.title()));
            }
        }
        Ok(())
    }

    fn run_row(&mut self, directory: &Directory, line: Line, round: u64, next: Option<Row>) -> Result<()> {
        let mut attempts = Vec::new();
        for attempt in 1..=self.args.attempts {
            let Report { figures, reads, .. } = self.attempt(directory, line, round, next)?;
            self.reads.entry((line, round)).or_default().check(directory.kind, reads)?;

            let is_quiet = figures[&Figure::Steal] <= MAX_STEAL_PERCENT;
            let verdict = match (is_quiet, attempt < self.args.attempts) {
                (true, _) => "",
                (false, true) => " (too much steal time: repeating)",
                (false, false) => " (too much steal time in every attempt)",
            };
            let texts: Vec<_> = figures
                .iter()
                .map(|(figure, value)| format!("{} {}", rounded(*value), figure.unit()))
                .collect();
            eprintln!(
                "{}: {}, {}: {}{verdict}",
                directory.kind.name(),
                line.title(),
                line.size(),
                texts.join(", ")
            );
            attempts.push(figures);
            if is_quiet {
                break;
            }
        }
        let quietest = attempts.into_iter().min_by(|a, b| a[&Figure::Steal].total_cmp(&b[&Figure::Steal]));
        self.table.add(line, directory.kind, quietest.expect("there is at least one attempt"));
        Ok(())
    }

    fn attempt(&mut self, original: &Directory, line: Line, round: u64, next: Option<Row>) -> Result<Report> {
        let (before, after) = (line.row.stage_before(), line.row.stage_after());
        original.prepare(before)?;
        // Copying takes less time than loading the store again.
        let is_needed_again = match next {
            Some(_) => after == Stage::Grown,
            None => self.args.keep && before != after && !matches!(before, Stage::Empty | Stage::Overwritten),
        };
        let copy = if is_needed_again { original.copy()? } else { None };
        let directory = copy.as_ref().unwrap_or(original);

        let turn =
            Turn { range_length: line.range_keys, round, ..directory.turn(Purpose::Measure, line.row) };
        let _cgroup = self.args.memory_bytes().map(Cgroup::create).transpose()?;
        if self.args.memory_bytes().is_some() {
            // The limit counts only the pages that the cgroup's own process has read.
            files::evict(&turn.path)?;
        }
        if line.row == Row::OpenAfterKill {
            let contents = directory.kill_writer(&turn)?.contents;
            self.check_contents(directory, before, contents)?;
        }
        let mut report = directory.run(&turn, after)?;
        if line.row == Row::Compact {
            // A store that defers no work has spent that time on freeing its memory.
            let earlier_seconds =
                if directory.kind.defers_work() { original.deferred_seconds() } else { 0.0 };
            count_deferred_work(&mut report.figures, earlier_seconds);
        }
        self.check_contents(directory, before, report.contents)?;

        // A turn checks its new keys or a recovered store itself, and the next turn reads the store anyway.
        let is_checked = after == Stage::Grown
            || line.row == Row::OpenAfterKill
            || next.map(Row::stage_before) == Some(after);
        if line.row.writes() && !is_checked {
            let contents = directory.turn(Purpose::Check, line.row).run_in_new_process()?.contents;
            self.check_contents(directory, after, contents)?;
        }
        copy.as_ref().map(Directory::remove).transpose()?;
        Ok(report)
    }

    fn check_contents(
        &mut self,
        directory: &Directory,
        stage: Stage,
        contents: Option<Checksum>,
    ) -> Result<()> {
        let Some(contents) = contents else { return Ok(()) };
        let (dataset, keys) = (directory.data.dataset, directory.keys);
        if self.args.fits_in_memory(dataset, keys) {
            let (found, expected) = (contents.values, stage.keys(keys));
            ensure!(found == expected, "the store has {found} keys instead of {expected}");
        }
        self.contents.entry((dataset, keys, stage)).or_default().check(directory.kind, vec![contents])
    }
}

/// A store may have compacted by itself after a deletion, which leaves nothing for the call. So the rate of a
/// compaction includes the deferred work of the deletions, and its own.
fn count_deferred_work(figures: &mut Figures, earlier_seconds: f64) {
    let call_seconds = figures[&Figure::Time];
    let all_seconds = earlier_seconds + call_seconds + figures[&Figure::DeferredTime];
    figures.insert(Figure::Rate, figures[&Figure::Rate] * call_seconds / all_seconds);
    figures.insert(Figure::EarlierDeferredTime, earlier_seconds);
}

/// The longest sequence of checksums that any store has returned for the same reads.
#[derive(Default)]
struct Agreement {
    longest: Vec<Checksum>,
    source: &'static str,
}

impl Agreement {
    /// Fails if the checksums differ from those of an earlier store, as far as both have read.
    fn check(&mut self, kind: Kind, checksums: Vec<Checksum>) -> Result<()> {
        let agrees = checksums.iter().zip(&self.longest).all(|(own, other)| own == other);
        ensure!(agrees, "{} and {} returned different data", kind.name(), self.source);
        if checksums.len() > self.longest.len() {
            *self = Agreement { longest: checksums, source: kind.name() };
        }
        Ok(())
    }
}

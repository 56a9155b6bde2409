//! The order of the turns, their repetition, and the checks of what they have read.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use crate::Args;
use crate::child::{Cgroup, Child};
use crate::data::{Checksum, Dataset};
use crate::directory::{Directory, evict};
use crate::rows::{Row, Stage};
use crate::stores::{Kind, print_versions};
use crate::table::{Figure, Figures, MAX_STEAL_PERCENT, Table, rounded, size};
use crate::turn::{Purpose, Report, Turn};

/// How often a turn is tried while it has too much steal time.
const ATTEMPTS: u32 = 3;

/// Measures all chosen rows and prints the tables. If one store fails, the others continue.
pub fn run(args: &Args) -> Result<()> {
    // A limit that cannot be set should not fail only after the first load.
    Cgroup::create(args.memory_bytes())?;
    let mut comparison =
        Comparison { args, table: Table::default(), contents: BTreeMap::new(), reads: BTreeMap::new() };
    let mut failures = 0;
    let kinds = args.stores();
    print_versions(&kinds)?;
    let is_chosen = |row: &Row| if args.rows.is_empty() { row.is_default() } else { args.rows.contains(row) };
    let rows = Vec::from_iter(Row::value_variants().iter().copied().filter(is_chosen));
    for rows in rows.chunk_by(|one, next| one.dataset() == next.dataset()) {
        for round in 0..args.rounds {
            // Each round starts with another store.
            for &kind in kinds.iter().cycle().skip(round as usize).take(kinds.len()) {
                let rows = Vec::from_iter(rows.iter().copied().filter(|row| args.has_turn(kind, *row)));
                let Some(first) = rows.first() else { continue };
                let directory = Directory::new(args, kind, first.dataset());
                if let Err(error) = comparison.run_store(&directory, &rows, round) {
                    eprintln!("{} failed: {error:#}", kind.name());
                    failures += 1;
                }
                if !args.keep {
                    directory.remove()?;
                }
            }
        }
    }
    comparison.table.print(args);
    ensure!(failures == 0, "the tables are incomplete because of {failures} of the errors above");
    Ok(())
}

struct Comparison<'a> {
    args: &'a Args,
    table: Table,
    contents: BTreeMap<(Dataset, Stage), Agreement>,
    /// By the round.
    reads: BTreeMap<(Row, u64), Agreement>,
}

impl Comparison<'_> {
    /// Runs the rows one after the other in one store's directory.
    fn run_store(&mut self, directory: &Directory, rows: &[Row], round: u64) -> Result<()> {
        for (at, &row) in rows.iter().enumerate() {
            if let Err(error) = self.run_row(directory, row, round, rows.get(at + 1).copied()) {
                self.table
                    .failures
                    .extend(rows[at..].iter().map(|missing| (*missing, directory.kind.column())));
                return Err(error.context(row.title(self.args.range_keys)));
            }
        }
        Ok(())
    }

    fn run_row(&mut self, directory: &Directory, row: Row, round: u64, next: Option<Row>) -> Result<()> {
        let (title, size) = (row.title(self.args.range_keys), size(self.args, row));
        let mut attempts = Vec::new();
        for attempt in 1..=ATTEMPTS {
            let Report { figures, reads, .. } = self.attempt(directory, row, round, next)?;
            self.reads.entry((row, round)).or_default().check(directory.kind, reads)?;

            let is_quiet = figures[&Figure::Steal] <= MAX_STEAL_PERCENT;
            let verdict = match (is_quiet, attempt < ATTEMPTS) {
                (true, _) => "",
                (false, true) => " (too much steal time: repeating)",
                (false, false) => " (too much steal time in every attempt)",
            };
            let texts =
                figures.iter().map(|(figure, value)| format!("{} {}", rounded(*value), figure.unit()));
            eprintln!(
                "{}: {title}, {size}: {}{verdict}",
                directory.kind.name(),
                Vec::from_iter(texts).join(", ")
            );
            attempts.push(figures);
            if is_quiet {
                break;
            }
        }
        let quietest = attempts.into_iter().min_by(|a, b| a[&Figure::Steal].total_cmp(&b[&Figure::Steal]));
        self.table.results.entry((row, directory.kind)).or_default().extend(quietest);
        Ok(())
    }

    fn attempt(&mut self, original: &Directory, row: Row, round: u64, next: Option<Row>) -> Result<Report> {
        let (before, after) = (row.stage_before(), row.stage_after());
        original.prepare(before)?;
        // Copying takes less time than loading the store again.
        let is_needed_again = match next {
            Some(_) => after == Stage::Grown,
            None => self.args.keep && before != after && !matches!(before, Stage::Empty | Stage::Overwritten),
        };
        let copy = if is_needed_again { original.copy()? } else { None };
        let directory = copy.as_ref().unwrap_or(original);

        let turn = Turn { round, ..directory.turn(Purpose::Measure, row) };
        let _cgroup = Cgroup::create(self.args.memory_bytes())?;
        if self.args.memory_bytes().is_some() {
            // The limit counts only the pages that the cgroup's own process has read.
            evict(&turn.path)?;
        }
        if row == Row::OpenAfterKill {
            self.check_contents(directory, before, &directory.kill_writer(&turn)?)?;
        }
        let mut report = directory.run(turn)?;
        if row == Row::Compact {
            // A store that defers no work has spent that time on freeing its memory.
            let earlier_seconds =
                if directory.kind.defers_work() { original.deferred_seconds() } else { 0.0 };
            count_deferred_work(&mut report.figures, earlier_seconds);
        }
        self.check_contents(directory, before, &report)?;

        // A turn checks its new keys or a recovered store itself, and the next turn reads the store anyway.
        let is_checked =
            after == Stage::Grown || row == Row::OpenAfterKill || next.map(Row::stage_before) == Some(after);
        if row.writes() && !is_checked {
            let checked = Child::Turn(directory.turn(Purpose::Check, row)).run()?;
            self.check_contents(directory, after, &checked)?;
        }
        copy.as_ref().map(Directory::remove).transpose()?;
        Ok(report)
    }

    fn check_contents(&mut self, directory: &Directory, stage: Stage, report: &Report) -> Result<()> {
        let Some(contents) = report.contents else { return Ok(()) };
        let (dataset, keys) = (directory.dataset, self.args.keys(directory.dataset));
        if self.args.fits_in_memory(dataset) {
            let (found, expected) = (contents.values, stage.keys(keys));
            ensure!(found == expected, "the store has {found} keys instead of {expected}");
        }
        self.contents.entry((dataset, stage)).or_default().check(directory.kind, vec![contents])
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

//! Runs the rounds of a row. The disk is probed between rounds, and a round is repeated if the baseline changed.

use std::time::Instant;

use super::Bench;
use super::report::{BaselineProbes, Measure, Rounds, Row, Spec};
use super::rows::RowKind;
use crate::error::Result;

/// Whether a round is repeated if the baseline changed. There are at most as many repeats as kept rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    Yes,
    /// The round takes too long to repeat, so it is kept and marked.
    No,
}

/// Measures `count` rounds, and compares the measures with their goals. Each round returns one value per spec, or NaN
/// for a value that it could not measure. The caller adds the row's conditions.
pub(crate) fn measure<const N: usize>(
    kind: &RowKind,
    bench: &mut Bench,
    specs: [Spec; N],
    count: usize,
    repeat: Repeat,
    mut round: impl FnMut(&mut Bench) -> Result<[f64; N]>,
) -> Result<Row> {
    let begun = Instant::now();
    let before = bench.probe()?;
    let (mut last, mut rounds, mut kept) = (before, Rounds::default(), Vec::new());
    let repeats = if repeat == Repeat::Yes { count } else { 0 };
    while rounds.kept < count {
        bench.stop.check()?;
        let values = round(bench)?;
        let after = bench.probe()?;
        let moved = after.differs_from(&last);
        last = after;
        if moved && rounds.repeated < repeats {
            rounds.repeated += 1;
            continue;
        }
        rounds.unsteady += usize::from(moved);
        rounds.kept += 1;
        kept.push(values);
    }
    let column = |at: usize| kept.iter().map(|values| values[at]).collect();
    Ok(Row {
        floor: BaselineProbes { before, after: last, moved: last.differs_from(&before) },
        rounds,
        seconds: begun.elapsed().as_secs_f64(),
        measures: specs.into_iter().enumerate().map(|(at, spec)| Measure::new(spec, column(at))).collect(),
        ..empty_row(kind)
    })
}

pub(crate) fn skipped(kind: &RowKind, why: &str) -> Row {
    Row { skipped: Some(why.to_owned()), ..empty_row(kind) }
}

fn empty_row(kind: &RowKind) -> Row {
    Row { name: kind.name.to_owned(), title: kind.title.to_owned(), ..Row::default() }
}

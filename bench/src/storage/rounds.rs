//! Runs the rounds of a row. The disk is probed between rounds, and a round is repeated if the baseline changed.

use std::time::Instant;

use super::Bench;
use super::report::{BaselineProbes, Measure, Rounds, Row, Spec};
use super::rows::RowKind;
use crate::error::Result;
use crate::measure::Probe;

pub(crate) struct RowBuilder<'b, const N: usize> {
    bench: &'b mut Bench,
    specs: [Spec; N],
    values: [Vec<f64>; N],
    rounds: Rounds,
    before: Probe,
    last: Probe,
    begun: Instant,
}

/// Whether a round is repeated if the baseline changed. There are at most as many repeats as kept rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    Yes,
    /// The round takes too long to repeat, so it is kept and marked.
    No,
}

impl<'b, const N: usize> RowBuilder<'b, N> {
    /// Takes the first baseline probe.
    pub(crate) fn begin(bench: &'b mut Bench, specs: [Spec; N]) -> Result<Self> {
        let begun = Instant::now();
        let before = bench.probe()?;
        let values = std::array::from_fn(|_| Vec::new());
        Ok(RowBuilder { bench, specs, values, rounds: Rounds::default(), before, last: before, begun })
    }

    /// Measures `count` rounds. Each returns one value per spec, or NaN for a value that it could not measure.
    pub(crate) fn measure(
        &mut self,
        count: usize,
        repeat: Repeat,
        mut round: impl FnMut(&mut Bench) -> Result<[f64; N]>,
    ) -> Result<()> {
        let repeats = if repeat == Repeat::Yes { count } else { 0 };
        while self.rounds.kept < count {
            self.bench.stop.check()?;
            let values = round(self.bench)?;
            let after = self.bench.probe()?;
            let moved = after.differs_from(&self.last);
            self.last = after;
            if moved && self.rounds.repeated < repeats {
                self.rounds.repeated += 1;
                continue;
            }
            self.rounds.unsteady += usize::from(moved);
            self.rounds.kept += 1;
            for (all, value) in self.values.iter_mut().zip(values) {
                all.push(value);
            }
        }
        Ok(())
    }

    /// Builds the row and compares its measures with their goals.
    pub(crate) fn end(self, kind: &RowKind, conditions: String) -> Row {
        let measures = self.specs.into_iter().zip(self.values);
        Row {
            name: kind.name.to_owned(),
            title: kind.title.to_owned(),
            conditions,
            floor: BaselineProbes {
                before: self.before,
                after: self.last,
                moved: self.last.differs_from(&self.before),
            },
            rounds: self.rounds,
            seconds: self.begun.elapsed().as_secs_f64(),
            skipped: None,
            measures: measures.map(|(spec, values)| Measure::new(spec, values)).collect(),
        }
    }
}

pub(crate) fn skipped(kind: &RowKind, why: &str) -> Row {
    Row {
        name: kind.name.to_owned(),
        title: kind.title.to_owned(),
        conditions: String::new(),
        floor: BaselineProbes::default(),
        rounds: Rounds::default(),
        seconds: 0.0,
        skipped: Some(why.to_owned()),
        measures: Vec::new(),
    }
}

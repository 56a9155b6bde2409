//! The term of each index of a log.

use crate::batch::{Entry, Position};

/// The first entry of each run of equal terms.
pub(crate) fn runs(entries: &[Entry]) -> impl Iterator<Item = Position> {
    let runs = entries.chunk_by(|a, b| a.term == b.term);
    runs.map(|run| run[0].position())
}

/// The term of each index, stored as runs of equal terms, oldest first. The first run begins at the log's start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Terms(Vec<Position>);

impl Terms {
    pub(crate) fn new(start: Position) -> Self {
        Self(vec![start])
    }

    /// The term at an index, which must not be before the first run.
    pub(crate) fn at(&self, index: u64) -> u64 {
        self.0[self.run_of(index)].term
    }

    /// The place of the run that contains an index, or of the first run.
    fn run_of(&self, index: u64) -> usize {
        self.0.partition_point(|run| run.index <= index).saturating_sub(1)
    }

    pub(crate) fn append(&mut self, runs: impl IntoIterator<Item = Position>) {
        for run in runs {
            if self.0.last().is_none_or(|last| last.term != run.term) {
                self.0.push(run);
            }
        }
    }

    /// Removes the runs that begin after an index, but never the first.
    pub(crate) fn truncate(&mut self, index: u64) {
        self.0.truncate(self.run_of(index) + 1);
    }

    /// Removes the runs that end before an index.
    pub(crate) fn forget_before(&mut self, index: u64) {
        self.0.drain(..self.run_of(index));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn terms_follow_appends_and_truncations() {
        let entry = |index, term| Entry { index, term, kind: 0, data: Bytes::new() };
        let mut terms = Terms::new(Position { index: 4, term: 1 });
        terms.append(runs(&[entry(5, 1), entry(6, 2), entry(7, 2), entry(8, 5)]));
        assert_eq!([4, 5, 6, 7, 8].map(|index| terms.at(index)), [1, 1, 2, 2, 5]);
        terms.truncate(6);
        terms.append(runs(&[entry(7, 6)]));
        assert_eq!([4, 5, 6, 7].map(|index| terms.at(index)), [1, 1, 2, 6]);
        terms.forget_before(6);
        assert_eq!([6, 7].map(|index| terms.at(index)), [2, 6]);
    }
}

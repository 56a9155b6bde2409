//! Steps through several runs at once. Of the writes of one key, only that of the newest run is seen.

use std::cmp::Ordering;
use std::sync::Arc;

use engine::KeyRange;
use mutants::fault;

use super::run::{Run, RunCursor};
use crate::Result;
use crate::owned_iter::Side;
use crate::store::transaction::writes::Write;

/// After an error it must not be used.
pub(in crate::store::transaction) struct Merge {
    range: KeyRange,
    side: Side,
    /// Each is at a key of the range. The last one has the next key. Of those with one key, the newest run is the last.
    sources: Vec<Source>,
    searched_runs: u64,
}

struct Source {
    cursor: RunCursor,
    /// It is higher for a newer run.
    number: usize,
}

impl Merge {
    /// The runs are ordered from the oldest to the newest. The range must be half-open.
    pub(super) fn new(runs: &[Arc<Run>], range: &KeyRange, side: Side) -> Result<Merge> {
        let mut merge = Merge { range: range.clone(), side, sources: Vec::new(), searched_runs: 0 };
        for (number, run) in runs.iter().enumerate().filter(|(_, run)| run.overlaps(range)) {
            let cursor = match side {
                Side::Front => RunCursor::at_or_after(run, &range.start)?,
                Side::Back => RunCursor::before(run, &range.end)?,
            };
            fault!(ExclusiveFault::PrefersOlderRun, let number = runs.len() - number);
            merge.searched_runs += 1;
            merge.insert(Source { cursor, number });
        }
        Ok(merge)
    }

    pub(super) fn searched_runs(&self) -> u64 {
        self.searched_runs
    }

    /// The next key, if any.
    pub(in crate::store::transaction) fn key(&self) -> Option<&[u8]> {
        self.sources.last()?.cursor.key()
    }

    /// Whether the last write of the next key deletes it.
    pub(in crate::store::transaction) fn is_deletion(&self) -> bool {
        self.sources.last().is_some_and(|source| source.cursor.is_deletion())
    }

    /// The last write of the next key, which must exist.
    pub(in crate::store::transaction) fn write(&self) -> Result<Write<'_>> {
        self.sources.last().expect("there is a next key").cursor.write()
    }

    /// Passes the next key in all runs.
    pub(in crate::store::transaction) fn advance(&mut self) -> Result<()> {
        let Some(newest) = self.sources.pop() else { return Ok(()) };
        while let Some(hidden) = self.sources.pop_if(|older| older.cursor.key() == newest.cursor.key()) {
            self.advance_source(hidden)?;
        }
        self.advance_source(newest)
    }

    fn advance_source(&mut self, mut source: Source) -> Result<()> {
        source.cursor.advance(self.side)?;
        self.insert(source);
        Ok(())
    }

    /// Drops a source that has left the range.
    fn insert(&mut self, source: Source) {
        let key = source.cursor.key();
        if !key.is_some_and(|key| self.range.contains(key)) {
            return;
        }
        let index = self.sources.partition_point(|other| match other.cursor.key().cmp(&key) {
            Ordering::Equal => other.number < source.number,
            Ordering::Greater => self.side == Side::Front,
            Ordering::Less => self.side == Side::Back,
        });
        self.sources.insert(index, source);
    }
}

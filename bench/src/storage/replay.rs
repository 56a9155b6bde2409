//! Replays the WAL entries after the last checkpoint while the WAL is still being read.

use std::time::{Duration, Instant};

use engine::{Applied, Store};
use wal::{Entry, RecoveredBatch};

use super::entry::{self, Change};
use crate::error::Result;

/// Applies one entry and returns its number of changes.
pub(super) fn apply(store: &mut Store, entry: &Entry) -> Result<usize> {
    let count = entry::for_each(entry.data.clone(), |change| {
        let mut write = store.begin();
        match change {
            Change::Put { key, value } => drop(write.put(&key, &value, 0)?),
            Change::Delete { key } => drop(write.delete(&key)?),
        }
        write.finish()?;
        Ok(())
    })?;
    store.set_applied(Applied { index: entry.index, term: entry.term });
    Ok(count)
}

/// A replay in progress. It changes only memory, so a WAL that is finally rejected leaves the files unchanged.
pub(super) struct Replay<'a> {
    store: &'a mut Store,
    changes: u64,
    busy: Duration,
    failed: Result<()>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(store: &'a mut Store) -> Self {
        Self { store, changes: 0, busy: Duration::ZERO, failed: Ok(()) }
    }

    /// Applies the entries validated so far. In a single-member cluster they are never overwritten.
    pub(super) fn follow(&mut self, passage: &RecoveredBatch) {
        if self.failed.is_ok() {
            self.failed = self.entries(&passage.entries);
        }
    }

    /// Applies the remaining entries. Returns the total number of changes and the time spent applying.
    pub(super) fn finish(mut self, entries: &[Entry]) -> Result<(u64, Duration)> {
        std::mem::replace(&mut self.failed, Ok(()))?;
        self.entries(entries)?;
        self.store.publish();
        Ok((self.changes, self.busy))
    }

    fn entries(&mut self, entries: &[Entry]) -> Result<()> {
        let begun = Instant::now();
        for entry in entries {
            if entry.index == self.store.applied().index + 1 {
                self.changes += apply(self.store, entry)? as u64;
            }
        }
        self.busy += begun.elapsed();
        Ok(())
    }
}

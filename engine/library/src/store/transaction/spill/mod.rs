//! The writes of an exclusive transaction that no longer fit into its memory.
//!
//! Each full buffer becomes a *run*: a temporary file with writes in key order, and an index (`run.rs`). A newer run
//! hides an older one, and reads find a key's last write there (`merge.rs`). Only the commit passes the writes to the
//! tree, in key order. So it changes each key once, as a small transaction does, and writes each leaf about once.
//!
//! ```text
//!   reads:    buffer -> newest run -> ... -> oldest run -> view
//!   commit:   buffer + all runs, merged -> tree
//! ```
//!
//! A buffer whose keys all follow those of the newest run continues that run, so a load in key order has only one.
//!
//! A merge needs one path of blocks for each run. So [`MERGE_WIDTH`] runs of one level are merged into one of the next,
//! and the number of runs grows only with the logarithm of the size. The files have no names, so a crash leaves nothing.

mod file;
mod filter;
mod merge;
mod run;
#[cfg(test)]
mod tests;

use std::cell::{Cell, OnceCell};
use std::sync::Arc;

use engine::{End, KeyRange};

use super::writes::Write;
use crate::Result;
use crate::owned_iter::Side;
use crate::store::Store;
use file::SpillFile;
use filter::KeyFilter;
pub(super) use merge::Merge;
use run::{Run, RunCursor, RunWriter};

/// Each level copies every write once more, and may leave one run fewer than this to each read.
const MERGE_WIDTH: usize = 16;
/// Copying a block in a merge takes about as long as this many searches in a run.
const SEARCHES_PER_MERGED_BLOCK: u64 = 4;
/// The filter's memory does not grow with the keys. This much serves about 30 million keys well.
const MAX_FILTER_BYTES: usize = 32 << 20;

/// The runs of a transaction.
#[derive(Default)]
pub(super) struct Spilled {
    /// From the oldest to the newest. Their levels do not rise.
    runs: Vec<Arc<Run>>,
    /// Has all keys of the runs. The first read of a spilled key builds it, so a transaction without reads has none.
    filter: OnceCell<KeyFilter>,
    filter_bytes: usize,
    /// The searches that a single run would have saved since the last merge of all runs.
    extra_searches: Cell<u64>,
}

/// See [`Spilled::runs`].
pub(super) struct Runs(Vec<Arc<Run>>);

/// Writes the newest run of a [`Spilled`].
pub(super) struct NewRun<'s> {
    store: &'s Store,
    spilled: &'s mut Spilled,
    /// It is created for the first write.
    writer: Option<RunWriter>,
    /// The writer continues the newest run, which it then replaces.
    is_continuation: bool,
}

impl Spilled {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The last write of a key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Write<'static>>> {
        if !self.may_contain(key)? {
            return Ok(None);
        }
        let mut searches = 0;
        let mut found = None;
        for run in self.runs.iter().rev().filter(|run| run.may_contain(key)) {
            searches += 1;
            let cursor = RunCursor::at_or_after(run, key)?;
            if cursor.key() == Some(key) {
                found = Some(cursor.write()?.into_owned());
                break;
            }
        }
        self.count_searches(searches);
        Ok(found)
    }

    /// The last writes of the keys in a half-open range. Later spills do not change the result.
    pub(super) fn range(&self, range: &KeyRange, side: Side) -> Result<Merge> {
        let has_one_key =
            matches!(&range.end, End::Before(end) if end.strip_suffix(b"\0") == Some(&range.start));
        if has_one_key && !self.may_contain(&range.start)? {
            return Merge::new(&[], range, side);
        }
        let merge = Merge::new(&self.runs, range, side)?;
        self.count_searches(merge.searched_runs());
        Ok(merge)
    }

    /// The runs so far, to read them while a new one is written.
    pub(super) fn runs(&self) -> Runs {
        Runs(self.runs.clone())
    }

    /// The last write of each key, in key order.
    pub(super) fn into_merge(self) -> Result<Merge> {
        Merge::new(&self.runs, &KeyRange::all(), Side::Front)
    }

    pub(super) fn begin_run<'s>(&'s mut self, store: &'s Store) -> NewRun<'s> {
        self.filter_bytes = (store.shared.sequencer.buffer_bytes / 2).min(MAX_FILTER_BYTES);
        NewRun { store, spilled: self, writer: None, is_continuation: false }
    }

    /// Merges all runs once the searches in several of them have taken as long as that will.
    pub(super) fn merge_for_reads(&mut self, store: &Store) {
        let blocks: u64 = self.runs.iter().map(|run| run.blocks()).sum();
        if self.runs.len() < 2 || self.extra_searches.get() < SEARCHES_PER_MERGED_BLOCK * blocks {
            return;
        }
        self.extra_searches.set(0);
        // After an error, such as on a full disk, the runs are unchanged. Reads then only stay slower.
        let _ = self.merge_from(store, 0, self.runs[0].level);
    }

    fn may_contain(&self, key: &[u8]) -> Result<bool> {
        if let Some(filter) = self.filter.get() {
            return Ok(filter.may_contain(key));
        }
        if !self.runs.iter().any(|run| run.may_contain(key)) {
            return Ok(false);
        }
        let filter = self.build_filter()?;
        Ok(self.filter.get_or_init(|| filter).may_contain(key))
    }

    fn build_filter(&self) -> Result<KeyFilter> {
        let mut filter = KeyFilter::new(self.filter_bytes);
        let mut merge = Merge::new(&self.runs, &KeyRange::all(), Side::Front)?;
        while let Some(key) = merge.key() {
            filter.insert(key);
            merge.advance()?;
        }
        Ok(filter)
    }

    fn count_searches(&self, searches: u64) {
        self.extra_searches.set(self.extra_searches.get() + searches.saturating_sub(1));
    }

    fn merge_full_levels(&mut self, store: &Store) -> Result<()> {
        while let Some(first) = self.runs.len().checked_sub(MERGE_WIDTH) {
            let level = self.runs[first].level;
            if self.runs[first..].iter().any(|run| run.level != level) {
                break;
            }
            self.merge_from(store, first, level + 1)?;
        }
        Ok(())
    }

    /// Replaces the run `first` and all newer ones by one run.
    fn merge_from(&mut self, store: &Store, first: usize, level: u32) -> Result<()> {
        let mut writer = RunWriter::new(SpillFile::create(store)?);
        let mut merge = Merge::new(&self.runs[first..], &KeyRange::all(), Side::Front)?;
        while let Some(key) = merge.key() {
            writer.push(key, &merge.write()?)?;
            merge.advance()?;
        }
        let run = writer.finish(level)?;
        self.runs.truncate(first);
        self.runs.push(Arc::new(run));
        Ok(())
    }
}

impl Runs {
    /// See [`Spilled::range`].
    pub(super) fn range(&self, range: &KeyRange, side: Side) -> Result<Merge> {
        Merge::new(&self.0, range, side)
    }
}

impl NewRun<'_> {
    /// The keys must ascend.
    pub(super) fn push(&mut self, key: &[u8], write: &Write<'_>) -> Result<()> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None => {
                let earlier = self.spilled.runs.last().filter(|run| run.ends_before(key));
                self.is_continuation = earlier.is_some();
                self.writer.insert(match earlier {
                    Some(run) => RunWriter::continuing(run)?,
                    None => RunWriter::new(SpillFile::create(self.store)?),
                })
            }
        };
        if let Some(filter) = self.spilled.filter.get_mut() {
            filter.insert(key);
        }
        writer.push(key, write)
    }

    pub(super) fn finish(self) -> Result<()> {
        let Some(writer) = self.writer else { return Ok(()) };
        if let Some(newest) = self.spilled.runs.last_mut().filter(|_| self.is_continuation) {
            *newest = Arc::new(writer.finish(newest.level)?);
            return Ok(());
        }
        self.spilled.runs.push(Arc::new(writer.finish(0)?));
        self.spilled.merge_full_levels(self.store)
    }
}

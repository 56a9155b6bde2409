//! Puts and deletes.
//!
//! A change descends to its leaf and makes the pages on the way private (`path`). It then edits the leaf in place
//! (`page::edit`) and corrects the counts above it. If the leaf becomes too full or too empty, it is split or merged
//! (`balance`).

use mutants::fault;

use super::balance::Place;
use super::page::build::{Entry, SplitPoint};
use super::page::run::{self, RUN_HEADER_BYTES};
use super::page::{ArenaRun, FileRun, PageRef, RunRef, ValueWord, edit};
use super::search::descent::Descent;
use super::{Tree, Weight};
use crate::error::Error;
use crate::limits::{MAX_INLINE_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES};
use crate::schema::Bucket;

impl Tree {
    /// Sets `key`. Readers see the change after [`Tree::publish`].
    pub(crate) fn put(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
        weight: Weight,
    ) -> Result<(), Error> {
        self.put_with(&Descent::unknown(bucket, key), value, weight)
    }

    /// Sets the key of `descent`, whose recorded path must be current if it has one.
    pub(super) fn put_with(
        &mut self,
        descent: &Descent<'_>,
        value: &[u8],
        weight: Weight,
    ) -> Result<(), Error> {
        self.check_usable()?;
        check_limit("key length", descent.key.len(), MAX_KEY_BYTES)?;
        check_limit("value length", value.len(), MAX_VALUE_BYTES)?;
        if descent.key.len() + value.len() > MAX_INLINE_BYTES {
            let run = self.write_run(value)?;
            return self.put_run(descent, run, weight);
        }
        self.put_cell(descent, ValueWord::inline(value.len(), weight), value)
    }

    /// Sets the key of `descent` to a run that no entry refers to yet.
    pub(super) fn put_run(
        &mut self,
        descent: &Descent<'_>,
        run: ArenaRun,
        weight: Weight,
    ) -> Result<(), Error> {
        self.early.queue(descent.bucket, descent.key.to_vec(), run);
        self.put_cell(descent, ValueWord::in_run(weight), &RunRef::Arena(run).encode())
    }

    /// Writes the leaf cell of a key. `value` is an inline value or the reference to a run, as `word` says.
    fn put_cell(&mut self, descent: &Descent<'_>, word: ValueWord, value: &[u8]) -> Result<(), Error> {
        let Descent { bucket, key, .. } = *descent;
        let mut leaf = match descent.reached_leaf(self) {
            Some(leaf) => leaf,
            None => self.descend_to_put(descent)?,
        };
        self.working.count_change(bucket);

        // The old entry is read first, because the edit overwrites it.
        let page = self.arena_page(leaf);
        let found = descent.index_in(page);
        let is_new_last_key = found == Err(page.len());
        let mut count_change = word.weight().count();
        let mut old_run = None;
        if let Ok(index) = found {
            count_change -= page.weight(index).count();
            old_run = page.run(index);
        }

        // Views may be reading a published leaf, so it is either extended or copied.
        if !self.pages.is_private(leaf) {
            let has_runs = old_run.is_some() || word.is_in_run();
            if !has_runs && let Some(header) = self.extend_leaf(leaf, found, key, word, value) {
                self.set_leaf(PageRef::Arena { slot: leaf, header });
                self.add_to_counts(bucket, count_change);
                return Ok(());
            }
            leaf = self.copy_leaf(leaf)?;
        }

        if let Some(run) = old_run {
            self.retire_run(run)?;
        }
        let has_fitted = self.pages.edit(leaf, |bytes| edit::put(bytes, found, key, word, value));
        // The counts come before a split, which consumes the path.
        self.add_to_counts(bucket, count_change);
        if has_fitted {
            return Ok(());
        }

        // An append-only bucket grows at its right edge, so a split there leaves the left page full.
        let is_append = is_new_last_key && self.is_at_right_edge();
        let split_point = if is_append { SplitPoint::End } else { SplitPoint::Middle };
        let place = match found {
            Ok(index) => Place::Replace(index),
            Err(index) => Place::Insert(index),
        };
        let split = self.rebuild(leaf, place, Entry::new(key, &word.encode(), value), split_point)?;
        self.propagate_split(bucket, split, split_point)
    }

    /// Removes `key`. Returns whether it existed.
    pub(crate) fn delete(&mut self, bucket: Bucket, key: &[u8]) -> Result<bool, Error> {
        self.check_usable()?;
        // A lookup comes first, so that no page is copied for a key that does not exist.
        if self.bucket(bucket).weight(key)?.is_none() {
            return Ok(false);
        }
        let leaf = self.descend(bucket, key)?;
        self.working.count_change(bucket);

        let page = self.arena_page(leaf);
        let index = page.search(key).expect("the key was just found");
        let count_change = -page.weight(index).count();
        fault!(EngineFault::CountDrifts, let count_change = 0);
        if let Some(run) = page.run(index) {
            self.retire_run(run)?;
        }
        edit::remove(self.pages.page_mut(leaf), index);

        // The counts come before the merges, which consume the path.
        self.add_to_counts(bucket, count_change);
        self.rebalance(bucket, leaf)?;
        Ok(true)
    }

    /// Stores a large value in new slots.
    fn write_run(&mut self, value: &[u8]) -> Result<ArenaRun, Error> {
        let len = u32::try_from(value.len()).expect("values are below 64 MiB");
        let first = self.pages.alloc(run::pages_for(value.len()))?;
        let run = ArenaRun { first, len };

        let (header, body) = self.pages.run_mut(run.slots()).split_at_mut(RUN_HEADER_BYTES);
        header.copy_from_slice(&run::new_header(len));
        body[..value.len()].copy_from_slice(value);
        // The slots may hold bytes of older pages, which must not reach the file.
        body[value.len()..].fill(0);
        Ok(run)
    }

    /// Copies a run from the file to the arena.
    pub(super) fn copy_run(&mut self, run: FileRun) -> Result<ArenaRun, Error> {
        let source = RunRef::File(run);
        self.pager.check_len(source)?;
        let copy = ArenaRun { first: self.pages.alloc(source.pages())?, len: run.len };
        let into = self.pages.run_mut(copy.slots());
        if let Err(error) = self.pager.copy_run(source, into, self.pager.context()) {
            self.pages.retire_slots(copy.slots());
            return Err(error);
        }
        Ok(copy)
    }

    /// Retires a run that the working state no longer refers to.
    pub(super) fn retire_run(&mut self, run: RunRef) -> Result<(), Error> {
        match run {
            RunRef::Arena(run) => {
                let is_deferred = self.early.defer_retirement(run.first);
                if !is_deferred {
                    self.pages.retire_slots(run.slots());
                }
            }
            RunRef::File(run) => {
                let generation = self.pager.run_generation(run)?;
                self.pages.retire_file_pages(run.range(), generation);
                self.pages.views.newest().run_tables.retire(run);
            }
        }
        Ok(())
    }
}

fn check_limit(what: &'static str, found: usize, limit: usize) -> Result<(), Error> {
    if found > limit {
        return Err(Error::Limit { what, found: found as u64, limit: limit as u64 });
    }
    Ok(())
}

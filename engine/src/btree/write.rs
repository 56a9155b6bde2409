//! Puts and deletes.
//!
//! A change finds its leaf (`search::descent`) and makes the pages on the way private (`path`). It then edits the leaf
//! in place (`page::edit`) and corrects the counts above it. If the leaf becomes too full or too empty, it is split or
//! merged (`balance`). A put can often leave its leaf published (`published_leaf`), and an update its branches too.

use base::mutants::fault;

use super::balance::{Place, needs_rebalancing};
use super::page::build::Entry;
use super::page::span::{self, SPAN_HEADER_BYTES};
use super::page::{ArenaSpan, FileSpan, SpanRef, ValueWord, edit};
use super::search::descent::{Descent, LeafPlace};
use super::{Tree, Weight};
use crate::error::Error;
use crate::limits::{MAX_INLINE_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES};
use crate::schema::{self, Bucket};

impl Tree {
    /// Sets `key`. Readers see the change after [`Tree::publish`].
    pub(crate) fn put(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
        weight: Weight,
    ) -> Result<(), Error> {
        self.put_at(&Descent::unknown(bucket, key), value, weight)
    }

    /// Like [`Tree::put`], after a lookup of the key.
    #[inline]
    pub(crate) fn put_at(
        &mut self,
        descent: &Descent<'_>,
        value: &[u8],
        weight: Weight,
    ) -> Result<(), Error> {
        self.check_usable()?;
        check_limit("key length", descent.key.len(), MAX_KEY_BYTES)?;
        check_limit("value length", value.len(), MAX_VALUE_BYTES)?;
        if descent.key.len() + value.len() > MAX_INLINE_BYTES {
            let span = self.write_span(value)?;
            return self.put_span(descent, span, weight);
        }
        self.put_cell(descent, ValueWord::inline(value.len(), weight), value)
    }

    /// Sets the key of `descent` to a span that no entry refers to yet.
    pub(super) fn put_span(
        &mut self,
        descent: &Descent<'_>,
        span: ArenaSpan,
        weight: Weight,
    ) -> Result<(), Error> {
        self.count_waiting(descent.bucket, span);
        self.put_cell(descent, ValueWord::in_span(weight), &SpanRef::Arena(span).encode())
    }

    /// Writes the leaf cell of a key. `value` is an inline value or the reference to a span, as `word` says.
    pub(super) fn put_cell(
        &mut self,
        descent: &Descent<'_>,
        word: ValueWord,
        value: &[u8],
    ) -> Result<(), Error> {
        let bucket = descent.bucket;
        let recorded = self.recorded_place(descent);
        self.working.count_change(bucket);
        // A patch that changes no count needs no path.
        if let Some(place @ LeafPlace { leaf, found: Ok(index) }) = recorded
            && self.may_stay_published(bucket, place, word)
            && self.arena_page(leaf).weight(index) == word.weight()
            && self.patch_leaf(leaf, index, word, value)
        {
            return Ok(());
        }

        let place @ LeafPlace { leaf, found } = self.reach_place(descent, recorded)?;
        self.make_branches_private(bucket)?;
        let old_count = found.map_or(0, |index| self.arena_page(leaf).weight(index).count());
        let count_change = word.weight().count() - old_count;
        if self.may_stay_published(bucket, place, word) && self.put_in_published(descent, place, word, value)
        {
            self.add_to_counts(bucket, count_change);
            return Ok(());
        }

        let leaf = self.make_leaf_private(bucket, leaf)?;
        if let Some(span) = found.ok().and_then(|index| self.arena_page(leaf).span(index)) {
            self.retire_span(bucket, span)?;
        }
        // The counts come before a split, which consumes the path.
        self.add_to_counts(bucket, count_change);
        if edit::put(self.pages.leaf_mut(leaf), found, descent.key, word, value) {
            return Ok(());
        }

        let place = match found {
            Ok(index) => Place::Replace(index),
            Err(index) => Place::Insert(index),
        };
        let split = self.rebuild(leaf, place, Entry::new(descent.key, &word.encode(), value))?;
        self.propagate_split(bucket, split)
    }

    /// Whether the leaf is published, and a put that involves no span may write to its gap. That is limited to the
    /// bucket `keys`, because only its readers are tested with patches and second headers.
    #[inline(always)]
    fn may_stay_published(&self, bucket: Bucket, place: LeafPlace, word: ValueWord) -> bool {
        let LeafPlace { leaf, found } = place;
        bucket == schema::KEYS
            && !self.pages.is_private(leaf)
            && !word.is_in_span()
            && !found.is_ok_and(|index| self.arena_page(leaf).span(index).is_some())
    }

    /// Patches or extends the leaf of the path. Returns false without a change if the leaf must be copied.
    fn put_in_published(
        &mut self,
        descent: &Descent<'_>,
        LeafPlace { leaf, found }: LeafPlace,
        word: ValueWord,
        value: &[u8],
    ) -> bool {
        match found {
            Ok(index) => self.patch_leaf(leaf, index, word, value),
            Err(index) => self.extend_leaf(descent, leaf, index, word, value),
        }
    }

    /// Removes `key`. Returns whether it existed.
    pub(crate) fn delete(&mut self, bucket: Bucket, key: &[u8]) -> Result<bool, Error> {
        self.delete_with(bucket, key, |tree, span| tree.retire_span(bucket, span))
    }

    /// Like [`Tree::delete`]. If the value is large, `retire` must retire its span.
    pub(super) fn delete_with(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        retire: impl FnOnce(&mut Tree, SpanRef) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        self.check_usable()?;
        // The lookup copies nothing, so that no page is copied for a key that does not exist.
        let Some(descent) = self.find_existing(bucket, key)? else { return Ok(false) };
        let LeafPlace { leaf, found } = self.reach_place(&descent, self.recorded_place(&descent))?;
        // Only in a forged tree can the two searches disagree.
        let Ok(index) = found else { return Ok(false) };
        self.make_branches_private(bucket)?;
        let leaf = self.make_leaf_private(bucket, leaf)?;
        self.working.count_change(bucket);

        let page = self.arena_page(leaf);
        let bytes_before = page.used_bytes();
        let count_change = -page.weight(index).count();
        fault!(EngineFault::CountDrifts, let count_change = 0);
        if let Some(span) = page.span(index) {
            retire(self, span)?;
        }
        edit::remove(self.pages.leaf_mut(leaf), index);

        // The counts come before the merges, which consume the path.
        self.add_to_counts(bucket, count_change);
        if needs_rebalancing(self.arena_page(leaf), bytes_before) {
            self.rebalance(bucket, leaf)?;
        }
        Ok(true)
    }

    /// Removes the cells at the ascending `indexes` from the leaf for `key`.
    pub(crate) fn remove_cells(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        indexes: &[usize],
    ) -> Result<(), Error> {
        self.check_usable()?;
        let leaf = self.descend(bucket, key)?;
        self.working.count_change(bucket);
        let bytes_before = self.arena_page(leaf).used_bytes();
        let mut count_change = 0;
        for &index in indexes.iter().rev() {
            count_change -= self.arena_page(leaf).weight(index).count();
            if let Some(span) = self.arena_page(leaf).span(index) {
                self.retire_span(bucket, span)?;
            }
            edit::remove(self.pages.leaf_mut(leaf), index);
        }
        self.add_to_counts(bucket, count_change);
        if needs_rebalancing(self.arena_page(leaf), bytes_before) {
            self.rebalance(bucket, leaf)?;
        }
        Ok(())
    }

    /// Stores a large value in new slots.
    fn write_span(&mut self, value: &[u8]) -> Result<ArenaSpan, Error> {
        let len = u32::try_from(value.len()).expect("values are below 64 MiB");
        let first = self.pages.alloc_span(span::pages_for(value.len()))?;
        let span = ArenaSpan { first, len };

        let (header, body) = self.pages.span_mut(span.slots()).split_at_mut(SPAN_HEADER_BYTES);
        header.copy_from_slice(&span::new_header(len));
        body[..value.len()].copy_from_slice(value);
        // The slots may hold bytes of older pages, which must not reach the file.
        body[value.len()..].fill(0);
        Ok(span)
    }

    /// Copies a span from the file to the arena.
    pub(super) fn copy_span(&mut self, span: FileSpan) -> Result<ArenaSpan, Error> {
        let source = SpanRef::File(span);
        self.pager.check_len(source)?;
        let copy = ArenaSpan { first: self.pages.alloc_span(source.pages())?, len: span.len };
        let into = self.pages.span_mut(copy.slots());
        if let Err(error) = self.pager.copy_span(source, into, self.pager.context()) {
            self.pages.retire_slots(copy.slots());
            return Err(error);
        }
        Ok(copy)
    }

    /// Retires a span that the working state no longer refers to.
    pub(super) fn retire_span(&mut self, bucket: Bucket, span: SpanRef) -> Result<(), Error> {
        match span {
            SpanRef::Arena(span) => self.pages.retire_slots(span.slots()),
            SpanRef::File(span) => {
                let generation = self.pager.span_generation(span)?;
                self.pages.retire_file_pages(span.range(), generation);
                self.pages.views.newest().span_tables.retire(bucket, span);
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

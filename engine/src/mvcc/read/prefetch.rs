//! CPU prefetching of records for ranges, which know their next keys before the values are read.
//!
//! Reading a record can miss the CPU cache several times: in the lookup of its extent (`btree::search::run_table`, or else
//! `btree::search::interleaved_search`), in the header and directory of a repacked extent, and in the record itself. A batch of
//! keys takes each of these steps together, so the misses overlap.
//!
//! Records lie in revision order, so nearly each one also misses the TLB. The CPU overlaps these misses only if the
//! prefetches follow each other closely. So the first and the last line of all records of a batch are prefetched in one
//! short loop. The other lines follow a few keys ahead of the caller, and load while it works.

use std::ops::RangeInclusive;

use super::contents::Contents;
use super::item::Item;
use super::key_state::{KeyState, Stored};
use super::records::{Located, RecordFinder};
use crate::btree::{InterleavedSearch, Page, Value};
use crate::error::Error;
use crate::mmap::{prefetch, prefetch_line};
use crate::mvcc::layout::extent::{Extent, Location};
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::layout::record::Record;
use crate::mvcc::{Head, KeyValueRef, Revision};

/// A whole record is prefetched this many keys before the caller reads it.
pub(crate) const DISTANCE: usize = 8;
/// The bytes prefetched per record. The hardware prefetcher loads the rest of a longer record.
const RECORD_BYTES: usize = 1024;

/// How much of each key the caller reads.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reading {
    #[default]
    Heads,
    /// The links at the start of the record, which determine the length of its event.
    Lengths,
    Records,
}

/// The keys whose records the caller reads.
pub(crate) struct Wanted {
    /// `None` for any revisions.
    pub(crate) revisions: Option<WantedRevisions>,
    /// How many of them are not yet in a batch.
    pub(crate) left: usize,
}

pub(crate) struct WantedRevisions {
    pub(crate) create: RangeInclusive<i64>,
    pub(crate) modified: RangeInclusive<i64>,
}

impl Default for Wanted {
    fn default() -> Wanted {
        Wanted { revisions: None, left: usize::MAX }
    }
}

impl Wanted {
    /// The most keys that the caller may still visit.
    pub(crate) fn max_keys(&self) -> usize {
        if self.revisions.is_some() { usize::MAX } else { self.left }
    }

    /// Whether the next key is wanted.
    #[inline]
    fn take(&mut self, head: &Head) -> bool {
        if self.left == 0 {
            return false;
        }
        if let Some(WantedRevisions { create, modified }) = &self.revisions
            && !(create.contains(&head.create) && modified.contains(&head.modified))
        {
            return false;
        }
        self.left -= 1;
        true
    }
}

/// Prefetches a record into the CPU cache.
#[inline]
pub(crate) fn prefetch_record(bytes: &[u8]) {
    prefetch(bytes.get(..RECORD_BYTES).unwrap_or(bytes));
}

/// The next keys of a range.
#[derive(Default)]
pub(crate) struct Prefetch<'v> {
    reading: Reading,
    pub(crate) wanted: Wanted,
    keys: Vec<BatchKey<'v>>,
    /// The first key that is not yet taken.
    next: usize,
    /// The first key whose record is not yet prefetched.
    prefetched: usize,
    /// A buffer for the last key returned, if it was not borrowed from its record.
    key: Vec<u8>,
    /// The bytes to prefetch at the end of the current step.
    to_prefetch: Vec<&'v [u8]>,
    /// The keys whose extent is not in the table.
    unlisted: Vec<usize>,
    /// The keys whose extent lookup is in progress.
    interleaved: Vec<(usize, InterleavedSearch<'v>)>,
    /// The keys whose extent is found but not yet read.
    searches: Vec<Search<'v>>,
    /// The keys whose extent is read, but not yet searched.
    extents: Vec<DirectorySearch<'v>>,
}

/// An existing key in the batch, identified by its leaf and index.
struct BatchKey<'v> {
    leaf: Page<'v>,
    index: usize,
    head: Head,
    stored: Stored<'v>,
    is_first: bool,
    is_wanted: bool,
    /// The encoded record, once it is found.
    record: Option<&'v [u8]>,
}

impl BatchKey<'_> {
    /// The revision and location of the record, if it is needed and not yet found.
    #[inline]
    fn unresolved(&self, reading: Reading) -> Option<(Revision, Location)> {
        let Stored::At(location) = self.stored else { return None };
        // The length of a key's first record follows from its head.
        let is_needed = self.is_wanted && (reading == Reading::Records || !self.is_first);
        if self.record.is_some() || !is_needed {
            return None;
        }
        Some((self.head.revision(), location))
    }
}

/// A key's record that must be searched in a repacked extent.
struct Search<'v> {
    batch_key: usize,
    wanted: Revision,
    first: Revision,
    value: Value<'v>,
}

/// A key's record that must be searched in the directory of this extent.
struct DirectorySearch<'v> {
    batch_key: usize,
    wanted: Revision,
    extent: Extent<'v>,
}

impl<'v> Prefetch<'v> {
    pub(crate) fn new(reading: Reading) -> Self {
        Prefetch { reading, ..Prefetch::default() }
    }

    pub(crate) fn narrow_to(&mut self, reading: Reading) {
        self.reading = self.reading.min(reading);
    }

    /// The number of keys that were not yet taken.
    #[inline]
    pub(crate) fn remaining(&self) -> usize {
        self.keys.len() - self.next
    }

    /// Removes the keys that were taken. Returns the number of the others.
    pub(crate) fn begin_batch(&mut self) -> usize {
        self.keys.drain(..self.next);
        self.prefetched = self.prefetched.saturating_sub(self.next);
        self.next = 0;
        self.keys.len()
    }

    #[inline]
    pub(crate) fn push(&mut self, leaf: Page<'v>, index: usize, found: KeyState<'v>) {
        let KeyState { head, stored, is_first } = found;
        let is_wanted = self.wanted.take(&head);
        self.keys.push(BatchKey { leaf, index, head, stored, is_first, is_wanted, record: None });
    }

    /// Prefetches the records up to [`DISTANCE`] keys ahead. That is usually one record.
    #[inline]
    fn prefetch_records(&mut self) {
        let end = self.keys.len().min(self.next + DISTANCE);
        while self.prefetched < end {
            if let Some(record) = self.keys[self.prefetched].record {
                prefetch_record(record);
            }
            self.prefetched += 1;
        }
    }

    /// Returns the head of the next key and the length of its event.
    #[inline]
    pub(crate) fn take_len(&mut self, contents: Contents<'v>) -> Result<Option<(Head, usize)>, Error> {
        let Some(key) = self.keys.get(self.next) else { return Ok(None) };
        let len = match (key.stored, key.record) {
            _ if !key.is_wanted => Some(0),
            (Stored::At(location), _) if key.is_first => Some(Record::first_event_len(location.len)),
            (_, Some(bytes)) => Record::parse(Revision::default(), bytes).and_then(|record| {
                if contents.has_compressed_values() {
                    record.as_stored().plain_len().ok()
                } else {
                    Some(record.event().len())
                }
            }),
            _ => None,
        };
        if let Some(len) = len {
            self.next += 1;
            return Ok(Some((key.head, len)));
        }

        // The ordinary path reads the record, and reports any error in it.
        let Some(item) = self.take(contents)? else { return Ok(None) };
        let len = item.stored_record()?.plain_len()?;
        Ok(Some((item.head, len)))
    }

    /// Returns the next key. For a short key, an error in its record is deferred until the caller reads the record.
    #[inline]
    pub(crate) fn take(&mut self, contents: Contents<'v>) -> Result<Option<Item<'_, 'v>>, Error> {
        self.prefetch_records();
        let Some(BatchKey { leaf, index, head, stored, record, .. }) = self.keys.get(self.next) else {
            return Ok(None);
        };
        self.next += 1;
        // The record must contain this key.
        if let Some(event) = record.and_then(|bytes| Record::event_of(bytes, head.modified))
            && event.key.strip_prefix(leaf.common_prefix()) == Some(leaf.suffix(*index))
        {
            let stored = Stored::of(event.bytes, event.is_compressed);
            return Ok(Some(Item::new(event.key, *head, contents, stored)));
        }

        leaf.key(*index, &mut self.key);
        if is_long(&self.key) {
            return contents.long_item(&self.key, *head, *stored).map(Some);
        }
        Ok(Some(Item::new(&self.key, *head, contents, *stored)))
    }

    /// Returns the next key with its value.
    #[inline]
    pub(crate) fn take_key_value(
        &mut self,
        contents: Contents<'v>,
    ) -> Result<Option<KeyValueRef<'v>>, Error> {
        self.prefetch_records();
        if let Some(BatchKey { leaf, index, head, record: Some(record), .. }) = self.keys.get(self.next)
            && let Some(event) = Record::event_of(record, head.modified)
            && !event.is_compressed
            && event.key.strip_prefix(leaf.common_prefix()) == Some(leaf.suffix(*index))
        {
            self.next += 1;
            return Ok(Some(KeyValueRef { key: event.key, value: event.value, head: *head }));
        }
        let Some(item) = self.take(contents)? else { return Ok(None) };
        item.key_value().map(Some)
    }

    /// Finds the records of the keys from index `from` on. Extents that are not cached are read together.
    pub(crate) fn find_records(&mut self, contents: &Contents<'v>, from: usize) {
        if self.reading == Reading::Heads {
            return;
        }
        contents.in_parallel(|contents| self.find_unresolved(&contents, from));
    }

    fn find_unresolved(&mut self, contents: &Contents<'v>, from: usize) {
        let mut finder = RecordFinder::new(contents);

        // The table of extents is the fastest way, so it is tried first.
        for (wanted, _) in self.keys[from..].iter().filter_map(|key| key.unresolved(self.reading)) {
            finder.prefetch_listed(wanted);
        }
        let mut is_complete = true;
        for (at, batch_key) in self.keys.iter_mut().enumerate().skip(from) {
            let Some((wanted, location)) = batch_key.unresolved(self.reading) else { continue };
            match finder.listed(wanted, location) {
                Some(Located::Record(bytes)) => batch_key.record = Some(bytes),
                Some(_) => is_complete = false,
                None => self.unlisted.push(at),
            }
        }

        // The other keys need a search in the tree, or in a repacked extent.
        if !self.unlisted.is_empty() && finder.cache_root_page().is_ok() {
            self.find_appended(&finder);
        }
        if !is_complete || !self.unlisted.is_empty() {
            self.unlisted.clear();
            self.find_remaining(&finder, from);
        }

        // Only the first and the last line of each record are prefetched here, in one short loop.
        let wanted_bytes = if self.reading == Reading::Records { RECORD_BYTES } else { 1 };
        for record in self.keys[from..].iter().filter_map(|key| key.record) {
            let end = record.as_ptr().wrapping_add(record.len().min(wanted_bytes));
            prefetch_line(record.as_ptr());
            prefetch_line(end.wrapping_sub(1));
        }
    }

    /// Finds the records that are left, above all those in repacked extents.
    fn find_remaining(&mut self, finder: &RecordFinder<'v>, from: usize) {
        // Find the extents.
        for (at, batch_key) in self.keys.iter_mut().enumerate().skip(from) {
            let Some((wanted, location)) = batch_key.unresolved(self.reading) else { continue };
            match finder.locate(wanted, location) {
                Ok(Located::Record(bytes)) => batch_key.record = Some(bytes),
                Ok(Located::Open(extent)) => {
                    self.to_prefetch.push(extent.first_probe(wanted));
                    self.extents.push(DirectorySearch { batch_key: at, wanted, extent });
                }
                Ok(Located::Extent(first, value)) => {
                    self.to_prefetch.push(finder.pager().first_bytes(value));
                    self.searches.push(Search { batch_key: at, wanted, first, value });
                }
                // The caller's own read of this record reports the error.
                Err(_) => {}
            }
        }
        self.issue_prefetches();
        if self.searches.is_empty() && self.extents.is_empty() {
            return;
        }

        // Read their headers.
        for Search { batch_key, wanted, first, value } in self.searches.drain(..) {
            if let Ok(bytes) = finder.value(value)
                && let Some(extent) = Extent::parse(first, bytes)
            {
                self.to_prefetch.push(extent.first_probe(wanted));
                self.extents.push(DirectorySearch { batch_key, wanted, extent });
            }
        }
        self.issue_prefetches();

        // Search their directories.
        for DirectorySearch { batch_key, wanted, extent } in self.extents.drain(..) {
            if let Some(index) = extent.find(wanted)
                && let Some((_, bytes)) = extent.record(index)
            {
                self.keys[batch_key].record = Some(bytes);
            }
        }
    }

    /// Fast path for the keys in `unlisted`: records at their original locations, in extents that are already verified.
    fn find_appended(&mut self, finder: &RecordFinder<'v>) {
        for &at in &self.unlisted {
            if let Some((wanted, _)) = self.keys[at].unresolved(self.reading)
                && let Some(search) = finder.begin_search(wanted)
            {
                self.interleaved.push((at, search));
            }
        }
        self.interleaved.retain_mut(|(_, search)| search.enter(finder.pager()));
        self.interleaved.retain_mut(|(_, search)| search.search());
        for (at, search) in self.interleaved.drain(..) {
            let batch_key = &mut self.keys[at];
            if let Some((_, location)) = batch_key.unresolved(self.reading)
                && let Some(found) = search.found()
                && let Some(bytes) = finder.appended(found, location)
            {
                batch_key.record = Some(bytes);
            }
        }
    }

    /// Issues the prefetches back to back, so that their TLB misses overlap too.
    fn issue_prefetches(&mut self) {
        for bytes in self.to_prefetch.drain(..) {
            prefetch(bytes);
        }
    }
}

//! CPU prefetching of records for ranges, which know their next keys before the values are read.
//!
//! Reading a record can miss the CPU cache several times: in the lookup of its extent (`btree::interleaved_search`), in
//! the header and directory of a repacked extent, and in the record itself. A batch of keys takes each of these steps
//! together, so the misses overlap.

use super::contents::{Contents, Item, KeyState, Stored};
use super::extent::{Extent, Location};
use super::long_keys::is_long;
use super::record::Record;
use super::records::{Located, RecordFinder};
use super::{Head, KeyValueRef, Revision};
use crate::btree::{InterleavedSearch, Page, Value};
use crate::error::Error;
use crate::mmap::prefetch;

pub(crate) const BATCH: usize = 32;
/// The bytes prefetched per record. The hardware prefetcher loads the rest of a longer record.
const RECORD_BYTES: usize = 1024;

/// The next keys of a range.
#[derive(Default)]
pub(crate) struct Prefetch<'v> {
    keys: Vec<BatchKey<'v>>,
    next: usize,
    /// A buffer for the last key returned, if it was not borrowed from its record.
    key: Vec<u8>,
    /// The bytes to prefetch at the end of the current step.
    to_prefetch: Vec<&'v [u8]>,
    /// The keys whose extent lookup is in progress.
    interleaved: Vec<(usize, InterleavedSearch<'v>)>,
    /// The keys whose extent is found but not yet read.
    searches: Vec<Search<'v>>,
    /// Keys and their extents.
    extents: Vec<(usize, Revision, Extent<'v>)>,
}

/// An existing key in the batch, identified by its leaf and index.
struct BatchKey<'v> {
    leaf: Page<'v>,
    index: usize,
    head: Head,
    stored: Stored<'v>,
    /// The encoded record, once it is found.
    record: Option<&'v [u8]>,
}

impl BatchKey<'_> {
    /// The revision and location of the record, if it is not yet found.
    #[inline]
    fn unresolved(&self) -> Option<(Revision, Location)> {
        match (self.stored, self.record) {
            (Stored::At(location), None) => {
                Some((Revision::new(self.head.modified, self.head.sub), location))
            }
            _ => None,
        }
    }
}

/// A key's record that must be searched in a repacked extent.
struct Search<'v> {
    batch_key: usize,
    wanted: Revision,
    first: Revision,
    value: Value<'v>,
}

impl<'v> Prefetch<'v> {
    pub(crate) fn clear(&mut self) {
        self.keys.clear();
        self.next = 0;
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.next == self.keys.len()
    }

    #[inline]
    pub(crate) fn push(&mut self, leaf: Page<'v>, index: usize, found: KeyState<'v>) {
        let KeyState { head, stored } = found;
        self.keys.push(BatchKey { leaf, index, head, stored, record: None });
    }

    /// Returns the next key. For a short key, an error in its record is deferred until the caller reads the record.
    #[inline]
    pub(crate) fn take(&mut self, contents: Contents<'v>) -> Result<Option<Item<'_, 'v>>, Error> {
        let Some(BatchKey { leaf, index, head, stored, record }) = self.keys.get(self.next) else {
            return Ok(None);
        };
        self.next += 1;
        // The record must contain this key.
        if let Some(event) = record.and_then(|bytes| Record::event_of(bytes, head.modified))
            && event.key.strip_prefix(leaf.prefix()) == Some(leaf.suffix(*index))
        {
            return Ok(Some(Item::new(event.key, *head, contents, Stored::Event(event.bytes))));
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
        if let Some(BatchKey { leaf, index, head, record: Some(record), .. }) = self.keys.get(self.next)
            && let Some(event) = Record::event_of(record, head.modified)
            && event.key.strip_prefix(leaf.prefix()) == Some(leaf.suffix(*index))
        {
            self.next += 1;
            return Ok(Some(KeyValueRef { key: event.key, value: event.value, head: *head }));
        }
        self.take(contents)?.map(|item| item.key_value()).transpose()
    }

    /// Finds the records of all keys and prefetches their bytes.
    pub(crate) fn find_records(&mut self, contents: &Contents<'v>) {
        let Ok(finder) = RecordFinder::for_many(contents) else { return };
        self.find_appended(&finder);
        let (mut searches, mut extents) =
            (std::mem::take(&mut self.searches), std::mem::take(&mut self.extents));
        for (at, batch_key) in self.keys.iter_mut().enumerate() {
            let Some((wanted, location)) = batch_key.unresolved() else { continue };
            match finder.locate(wanted, location) {
                Ok(Located::Record(bytes)) => {
                    self.to_prefetch.push(bytes.get(..RECORD_BYTES).unwrap_or(bytes));
                    batch_key.record = Some(bytes);
                }
                Ok(Located::Open(open)) => {
                    self.to_prefetch.push(open.first_probe(wanted));
                    extents.push((at, wanted, open));
                }
                Ok(Located::Extent(first, value)) => {
                    self.to_prefetch.push(finder.shared().first_bytes(value));
                    searches.push(Search { batch_key: at, wanted, first, value });
                }
                Err(_) => {}
            }
        }
        self.issue_prefetches();
        if searches.is_empty() && extents.is_empty() {
            (self.searches, self.extents) = (searches, extents);
            return;
        }
        for Search { batch_key, wanted, first, value } in searches.drain(..) {
            if let Ok(bytes) = finder.value(value)
                && let Some(extent) = Extent::parse(first, bytes)
            {
                self.to_prefetch.push(extent.first_probe(wanted));
                extents.push((batch_key, wanted, extent));
            }
        }
        self.issue_prefetches();
        for (batch_key, wanted, extent) in extents.drain(..) {
            if let Some(index) = extent.find(wanted)
                && let Some((_, bytes)) = extent.record(index)
            {
                self.to_prefetch.push(bytes.get(..RECORD_BYTES).unwrap_or(bytes));
                self.keys[batch_key].record = Some(bytes);
            }
        }
        self.issue_prefetches();
        (self.searches, self.extents) = (searches, extents);
    }

    /// Fast path for the common case: records at their original locations, in extents that are already verified.
    fn find_appended(&mut self, finder: &RecordFinder<'v>) {
        for (at, batch_key) in self.keys.iter().enumerate() {
            if let Some((wanted, _)) = batch_key.unresolved()
                && let Some(search) = finder.begin_search(wanted)
            {
                self.interleaved.push((at, search));
            }
        }
        self.interleaved.retain_mut(|(_, search)| search.enter(finder.shared()));
        self.interleaved.retain_mut(|(_, search)| search.search());
        for (at, search) in self.interleaved.drain(..) {
            let batch_key = &mut self.keys[at];
            if let Some((_, location)) = batch_key.unresolved()
                && let Some(found) = search.found()
                && let Some(bytes) = finder.appended(found, location)
            {
                self.to_prefetch.push(bytes.get(..RECORD_BYTES).unwrap_or(bytes));
                batch_key.record = Some(bytes);
            }
        }
    }

    /// Issues the prefetches back to back, so that their TLB misses overlap too.
    fn issue_prefetches(&mut self) {
        self.to_prefetch.drain(..).for_each(prefetch);
    }
}

//! CPU prefetching of records for ranges, which know their next keys before the values are read.
//!
//! Reading a record can miss the CPU cache several times: in the lookup of its extent (`btree::search::span_table`), in
//! the header and directory of a repacked extent, and in the record itself. A batch of keys takes each of these steps
//! together, so the misses overlap.
//!
//! Records lie in revision order, so nearly each one also misses the TLB. The CPU overlaps these misses only if the
//! prefetches follow each other closely. So the first and the last line of all records of a batch are prefetched in one
//! short loop. The other lines follow a few keys ahead of the caller, and load while it works.
//!
//! Without this, ranges of ten take 13 % more CPU time, and those of 1,000 26 %.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use super::contents::Contents;
use super::item::Item;
use super::key_state::{KeyState, Stored};
use super::records::{Located, RecordFinder};
use crate::btree::Page;
use crate::error::Error;
use crate::inline_vec::InlineVec;
use crate::mmap::{prefetch, prefetch_line};
use crate::mvcc::compression::LastDictionary;
use crate::mvcc::layout::extent::{Extent, Location};
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::layout::record::{Event, Record};
use crate::mvcc::{Head, KeyValueRef, Revision};
use crate::short_bytes::{is_equal, strip_prefix};
use crate::thresholds::LONG_BATCH_KEYS;

/// A whole record is prefetched this many keys before the caller reads it.
pub(crate) const DISTANCE: usize = 8;
/// The bytes prefetched per record. The hardware prefetcher loads the rest of a longer record.
const RECORD_BYTES: usize = 1024;
/// The first batches of a range share one allocation for this many keys.
const MIN_CAPACITY: usize = 8;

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
    /// Not an [`InlineVec`], which would test its variant several times for each key.
    keys: Vec<BatchKey<'v>>,
    /// The first key that is not yet taken.
    next: usize,
    /// The first key whose record is not yet prefetched.
    prefetched: usize,
    /// A buffer for the last key returned, if it was not borrowed from its record.
    key: Vec<u8>,
    /// The index in the batch and the extent of each record that must be searched in a directory.
    searches: InlineVec<(usize, Located<'v>), 1>,
    dictionary: LastDictionary<'v>,
}

/// Where the bytes of a key are.
#[derive(Clone, Copy)]
pub(crate) enum KeyPlace<'v> {
    /// A leaf of the bucket `keys`, and the index in it.
    Leaf(Page<'v>, usize),
    Base(&'v [u8]),
    /// The range has only this key: see [`Prefetch::push_single`].
    Single,
}

/// An existing key in the batch.
struct BatchKey<'v> {
    place: KeyPlace<'v>,
    head: Head,
    stored: Stored<'v>,
    is_first: bool,
    is_wanted: bool,
    /// The encoded record, once it is found.
    record: Option<&'v [u8]>,
    /// The record must still be compared with the checksum in its head.
    is_unverified: bool,
}

impl<'v> BatchKey<'v> {
    #[inline(always)]
    fn verified_record(&self) -> Option<&'v [u8]> {
        let is_intact = |record| matches!(self.stored, Stored::At(location) if location.is_of(record));
        self.record.filter(|record| !self.is_unverified || is_intact(record))
    }

    /// The event of the record, if that is found and contains this key.
    #[inline(always)]
    fn event(&self) -> Option<Event<'v>> {
        let KeyPlace::Leaf(leaf, index) = self.place else { return None };
        let event = Record::event_of(self.verified_record()?, self.head.modified)?;
        let suffix = strip_prefix(event.key, leaf.common_prefix())?;
        is_equal(suffix, leaf.suffix(index)).then_some(event)
    }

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

impl<'v> Prefetch<'v> {
    #[inline]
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
        self.keys.reserve(MIN_CAPACITY);
        self.prefetched = self.prefetched.saturating_sub(self.next);
        self.next = 0;
        self.keys.len()
    }

    #[inline(always)]
    pub(crate) fn push(&mut self, place: KeyPlace<'v>, found: KeyState<'v>) {
        let KeyState { head, stored, is_first } = found;
        let is_wanted = self.wanted.take(&head);
        self.keys.push(BatchKey {
            place,
            head,
            stored,
            is_first,
            is_wanted,
            record: None,
            is_unverified: false,
        });
    }

    /// Adds the only key of a range.
    pub(crate) fn push_single(&mut self, key: &[u8], found: KeyState<'v>) {
        key.clone_into(&mut self.key);
        self.push(KeyPlace::Single, found);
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
        let len = match (key.stored, key.verified_record()) {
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
        let Some(key) = self.keys.get(self.next) else { return Ok(None) };
        let BatchKey { place, head, stored, .. } = key;
        self.next += 1;
        if let Some(event) = key.event() {
            let stored = Stored::of(event.bytes, event.value, event.is_compressed);
            return Ok(Some(Item::new(event.key, *head, contents, stored)));
        }

        match *place {
            KeyPlace::Base(key) => return Ok(Some(Item::new(key, *head, contents, *stored))),
            KeyPlace::Single => {}
            KeyPlace::Leaf(leaf, index) => {
                leaf.key(index, &mut self.key);
                if is_long(&self.key) {
                    return contents.long_item(&self.key, *head, *stored).map(Some);
                }
            }
        }
        Ok(Some(Item::new(&self.key, *head, contents, *stored)))
    }

    /// Returns the next key with its value.
    #[inline]
    pub(crate) fn take_key_value(
        &mut self,
        contents: &Contents<'v>,
    ) -> Result<Option<KeyValueRef<'v>>, Error> {
        self.prefetch_records();
        let Some(key) = self.keys.get(self.next) else { return Ok(None) };
        if let (KeyPlace::Base(name), Stored::Event(_, value)) = (key.place, key.stored) {
            self.next += 1;
            return Ok(Some(KeyValueRef { key: name, value: Cow::Borrowed(value), head: key.head }));
        }
        self.take_other_key_value(contents)
    }

    fn take_other_key_value(&mut self, contents: &Contents<'v>) -> Result<Option<KeyValueRef<'v>>, Error> {
        let key = &self.keys[self.next];
        if let Some(event) = key.event() {
            self.next += 1;
            return contents.key_value_of(event, key.head, &mut self.dictionary).map(Some);
        }
        let Some(item) = self.take(*contents)? else { return Ok(None) };
        item.key_value().map(Some)
    }

    /// Finds the records of the keys from index `from` on. Extents that are not cached are read together.
    pub(crate) fn find_records(&mut self, contents: &Contents<'v>, from: usize) {
        let reading = self.reading;
        if reading == Reading::Heads || self.keys[from..].iter().all(|key| key.unresolved(reading).is_none())
        {
            return;
        }
        contents.in_parallel(|contents| self.find_unresolved(&contents, from));
    }

    fn find_unresolved(&mut self, contents: &Contents<'v>, from: usize) {
        let finder = RecordFinder::new(contents);
        let keys = &mut self.keys[from..];

        for (wanted, _) in keys.iter().filter_map(|key| key.unresolved(self.reading)) {
            finder.prefetch_listed(wanted);
        }
        let is_long_batch = keys.len() >= LONG_BATCH_KEYS.get();
        let mut previous = Location::default();
        for (at, key) in keys.iter_mut().enumerate() {
            let Some((wanted, location)) = key.unresolved(self.reading) else { continue };
            // For many records in a row, the checksum of their extent takes less time than their own.
            if !(is_long_batch && std::mem::replace(&mut previous, location).is_beside(location)) {
                // The caller's own read of this record reports an error.
                let Ok(record) = finder.unverified_record(wanted, location) else { continue };
                (key.record, key.is_unverified) = (record, record.is_some());
                if key.is_unverified {
                    continue;
                }
            }
            match finder.locate(wanted, location) {
                Ok(Located::Record(bytes)) => key.record = Some(bytes),
                Ok(extent) => self.searches.push((at, extent)),
                // The caller's own read of this record reports the error.
                Err(_) => {}
            }
        }
        if !self.searches.is_empty() {
            search_directories(&finder, &mut self.searches, keys);
            self.searches.clear();
        }

        // Only the first and the last line of each record are prefetched here, in one short loop.
        let wanted_bytes = if self.reading == Reading::Records { RECORD_BYTES } else { 1 };
        for record in keys.iter().filter_map(|key| key.record) {
            #[cfg(test)]
            crate::tests::on_prefetched_record();
            let end = record.as_ptr().wrapping_add(record.len().min(wanted_bytes));
            prefetch_line(record.as_ptr());
            prefetch_line(end.wrapping_sub(1));
        }
    }
}

/// Finds the records of `keys` that lie in repacked extents. Each loop prefetches what the next one reads.
fn search_directories<'v>(
    finder: &RecordFinder<'_, 'v>,
    searches: &mut [(usize, Located<'v>)],
    keys: &mut [BatchKey<'v>],
) {
    for (_, located) in searches.iter() {
        if let Located::Extent(_, value) = located {
            finder.pager().prefetch_value(*value);
        }
    }

    // The keys of one large write share their extents, and their records follow each other.
    let mut last_parsed: Option<Extent<'v>> = None;
    for (at, located) in searches.iter_mut() {
        let Located::Extent(first, value) = *located else { continue };
        if last_parsed.is_none_or(|extent| extent.first != first) {
            last_parsed = finder.value(value).ok().and_then(|bytes| Extent::parse(first, bytes));
            last_parsed.inspect(|extent| prefetch(extent.first_probe(keys[*at].head.revision())));
        }
        if let Some(extent) = last_parsed {
            *located = Located::Parsed(extent);
        }
    }

    // The extent of the last record, and the index after it.
    let mut next = (Revision::END, 0);
    for (at, located) in searches.iter() {
        let Located::Parsed(extent) = located else { continue };
        let key = &mut keys[*at];
        let wanted = key.head.revision();
        let (first, index) = next;
        if first == extent.first
            && index < extent.len()
            && let Some((revision, bytes)) = extent.record(index)
            && revision == wanted
        {
            next = (first, index + 1);
            key.record = Some(bytes);
        } else if let Some(index) = extent.find(wanted)
            && let Some((_, bytes)) = extent.record(index)
        {
            next = (extent.first, index + 1);
            key.record = Some(bytes);
        }
    }
}

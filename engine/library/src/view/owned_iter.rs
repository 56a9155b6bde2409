//! The iterators that own their view: over entries, and over keys without reading a value.

use std::collections::VecDeque;
use std::fmt;
use std::iter::FusedIterator;
use std::ops::Range;

use base::thresholds::crossed;
use bytes::Bytes;
use engine::End;

use crate::key_range::{nan_error, successor};
use crate::seek::{Restart, part_of, seek_methods};
use crate::thresholds::{MAX_COPIED_BYTES, MAX_COPIED_ENTRIES, MAX_SHORT_VALUE_BYTES};
use crate::{Entry, Error, KeyRange, LeaseId, Result, Revision, View, ViewEntry, reserved};

/// The iterator copies entries in groups of 1, 3, 6, 12 and so on, up to [`MAX_COPIED_ENTRIES`] and [`MAX_COPIED_BYTES`].
const SECOND_GROUP_ENTRIES: usize = 3;

/// A copy of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OwnedEntry {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// See [`Entry::create_revision`].
    pub create_revision: Revision,
    /// See [`Entry::mod_revision`].
    pub mod_revision: Revision,
    /// See [`Entry::version`].
    pub version: i64,
    /// See [`Entry::lease`].
    pub lease: Option<LeaseId>,
}

impl<V: Into<Vec<u8>>> From<Entry<'_, V>> for OwnedEntry {
    fn from(entry: Entry<'_, V>) -> OwnedEntry {
        let Entry { key, value, create_revision, mod_revision, version, lease } = entry;
        OwnedEntry { key: key.to_vec(), value: value.into(), create_revision, mod_revision, version, lease }
    }
}

/// Copies of the entries of a range in ascending order, or in descending order after `rev()`. It ends after an error.
///
/// It owns its [`View`], so a function can return it, and another thread can use it. It reads any amount
/// with bounded memory.
///
/// ```
/// fn newest_orders(store: &graven::Store) -> graven::Result<impl Iterator<Item = graven::Result<Vec<u8>>> + use<>> {
///     Ok(store.prefix("orders/")?.rev().map(|entry| entry.map(|entry| entry.value)))
/// }
/// ```
#[must_use = "iterators are lazy"]
pub struct OwnedIter {
    view: View,
    /// `None` if it was made with an error.
    whole: Option<engine::KeyRange>,
    /// The keys that are not copied yet, if there may be any.
    unread: Option<engine::KeyRange>,
    /// The copies for each [`Side`], with its next entry first.
    copies: [Group; 2],
    group_entries: usize,
    /// The length of a keyspace's prefix, which the returned keys do not have.
    hidden_bytes: usize,
    copied: Copied,
    /// An error to return although there are no entries.
    failure: Option<Box<Error>>,
}

/// What an iterator copies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Copied {
    Entries,
    /// The values are not read, and their copies are empty.
    OnlyKeys,
}

impl Copied {
    pub(crate) fn value(self, value: &[u8]) -> Vec<u8> {
        match self {
            Copied::Entries => value.to_vec(),
            Copied::OnlyKeys => Vec::new(),
        }
    }
}

/// An end of an iterator.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Front,
    Back,
}

impl Side {
    pub(crate) fn opposite(self) -> Side {
        match self {
            Side::Front => Side::Back,
            Side::Back => Side::Front,
        }
    }
}

impl OwnedIter {
    pub(crate) fn new(view: View, range: KeyRange) -> OwnedIter {
        let failure = range.has_nan().then(|| Box::new(nan_error()));
        let copies = Default::default();
        OwnedIter {
            view,
            whole: failure.is_none().then(|| range.0.clone()),
            unread: failure.is_none().then_some(range.0),
            copies,
            group_entries: 1,
            hidden_bytes: 0,
            copied: Copied::Entries,
            failure,
        }
    }

    /// Call it before the first step.
    pub(crate) fn copying(self, copied: Copied) -> OwnedIter {
        OwnedIter { copied, ..self }
    }

    /// An iterator without entries. Call it before the first step.
    pub(crate) fn finished(self) -> OwnedIter {
        OwnedIter { whole: None, unread: None, ..self }
    }

    /// For a keyspace: removes its prefix from the keys, or returns only its error. Call it before the first step.
    pub(crate) fn without_prefix(self, hidden_bytes: Result<usize>) -> OwnedIter {
        match hidden_bytes {
            Ok(hidden_bytes) => OwnedIter { hidden_bytes, ..self },
            Err(error) => OwnedIter { failure: Some(Box::new(error)), ..self.finished() },
        }
    }

    /// The revision that this iterator shows.
    pub fn revision(&self) -> Revision {
        self.view.revision()
    }

    seek_methods!();

    /// The key of the entry that [`OwnedIter::pop`] returns next.
    pub(crate) fn peek(&mut self, side: Side) -> Result<Option<&[u8]>> {
        if let Err(error) = self.fill(side) {
            self.unread = None;
            self.copies = Default::default();
            return Err(error);
        }
        // Once the whole range is copied, a side continues with the copies of the other.
        let own = &self.copies[side as usize];
        let other = &self.copies[side.opposite() as usize];
        Ok(own.first_key().or_else(|| other.last_key()))
    }

    /// Call [`OwnedIter::peek`] first.
    pub(crate) fn pop(&mut self, side: Side) -> Option<OwnedEntry> {
        let own = self.copies[side as usize].pop_first();
        own.or_else(|| self.copies[side.opposite() as usize].pop_last())
    }

    /// Copies the next group if this side has no copies left.
    fn fill(&mut self, side: Side) -> Result<()> {
        let is_finished = self.unread.is_none() && self.copies.iter().all(Group::is_empty);
        if !is_finished {
            self.view.member().check_process()?;
        }
        if self.copies[side as usize].is_empty()
            && let Some(unread) = self.unread.take()
        {
            self.unread = self.copy_group(unread, side).map_err(|error| self.view.read_failed(error))?;
        }
        Ok(())
    }

    /// Returns the rest of the range.
    fn copy_group(
        &mut self,
        range: engine::KeyRange,
        side: Side,
    ) -> Result<Option<engine::KeyRange>, engine::Error> {
        let keys =
            self.view.contents().range(&range, self.view.revision()).with_record_limit(self.group_entries);
        let keys = if self.copied == Copied::OnlyKeys { keys.heads_only() } else { keys };
        let mut keys = if side == Side::Back { keys.descending() } else { keys };
        let copies = &mut self.copies[side as usize];
        let mut buffer = Vec::new();
        let mut bytes = 0;
        let mut is_at_end = false;
        while copies.len() < self.group_entries {
            let Some(item) = keys.try_next()? else {
                is_at_end = true;
                break;
            };
            if self.view.hides(item.head.lease)? {
                continue;
            }
            bytes += match self.copied {
                Copied::Entries => item.key.len() + item.value_len()?,
                Copied::OnlyKeys => item.key.len(),
            };
            if bytes > MAX_COPIED_BYTES.get() && !copies.is_empty() {
                crossed!(MAX_COPIED_BYTES, continue);
                break;
            }
            let entry = match self.copied {
                Copied::Entries => Entry::from_stored(item.read_key_value(&mut buffer)?),
                Copied::OnlyKeys => Entry::without_value(item.key, item.head),
            };
            copies.push(entry);
        }
        if is_at_end {
            return Ok(None);
        }
        self.group_entries = (2 * copies.len()).max(SECOND_GROUP_ENTRIES);
        if self.group_entries > MAX_COPIED_ENTRIES.get() {
            crossed!(MAX_COPIED_ENTRIES, return Ok(None));
            self.group_entries = MAX_COPIED_ENTRIES.get();
        }
        Ok(copies.last_key().and_then(|last| beyond(range, last, side)))
    }

    fn step(&mut self, side: Side) -> Option<Result<OwnedEntry>> {
        loop {
            if let Err(error) = self.peek(side) {
                return Some(Err(error));
            }
            let Some(mut entry) = self.pop(side) else { return self.failure.take().map(|error| Err(*error)) };
            if !reserved::contains(&entry.key) {
                entry.key.drain(..self.hidden_bytes);
                return Some(Ok(entry));
            }
        }
    }
}

/// What is left of a range after one side has reached `key`, unless that is nothing.
pub(crate) fn beyond(range: engine::KeyRange, key: &[u8], side: Side) -> Option<engine::KeyRange> {
    if range.end == End::Single {
        return None;
    }
    let rest = match side {
        Side::Front => engine::KeyRange { start: successor(key), ..range },
        Side::Back => engine::KeyRange { end: End::Before(Bytes::copy_from_slice(key)), ..range },
    };
    (!rest.is_empty()).then_some(rest)
}

impl Restart for OwnedIter {
    fn restart(&mut self, part: KeyRange) {
        let Some(whole) = &self.whole else { return };
        self.view.member().expire_verifications();
        self.failure = part.has_nan().then(|| Box::new(nan_error()));
        self.unread = self.failure.is_none().then(|| part_of(whole, self.hidden_bytes, part));
        self.copies.iter_mut().for_each(|copies| copies.entries.clear());
        self.group_entries = 1;
    }
}

impl Iterator for OwnedIter {
    type Item = Result<OwnedEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(Side::Front)
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }
}

impl DoubleEndedIterator for OwnedIter {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(Side::Back)
    }
}

impl FusedIterator for OwnedIter {}

impl fmt::Debug for OwnedIter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnedIter").field("revision", &self.revision()).finish_non_exhaustive()
    }
}

/// Copies of the keys of a range in ascending order, or in descending order after `rev()`. It ends after an error.
///
/// It copies and decompresses no value, and lists any number of keys with bounded memory. It owns its
/// [`View`](crate::View), so a function can return it, and another thread can use it.
///
/// It reads no value of 32 KiB or more, unless its key has more than about 1,800 bytes or has changed after the view's
/// revision. After a compaction, shorter values are in the same pages as their keys.
#[must_use = "iterators are lazy"]
pub struct Keys {
    entries: OwnedIter,
}

impl Keys {
    pub(crate) fn new(entries: OwnedIter) -> Keys {
        Keys { entries: entries.copying(Copied::OnlyKeys) }
    }

    /// The revision that this iterator shows.
    pub fn revision(&self) -> Revision {
        self.entries.revision()
    }

    seek_methods!();
}

impl Restart for Keys {
    fn restart(&mut self, part: KeyRange) {
        self.entries.restart(part);
    }
}

impl Iterator for Keys {
    type Item = Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.entries.next()?.map(|entry| entry.key))
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }
}

impl DoubleEndedIterator for Keys {
    fn next_back(&mut self) -> Option<Self::Item> {
        Some(self.entries.next_back()?.map(|entry| entry.key))
    }
}

impl FusedIterator for Keys {}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("revision", &self.revision()).finish_non_exhaustive()
    }
}

/// The first groups of a range usually fit into this.
const MIN_BUFFER_BYTES: usize = 1024;

/// The entries that an iterator has copied and not yet returned.
///
/// Short keys and values share one buffer, and get their own allocations only when they are returned. The allocator can
/// then reuse those that the caller has just freed, which is much faster than hundreds of allocations in a row.
#[derive(Default)]
struct Group {
    buffer: Vec<u8>,
    entries: VecDeque<BufferedEntry>,
}

/// Its ranges are parts of the buffer.
struct BufferedEntry {
    key: Range<usize>,
    value: Value,
    /// Its key and value are empty.
    metadata: Entry<'static>,
}

enum Value {
    Short(Range<usize>),
    Long(Vec<u8>),
}

impl Group {
    fn len(&self) -> usize {
        self.entries.len()
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    #[inline]
    fn push(&mut self, entry: ViewEntry<'_>) {
        if self.is_empty() {
            self.buffer.clear();
            self.buffer.reserve(MIN_BUFFER_BYTES);
        }
        let Entry { key, value, create_revision, mod_revision, version, lease } = entry;
        let metadata = Entry { key: &[], value: &[][..], create_revision, mod_revision, version, lease };
        let key = self.append(key);
        let value = if value.len() <= MAX_SHORT_VALUE_BYTES.get() {
            Value::Short(self.append(&value))
        } else {
            crossed!(MAX_SHORT_VALUE_BYTES, let value = crate::ViewValue::from(&value[1..]));
            Value::Long(value.into_owned())
        };
        self.entries.push_back(BufferedEntry { key, value, metadata });
    }

    fn first_key(&self) -> Option<&[u8]> {
        self.entries.front().map(|entry| &self.buffer[entry.key.clone()])
    }

    fn last_key(&self) -> Option<&[u8]> {
        self.entries.back().map(|entry| &self.buffer[entry.key.clone()])
    }

    #[inline]
    fn pop_first(&mut self) -> Option<OwnedEntry> {
        self.entries.pop_front().map(|entry| entry.into_owned(&self.buffer))
    }

    fn pop_last(&mut self) -> Option<OwnedEntry> {
        self.entries.pop_back().map(|entry| entry.into_owned(&self.buffer))
    }

    #[inline]
    fn append(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(bytes);
        start..self.buffer.len()
    }
}

impl BufferedEntry {
    #[inline]
    fn into_owned(self, buffer: &[u8]) -> OwnedEntry {
        let Entry { create_revision, mod_revision, version, lease, .. } = self.metadata;
        let key = buffer[self.key].to_vec();
        let value = match self.value {
            Value::Short(range) => buffer[range].to_vec(),
            Value::Long(value) => value,
        };
        OwnedEntry { key, value, create_revision, mod_revision, version, lease }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_short_bytes_of_the_last_group_are_in_the_buffer() {
        let short: ViewEntry<'_> = Entry {
            key: b"a",
            value: b"xy".into(),
            create_revision: 2,
            mod_revision: 3,
            version: 4,
            lease: None,
        };
        let long = Entry { key: b"b", value: vec![7; MAX_SHORT_VALUE_BYTES.real() + 1].into(), ..short };
        let mut group = Group::default();
        for _ in 0..2 {
            group.push(short.clone());
            group.push(long.clone());
            assert_eq!(group.buffer, b"axyb");
            assert_eq!((group.first_key(), group.last_key()), (Some(short.key), Some(long.key)));
            assert_eq!(
                (group.pop_last(), group.pop_first()),
                (Some(long.clone().into()), Some(short.clone().into()))
            );
        }
    }
}

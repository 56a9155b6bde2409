//! The entries that an iterator has copied and not yet returned.
//!
//! Short keys and values share one buffer, and get their own allocations only when they are returned. The allocator can
//! then reuse those that the caller has just freed, which is much faster than hundreds of allocations in a row.

use std::collections::VecDeque;
use std::ops::Range;

use super::OwnedEntry;
use crate::Entry;

/// A second copy of a longer value would cost more than it saves.
const MAX_SHORT_VALUE_BYTES: usize = 1024;
/// The first groups of a range usually fit into this.
const MIN_BUFFER_BYTES: usize = 1024;

#[derive(Default)]
pub(super) struct Group {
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
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    #[inline]
    pub(super) fn push(&mut self, entry: Entry<'_>) {
        if self.is_empty() {
            self.buffer.clear();
            self.buffer.reserve(MIN_BUFFER_BYTES);
        }
        let Entry { key, value, create_revision, mod_revision, version, lease } = entry;
        let metadata = Entry { key: &[], value: &[], create_revision, mod_revision, version, lease };
        let key = self.append(key);
        let is_short = value.len() <= MAX_SHORT_VALUE_BYTES;
        let value = if is_short { Value::Short(self.append(value)) } else { Value::Long(value.to_vec()) };
        self.entries.push_back(BufferedEntry { key, value, metadata });
    }

    pub(super) fn first_key(&self) -> Option<&[u8]> {
        self.entries.front().map(|entry| &self.buffer[entry.key.clone()])
    }

    pub(super) fn last_key(&self) -> Option<&[u8]> {
        self.entries.back().map(|entry| &self.buffer[entry.key.clone()])
    }

    #[inline]
    pub(super) fn pop_first(&mut self) -> Option<OwnedEntry> {
        self.entries.pop_front().map(|entry| entry.into_owned(&self.buffer))
    }

    pub(super) fn pop_last(&mut self) -> Option<OwnedEntry> {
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
        let short =
            Entry { key: b"a", value: b"xy", create_revision: 2, mod_revision: 3, version: 4, lease: None };
        let long = Entry { key: b"b", value: &[7; MAX_SHORT_VALUE_BYTES + 1], ..short };
        let mut group = Group::default();
        for _ in 0..2 {
            group.push(short);
            group.push(long);
            assert_eq!(group.buffer, b"axyb");
            assert_eq!((group.first_key(), group.last_key()), (Some(short.key), Some(long.key)));
            assert_eq!((group.pop_last(), group.pop_first()), (Some(long.into()), Some(short.into())));
        }
    }
}

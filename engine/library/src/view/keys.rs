//! The iterator over the keys of a range, which reads no value.

use std::fmt;
use std::iter::FusedIterator;

use crate::view::owned_iter::Copied;
use crate::{OwnedIter, Result, Revision};

/// Copies of the keys of a range in ascending order, or in descending order after `rev()`. It ends after an error.
///
/// It copies and decompresses no value, and lists any number of keys with bounded memory. It owns its
/// [`View`](crate::View), so a function can return it, and another thread can use it.
///
/// The keys come from the index. Only a key of more than about 1,800 bytes, and one that has changed after the view's
/// revision, is read from the pages that also have its value.
#[must_use = "iterators are lazy"]
pub struct Keys {
    entries: OwnedIter,
}

impl Keys {
    pub(crate) fn new(entries: OwnedIter) -> Keys {
        Keys { entries: entries.copying(Copied::OnlyKeys) }
    }

    /// For a keyspace: removes its prefix from the keys, or returns only its error.
    pub(crate) fn without_prefix(self, hidden_bytes: Result<usize>) -> Keys {
        match hidden_bytes {
            Ok(hidden_bytes) => Keys { entries: self.entries.without_prefix(hidden_bytes) },
            Err(error) => Keys { entries: self.entries.failing(error) },
        }
    }

    /// The revision that this iterator shows.
    pub fn revision(&self) -> Revision {
        self.entries.revision()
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

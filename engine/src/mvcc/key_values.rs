//! Keys with their values, borrowed from a view.

use std::iter::FusedIterator;

use super::{Head, Range};
use crate::error::Error;

/// A key and its value at a revision. Both live as long as the view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyValueRef<'v> {
    /// The key.
    pub key: &'v [u8],
    /// The value.
    pub value: &'v [u8],
    /// The key's revisions, version and lease.
    pub head: Head,
}

/// An iterator over the keys and values of a [`Range`]. It ends after an error.
pub struct KeyValues<'v> {
    range: Range<'v>,
    /// The maximum number of keys still to return.
    remaining: usize,
}

impl<'v> Range<'v> {
    /// The remaining keys with their values, as a standard iterator.
    pub fn key_values(self) -> KeyValues<'v> {
        KeyValues { range: self, remaining: usize::MAX }
    }
}

impl KeyValues<'_> {
    /// Ends after `limit` keys. Unlike [`Iterator::take`], this also limits the prefetching.
    pub fn at_most(mut self, limit: usize) -> Self {
        self.remaining = self.remaining.min(limit);
        self
    }
}

impl<'v> Iterator for KeyValues<'v> {
    type Item = Result<KeyValueRef<'v>, Error>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.remaining == 0 {
            return None;
        }
        let next = self.range.next_key_value(self.remaining);
        self.remaining = if matches!(next, Ok(Some(_))) { self.remaining - 1 } else { 0 };
        next.transpose()
    }
}

impl FusedIterator for KeyValues<'_> {}

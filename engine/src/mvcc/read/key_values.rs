//! Keys with their values, borrowed from a view.

use std::iter::FusedIterator;

use crate::error::Error;
use crate::mvcc::{Head, Range};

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
    is_finished: bool,
}

impl<'v> Range<'v> {
    /// The remaining keys with their values, as a standard iterator.
    #[inline]
    pub fn key_values(self) -> KeyValues<'v> {
        KeyValues { range: self, is_finished: false }
    }
}

impl<'v> Iterator for KeyValues<'v> {
    type Item = Result<KeyValueRef<'v>, Error>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.is_finished {
            return None;
        }
        let next = self.range.next_key_value();
        self.is_finished = !matches!(next, Ok(Some(_)));
        next.transpose()
    }
}

impl FusedIterator for KeyValues<'_> {}

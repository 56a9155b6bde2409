//! The iterator that decodes the items of a keyspace's iterator.

use std::fmt;
use std::iter::FusedIterator;

use super::codec::Codec;
use crate::Result;

/// The decoded keys and values of a range of a [`Table`](crate::Table), in ascending order, or in descending order after
/// `rev()`. `I` is the keyspace's iterator, and `T` is what this one returns: a key and its value, or only a key.
///
/// It continues after [`Error::Decode`](crate::Error::Decode), so the caller can skip such an entry. It ends after any
/// other error.
#[must_use = "iterators are lazy"]
pub struct TableIter<I: Iterator, K, V, T = (K, V)> {
    encoded: I,
    codec: Codec<K, V>,
    decode: Decode<I, K, V, T>,
}

type Decode<I, K, V, T> = fn(&Codec<K, V>, <I as Iterator>::Item) -> Result<T>;

impl<I: Iterator, K, V, T> TableIter<I, K, V, T> {
    pub(super) fn new(encoded: I, codec: &Codec<K, V>, decode: Decode<I, K, V, T>) -> Self {
        TableIter { encoded, codec: codec.clone(), decode }
    }
}

impl<I: DoubleEndedIterator, K, V, T> Iterator for TableIter<I, K, V, T> {
    type Item = Result<T>;

    fn next(&mut self) -> Option<Result<T>> {
        let item = self.encoded.next()?;
        Some((self.decode)(&self.codec, item))
    }

    fn last(mut self) -> Option<Result<T>> {
        self.next_back()
    }
}

impl<I: DoubleEndedIterator, K, V, T> DoubleEndedIterator for TableIter<I, K, V, T> {
    fn next_back(&mut self) -> Option<Result<T>> {
        let item = self.encoded.next_back()?;
        Some((self.decode)(&self.codec, item))
    }
}

impl<I: DoubleEndedIterator + FusedIterator, K, V, T> FusedIterator for TableIter<I, K, V, T> {}

impl<I: Iterator + fmt::Debug, K, V, T> fmt::Debug for TableIter<I, K, V, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableIter").field("encoded", &self.encoded).field("types", &self.codec).finish()
    }
}

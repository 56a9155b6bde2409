//! Ranges of typed keys, their bounds as bytes, and the iterator that decodes their items.

use std::iter::FusedIterator;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};
use std::{fmt, ops};

use engine::End;

use super::Codec;
use super::key::{AsKey, FromTuple, KeyPrefix, encode};
use super::tuple::above_elements;
use crate::key_range::successor;
use crate::seek::Restart;
use crate::{KeyRange, Result};

/// A range of a [`Table`](crate::Table)'s keys.
///
/// Methods take `impl Into<TableRange<K>>`, so they accept Rust's ranges of keys in any [form](crate::AsKey). The bounds
/// may also be the first elements of a tuple, and then only those elements are compared. A range whose end is below its
/// start is empty. If a bound or a prefix has a NaN, the call fails with
/// [`Error::InvalidArgument`](crate::Error::InvalidArgument).
///
/// ```
/// use graven::{TableDefinition, TableRange};
///
/// const VISITS: TableDefinition<(String, u32), ()> = TableDefinition::new("visits");
/// # let store = graven::Store::temporary()?;
/// let visits = store.table(VISITS)?;
/// for key in [("ada", 2025), ("ada", 2026), ("adam", 2026), ("bob", 2024)] {
///     visits.put(key, ())?;
/// }
/// assert_eq!(visits.count(..)?, 4);
/// assert_eq!(visits.count(("ada", 2026)..("bob", 2000))?, 2);
/// assert_eq!(visits.count(("adam",)..=("bob",))?, 2);
/// assert_eq!(visits.count(TableRange::prefix(("ada",)))?, 2);
/// # Ok::<(), graven::Error>(())
/// ```
pub struct TableRange<K> {
    encoded: KeyRange,
    key: PhantomData<fn() -> K>,
}

impl<K> TableRange<K> {
    /// The keys that begin with `prefix`.
    ///
    /// A tuple matches whole elements: `("a",)` matches `("a", 1)`, but not `("ab", 1)`. If the table's keys are strings
    /// or bytes and no tuples, `"a"` matches `"a"` and `"ab"`.
    pub fn prefix<P: KeyPrefix<K>>(prefix: P) -> TableRange<K> {
        let encoder = encode(&prefix);
        if let Some(beginning) = encoder.without_terminator() {
            return TableRange::from_encoded(KeyRange::prefix(beginning));
        }
        if encoder.has_nan() {
            return TableRange::from_encoded(KeyRange::with_nan());
        }
        let start = encoder.finish();
        let end = above_elements(start.clone());
        TableRange::from_encoded(KeyRange::from(start..end))
    }

    /// The keys of a type of your own whose tuples are in `range`. Its bounds may be the first elements of those
    /// tuples. [`FromTuple`] has an example.
    pub fn of_tuples(range: impl Into<TableRange<K::Tuple>>) -> TableRange<K>
    where
        K: FromTuple,
    {
        TableRange::from_encoded(range.into().encoded)
    }

    /// The part of this range above a key, for reading it page by page.
    ///
    /// ```
    /// use graven::{TableDefinition, TableRange};
    ///
    /// # let store = graven::Store::temporary()?;
    /// let orders = store.table(TableDefinition::<(String, u32), f64>::new("orders"))?;
    /// # (0..25).try_for_each(|number| orders.put(("ada", number), 9.5).map(drop))?;
    /// let mut rest = TableRange::prefix(("ada",));
    /// loop {
    ///     let page = orders.range(rest.clone())?.take(10).collect::<Result<Vec<_>, _>>()?;
    ///     let Some((last, _)) = page.last() else { break };
    ///     rest = rest.after(last);
    /// }
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn after(self, key: impl AsKey<K>) -> TableRange<K> {
        if self.encoded.has_nan() {
            return self;
        }
        let engine::KeyRange { start, end } = self.encoded.0;
        let start = start.max(successor(&encode::<K>(&key).finish()));
        let end = if let End::Before(end) = end { Bound::Excluded(end) } else { Bound::Unbounded };
        TableRange::from_encoded(KeyRange::from((Bound::Included(start), end)))
    }

    fn from_bounds<P: KeyPrefix<K>>(bounds: impl RangeBounds<P>) -> TableRange<K> {
        let mut has_nan = false;
        let mut encode = |prefix: &P| {
            let encoder = encode::<K>(prefix);
            has_nan |= encoder.has_nan();
            encoder.finish()
        };
        let start = match bounds.start_bound() {
            Bound::Included(prefix) => Bound::Included(encode(prefix)),
            Bound::Excluded(prefix) => Bound::Included(above_elements(encode(prefix))),
            Bound::Unbounded => Bound::Unbounded,
        };
        let end = match bounds.end_bound() {
            Bound::Included(prefix) => Bound::Excluded(above_elements(encode(prefix))),
            Bound::Excluded(prefix) => Bound::Excluded(encode(prefix)),
            Bound::Unbounded => Bound::Unbounded,
        };
        TableRange::from_encoded(if has_nan { KeyRange::with_nan() } else { KeyRange::from((start, end)) })
    }

    fn from_encoded(encoded: KeyRange) -> TableRange<K> {
        TableRange { encoded, key: PhantomData }
    }
}

/// The range within the table's keyspace.
pub(super) fn encode_range<K>(range: impl Into<TableRange<K>>) -> KeyRange {
    range.into().encoded
}

impl<K> From<ops::RangeFull> for TableRange<K> {
    fn from(all: ops::RangeFull) -> TableRange<K> {
        TableRange::from_encoded(all.into())
    }
}

macro_rules! from_bounds {
    ($($bounds:ty),*) => {$(
        impl<K, P: KeyPrefix<K>> From<$bounds> for TableRange<K> {
            fn from(bounds: $bounds) -> TableRange<K> {
                TableRange::from_bounds::<P>(bounds)
            }
        }
    )*};
}

from_bounds!(
    ops::Range<P>,
    ops::RangeFrom<P>,
    ops::RangeInclusive<P>,
    ops::RangeTo<P>,
    ops::RangeToInclusive<P>,
    (Bound<P>, Bound<P>)
);

impl<K> Clone for TableRange<K> {
    fn clone(&self) -> TableRange<K> {
        TableRange::from_encoded(self.encoded.clone())
    }
}

impl<K> fmt::Debug for TableRange<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TableRange").field(&self.encoded).finish()
    }
}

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

impl<I: Iterator + Restart, K, V, T> TableIter<I, K, V, T> {
    /// Like [`Iter::seek`](crate::Iter::seek). `key` may also be the first elements of a tuple.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let samples = store.table(graven::TableDefinition::<(String, u64), f64>::new("samples"))?;
    /// for key in [("cpu", 10), ("cpu", 20), ("disk", 10)] {
    ///     samples.put(key, 0.5)?;
    /// }
    /// let mut keys = samples.keys(..)?;
    /// keys.seek(("cpu", 15));
    /// assert_eq!(keys.next().transpose()?, Some(("cpu".into(), 20)));
    /// keys.seek_back(("disk",));
    /// assert_eq!(keys.next_back().transpose()?, Some(("disk".into(), 10)));
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn seek(&mut self, key: impl KeyPrefix<K>) {
        self.encoded.restart(encode_range::<K>(key..));
    }

    /// Like [`Iter::seek_back`](crate::Iter::seek_back). With the first elements of a tuple, `next_back` returns the last
    /// key that has them, or else the one before.
    pub fn seek_back(&mut self, key: impl KeyPrefix<K>) {
        self.encoded.restart(encode_range::<K>(..=key));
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

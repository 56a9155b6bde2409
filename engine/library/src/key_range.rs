//! Ranges of keys, and their form in etcd's requests.

use std::ops::{self, Bound, RangeBounds};

use bytes::{BufMut as _, Bytes};
use engine::End;

use crate::{Error, Result};

/// The lowest key of a store, whose keys are not empty. As the end of a range in etcd's requests, it means "no end".
const LOWEST_KEY: Bytes = Bytes::from_static(b"\0");

/// Bounds of up to this total length take one allocation, however often they are cloned.
const SHORT_BOUNDS_BYTES: usize = 96;

/// A key as two slices, one after the other.
type KeyParts<'k> = [&'k [u8]; 2];

/// A range of keys, in the order of their bytes.
///
/// Methods take `impl Into<KeyRange>`, so they accept Rust's ranges of anything that is `AsRef<[u8]>`. A range whose
/// end is below its start is empty. A range may contain the empty key, which only a [`Keyspace`](crate::Keyspace) has.
///
/// ```
/// use graven::KeyRange;
///
/// assert!(KeyRange::from("a".."c").contains("bz"));
/// assert!(KeyRange::from(..).contains("any key"));
/// assert_eq!(KeyRange::prefix("jobs/"), KeyRange::from("jobs/".."jobs0"));
/// assert!(!KeyRange::key("job").contains("jobs"));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyRange(pub(crate) engine::KeyRange);

impl KeyRange {
    /// The keys within any [`RangeBounds`].
    pub fn new<K: AsRef<[u8]> + ?Sized>(bounds: impl RangeBounds<K>) -> KeyRange {
        // A zero byte after a key gives the lowest key above it.
        let start: KeyParts<'_> = match bounds.start_bound() {
            Bound::Included(key) => [key.as_ref(), b""],
            Bound::Excluded(key) => [key.as_ref(), b"\0"],
            Bound::Unbounded => [b"", b""],
        };
        let end: Option<KeyParts<'_>> = match bounds.end_bound() {
            Bound::Included(key) => Some([key.as_ref(), b"\0"]),
            Bound::Excluded(key) => Some([key.as_ref(), b""]),
            Bound::Unbounded => None,
        };
        KeyRange::copied(start, end)
    }

    /// Both bounds share one copy.
    fn copied(start: KeyParts<'_>, end: Option<KeyParts<'_>>) -> KeyRange {
        let [start_key, start_suffix] = start;
        let [end_key, end_suffix] = end.unwrap_or_default();
        let mut start = concat(&[start_key, start_suffix, end_key, end_suffix]);
        let end = match end {
            Some(_) => End::Before(start.split_off(start_key.len() + start_suffix.len())),
            None => End::Unbounded,
        };
        KeyRange::normalized(engine::KeyRange { start, end })
    }

    /// The keys that begin with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> KeyRange {
        let prefix = prefix.as_ref();
        match prefix.iter().rposition(|&byte| byte != u8::MAX) {
            Some(last) => KeyRange::copied([prefix, b""], Some([&prefix[..last], &[prefix[last] + 1]])),
            None => KeyRange::copied([prefix, b""], None),
        }
    }

    /// One key.
    pub fn key(key: impl AsRef<[u8]>) -> KeyRange {
        KeyRange(engine::KeyRange::single(Bytes::copy_from_slice(key.as_ref())))
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: impl AsRef<[u8]>) -> bool {
        self.0.contains(key.as_ref())
    }

    /// The range of a table if a bound has a NaN. It has no keys, and each call that takes it must fail.
    pub(crate) fn with_nan() -> KeyRange {
        // No other range has an empty end: see `normalized`.
        KeyRange(engine::KeyRange { start: Bytes::new(), end: End::Before(Bytes::new()) })
    }

    #[inline]
    pub(crate) fn has_nan(&self) -> bool {
        matches!(&self.0.end, End::Before(end) if end.is_empty())
    }

    /// Fails if a bound has a NaN.
    #[inline]
    pub(crate) fn validated(self) -> Result<KeyRange> {
        if self.has_nan() { Err(nan_error()) } else { Ok(self) }
    }

    /// Gives all empty ranges the same bounds. Their ends could be "" and "\0", which have another meaning in etcd's
    /// requests.
    fn normalized(mut range: engine::KeyRange) -> KeyRange {
        if range.is_empty() {
            let any_key = Bytes::from_static(b"\x01");
            range = engine::KeyRange { start: any_key.clone(), end: End::Before(any_key) };
        }
        KeyRange(range)
    }

    /// The fields `key` and `range_end` of a request.
    pub(crate) fn into_etcd(self) -> (Bytes, Bytes) {
        let KeyRange(range) = KeyRange::normalized(without_empty_key(self.0));
        let end = match range.end {
            End::Single => Bytes::new(),
            End::Before(end) => end,
            End::Unbounded => LOWEST_KEY,
        };
        (range.start, end)
    }
}

#[cold]
pub(crate) fn nan_error() -> Error {
    let reason = "a bound of the range has a NaN; use an infinity, or leave that side of the range open";
    Error::InvalidArgument { reason: reason.into() }
}

/// The same keys of a store, with a start that etcd's requests accept. The empty key alone stays, so a write rejects it.
pub(crate) fn without_empty_key(range: engine::KeyRange) -> engine::KeyRange {
    if range.start.is_empty() && range.end != End::Single {
        return engine::KeyRange { start: LOWEST_KEY, ..range };
    }
    range
}

/// The first clone of ordinary [`Bytes`] allocates their reference count. Those with an owner have it beside the bytes.
fn concat(parts: &[&[u8]]) -> Bytes {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    if len == 0 || len > SHORT_BOUNDS_BYTES {
        return parts.concat().into();
    }
    let mut array = [0; SHORT_BOUNDS_BYTES];
    let mut unused = &mut array[..];
    for part in parts.iter().filter(|part| !part.is_empty()) {
        unused.put_slice(part);
    }
    let mut bytes = Bytes::from_owner(array);
    bytes.truncate(len);
    bytes
}

/// The lowest key above `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// The parts of a half-open range before, between and after ascending keys in it. A part may be empty.
pub(crate) fn around_keys<'k>(
    range: &engine::KeyRange,
    keys: impl Iterator<Item = &'k [u8]>,
) -> impl Iterator<Item = engine::KeyRange> {
    let mut start = range.start.clone();
    keys.map(Some).chain([None]).map(move |key| {
        let end = key.map_or_else(|| range.end.clone(), |key| End::Before(Bytes::copy_from_slice(key)));
        engine::KeyRange { start: std::mem::replace(&mut start, key.map(successor).unwrap_or_default()), end }
    })
}

/// For `BTreeMap::range`, which panics if the range is empty.
pub(crate) fn bounds(range: &engine::KeyRange) -> (Bound<&[u8]>, Bound<&[u8]>) {
    let end = match &range.end {
        End::Single => Bound::Included(&range.start[..]),
        End::Before(end) => Bound::Excluded(&end[..]),
        End::Unbounded => Bound::Unbounded,
    };
    (Bound::Included(&range.start), end)
}

impl From<ops::RangeFull> for KeyRange {
    fn from(_: ops::RangeFull) -> KeyRange {
        KeyRange(engine::KeyRange::all())
    }
}

impl From<&KeyRange> for KeyRange {
    fn from(range: &KeyRange) -> KeyRange {
        range.clone()
    }
}

macro_rules! from_bounds {
    ($($bounds:ty),*) => {$(
        impl<K: AsRef<[u8]>> From<$bounds> for KeyRange {
            fn from(bounds: $bounds) -> KeyRange {
                KeyRange::new::<K>(bounds)
            }
        }
    )*};
}

from_bounds!(
    ops::Range<K>,
    ops::RangeFrom<K>,
    ops::RangeInclusive<K>,
    ops::RangeTo<K>,
    ops::RangeToInclusive<K>,
    (Bound<K>, Bound<K>)
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_bounds_share_one_copy() {
        for len in [1, SHORT_BOUNDS_BYTES / 2 - 1, SHORT_BOUNDS_BYTES / 2, SHORT_BOUNDS_BYTES] {
            let [low, high] = b"ab".map(|byte| vec![byte; len]);
            let KeyRange(range) = KeyRange::from((Bound::Excluded(&low), Bound::Included(&high)));
            assert_eq!((&range.start, &range.end), (&successor(&low), &End::Before(successor(&high))));
            assert!(matches!(&range.end, End::Before(end) if end.as_ptr() == range.start.as_ptr_range().end));

            for prefix in [vec![], vec![0xff; len], [&low[..], b"\xff"].concat(), low] {
                assert_eq!(KeyRange::prefix(&prefix).0, engine::KeyRange::prefix(&prefix));
            }
        }
    }
}

//! Ranges of keys, and their form in etcd's requests.

use std::ops::{self, Bound, RangeBounds};

use bytes::Bytes;
use engine::End;

/// The lowest key of a store, whose keys are not empty. As the end of a range in etcd's requests, it means "no end".
const LOWEST_KEY: Bytes = Bytes::from_static(b"\0");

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
        let start = match bounds.start_bound() {
            Bound::Included(key) => Bytes::copy_from_slice(key.as_ref()),
            Bound::Excluded(key) => successor(key.as_ref()),
            Bound::Unbounded => Bytes::new(),
        };
        let end = match bounds.end_bound() {
            Bound::Included(key) => End::Before(successor(key.as_ref())),
            Bound::Excluded(key) => End::Before(Bytes::copy_from_slice(key.as_ref())),
            Bound::Unbounded => End::Unbounded,
        };
        KeyRange::normalized(engine::KeyRange { start, end })
    }

    /// The keys that begin with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> KeyRange {
        KeyRange::normalized(engine::KeyRange::prefix(prefix.as_ref()))
    }

    /// One key.
    pub fn key(key: impl AsRef<[u8]>) -> KeyRange {
        KeyRange(engine::KeyRange::single(Bytes::copy_from_slice(key.as_ref())))
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: impl AsRef<[u8]>) -> bool {
        self.0.contains(key.as_ref())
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

/// The same keys of a store, with a start that etcd's requests accept. The empty key alone stays, so a write rejects it.
pub(crate) fn without_empty_key(range: engine::KeyRange) -> engine::KeyRange {
    if range.start.is_empty() && range.end != End::Single {
        return engine::KeyRange { start: LOWEST_KEY, ..range };
    }
    range
}

/// The lowest key above `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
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

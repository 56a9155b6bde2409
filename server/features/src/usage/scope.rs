//! What a caller may see.

use bytes::Bytes;
use engine::{End, KeyRange};

/// The keys that a caller may read.
#[derive(Clone, Debug)]
pub struct Scope(Option<Vec<KeyRange>>);

static ALL_KEYS: [KeyRange; 1] = [KeyRange { start: Bytes::new(), end: End::Unbounded }];

impl Scope {
    /// All keys, and the names of clients.
    pub const ROOT: Scope = Scope(None);

    /// `readable` is in order, has gaps between its ranges, and has no `End::Single`. `None` stands for root.
    pub fn new(readable: Option<Vec<KeyRange>>) -> Scope {
        Scope(readable)
    }

    pub(crate) fn is_root(&self) -> bool {
        self.0.is_none()
    }

    /// The readable parts of `range`, in order.
    pub(crate) fn within(&self, range: KeyRange) -> impl Iterator<Item = KeyRange> {
        let readable = self.0.as_deref().unwrap_or(&ALL_KEYS);
        let first = readable.partition_point(|own| end_of(own).is_some_and(|end| *end <= range.start));
        readable[first..].iter().map_while(move |own| {
            let start = (&own.start).max(&range.start).clone();
            Some(between(start, earlier(end_of(own), end_of(&range)))).filter(|part| !part.is_empty())
        })
    }

    /// Whether every key of `range` is readable.
    pub(crate) fn covers(&self, range: KeyRange) -> bool {
        self.within(range.clone()).next() == Some(range)
    }
}

/// `None` if the range has no end.
pub(crate) fn end_of(range: &KeyRange) -> Option<&Bytes> {
    match &range.end {
        End::Before(end) => Some(end),
        End::Unbounded => None,
        End::Single => unreachable!("a single key is given as a range"),
    }
}

pub(crate) fn between(start: Bytes, end: Option<&Bytes>) -> KeyRange {
    KeyRange { start, end: end.cloned().map_or(End::Unbounded, End::Before) }
}

/// The earlier of two ends of ranges.
pub(crate) fn earlier<'a>(one: Option<&'a Bytes>, other: Option<&'a Bytes>) -> Option<&'a Bytes> {
    one.into_iter().chain(other).min()
}

/// The range of exactly one key.
pub(crate) fn only(key: &[u8]) -> KeyRange {
    KeyRange { start: Bytes::copy_from_slice(key), end: End::Before([key, b"\0"].concat().into()) }
}

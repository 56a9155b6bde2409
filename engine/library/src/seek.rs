//! Moving an iterator to another key of its range.

use bytes::Bytes;
use engine::End;

use crate::KeyRange;

/// An iterator that can begin again. Only this crate implements it.
pub trait Restart {
    /// Begins again with the keys of its whole range that are in `part`. The bounds of `part` lack the prefix of the
    /// iterator's keyspace.
    fn restart(&mut self, part: KeyRange);
}

/// The keys of `whole` that are in `part`, whose bounds lack the first `hidden_bytes` bytes of `whole`. `part` is not
/// of a single key.
pub(crate) fn part_of(whole: &engine::KeyRange, hidden_bytes: usize, part: KeyRange) -> engine::KeyRange {
    let KeyRange(mut part) = part;
    // Only an empty range can lack the prefix.
    let prefix = whole.start.get(..hidden_bytes).unwrap_or_default();
    if !prefix.is_empty() {
        let with_prefix = |key: &[u8]| Bytes::from([prefix, key].concat());
        part.start = with_prefix(&part.start);
        if let End::Before(end) = &mut part.end {
            *end = with_prefix(end);
        }
    }
    let whole = whole.half_open();
    let end = match (whole.end, part.end) {
        (End::Before(one), End::Before(other)) => End::Before(one.min(other)),
        (End::Before(end), _) | (_, End::Before(end)) => End::Before(end),
        _ => End::Unbounded,
    };
    engine::KeyRange { start: whole.start.max(part.start), end }
}

/// The methods `seek` and `seek_back` of an iterator whose keys are bytes.
macro_rules! seek_methods {
    () => {
        /// Moves forward or backward, so that `next` returns the first key from `key` on. The iterator then has the keys
        /// of its whole range from there on, so this undoes all earlier steps and seeks at both ends, and an error.
        /// `key` has the form of the returned keys, and may lie outside of the range. See [`Iter`](crate::Iter#seeking).
        pub fn seek(&mut self, key: impl AsRef<[u8]>) {
            $crate::seek::Restart::restart(self, (key.as_ref()..).into());
        }

        /// Moves forward or backward, so that `next_back` returns the last key up to and including `key`. The iterator
        /// then has the keys of its whole range up to there.
        pub fn seek_back(&mut self, key: impl AsRef<[u8]>) {
            $crate::seek::Restart::restart(self, (..=key.as_ref()).into());
        }
    };
}

pub(crate) use seek_methods;

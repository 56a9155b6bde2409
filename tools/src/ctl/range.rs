//! Converts command arguments to key ranges.

use bytes::Bytes;

/// The lowest key. As a range end, it means no upper bound.
pub(crate) const ZERO: Bytes = Bytes::from_static(b"\0");

pub(crate) fn prefix_end(prefix: &[u8]) -> Bytes {
    server_base::prefix::end_of(prefix).into()
}

/// How far a range extends from its first key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent<'a> {
    One,
    Until(&'a [u8]),
    Prefix,
    From,
}

/// The `key` and `range_end` of a request. In a prefix or open-ended range, an empty key becomes the lowest key.
pub(crate) fn bounds(key: &[u8], extent: Extent<'_>) -> (Bytes, Bytes) {
    let first = || if key.is_empty() { ZERO } else { Bytes::copy_from_slice(key) };
    match extent {
        Extent::One => (Bytes::copy_from_slice(key), Bytes::new()),
        Extent::Until(end) => (Bytes::copy_from_slice(key), Bytes::copy_from_slice(end)),
        Extent::Prefix => (first(), prefix_end(key)),
        Extent::From => (first(), ZERO),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_the_range_end_of_a_prefix() {
        for (prefix, end) in [
            (&b"a"[..], &b"b"[..]),
            (b"a\xff", b"b"),
            (b"ab", b"ac"),
            (b"\xff\xff", b"\0"),
            (b"", b"\0"),
            (b"a\0", b"a\x01"),
        ] {
            assert_eq!(prefix_end(prefix), end);
        }
    }

    #[test]
    fn an_empty_key_starts_a_range_at_the_lowest_key() {
        assert_eq!(bounds(b"", Extent::Prefix), (ZERO, ZERO));
        assert_eq!(bounds(b"", Extent::From), (ZERO, ZERO));
        assert_eq!(bounds(b"", Extent::One), (Bytes::new(), Bytes::new()));
        assert_eq!(bounds(b"a", Extent::Until(b"")), (Bytes::from_static(b"a"), Bytes::new()));
    }
}

//! The part of the readable keys that a query covers.

use bytes::Bytes;
use engine::{End, KeyRange};

/// The parts of `readable` that have the prefix and are not before `start`.
pub(crate) fn narrow(readable: &[KeyRange], prefix: &[u8], start: &Bytes) -> Vec<KeyRange> {
    let wanted = KeyRange::prefix(prefix);
    let first = start.max(&wanted.start);
    let narrow = |range: &KeyRange| {
        let end = match (&range.end, &wanted.end) {
            (End::Single, _) => {
                return (range.start >= *first && wanted.contains(&range.start)).then(|| range.clone());
            }
            (End::Before(one), End::Before(other)) => End::Before(one.min(other).clone()),
            (End::Unbounded, end) | (end, _) => end.clone(),
        };
        Some(KeyRange { start: first.max(&range.start).clone(), end }).filter(|range| !range.is_empty())
    };
    readable.iter().filter_map(narrow).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::test_store::{TestStore, some_ranges};

    #[test]
    fn the_result_has_exactly_the_keys_that_meet_all_conditions() {
        let (readable, keys) = (some_ranges(), TestStore::random(4).all_keys());
        let has = |ranges: &[KeyRange], key: &Bytes| ranges.iter().any(|range| range.contains(key));
        for prefix in [&b""[..], b"/", b"/0/", b"/1/1", b"/2/", b"/2/10", b"/3/1", b"/4", b"\xff"] {
            for start in keys.iter().chain([&Bytes::new()]) {
                let narrowed = narrow(&readable, prefix, start);
                for key in &keys {
                    let expected = has(&readable, key) && key.starts_with(prefix) && key >= start;
                    assert_eq!(has(&narrowed, key), expected, "{key:?} in {prefix:?} from {start:?}");
                }
            }
        }
    }
}

//! The bounds of the requests of `gravenpb.Keys` and `gravenpb.Kubernetes`.

use std::time::Duration;

use bytes::Bytes;
use engine::{End, KeyRange};
use net::front::grpc::{Code, Status};

pub(super) const MAX_TEXT_BYTES: usize = 1024;
/// A search responds once its matches have this size.
pub(super) const MAX_MATCHES_BYTES: usize = 256 << 10;
/// The prefix of a change is cut after this length.
pub(super) const MAX_CHANGE_PREFIX_BYTES: usize = 1024;
/// Indentation can make an object's YAML a hundred times as long as its value.
pub(super) const MAX_YAML_BYTES: usize = 8 << 20;

const DEFAULT_ROWS: u32 = 100;
const MAX_ROWS: u32 = 1000;
const DEFAULT_BUDGET_MS: u32 = 250;
/// A scan holds a view of the store for this long.
pub(super) const MAX_BUDGET_MS: u32 = 2000;

pub(super) fn row_limit(limit: u32) -> usize {
    (if limit == 0 { DEFAULT_ROWS } else { limit }) as usize
}

pub(super) fn time_limit(budget_ms: u32) -> Duration {
    Duration::from_millis(u64::from(if budget_ms == 0 { DEFAULT_BUDGET_MS } else { budget_ms }))
}

pub(super) fn check_rows(limit: u32) -> Result<(), Status> {
    require(limit <= MAX_ROWS, format_args!("limit must be at most {MAX_ROWS}"))
}

pub(super) fn check_time(budget_ms: u32) -> Result<(), Status> {
    require(budget_ms <= MAX_BUDGET_MS, format_args!("budget_ms must be at most {MAX_BUDGET_MS}"))
}

pub(super) fn check_revision(name: &str, revision: i64) -> Result<(), Status> {
    require(revision >= 0, format_args!("{name} must not be negative"))
}

pub(super) fn require(is_valid: bool, rule: std::fmt::Arguments<'_>) -> Result<(), Status> {
    if is_valid { Ok(()) } else { Err(Status::new(Code::InvalidArgument, format!("graven: {rule}"))) }
}

/// The parts of `readable` that have the prefix and are not before `start`.
pub(super) fn narrow(readable: &[KeyRange], prefix: &[u8], start: &Bytes) -> Vec<KeyRange> {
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

//! Rewrites a batch so that only the last write of each key remains.
//!
//! etcd's transactions must not write a key twice, and every log entry must be valid for a server.
//!
//! ```text
//!   put b 1, put x 1, delete [a, z), put m 1, put m 2    ->    delete [a, m), delete [m\0, z), put m 2
//! ```

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::ops::Bound;

use bytes::Bytes;

use crate::key_range::successor;
use crate::operation::{NO_END, Operation, Operations};

/// The rewrite multiplies the size by at most this. Each put may split a deleted range, which adds an operation with
/// the put's key twice.
pub(crate) const MAX_GROWTH: usize = 3;

/// The keys from `start` up to, and not including, `end`.
struct Interval {
    start: Bytes,
    end: Option<Bytes>,
}

impl Interval {
    fn of(key: &[u8], range_end: &[u8]) -> Interval {
        let end = match range_end {
            b"" => Some(successor(key)),
            NO_END => None,
            _ => Some(Bytes::copy_from_slice(range_end)),
        };
        Interval { start: Bytes::copy_from_slice(key), end }
    }

    fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (Bound::Included(&self.start), self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
    }

    fn push_delete(&self, out: &mut Operations) {
        if self.is_empty() {
            return;
        }
        let range_end = match &self.end {
            // The interval has one key.
            Some(end) if end.strip_suffix(b"\0") == Some(&self.start) => &b""[..],
            Some(end) => end,
            None => NO_END,
        };
        out.push(Operation::Delete { key: &self.start, range_end });
    }
}

/// `None` if no key that is put is written twice. It takes O(n log n). The result may be [`MAX_GROWTH`] times as long.
pub(crate) fn keep_last_writes(operations: &Operations) -> Option<Operations> {
    if !operations.iter().any(Operation::is_put) || has_distinct_keys(operations) {
        return None;
    }

    // Keep the last put of each key, unless a later delete covers it.
    let mut puts = BTreeMap::new();
    let mut deletes = Vec::new();
    let mut has_dropped_put = false;
    for operation in operations.iter() {
        match operation {
            Operation::Put { key, .. } => has_dropped_put |= puts.insert(key, operation).is_some(),
            Operation::Delete { key, range_end } => {
                let interval = Interval::of(key, range_end);
                while let Some((&covered, _)) = puts.range::<[u8], _>(interval.bounds()).next() {
                    puts.remove(covered);
                    has_dropped_put = true;
                }
                deletes.push(interval);
            }
        }
    }
    let deletes = union(deletes);
    let has_puts = |interval: &Interval| puts.range::<[u8], _>(interval.bounds()).next().is_some();
    if !has_dropped_put && !deletes.iter().any(has_puts) {
        return None;
    }

    // Split the deleted ranges around the remaining puts.
    let mut out = Operations::default();
    for interval in deletes {
        let mut start = interval.start.clone();
        for (key, _) in puts.range::<[u8], _>(interval.bounds()) {
            Interval { start, end: Some(Bytes::copy_from_slice(key)) }.push_delete(&mut out);
            start = successor(key);
        }
        Interval { start, end: interval.end }.push_delete(&mut out);
    }
    puts.into_values().for_each(|put| out.push(put));
    Some(out)
}

/// True only if each operation has one key, which no other has. Most batches need no more than this.
fn has_distinct_keys(operations: &Operations) -> bool {
    let mut hashes = Vec::with_capacity(operations.iter().len());
    for operation in operations.iter() {
        if operation.is_range() {
            return false;
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(operation.key());
        hashes.push(hasher.finish());
    }
    hashes.sort_unstable();
    hashes.is_sorted_by(|one, next| one != next)
}

/// Disjoint intervals with the same keys, in order.
fn union(mut intervals: Vec<Interval>) -> Vec<Interval> {
    intervals.sort_unstable_by(|one, other| one.start.cmp(&other.start));
    intervals.dedup_by(|next, kept| {
        let overlaps = kept.end.as_ref().is_none_or(|end| next.start < *end);
        if overlaps {
            kept.end = match (kept.end.take(), next.end.take()) {
                (Some(one), Some(other)) => Some(one.max(other)),
                _ => None,
            };
        }
        overlaps
    });
    intervals
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Batch;

    #[test]
    fn only_a_batch_that_writes_a_put_key_twice_is_rewritten() {
        let mut batch = Batch::new();
        assert!(has_distinct_keys(&batch.put("a", "").put("ab", "").delete("b").list));
        let is_rewritten = |batch: &Batch| keep_last_writes(&batch.list).is_some();
        assert!(!is_rewritten(batch.clone().delete("b").delete_range("ac"..)));
        assert!(is_rewritten(batch.clone().put("a", "")));
        assert!(is_rewritten(batch.clone().put("b", "")));
        assert!(is_rewritten(batch.clone().delete_range("aa"..)));
    }
}

//! Rewrites a batch so that only the last write of each key remains.
//!
//! etcd's transactions must not write a key twice, and every log entry must be valid for a server.
//!
//! ```text
//!   put b 1, put x 1, delete [a, z), put m 1, put m 2    ->    delete [a, m), delete [m\0, z), put m 2
//! ```

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};

use engine::{End, KeyRange};
use state::space::write_cost::{key_range, merge_ranges};

use crate::key_range::{around_keys, bounds, successor};
use crate::operation::{NO_END, Operation, Operations};

/// The rewrite multiplies the size by at most this. Each put may split a deleted range, which adds an operation with
/// the put's key twice.
pub(crate) const MAX_GROWTH: usize = 3;

/// Adds the deletion of a half-open range, unless that is empty.
fn push_delete(KeyRange { start, end }: KeyRange, out: &mut Operations) {
    let range_end = match &end {
        End::Before(end) if *end <= start => return,
        // The range has one key.
        End::Before(end) if end.strip_suffix(b"\0") == Some(&start) => &b""[..],
        End::Before(end) => end,
        _ => NO_END,
    };
    out.push(Operation::Delete { key: &start, range_end });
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
                let mut range = key_range(key, range_end);
                if range.end == End::Single {
                    range.end = End::Before(successor(key));
                }
                while let Some((&covered, _)) = puts.range::<[u8], _>(bounds(&range)).next() {
                    puts.remove(covered);
                    has_dropped_put = true;
                }
                deletes.push(range);
            }
        }
    }
    merge_ranges(&mut deletes);
    let has_puts = |range: &KeyRange| puts.range::<[u8], _>(bounds(range)).next().is_some();
    if !has_dropped_put && !deletes.iter().any(has_puts) {
        return None;
    }

    // Split the deleted ranges around the remaining puts.
    let mut out = Operations::default();
    for range in deletes {
        let keys = puts.range::<[u8], _>(bounds(&range)).map(|(key, _)| *key);
        around_keys(&range, keys).for_each(|part| push_delete(part, &mut out));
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

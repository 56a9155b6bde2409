//! Rewrites a batch so that only the last write of each key remains.
//!
//! etcd's transactions must not write a key twice, and every log entry must be valid for a server.
//!
//! ```text
//!   put b 1, put x 1, delete [a, z), put m 1, put m 2    ->    delete [a, m), delete [m\0, z), put m 2
//! ```

use std::collections::BTreeMap;
use std::ops::Bound;

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use bytes::Bytes;
use prost::Message as _;
use prost::encoding::message;

use crate::key_range::successor;
use crate::operation::{COMPARE, NO_END, Operation};

/// The rewrite multiplies the size by at most this. Each put may split a deleted range, which adds an operation with
/// the put's key twice.
pub(crate) const MAX_GROWTH: usize = 3;

/// The keys from `start` up to, and not including, `end`.
struct Interval {
    start: Bytes,
    end: Option<Bytes>,
}

impl Interval {
    fn of(delete: DeleteRangeRequest) -> Interval {
        let end = match &delete.range_end[..] {
            b"" => Some(successor(&delete.key)),
            NO_END => None,
            _ => Some(delete.range_end),
        };
        Interval { start: delete.key, end }
    }

    fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    fn bounds(&self) -> (Bound<&Bytes>, Bound<&Bytes>) {
        (Bound::Included(&self.start), self.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded))
    }

    fn encode_delete(&self, out: &mut Vec<u8>) {
        if self.is_empty() {
            return;
        }
        let range_end = match &self.end {
            // The interval has one key.
            Some(end) if end.strip_suffix(b"\0") == Some(&self.start) => &b""[..],
            Some(end) => end,
            None => NO_END,
        };
        Operation::Delete { key: &self.start, range_end }.encode_in_txn(out);
    }
}

/// Takes and returns an encoded `TxnRequest`, in O(n log n). The result may be [`MAX_GROWTH`] times as long.
pub(crate) fn keep_last_writes(txn: Bytes) -> Bytes {
    let txn = TxnRequest::decode(txn).expect("a batch has a valid encoding");

    // Keep the last put of each key, unless a later delete covers it.
    let mut puts = BTreeMap::<Bytes, PutRequest>::new();
    let mut deletes = Vec::new();
    for operation in txn.success {
        match operation.request {
            Some(Request::RequestPut(put)) => {
                puts.insert(put.key.clone(), put);
            }
            Some(Request::RequestDeleteRange(delete)) => {
                let interval = Interval::of(delete);
                puts.extract_if(interval.bounds(), |_, _| true).for_each(drop);
                deletes.push(interval);
            }
            _ => unreachable!("a batch has only puts and deletes"),
        }
    }

    let mut out = Vec::new();
    for compare in &txn.compare {
        message::encode(COMPARE, compare, &mut out);
    }

    // Split the deleted ranges around the remaining puts.
    for interval in union(deletes) {
        let mut start = interval.start.clone();
        for (key, _) in puts.range::<Bytes, _>(interval.bounds()) {
            Interval { start, end: Some(key.clone()) }.encode_delete(&mut out);
            start = successor(key);
        }
        Interval { start, end: interval.end }.encode_delete(&mut out);
    }

    for put in puts.values() {
        Operation::Put { key: &put.key, value: &put.value, lease: put.lease }.encode_in_txn(&mut out);
    }
    out.into()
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

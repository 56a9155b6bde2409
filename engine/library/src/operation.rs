//! Puts and deletes, and their encoding as etcd's requests. The generated types own their bytes, which would cost
//! another copy.
//!
//! A [`Span`] finds an operation in a buffer again. So a batch keeps only keys and values, and the committer reads the
//! operations of an entry without decoding it.

use api::{begin_field, bytes_len};
use prost::encoding::{encode_varint, encoded_len_varint};

// Fields of TxnRequest.
pub(crate) const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
// Fields of RequestOp.
const REQUEST_PUT: u32 = 2;
const REQUEST_DELETE_RANGE: u32 = 3;
// Fields of PutRequest and DeleteRangeRequest.
const KEY: u32 = 1;
const VALUE_OR_RANGE_END: u32 = 2;
const LEASE: u32 = 3;
/// All these fields have numbers below 16, so their tags have one byte.
const TAG_BYTES: usize = 1;

/// The `range_end` of a range without an end.
pub(crate) const NO_END: &[u8] = b"\0";

/// A put or a delete that borrows its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation<'a> {
    /// `lease` is 0 for none.
    Put { key: &'a [u8], value: &'a [u8], lease: i64 },
    /// `range_end` is as in etcd: empty for one key, and [`NO_END`] for no end.
    Delete { key: &'a [u8], range_end: &'a [u8] },
}

/// Where the bytes of an operation are in a buffer: its key, a gap, and its value or the end of its range.
#[derive(Clone, Copy)]
pub(crate) struct Span {
    start: u32,
    key_bytes: u32,
    gap_bytes: u8,
    rest_bytes: u32,
    is_put: bool,
    lease: i64,
}

/// A list of operations that owns their bytes.
#[derive(Clone, Default)]
pub(crate) struct Operations {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    /// The length as a `TxnRequest`.
    txn_len: usize,
}

impl<'a> Operation<'a> {
    pub(crate) fn key(self) -> &'a [u8] {
        self.parts().0
    }

    pub(crate) fn is_put(self) -> bool {
        matches!(self, Operation::Put { .. })
    }

    pub(crate) fn is_range(self) -> bool {
        matches!(self, Operation::Delete { range_end: [_, ..], .. })
    }

    /// The key, the value or the end of the range, and the lease.
    #[inline]
    fn parts(self) -> (&'a [u8], &'a [u8], i64) {
        match self {
            Operation::Put { key, value, lease } => (key, value, lease),
            Operation::Delete { key, range_end } => (key, range_end, 0),
        }
    }

    /// The length of the `PutRequest` or `DeleteRangeRequest`.
    #[inline]
    pub(crate) fn request_len(self) -> usize {
        let (key, rest, lease) = self.parts();
        let lease_len = if lease == 0 { 0 } else { TAG_BYTES + encoded_len_varint(lease.cast_unsigned()) };
        field_len(key.len()) + field_len(rest.len()) + lease_len
    }

    #[inline]
    pub(crate) fn encode_request(self, out: &mut Vec<u8>) -> Span {
        let (key, rest, lease) = self.parts();
        encode_field(KEY, key, out);
        let key_end = out.len();
        encode_field(VALUE_OR_RANGE_END, rest, out);
        let span = Span::new(self, key_end, out.len());
        if lease != 0 {
            prost::encoding::int64::encode(LEASE, &lease, out);
        }
        span
    }

    /// The length as an element of `TxnRequest::success`.
    pub(crate) fn txn_len(self) -> usize {
        let request_op_len = bytes_len(self.request_len());
        bytes_len(request_op_len)
    }

    #[inline]
    pub(crate) fn encode_in_txn(self, out: &mut Vec<u8>) -> Span {
        let length = self.request_len();
        begin_field(SUCCESS, bytes_len(length), out);
        begin_field(if self.is_put() { REQUEST_PUT } else { REQUEST_DELETE_RANGE }, length, out);
        self.encode_request(out)
    }
}

impl Span {
    /// Takes the offsets after the key and after the value or the end of the range.
    #[inline]
    fn new(operation: Operation<'_>, key_end: usize, end: usize) -> Span {
        let (key, rest, lease) = operation.parts();
        assert!(u32::try_from(end).is_ok(), "the size of a write is limited");
        Span {
            start: (key_end - key.len()) as u32,
            key_bytes: key.len() as u32,
            gap_bytes: (end - rest.len() - key_end) as u8,
            rest_bytes: rest.len() as u32,
            is_put: operation.is_put(),
            lease,
        }
    }

    #[inline]
    pub(crate) fn read(self, buffer: &[u8]) -> Operation<'_> {
        let key = &buffer[self.start as usize..][..self.key_bytes as usize];
        let rest = &buffer[self.end() - self.rest_bytes as usize..self.end()];
        if self.is_put {
            Operation::Put { key, value: rest, lease: self.lease }
        } else {
            Operation::Delete { key, range_end: rest }
        }
    }

    pub(crate) fn is_range(self) -> bool {
        !self.is_put && self.rest_bytes > 0
    }

    /// 0 for none.
    pub(crate) fn lease(self) -> i64 {
        self.lease
    }

    /// Gives an encoded put another lease, whose id must have an encoding of the same length.
    pub(crate) fn replace_lease(&mut self, request: &mut [u8], lease: i64) {
        let [old_len, new_len] = [self.lease, lease].map(|id| encoded_len_varint(id.cast_unsigned()));
        assert!(self.lease != 0 && old_len == new_len, "the id replaces one of its own length");
        encode_varint(lease.cast_unsigned(), &mut &mut request[self.end() + TAG_BYTES..]);
        self.lease = lease;
    }

    #[inline]
    fn end(self) -> usize {
        (self.start + self.key_bytes + u32::from(self.gap_bytes) + self.rest_bytes) as usize
    }
}

impl Operations {
    #[inline]
    pub(crate) fn push(&mut self, operation: Operation<'_>) {
        let (key, rest, _) = operation.parts();
        self.bytes.reserve(key.len() + rest.len());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(rest);
        let end = self.bytes.len();
        self.spans.push(Span::new(operation, end - rest.len(), end));
        self.txn_len += operation.txn_len();
    }

    /// Reserves the memory for the keys and values of a `TxnRequest` of this length.
    pub(crate) fn reserve(&mut self, txn_len: usize) {
        self.bytes.reserve_exact(txn_len);
    }

    /// Keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
        self.txn_len = 0;
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = Operation<'_>> {
        self.spans.iter().map(|span| span.read(&self.bytes))
    }

    pub(crate) fn txn_len(&self) -> usize {
        self.txn_len
    }
}

/// An empty field is omitted, as in proto3.
fn field_len(contents: usize) -> usize {
    if contents == 0 { 0 } else { bytes_len(contents) }
}

fn encode_field(field: u32, contents: &[u8], out: &mut Vec<u8>) {
    if !contents.is_empty() {
        begin_field(field, contents.len(), out);
        out.extend_from_slice(contents);
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
    use bytes::Bytes;
    use prost::Message as _;

    use super::*;

    fn as_prost_encodes(operations: &[Operation<'_>]) -> Vec<u8> {
        let copy = Bytes::copy_from_slice;
        let request = |operation: &Operation<'_>| match *operation {
            Operation::Put { key, value, lease } => Request::RequestPut(PutRequest {
                key: copy(key),
                value: copy(value),
                lease,
                ..Default::default()
            }),
            Operation::Delete { key, range_end } => Request::RequestDeleteRange(DeleteRangeRequest {
                key: copy(key),
                range_end: copy(range_end),
                prev_kv: false,
            }),
        };
        let success =
            operations.iter().map(|operation| RequestOp { request: Some(request(operation)) }).collect();
        TxnRequest { success, ..TxnRequest::default() }.encode_to_vec()
    }

    #[test]
    fn the_spans_of_a_list_and_of_its_encoding_find_the_operations() {
        let long = [7; 20_000];
        let mut operations = Vec::new();
        for (key, rest) in [(1, 0), (1, 1), (127, 128), (128, 127), (20_000, 20_000)] {
            let (key, rest) = (&long[..key], &long[..rest]);
            operations.extend([0, -2].map(|lease| Operation::Put { key, value: rest, lease }));
            operations.push(Operation::Delete { key, range_end: rest });
        }
        let mut list = Operations::default();
        operations.iter().for_each(|operation| list.push(*operation));
        let mut encoded = Vec::new();
        let mut spans = Vec::from_iter(list.iter().map(|operation| operation.encode_in_txn(&mut encoded)));
        assert!(encoded == as_prost_encodes(&operations) && encoded.len() == list.txn_len());

        for (span, operation) in spans.iter_mut().zip(&mut operations) {
            if let Operation::Put { lease: lease @ -2, .. } = operation {
                *lease = i64::MIN;
                span.replace_lease(&mut encoded, i64::MIN);
            }
            assert!(span.read(&encoded) == *operation);
        }
        assert!(encoded == as_prost_encodes(&operations));
    }
}

//! Encodes puts and deletes as etcd's requests. The generated types own their bytes, which would cost another copy.

use api::bytes_len;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

// Fields of TxnRequest.
pub(crate) const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
// Fields of RequestOp.
const REQUEST_PUT: u32 = 2;
const REQUEST_DELETE_RANGE: u32 = 3;
// Fields of PutRequest and DeleteRangeRequest.
const KEY: u32 = 1;
const VALUE: u32 = 2;
const RANGE_END: u32 = 2;
const LEASE: u32 = 3;
/// All these fields have numbers below 16, so their tags have one byte.
const TAG_BYTES: usize = 1;

/// The `range_end` of a range without an end.
pub(crate) const NO_END: &[u8] = b"\0";

/// A put or a delete that borrows its bytes.
#[derive(Clone, Copy)]
pub(crate) enum Operation<'a> {
    /// `lease` is 0 for none.
    Put { key: &'a [u8], value: &'a [u8], lease: i64 },
    /// `range_end` is as in etcd: empty for one key, and [`NO_END`] for no end.
    Delete { key: &'a [u8], range_end: &'a [u8] },
}

impl Operation<'_> {
    /// The length of the `PutRequest` or `DeleteRangeRequest`.
    pub(crate) fn request_len(self) -> usize {
        match self {
            Operation::Put { key, value, lease } => {
                let lease_len =
                    if lease == 0 { 0 } else { TAG_BYTES + encoded_len_varint(lease.cast_unsigned()) };
                field_len(key.len()) + field_len(value.len()) + lease_len
            }
            Operation::Delete { key, range_end } => field_len(key.len()) + field_len(range_end.len()),
        }
    }

    pub(crate) fn encode_request(self, out: &mut Vec<u8>) {
        match self {
            Operation::Put { key, value, lease } => {
                encode_field(KEY, key, out);
                encode_field(VALUE, value, out);
                if lease != 0 {
                    prost::encoding::int64::encode(LEASE, &lease, out);
                }
            }
            Operation::Delete { key, range_end } => {
                encode_field(KEY, key, out);
                encode_field(RANGE_END, range_end, out);
            }
        }
    }

    /// The length as an element of `TxnRequest::success`.
    pub(crate) fn txn_len(self) -> usize {
        let request_op_len = bytes_len(self.request_len());
        bytes_len(request_op_len)
    }

    pub(crate) fn encode_in_txn(self, out: &mut Vec<u8>) {
        let field = match self {
            Operation::Put { .. } => REQUEST_PUT,
            Operation::Delete { .. } => REQUEST_DELETE_RANGE,
        };
        let length = self.request_len();
        begin_field(SUCCESS, bytes_len(length), out);
        begin_field(field, length, out);
        self.encode_request(out);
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

fn begin_field(field: u32, length: usize, out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}

//! Reads the changes of keys from an encoded request, without copying them.

use prost::encoding::{WireType, decode_key, decode_varint};
use state::kv::Operation;
use state::space::write_cost::KeyChange;

// Fields of TxnRequest.
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
// Fields of RequestOp.
const REQUEST_PUT: u32 = 2;
const REQUEST_DELETE_RANGE: u32 = 3;
const REQUEST_TXN: u32 = 4;
// Fields of PutRequest, DeleteRangeRequest and LeaseRevokeRequest.
const KEY: u32 = 1;
const VALUE: u32 = 2;
const RANGE_END: u32 = 2;
const LEASE: u32 = 3;
const ID: u32 = 1;

type Decode = fn(&[u8]) -> KeyChange<'_>;

/// The changes of a request, in their order. Those of a transaction include all its branches. They end at bytes that
/// cannot be decoded, which the state machine rejects.
#[derive(Clone, Default)]
pub(super) struct KeyChanges<'a> {
    /// A request that is not a transaction. It is decoded only if its change is read, which a small write does not need.
    only: Option<(Decode, &'a [u8])>,
    /// The unread part of the innermost transaction, and of those around it.
    txn: Fields<'a>,
    outer: Vec<Fields<'a>>,
}

impl<'a> KeyChanges<'a> {
    /// `None` for an operation that changes no key.
    #[inline]
    pub(super) fn of_request(operation: Operation, body: &'a [u8]) -> Option<KeyChanges<'a>> {
        let decode: Decode = match operation {
            Operation::Put => put,
            Operation::DeleteRange => delete,
            Operation::LeaseRevoke => end_lease,
            Operation::Txn => return Some(KeyChanges { txn: Fields(body), ..KeyChanges::default() }),
            _ => return None,
        };
        Some(KeyChanges { only: Some((decode, body)), ..KeyChanges::default() })
    }

    /// For an entry of [`Proposal::wrap`](state::kv::Proposal::wrap), whose first field is the request.
    #[inline]
    pub(super) fn of_entry(operation: Operation, entry: &'a [u8]) -> Option<KeyChanges<'a>> {
        KeyChanges::of_request(operation, Fields(entry).next()?.bytes)
    }
}

impl<'a> Iterator for KeyChanges<'a> {
    type Item = KeyChange<'a>;

    fn next(&mut self) -> Option<KeyChange<'a>> {
        if let Some((decode, body)) = self.only.take() {
            return Some(decode(body));
        }
        loop {
            let Some(field) = self.txn.next() else {
                self.txn = self.outer.pop()?;
                continue;
            };
            let Some(request) = request_of(field) else { continue };
            match request.tag {
                REQUEST_PUT => return Some(put(request.bytes)),
                REQUEST_DELETE_RANGE => return Some(delete(request.bytes)),
                REQUEST_TXN => self.outer.push(std::mem::replace(&mut self.txn, Fields(request.bytes))),
                _ => {}
            }
        }
    }
}

/// The number of changes, if each is the put or the deletion of one key. Every write pays for this, so it skips the
/// fields of puts.
#[inline]
pub(super) fn count_single_keys(operation: Operation, body: &[u8]) -> Option<u64> {
    let is_single = |body| matches!(delete(body), KeyChange::Delete { range_end: [], .. });
    match operation {
        Operation::Put => Some(1),
        Operation::DeleteRange => is_single(body).then_some(1),
        Operation::Txn => {
            Fields(body).filter_map(request_of).try_fold(0, |keys, request| match request.tag {
                REQUEST_PUT => Some(keys + 1),
                REQUEST_DELETE_RANGE => is_single(request.bytes).then_some(keys + 1),
                REQUEST_TXN => None,
                _ => Some(keys),
            })
        }
        _ => None,
    }
}

/// The field of a `RequestOp`, if this field of a `TxnRequest` is one.
#[inline]
fn request_of(field: Field<'_>) -> Option<Field<'_>> {
    if matches!(field.tag, SUCCESS | FAILURE) { Fields(field.bytes).next() } else { None }
}

#[inline]
fn put(body: &[u8]) -> KeyChange<'_> {
    let mut key = &[][..];
    let mut value = &[][..];
    let mut lease = 0;
    for field in Fields(body) {
        match field.tag {
            KEY => key = field.bytes,
            VALUE => value = field.bytes,
            LEASE => lease = field.number.cast_signed(),
            _ => {}
        }
    }
    KeyChange::Put { key, value, lease }
}

fn delete(body: &[u8]) -> KeyChange<'_> {
    let bytes_of = |tag| last_field(body, tag).map_or(&[][..], |field| field.bytes);
    KeyChange::Delete { key: bytes_of(KEY), range_end: bytes_of(RANGE_END) }
}

fn end_lease(body: &[u8]) -> KeyChange<'_> {
    KeyChange::EndLease(last_field(body, ID).map_or(0, |field| field.number.cast_signed()))
}

fn last_field(message: &[u8], tag: u32) -> Option<Field<'_>> {
    Fields(message).filter(|field| field.tag == tag).last()
}

/// The unread fields of a message.
#[derive(Clone, Default)]
struct Fields<'a>(&'a [u8]);

#[derive(Clone, Copy)]
struct Field<'a> {
    tag: u32,
    /// Its value, or the length of its bytes.
    number: u64,
    bytes: &'a [u8],
}

impl<'a> Iterator for Fields<'a> {
    type Item = Field<'a>;

    #[inline]
    fn next(&mut self) -> Option<Field<'a>> {
        // A malformed field leaves no rest.
        let mut rest = std::mem::take(&mut self.0);
        if rest.is_empty() {
            return None;
        }
        let (tag, wire_type) = decode_key(&mut rest).ok()?;
        let number = decode_varint(&mut rest).ok()?;
        let bytes = match wire_type {
            WireType::Varint => &[][..],
            WireType::LengthDelimited => rest.split_off(..usize::try_from(number).ok()?)?,
            _ => return None,
        };
        self.0 = rest;
        Some(Field { tag, number, bytes })
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
    use prost::Message as _;

    use super::*;

    fn op(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    #[test]
    fn the_changes_of_all_branches_are_found() {
        let put = PutRequest { key: "a".into(), value: "1".into(), lease: -2, ..PutRequest::default() };
        let put = op(Request::RequestPut(put));
        let delete = |range_end: &'static str| {
            let request = DeleteRangeRequest { key: "b".into(), range_end: range_end.into(), prev_kv: true };
            op(Request::RequestDeleteRange(request))
        };
        let get = op(Request::RequestRange(RangeRequest::default()));
        let flat = TxnRequest { success: vec![put, get], failure: vec![delete("")], ..TxnRequest::default() };
        assert_eq!(count_single_keys(Operation::Txn, &flat.encode_to_vec()), Some(2));

        let success = vec![op(Request::RequestTxn(flat)), delete("c")];
        let nested = TxnRequest { success, ..TxnRequest::default() }.encode_to_vec();
        assert_eq!(count_single_keys(Operation::Txn, &nested), None);
        let expected = [
            KeyChange::Put { key: b"a", value: b"1", lease: -2 },
            KeyChange::Delete { key: b"b", range_end: b"" },
            KeyChange::Delete { key: b"b", range_end: b"c" },
        ];
        let found: Vec<_> = KeyChanges::of_request(Operation::Txn, &nested).unwrap().collect();
        assert_eq!(format!("{found:?}"), format!("{expected:?}"));

        for length in 0..nested.len() {
            assert!(KeyChanges::of_request(Operation::Txn, &nested[..length]).unwrap().count() < 3);
        }
    }
}

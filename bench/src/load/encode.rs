//! Encodes requests of `rpc.proto` field by field, which is cheaper than building prost messages.

use prost::encoding::{encode_varint, encoded_len_varint};

/// The branches of a `TxnRequest`, and the kinds of `RequestOp`.
pub(super) const SUCCESS: u8 = 2;
pub(super) const FAILURE: u8 = 3;
pub(super) const RANGE: u8 = 1;
pub(super) const PUT: u8 = 2;

pub(super) fn bytes(field: u8, value: &[u8], out: &mut Vec<u8>) {
    out.push(field << 3 | 2);
    encode_varint(value.len() as u64, out);
    out.extend_from_slice(value);
}

/// Appends a varint field, unless its value is 0.
pub(super) fn number(field: u8, value: u64, out: &mut Vec<u8>) {
    if value != 0 {
        choice(field, value, out);
    }
}

/// Appends a varint field of a `oneof`, which must be written even if it is 0.
pub(super) fn choice(field: u8, value: u64, out: &mut Vec<u8>) {
    out.push(field << 3);
    encode_varint(value, out);
}

pub(super) fn put(key: &[u8], value: &[u8], out: &mut Vec<u8>) {
    bytes(1, key, out);
    if !value.is_empty() {
        bytes(2, value, out);
    }
}

/// Appends a request of this `kind` to a branch of a transaction.
pub(super) fn operation(branch: u8, kind: u8, request: &[u8], out: &mut Vec<u8>) {
    out.push(branch << 3 | 2);
    encode_varint((1 + encoded_len_varint(request.len() as u64) + request.len()) as u64, out);
    bytes(kind, request, out);
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::PutRequest;
    use prost::Message;

    use super::*;

    #[test]
    fn encodes_puts_like_prost() {
        for value in [&b""[..], b"v", &[7; 300]] {
            let mut out = Vec::new();
            put(b"key", value, &mut out);
            let request =
                PutRequest { key: "key".into(), value: value.to_vec().into(), ..PutRequest::default() };
            assert_eq!(out, request.encode_to_vec());
        }
    }
}

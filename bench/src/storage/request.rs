//! Encodes requests of etcd's API into one reused buffer.

use graven::Request;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

// Fields of PutRequest and DeleteRangeRequest.
const KEY: u32 = 1;
const VALUE: u32 = 2;
// Fields of TxnRequest and RequestOp.
const SUCCESS: u32 = 2;
const REQUEST_PUT: u32 = 2;

#[derive(Clone, Copy, Default)]
enum Kind {
    Put,
    Delete,
    #[default]
    Txn,
}

#[derive(Default)]
pub(crate) struct RequestBuffer {
    kind: Kind,
    bytes: Vec<u8>,
}

impl RequestBuffer {
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) {
        self.begin(Kind::Put);
        self.field(KEY, key);
        self.field(VALUE, value);
    }

    pub(crate) fn delete(&mut self, key: &[u8]) {
        self.begin(Kind::Delete);
        self.field(KEY, key);
    }

    /// Starts a transaction without conditions.
    pub(crate) fn txn(&mut self) {
        self.begin(Kind::Txn);
    }

    pub(crate) fn put_in_txn(&mut self, key: &[u8], value: &[u8]) {
        let put_bytes = field_bytes(key.len()) + field_bytes(value.len());
        self.header(SUCCESS, field_bytes(put_bytes));
        self.header(REQUEST_PUT, put_bytes);
        self.field(KEY, key);
        self.field(VALUE, value);
    }

    pub(crate) fn get(&self) -> Request<'_> {
        match self.kind {
            Kind::Put => Request::Put(&self.bytes),
            Kind::Delete => Request::DeleteRange(&self.bytes),
            Kind::Txn => Request::Txn(&self.bytes),
        }
    }

    fn begin(&mut self, kind: Kind) {
        self.kind = kind;
        self.bytes.clear();
    }

    fn header(&mut self, field: u32, length: usize) {
        encode_key(field, WireType::LengthDelimited, &mut self.bytes);
        encode_varint(length as u64, &mut self.bytes);
    }

    fn field(&mut self, field: u32, contents: &[u8]) {
        self.header(field, contents.len());
        self.bytes.extend_from_slice(contents);
    }
}

/// The size of a field with contents of this length, and a number below 16.
fn field_bytes(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request::RequestPut;
    use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
    use prost::Message;

    use super::*;

    #[test]
    fn encodes_as_prost_does() {
        let put =
            |bytes| PutRequest { key: "k".into(), value: vec![7; bytes].into(), ..PutRequest::default() };
        let mut buffer = RequestBuffer::default();
        buffer.put(b"k", &[7; 256]);
        assert_eq!(buffer.bytes, put(256).encode_to_vec());
        buffer.delete(b"k");
        assert_eq!(
            buffer.bytes,
            DeleteRangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec()
        );
        buffer.txn();
        (1..300).for_each(|bytes| buffer.put_in_txn(b"k", &vec![7; bytes]));
        let success = (1..300).map(|bytes| RequestOp { request: Some(RequestPut(put(bytes))) }).collect();
        assert_eq!(buffer.bytes, TxnRequest { success, ..TxnRequest::default() }.encode_to_vec());
    }
}

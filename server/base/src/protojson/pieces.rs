//! From protobuf to JSON, for a message that arrives in pieces. Only an incomplete number or string is buffered.
//!
//! Fields are written in their order of arrival, so the values of a repeated field must be adjacent.

use api::schema::{Kind, Message};
use bytes::{Buf, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint};

use crate::protojson::write::{Members, write_fields};

/// The longest key and length of a field.
const MAX_FIELD_HEAD_BYTES: usize = 15;

/// Converts one message whose bytes arrive in pieces.
pub struct PieceWriter {
    input: BytesMut,
    /// The messages that have begun and not ended, the outermost first.
    open: Vec<OpenMessage>,
}

struct OpenMessage {
    of: &'static Message,
    /// The bytes of the fields that have not begun.
    remaining: usize,
    members: Members,
}

impl PieceWriter {
    /// Starts a message of `length` bytes.
    pub fn new(of: &'static Message, length: usize, out: &mut String) -> PieceWriter {
        let mut writer = PieceWriter { input: BytesMut::new(), open: Vec::new() };
        writer.begin(of, length, out);
        writer
    }

    /// Appends as much JSON as the bytes so far allow. `None` if they do not decode.
    pub fn write(&mut self, piece: &[u8], out: &mut String) -> Option<()> {
        self.input.extend_from_slice(piece);
        while let Some(message) = self.open.last_mut() {
            if message.remaining == 0 {
                message.members.close(out);
                self.open.pop();
                continue;
            }
            if self.input.len() < message.remaining.min(MAX_FIELD_HEAD_BYTES) {
                break;
            }
            let (number, head, length) = field_head(&self.input)?;
            let whole = head.checked_add(length).filter(|whole| *whole <= message.remaining)?;
            if let Some(field) = self.input.get(..whole) {
                write_fields(field, message.of, &mut message.members, out)?;
                message.remaining -= whole;
                self.input.advance(whole);
                continue;
            }
            let found = message.of.fields.iter().enumerate().find(|(_, field)| field.number == number);
            let Some((position, field)) = found else { break };
            let Kind::Message(of) = &field.kind else { break };
            message.members.name(position, field, out);
            message.remaining -= whole;
            self.input.advance(head);
            self.begin(of, length, out);
        }
        Some(())
    }

    fn begin(&mut self, of: &'static Message, length: usize, out: &mut String) {
        out.push('{');
        self.open.push(OpenMessage { of, remaining: length, members: Members::default() });
    }
}

/// The number of the first field, the bytes before its contents, and their length. A varint has no contents.
fn field_head(input: &[u8]) -> Option<(u32, usize, usize)> {
    let mut rest = input;
    let (number, wire_type) = decode_key(&mut rest).ok()?;
    let value = decode_varint(&mut rest).ok()?;
    let length = if wire_type == WireType::LengthDelimited { usize::try_from(value).ok()? } else { 0 };
    Some((number, input.len() - rest.len(), length))
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::response_op::Response;
    use api::etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp, TxnResponse};
    use api::mvccpb::KeyValue;
    use api::schema::CALLS;
    use prost::Message as _;

    use super::*;
    use crate::protojson::write::write;

    #[test]
    fn pieces_of_every_size_give_the_json_of_the_whole_message() {
        let header = Some(ResponseHeader { cluster_id: u64::MAX, revision: 3, ..ResponseHeader::default() });
        let kv =
            |size| KeyValue { key: "k".into(), value: vec![7; size].into(), lease: -1, ..Default::default() };
        let kvs = vec![kv(0), KeyValue::default(), kv(200), kv(1)];
        let op = |response| ResponseOp { response: Some(response) };
        let range = op(Response::ResponseRange(RangeResponse { header, kvs, more: true, count: 9 }));
        let txn = |responses| TxnResponse { header, succeeded: true, responses };
        let nested = op(Response::ResponseTxn(txn(vec![range.clone(), ResponseOp::default()])));
        let bytes = txn(vec![range.clone(), nested, range]).encode_to_vec();
        let of = CALLS.iter().find(|call| call.path == "/etcdserverpb.KV/Txn").unwrap().response;
        let mut whole = String::new();
        write(&bytes, of, &mut whole).unwrap();
        for size in 1..=bytes.len() {
            let mut out = String::new();
            let mut writer = PieceWriter::new(of, bytes.len(), &mut out);
            bytes.chunks(size).for_each(|piece| writer.write(piece, &mut out).unwrap());
            assert_eq!(out, whole, "pieces of {size} bytes");
        }
    }
}

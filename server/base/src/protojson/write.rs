//! From protobuf to JSON.

use api::schema::{Enum, Field, Kind, Message};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint};

/// Appends `bytes`, a message of type `of`, as JSON. Fields are in declaration order, and default values are omitted.
/// `None` if the bytes do not decode.
pub fn write(bytes: &[u8], of: &'static Message, out: &mut String) -> Option<()> {
    let mut levels = vec![Level::read(bytes, of)?];
    out.push('{');
    while let Some(level) = levels.last_mut() {
        let Some((position, value)) = level.found.get(level.next).copied() else {
            level.members.close(out);
            levels.pop();
            continue;
        };
        let field = &level.of.fields[position];
        level.members.name(position, field, out);
        level.next += 1;
        match (value, &field.kind) {
            (Value::Bytes(bytes), Kind::Message(of)) => {
                levels.push(Level::read(bytes, of)?);
                out.push('{');
            }
            (value, kind) => append_scalar(value, kind, out)?,
        }
    }
    Some(())
}

/// Appends some complete fields of a message whose object is open.
fn write_fields(bytes: &[u8], of: &'static Message, members: &mut Members, out: &mut String) -> Option<()> {
    for (position, value) in Level::read(bytes, of)?.found {
        let field = &of.fields[position];
        members.name(position, field, out);
        match (value, &field.kind) {
            (Value::Bytes(bytes), Kind::Message(of)) => write(bytes, of, out)?,
            (value, kind) => append_scalar(value, kind, out)?,
        }
    }
    Some(())
}

fn append_scalar(value: Value<'_>, kind: &Kind, out: &mut String) -> Option<()> {
    match (value, kind) {
        (Value::Bytes(bytes), Kind::String) => append_text(std::str::from_utf8(bytes).ok()?, out),
        (Value::Bytes(bytes), _) => {
            out.push('"');
            STANDARD.encode_string(bytes, out);
            out.push('"');
        }
        (Value::Number(number), kind) => append_number(number, kind, out),
    }
    Some(())
}

#[derive(Clone, Copy)]
enum Value<'b> {
    Number(u64),
    Bytes(&'b [u8]),
}

struct Level<'b> {
    of: &'static Message,
    /// (field position, value) for each value.
    found: Vec<(usize, Value<'b>)>,
    next: usize,
    members: Members,
}

impl<'b> Level<'b> {
    fn read(mut bytes: &'b [u8], of: &'static Message) -> Option<Level<'b>> {
        let mut found: Vec<(usize, Value<'b>)> = Vec::new();
        while bytes.has_remaining() {
            let (number, wire_type) = decode_key(&mut bytes).ok()?;
            let value = match wire_type {
                WireType::Varint => Value::Number(decode_varint(&mut bytes).ok()?),
                WireType::LengthDelimited => {
                    let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                    let (value, rest) = bytes.split_at_checked(length)?;
                    bytes = rest;
                    Value::Bytes(value)
                }
                // These messages use no other wire type.
                _ => return None,
            };
            let Some(position) = of.fields.iter().position(|field| field.number == number) else { continue };
            let field = &of.fields[position];
            let is_default = match (value, &field.kind) {
                (_, Kind::Message(_)) => false,
                (Value::Number(number), _) => number == 0,
                (Value::Bytes(bytes), _) => bytes.is_empty(),
            };
            if is_default && !field.repeated && field.oneof.is_none() {
                continue;
            }
            match (value, &field.kind) {
                (Value::Bytes(packed), Kind::Bool | Kind::Enum(_) | Kind::Int32 | Kind::Int64)
                | (Value::Bytes(packed), Kind::Uint32 | Kind::Uint64) => {
                    let mut packed = packed;
                    while packed.has_remaining() {
                        found.push((position, Value::Number(decode_varint(&mut packed).ok()?)));
                    }
                }
                _ => found.push((position, value)),
            }
        }
        if !found.is_sorted_by_key(|(position, _)| *position) {
            found.sort_by_key(|(position, _)| *position);
        }
        Some(Level { of, found, next: 0, members: Members::default() })
    }
}

/// The punctuation between the members of an object.
#[derive(Default)]
pub(crate) struct Members {
    has_any: bool,
    /// The position of the field whose array is open.
    list: Option<usize>,
}

impl Members {
    pub(crate) fn close(&self, out: &mut String) {
        out.push_str(if self.list.is_some() { "]}" } else { "}" });
    }

    /// Appends what precedes a value of this field.
    pub(crate) fn name(&mut self, position: usize, field: &Field, out: &mut String) {
        if self.list == Some(position) {
            return out.push(',');
        }
        if self.list.take().is_some() {
            out.push(']');
        }
        if std::mem::replace(&mut self.has_any, true) {
            out.push(',');
        }
        out.push('"');
        out.push_str(field.name);
        out.push_str("\":");
        if field.repeated {
            out.push('[');
            self.list = Some(position);
        }
    }
}

/// 64-bit numbers are strings, because JavaScript cannot represent them.
fn append_number(number: u64, kind: &Kind, out: &mut String) {
    let text = match kind {
        Kind::Bool => (number != 0).to_string(),
        Kind::Int64 => format!("\"{}\"", number.cast_signed()),
        Kind::Uint64 => format!("\"{number}\""),
        Kind::Uint32 => (number as u32).to_string(),
        Kind::Enum(Enum(values)) => match values.iter().find(|(_, known)| *known == number as i32) {
            Some((name, _)) => format!("\"{name}\""),
            None => (number as i32).to_string(),
        },
        _ => (number as i32).to_string(),
    };
    out.push_str(&text);
}

/// Appends `text` as a JSON string. It runs for each string of a response, and serde_json would allocate a copy.
pub fn append_text(text: &str, out: &mut String) {
    out.push('"');
    let mut rest = text;
    while let Some(at) = rest.find(|c| c < ' ' || c == '"' || c == '\\') {
        out.push_str(&rest[..at]);
        match rest.as_bytes()[at] {
            b'"' => out.push_str("\\\""),
            b'\\' => out.push_str("\\\\"),
            0x08 => out.push_str("\\b"),
            0x0c => out.push_str("\\f"),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            other => out.push_str(&format!("\\u{other:04x}")),
        }
        rest = &rest[at + 1..];
    }
    out.push_str(rest);
    out.push('"');
}

/// Escapes HTML characters, as Go's `encoding/json` does.
pub fn escape_for_html(json: String) -> String {
    const SPECIAL: [char; 5] = ['<', '>', '&', '\u{2028}', '\u{2029}'];
    if !json.contains(SPECIAL) {
        return json;
    }
    let escaped = json.chars().map(|c| match SPECIAL.contains(&c) {
        true => format!("\\u{:04x}", u32::from(c)),
        false => c.to_string(),
    });
    escaped.collect()
}

/// The longest key and length of a field.
const MAX_FIELD_HEAD_BYTES: usize = 15;

/// Converts one message whose bytes arrive in pieces.
///
/// Fields are written in their order of arrival, so the values of a repeated field must be adjacent.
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
    use api::etcdserverpb::response_op::{self, Response};
    use api::etcdserverpb::{
        LeaseTimeToLiveResponse, Member, MemberListResponse, RangeResponse, ResponseHeader, ResponseOp,
        TxnResponse, WatchResponse,
    };
    use api::mvccpb::{Event, KeyValue};
    use api::schema::CALLS;
    use prost::Message as _;

    use super::*;

    fn json(path: &str, message: &impl prost::Message) -> String {
        let of = CALLS.iter().find(|call| call.path == path).expect("a method").response;
        let mut out = String::new();
        write(&message.encode_to_vec(), of, &mut out).expect("such a message");
        out
    }

    #[test]
    fn responses_match_protojson() {
        let header = Some(ResponseHeader { cluster_id: u64::MAX, member_id: 2, revision: 3, raft_term: 0 });
        let kv = |key: &'static str| KeyValue { key: key.into(), version: 1, ..KeyValue::default() };
        let response = RangeResponse { header, kvs: vec![kv("a"), kv("b?>")], more: true, count: 9 };
        assert_eq!(
            json("/etcdserverpb.KV/Range", &response),
            r#"{"header":{"cluster_id":"18446744073709551615","member_id":"2","revision":"3"},"kvs":[{"key":"YQ==","version":"1"},{"key":"Yj8+","version":"1"}],"more":true,"count":"9"}"#
        );
        let event = Event { r#type: 1, kv: Some(kv("a")), prev_kv: None };
        let response = WatchResponse { events: vec![event, Event::default()], ..WatchResponse::default() };
        assert_eq!(
            json("/etcdserverpb.Watch/Watch", &response),
            r#"{"events":[{"type":"DELETE","kv":{"key":"YQ==","version":"1"}},{}]}"#
        );
        let member = Member {
            id: 7,
            name: "a\"\\\n\u{1}\u{e9}<".into(),
            peer_urls: vec!["http://x".into(), String::new()],
            ..Member::default()
        };
        let response = MemberListResponse { header: None, members: vec![member] };
        assert_eq!(
            json("/etcdserverpb.Cluster/MemberList", &response),
            "{\"members\":[{\"ID\":\"7\",\"name\":\"a\\\"\\\\\\n\\u0001\u{e9}<\",\"peerURLs\":[\"http://x\",\"\"]}]}"
        );
        let response =
            LeaseTimeToLiveResponse { ttl: -1, granted_ttl: 5, ..LeaseTimeToLiveResponse::default() };
        assert_eq!(
            json("/etcdserverpb.Lease/LeaseTimeToLive", &response),
            r#"{"TTL":"-1","grantedTTL":"5"}"#
        );
    }

    #[test]
    fn thousands_of_levels_take_no_stack() {
        let levels = 3000;
        let mut bytes = Vec::new();
        for _ in 0..levels {
            let (mut op, mut txn) = (Vec::new(), Vec::new());
            prost::encoding::bytes::encode(4, &bytes, &mut op);
            prost::encoding::bytes::encode(3, &op, &mut txn);
            bytes = txn;
        }
        let of = CALLS.iter().find(|call| call.path == "/etcdserverpb.KV/Txn").expect("it is there").response;
        let mut out = String::new();
        write(&bytes, of, &mut out).expect("such a message");
        assert_eq!(out.matches("response_txn").count(), levels);
        let flat = ResponseOp { response: Some(response_op::Response::ResponseTxn(TxnResponse::default())) };
        let flat = TxnResponse { responses: vec![flat], ..TxnResponse::default() };
        assert_eq!(json("/etcdserverpb.KV/Txn", &flat), r#"{"responses":[{"response_txn":{}}]}"#);
    }

    #[test]
    fn html_is_escaped_in_streams() {
        assert_eq!(
            escape_for_html("{\"a\":\"<b>&\u{2028}\"}".into()),
            r#"{"a":"\u003cb\u003e\u0026\u2028"}"#
        );
    }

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

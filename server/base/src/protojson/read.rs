//! From JSON to protobuf.

use api::schema::{Enum, Field, Kind, Message};
use base64::Engine;
use base64::alphabet::{Alphabet, STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use crate::protojson::tokens::{Token, TokenKind, Tokens};

/// Encodes a JSON value as the message `of`. `Values` has already checked its syntax. The error is for the client.
pub fn read(value: &[u8], of: &'static Message) -> Result<Vec<u8>, String> {
    let mut reader =
        Reader { tokens: Tokens::new(value), out: MessageBuilder::default(), levels: vec![Level::new(of)] };
    reader.run().map(|()| reader.out.finish())
}

struct Level {
    of: &'static Message,
    /// A bit for each field already seen, by position.
    seen: u64,
    oneofs: Vec<&'static str>,
    /// The field whose array is open.
    list: Option<&'static Field>,
}

impl Level {
    fn new(of: &'static Message) -> Level {
        Level { of, seen: 0, oneofs: Vec::new(), list: None }
    }
}

struct Reader<'v> {
    tokens: Tokens<'v>,
    out: MessageBuilder,
    levels: Vec<Level>,
}

impl Reader<'_> {
    fn run(&mut self) -> Result<(), String> {
        self.expect(&TokenKind::ObjectOpen)?;
        while let Some(level) = self.levels.last_mut() {
            let token = self.tokens.next()?;
            if let Some(field) = level.list {
                match token.is {
                    TokenKind::ArrayClose => level.list = None,
                    TokenKind::ObjectOpen => self.enter(field),
                    _ => return self.tokens.unexpected(&token),
                }
                continue;
            }
            match &token.is {
                TokenKind::ObjectClose => {
                    self.levels.pop();
                    if !self.levels.is_empty() {
                        self.out.close();
                    }
                }
                TokenKind::Text(name) => self.field(name, &token)?,
                _ => return self.tokens.unexpected(&token),
            }
        }
        Ok(())
    }

    fn expect(&mut self, is: &TokenKind<'_>) -> Result<(), String> {
        let token = self.tokens.next()?;
        if token.is == *is { Ok(()) } else { self.tokens.unexpected(&token) }
    }

    fn enter(&mut self, field: &'static Field) {
        if let Kind::Message(of) = &field.kind {
            self.out.open(field.number);
            self.levels.push(Level::new(of));
        }
    }

    fn field(&mut self, name: &str, token: &Token<'_>) -> Result<(), String> {
        let level = self.levels.last_mut().expect("a field belongs to a message");
        let fields = level.of.fields;
        let by_json_name = fields.iter().position(|field| field.json_name == name);
        let Some(position) = by_json_name.or_else(|| fields.iter().position(|field| field.name == name))
        else {
            return self.tokens.skip();
        };
        let field = &fields[position];
        if level.seen & 1 << position != 0 {
            return self.tokens.invalid(token, &format!("duplicate field {}", token.raw()));
        }
        level.seen |= 1 << position;
        if self.tokens.peek() == b'n' {
            return self.tokens.next().map(drop);
        }
        let is_message = matches!(field.kind, Kind::Message(_));
        if field.repeated {
            self.expect(&TokenKind::ArrayOpen)?;
            if is_message {
                self.levels.last_mut().expect("it was there just now").list = Some(field);
                return Ok(());
            }
            while self.tokens.peek() != b']' {
                self.scalar(field)?;
            }
            return self.expect(&TokenKind::ArrayClose);
        }
        if let Some(oneof) = field.oneof {
            if level.oneofs.contains(&oneof) {
                let text = format!("error parsing {}, oneof {oneof} is already set", token.raw());
                return self.tokens.invalid(token, &text);
            }
            level.oneofs.push(oneof);
        }
        if is_message {
            self.expect(&TokenKind::ObjectOpen)?;
            self.enter(field);
            return Ok(());
        }
        self.scalar(field)
    }

    /// Reads one scalar. A default value is omitted, as in protobuf.
    fn scalar(&mut self, field: &'static Field) -> Result<(), String> {
        let token = self.tokens.next()?;
        let keeps_default = field.repeated || field.oneof.is_some();
        let done = match (&field.kind, &token.is) {
            (Kind::Bytes, TokenKind::Text(text)) => {
                decode(text).map(|bytes| self.text(field, &bytes, keeps_default)).is_some()
            }
            (Kind::String, TokenKind::Text(text)) => {
                self.text(field, text.as_bytes(), keeps_default);
                true
            }
            (Kind::Enum(Enum(values)), TokenKind::Text(name)) => {
                // An unknown enum name is ignored.
                if let Some((_, number)) = values.iter().find(|(known, _)| **known == **name) {
                    self.number(field, i64::from(*number).cast_unsigned(), keeps_default);
                }
                true
            }
            (kind, is) => {
                let number = match is {
                    TokenKind::Bool(value) if matches!(kind, Kind::Bool) => Some(u64::from(*value)),
                    TokenKind::Number => whole(kind, token.raw),
                    TokenKind::Text(text) => whole(kind, text.as_bytes()),
                    _ => None,
                };
                number.map(|number| self.number(field, number, keeps_default)).is_some()
            }
        };
        if done {
            return Ok(());
        }
        let text =
            format!("invalid value for {} field {}: {}", name(&field.kind), field.json_name, token.raw());
        self.tokens.invalid(&token, &text)
    }

    fn text(&mut self, field: &Field, value: &[u8], keeps_default: bool) {
        if keeps_default || !value.is_empty() {
            self.out.bytes(field.number, value);
        }
    }

    fn number(&mut self, field: &Field, value: u64, keeps_default: bool) {
        if keeps_default || value != 0 {
            self.out.varint(field.number, value);
        }
    }
}

/// The varint value of a number, if it fits the field.
fn whole(kind: &Kind, text: &[u8]) -> Option<u64> {
    let value = integer(text)?;
    match kind {
        Kind::Int32 | Kind::Enum(_) => {
            i32::try_from(value).ok().map(|value| i64::from(value).cast_unsigned())
        }
        Kind::Uint32 => u32::try_from(value).ok().map(u64::from),
        Kind::Int64 => i64::try_from(value).ok().map(i64::cast_unsigned),
        Kind::Uint64 => u64::try_from(value).ok(),
        _ => None,
    }
}

fn name(kind: &Kind) -> &'static str {
    match kind {
        Kind::Bool => "bool",
        Kind::Int32 => "int32",
        Kind::Uint32 => "uint32",
        Kind::Int64 => "int64",
        Kind::Uint64 => "uint64",
        Kind::String => "string",
        Kind::Bytes => "bytes",
        Kind::Enum(_) => "enum",
        Kind::Message(_) => "message",
    }
}

/// Decodes base64 in either alphabet. As in Go, the length decides whether it is padded, and line breaks are ignored.
fn decode(text: &str) -> Option<Vec<u8>> {
    const fn engine(alphabet: &Alphabet, padding: DecodePaddingMode) -> GeneralPurpose {
        let config = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
        GeneralPurpose::new(alphabet, config.with_decode_padding_mode(padding))
    }
    const PADDED: DecodePaddingMode = DecodePaddingMode::RequireCanonical;
    const BARE: DecodePaddingMode = DecodePaddingMode::RequireNone;
    static ENGINES: [GeneralPurpose; 4] = [
        engine(&STANDARD, PADDED),
        engine(&STANDARD, BARE),
        engine(&URL_SAFE, PADDED),
        engine(&URL_SAFE, BARE),
    ];
    let for_urls = text.contains(['-', '_']);
    let engine = &ENGINES[2 * usize::from(for_urls) + usize::from(!text.len().is_multiple_of(4))];
    if text.contains(['\r', '\n']) {
        return engine.decode(text.replace(['\r', '\n'], "")).ok();
    }
    engine.decode(text).ok()
}

/// Builds a protobuf message from fields that arrive in order.
///
/// A length precedes its contents but is known only after them. So the lengths are recorded and inserted in one pass at
/// the end; moving the contents each time would cost time proportional to the nesting depth.
#[derive(Default)]
struct MessageBuilder {
    /// Everything but the lengths of nested messages.
    out: Vec<u8>,
    /// (offset in `out`, length) for each nested message, in order of offset.
    lengths: Vec<(usize, usize)>,
    /// For each open message: its index in `lengths`, and the bytes of the length prefixes inside it.
    open: Vec<(usize, usize)>,
}

impl MessageBuilder {
    /// A number, boolean or enum.
    fn varint(&mut self, field: u32, value: u64) {
        encode_key(field, WireType::Varint, &mut self.out);
        encode_varint(value, &mut self.out);
    }

    fn bytes(&mut self, field: u32, value: &[u8]) {
        encode_key(field, WireType::LengthDelimited, &mut self.out);
        encode_varint(value.len() as u64, &mut self.out);
        self.out.extend_from_slice(value);
    }

    /// Starts a nested message, which lasts until `close`.
    fn open(&mut self, field: u32) {
        encode_key(field, WireType::LengthDelimited, &mut self.out);
        self.open.push((self.lengths.len(), 0));
        self.lengths.push((self.out.len(), 0));
    }

    /// Ends the innermost open message.
    fn close(&mut self) {
        let (number, within) = self.open.pop().expect("each end has a beginning");
        let (started, length) = &mut self.lengths[number];
        *length = self.out.len() - *started + within;
        let own = encoded_len_varint(*length as u64);
        if let Some((_, outer)) = self.open.last_mut() {
            *outer += within + own;
        }
    }

    fn finish(self) -> Vec<u8> {
        debug_assert!(self.open.is_empty());
        if self.lengths.is_empty() {
            return self.out;
        }
        let mut whole = Vec::with_capacity(self.out.len() + 5 * self.lengths.len());
        let mut done = 0;
        for (position, length) in self.lengths {
            whole.extend_from_slice(&self.out[done..position]);
            encode_varint(length as u64, &mut whole);
            done = position;
        }
        whole.extend_from_slice(&self.out[done..]);
        whole
    }
}

/// Parses integers as protojson does: `100`, `1e2` and `100.0` are equal.
///
/// Parses the integer at the start of `text`. Trailing bytes are ignored, unless they could be part of a number.
fn integer(text: &[u8]) -> Option<i128> {
    let (negative, rest) = match text {
        [b'-', rest @ ..] => (true, rest),
        _ => (false, text),
    };
    let (whole, rest) = match rest {
        // No leading zeros.
        [b'0', rest @ ..] => (&[][..], rest),
        [b'1'..=b'9', ..] => digits(rest),
        _ => return None,
    };
    let (fraction, rest) = match rest {
        [b'.', more @ ..] if more.first().is_some_and(u8::is_ascii_digit) => digits(more),
        _ => (&[][..], rest),
    };
    let (exponent, rest) = match rest {
        [b'e' | b'E', b'+' | b'-'] => return None,
        [b'e' | b'E', sign @ (b'+' | b'-'), more @ ..] => {
            let (count, rest) = digits(more);
            (if *sign == b'-' { -small(count)? } else { small(count)? }, rest)
        }
        [b'e' | b'E', more @ ..] if !more.is_empty() => {
            let (count, rest) = digits(more);
            (small(count)?, rest)
        }
        _ => (0, rest),
    };
    if rest.first().is_some_and(|byte| byte.is_ascii_alphanumeric() || b"-+._".contains(byte)) {
        return None;
    }
    let value = shifted(whole, trimmed(fraction), exponent)?;
    Some(if negative { -value } else { value })
}

fn digits(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count())
}

fn small(digits: &[u8]) -> Option<i64> {
    if digits.is_empty() {
        return Some(0);
    }
    std::str::from_utf8(digits).ok()?.parse::<i32>().ok().map(i64::from)
}

fn trimmed(fraction: &[u8]) -> &[u8] {
    let zeros = fraction.iter().rev().take_while(|digit| **digit == b'0').count();
    &fraction[..fraction.len() - zeros]
}

/// Shifts the decimal point by `exponent`; `None` if a fraction remains.
fn shifted(whole: &[u8], fraction: &[u8], exponent: i64) -> Option<i128> {
    /// The digits of the largest 64-bit number.
    const MAX_DIGITS: i64 = 20;
    if whole.is_empty() && fraction.is_empty() {
        return Some(0);
    }
    if exponent < 0 {
        let left = usize::try_from(whole.len() as i64 + exponent).ok().filter(|left| *left > 0)?;
        let cut = &whole[left..];
        let is_whole = fraction.is_empty() && cut.iter().all(|digit| *digit == b'0');
        return if is_whole { value(&whole[..left], &[]) } else { None };
    }
    let zeros = exponent - fraction.len() as i64;
    if zeros < 0 || whole.len() as i64 + exponent > MAX_DIGITS {
        return None;
    }
    value(whole, fraction)?.checked_mul(10_i128.checked_pow(u32::try_from(zeros).ok()?)?)
}

fn value(whole: &[u8], fraction: &[u8]) -> Option<i128> {
    let mut digits = whole.iter().chain(fraction);
    digits.try_fold(0_i128, |sum, digit| sum.checked_mul(10)?.checked_add(i128::from(digit - b'0')))
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{
        Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, compare,
        request_op, watch_request,
    };
    use api::schema::CALLS;
    use prost::Message as _;

    use super::*;

    fn request(path: &str) -> &'static Message {
        CALLS.iter().find(|call| call.path == path).expect("a method").request
    }

    fn range(json: &str) -> Result<RangeRequest, String> {
        let bytes = read(json.as_bytes(), request("/etcdserverpb.KV/Range"))?;
        Ok(RangeRequest::decode(&bytes[..]).expect("protobuf"))
    }

    #[test]
    fn spellings_that_mean_the_same() {
        let expected = RangeRequest {
            key: "a?>".into(),
            limit: 100,
            sort_order: 2,
            keys_only: true,
            ..RangeRequest::default()
        };
        let cases = [
            r#"{"key":"YT8+","limit":"100","sort_order":"DESCEND","keys_only":true}"#,
            r#"{"key":"YT8-","limit":100,"sortOrder":2,"keysOnly":true,"unknown":{"a":[1,{}]}}"#,
            r#"{"\u006bey":"YT8\u002b","limit":1e2,"sort_order":2.0,"keys_only":true,"range_end":null}"#,
            " {\n\"key\" : \"YT\\n8+\" , \"limit\":\"1e2\",\"sort_order\":2,\"keysOnly\":true,\"revision\":0}",
        ];
        for json in cases {
            assert_eq!(range(json), Ok(expected.clone()), "{json}");
        }
        assert_eq!(range("{}"), Ok(RangeRequest::default()));
        assert_eq!(range(r#"{"sort_order":"SIDEWAYS"}"#), Ok(RangeRequest::default()));
    }

    #[test]
    fn errors_name_the_position() {
        let cases = [
            (r#"{"key":1}"#, "proto: (line 1:8): invalid value for bytes field key: 1"),
            (r#"{"key":"a"}"#, "proto: (line 1:8): invalid value for bytes field key: \"a\""),
            ("{\n \"limit\":\"x\"}", "proto: (line 2:10): invalid value for int64 field limit: \"x\""),
            (r#"{"limit":1.5}"#, "proto: (line 1:10): invalid value for int64 field limit: 1.5"),
            (r#"{"sort_order":true}"#, "proto: (line 1:15): invalid value for enum field sortOrder: true"),
            (
                r#"{"serializable":"true"}"#,
                "proto: (line 1:17): invalid value for bool field serializable: \"true\"",
            ),
            (r#"{"key":"","key":""}"#, "proto: (line 1:11): duplicate field \"key\""),
            (r#"{"key":{}}"#, "proto: (line 1:8): invalid value for bytes field key: {"),
            ("[]", "proto: syntax error (line 1:1): unexpected token ["),
            ("null", "proto: syntax error (line 1:1): unexpected token null"),
            (
                r#"{"x":"\ud800 and more"}"#,
                "proto: syntax error (line 1:6): invalid escape code \" and m\" in string",
            ),
        ];
        for (json, expected) in cases {
            assert_eq!(range(json), Err(expected.to_owned()), "{json}");
        }
        let watch =
            read(br#"{"create_request":{},"cancel_request":{}}"#, request("/etcdserverpb.Watch/Watch"));
        let text = "proto: (line 1:22): error parsing \"cancel_request\", oneof etcdserverpb.WatchRequest.request_union is already set";
        assert_eq!(watch, Err(text.to_owned()));
        let cut = [&b"{\"key\":\""[..], &[0xff], b"\"}"].concat();
        let text = "proto: syntax error (line 1:8): invalid UTF-8 in string";
        assert_eq!(read(&cut, request("/etcdserverpb.KV/Range")), Err(text.to_owned()));
    }

    #[test]
    fn messages_within_messages() {
        let json = r#"{"compare":[{"target":"CREATE","key":"Zm9v","createRevision":"0"}],
            "success":[{"requestPut":{"key":"Zm9v","value":"YmFy"}},{"request_txn":{"failure":[{}]}}]}"#;
        let put = PutRequest { key: "foo".into(), value: "bar".into(), ..PutRequest::default() };
        let nested = TxnRequest { failure: vec![RequestOp::default()], ..TxnRequest::default() };
        let op = |request| RequestOp { request: Some(request) };
        let expected = TxnRequest {
            compare: vec![Compare {
                target: compare::CompareTarget::Create as i32,
                key: "foo".into(),
                target_union: Some(compare::TargetUnion::CreateRevision(0)),
                ..Compare::default()
            }],
            success: vec![
                op(request_op::Request::RequestPut(put)),
                op(request_op::Request::RequestTxn(nested)),
            ],
            failure: Vec::new(),
        };
        let bytes = read(json.as_bytes(), request("/etcdserverpb.KV/Txn")).expect("valid");
        assert_eq!(TxnRequest::decode(&bytes[..]).expect("protobuf"), expected);

        let json = br#"{"create_request":{"key":"Zm9v","filters":["NODELETE",0]}}"#;
        let create =
            WatchCreateRequest { key: "foo".into(), filters: vec![1, 0], ..WatchCreateRequest::default() };
        let expected =
            WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
        let bytes = read(json, request("/etcdserverpb.Watch/Watch")).expect("valid");
        assert_eq!(WatchRequest::decode(&bytes[..]).expect("protobuf"), expected);
    }

    #[test]
    fn thousands_of_levels_take_no_stack() {
        let levels = 3000;
        let json = r#"{"success":[{"request_txn":"#.repeat(levels) + "{}" + &"}]}".repeat(levels);
        let bytes = read(json.as_bytes(), request("/etcdserverpb.KV/Txn")).expect("valid");
        let txn = state::kv::Txn::decode_request(bytes.into()).map_err(drop).expect("protobuf");
        assert_eq!(txn.parts().len(), levels + 1);
    }

    #[test]
    fn no_request_has_more_than_64_fields() {
        assert!(CALLS.iter().all(|call| call.request.fields.len() <= 64));
    }

    #[test]
    fn nested_messages_as_prost_writes_them() {
        let mut expected = TxnRequest::default();
        for _ in 0..40 {
            let op = RequestOp { request: Some(request_op::Request::RequestTxn(expected)) };
            expected = TxnRequest { success: vec![op.clone(), op], ..TxnRequest::default() };
            if expected.encoded_len() > 100_000 {
                break;
            }
        }
        fn append(out: &mut MessageBuilder, txn: &TxnRequest) {
            for op in &txn.success {
                let Some(request_op::Request::RequestTxn(nested)) = &op.request else { unreachable!() };
                out.open(2);
                out.open(4);
                append(out, nested);
                out.close();
                out.close();
            }
        }
        let mut out = MessageBuilder::default();
        append(&mut out, &expected);
        assert_eq!(out.finish(), expected.encode_to_vec());
    }

    #[test]
    fn whole_numbers_in_every_spelling() {
        let cases: [(&str, Option<i128>); 24] = [
            ("0", Some(0)),
            ("-0", Some(0)),
            ("12", Some(12)),
            ("-9223372036854775808", Some(-9_223_372_036_854_775_808)),
            ("1e2", Some(100)),
            ("1.5E+1", Some(15)),
            ("100.0", Some(100)),
            ("1200e-2", Some(12)),
            ("0.5e1", Some(5)),
            ("0e-7", Some(0)),
            ("12 34", Some(12)),
            ("12,", Some(12)),
            ("1.5", None),
            ("1e-1", None),
            ("1e21", None),
            ("1e99999999999", None),
            ("012", None),
            ("1_000", None),
            ("1e", None),
            ("1e+", None),
            ("", None),
            ("-", None),
            ("+1", None),
            ("x", None),
        ];
        for (text, expected) in cases {
            assert_eq!(integer(text.as_bytes()), expected, "{text}");
        }
    }
}

//! Builds the bytes that a client sends, valid or not.

use std::fmt;

use net::http2::frame::{self, flag, kind};

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Field {
    pub(crate) name: Vec<u8>,
    pub(crate) value: Vec<u8>,
}

impl Field {
    pub(crate) fn new(name: &[u8], value: &[u8]) -> Field {
        Field { name: name.to_vec(), value: value.to_vec() }
    }
}

impl fmt::Debug for Field {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={:.80}", self.name.escape_ascii(), self.value.escape_ascii().to_string())
    }
}

/// Parses `name=value|name=value`.
pub(crate) fn fields(text: &str) -> Vec<Field> {
    let pairs = text.split_terminator('|').map(|field| field.split_once('=').unwrap());
    pairs.map(|(name, value)| Field::new(name.as_bytes(), value.as_bytes())).collect()
}

pub(crate) fn hex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// Appends an HPACK integer with a prefix of `bits`. The higher bits come from `first`.
pub(crate) fn integer(value: usize, bits: u8, first: u8, out: &mut Vec<u8>) {
    let prefix_max = (1 << bits) - 1;
    out.push(first | value.min(prefix_max) as u8);
    if let Some(mut rest) = value.checked_sub(prefix_max) {
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
}

/// A header block that does not use the dynamic table.
pub(crate) fn block(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    fields(text)
        .iter()
        .for_each(|field| net::http2::hpack::write_literal(&field.name, &field.value, &mut out));
    out
}

pub(crate) fn raw(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frame::write(kind, flags, stream, payload, &mut out);
    out
}

/// A HEADERS frame, with CONTINUATION frames if it needs them.
pub(crate) fn headers(stream: u32, flags: u8, text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    frame::write_header_block(stream, flags, &block(text), frame::DEFAULT_FRAME_BYTES, &mut out);
    out
}

/// The fields of a valid request. `echo::Action` lists the paths.
pub(crate) fn post(path: &str) -> String {
    format!(":method=POST|:scheme=http|:path={path}|:authority=member")
}

/// Opens a stream and leaves its request incomplete.
pub(crate) fn open(stream: u32, path: &str) -> Vec<u8> {
    headers(stream, 0, &post(path))
}

/// A complete request without a body.
pub(crate) fn request(stream: u32, path: &str) -> Vec<u8> {
    headers(stream, flag::END_STREAM, &post(path))
}

pub(crate) fn data(stream: u32, flags: u8, payload: &[u8]) -> Vec<u8> {
    raw(kind::DATA, flags, stream, payload)
}

pub(crate) fn settings(values: &[(u16, u32)]) -> Vec<u8> {
    let mut out = Vec::new();
    frame::write_settings(values, &mut out);
    out
}

pub(crate) fn reset(stream: u32, code: u32) -> Vec<u8> {
    raw(kind::RST_STREAM, 0, stream, &code.to_be_bytes())
}

pub(crate) fn window_update(stream: u32, increment: u32) -> Vec<u8> {
    raw(kind::WINDOW_UPDATE, 0, stream, &increment.to_be_bytes())
}

/// The payload of a PRIORITY frame.
pub(crate) fn depends_on(stream: u32) -> Vec<u8> {
    [&stream.to_be_bytes()[..], &[15]].concat()
}

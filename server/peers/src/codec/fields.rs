//! Fields of protobuf one by one, so that a repeated one can be counted before it is kept. Tags are below 16 where written.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use super::Malformed;

pub(super) enum Value {
    Number(u64),
    Bytes(Bytes),
    /// Of a fixed width; `raftpb` has none.
    Other,
}

impl Value {
    pub(super) fn number(self) -> Result<u64, Malformed> {
        if let Value::Number(number) = self { Ok(number) } else { Err(Malformed::Garbled) }
    }

    pub(super) fn bytes(self) -> Result<Bytes, Malformed> {
        if let Value::Bytes(bytes) = self { Ok(bytes) } else { Err(Malformed::Garbled) }
    }
}

/// Takes a field off the front: its tag and its value.
pub(super) fn next(rest: &mut Bytes) -> Result<Option<(u64, Value)>, Malformed> {
    if rest.is_empty() {
        return Ok(None);
    }
    let key = varint(rest)?;
    let value = match key & 7 {
        _ if key >> 3 == 0 => return Err(Malformed::Garbled),
        0 => Value::Number(varint(rest)?),
        1 => take(rest, 8).map(|_| Value::Other)?,
        2 => Value::Bytes(varint(rest).and_then(|length| take(rest, length))?),
        5 => take(rest, 4).map(|_| Value::Other)?,
        _ => return Err(Malformed::Garbled),
    };
    Ok(Some((key >> 3, value)))
}

fn varint(rest: &mut Bytes) -> Result<u64, Malformed> {
    decode_varint(rest).map_err(|_| Malformed::Garbled)
}

fn take(rest: &mut Bytes, length: u64) -> Result<Bytes, Malformed> {
    if length <= rest.len() as u64 { Ok(rest.split_to(length as usize)) } else { Err(Malformed::Garbled) }
}

pub(super) fn put_number(out: &mut BytesMut, tag: u8, number: u64) {
    out.put_u8(tag << 3);
    encode_varint(number, out);
}

/// Announces so many bytes.
pub(super) fn put_length(out: &mut BytesMut, tag: u8, length: usize) {
    out.put_u8(tag << 3 | 2);
    encode_varint(length as u64, out);
}

/// Nothing for none.
pub(super) fn put_bytes(out: &mut BytesMut, tag: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_length(out, tag, bytes.len());
        out.extend_from_slice(bytes);
    }
}

pub(super) fn number_size(number: u64) -> usize {
    1 + encoded_len_varint(number)
}

pub(super) fn bytes_size(bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { number_size(bytes.len() as u64) + bytes.len() }
}

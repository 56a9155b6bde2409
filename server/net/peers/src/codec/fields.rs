//! Protobuf fields one at a time, so that repeated ones are counted before being stored. Written tags are below 16.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use super::DecodeError;

pub(super) enum Value {
    Number(u64),
    Bytes(Bytes),
    /// A fixed-width value; `raftpb` has none.
    Other,
}

impl Value {
    pub(super) fn number(self) -> Result<u64, DecodeError> {
        if let Value::Number(number) = self { Ok(number) } else { Err(DecodeError::Garbled) }
    }

    pub(super) fn bytes(self) -> Result<Bytes, DecodeError> {
        if let Value::Bytes(bytes) = self { Ok(bytes) } else { Err(DecodeError::Garbled) }
    }
}

/// Consumes the next field and returns its tag and value.
pub(super) fn next(rest: &mut Bytes) -> Result<Option<(u64, Value)>, DecodeError> {
    if rest.is_empty() {
        return Ok(None);
    }
    let key = varint(rest)?;
    let value = match key & 7 {
        _ if key >> 3 == 0 => return Err(DecodeError::Garbled),
        0 => Value::Number(varint(rest)?),
        1 => take(rest, 8).map(|_| Value::Other)?,
        2 => Value::Bytes(varint(rest).and_then(|length| take(rest, length))?),
        5 => take(rest, 4).map(|_| Value::Other)?,
        _ => return Err(DecodeError::Garbled),
    };
    Ok(Some((key >> 3, value)))
}

fn varint(rest: &mut Bytes) -> Result<u64, DecodeError> {
    decode_varint(rest).map_err(|_| DecodeError::Garbled)
}

fn take(rest: &mut Bytes, length: u64) -> Result<Bytes, DecodeError> {
    if length <= rest.len() as u64 { Ok(rest.split_to(length as usize)) } else { Err(DecodeError::Garbled) }
}

pub(super) fn put_number(out: &mut BytesMut, tag: u8, number: u64) {
    out.put_u8(tag << 3);
    encode_varint(number, out);
}

pub(super) fn put_length(out: &mut BytesMut, tag: u8, length: usize) {
    out.put_u8(tag << 3 | 2);
    encode_varint(length as u64, out);
}

/// Omits an empty field.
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

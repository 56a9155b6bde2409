//! Protobuf fields one at a time, so that repeated ones are counted before being stored. Written tags are below 16.

use api::varint::MAX_BYTES as MAX_VARINT_BYTES;
use prost::encoding::encoded_len_varint;

use super::DecodeError;

pub(super) enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    /// A fixed-width value; `raftpb` has none.
    Other,
}

impl<'a> Value<'a> {
    pub(super) fn number(self) -> Result<u64, DecodeError> {
        if let Value::Number(number) = self { Ok(number) } else { Err(DecodeError::Garbled) }
    }

    pub(super) fn bytes(self) -> Result<&'a [u8], DecodeError> {
        if let Value::Bytes(bytes) = self { Ok(bytes) } else { Err(DecodeError::Garbled) }
    }
}

/// Consumes the next field and returns its tag and value.
#[inline]
pub(super) fn next_field<'a>(rest: &mut &'a [u8]) -> Result<Option<(u64, Value<'a>)>, DecodeError> {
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

#[inline]
fn varint(rest: &mut &[u8]) -> Result<u64, DecodeError> {
    api::varint::take_strict(rest).ok_or(DecodeError::Garbled)
}

fn take<'a>(rest: &mut &'a [u8], length: u64) -> Result<&'a [u8], DecodeError> {
    usize::try_from(length).ok().and_then(|length| rest.split_off(..length)).ok_or(DecodeError::Garbled)
}

/// Collects up to six fields without their contents, so that the output is extended only once for them.
pub(super) struct FieldBuffer {
    bytes: [u8; 6 * (1 + MAX_VARINT_BYTES)],
    len: usize,
}

impl FieldBuffer {
    pub(super) fn new() -> FieldBuffer {
        FieldBuffer { bytes: [0; 6 * (1 + MAX_VARINT_BYTES)], len: 0 }
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    pub(super) fn put_number(&mut self, tag: u8, number: u64) {
        self.put_byte(tag << 3);
        self.put_varint(number);
    }

    pub(super) fn put_length(&mut self, tag: u8, length: usize) {
        self.put_byte(tag << 3 | 2);
        self.put_varint(length as u64);
    }

    /// A number of a stream's framing, which is not protobuf.
    pub(super) fn put_big_endian(&mut self, number: u64) {
        let end = self.len + size_of::<u64>();
        self.bytes[self.len..end].copy_from_slice(&number.to_be_bytes());
        self.len = end;
    }

    fn put_varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.put_byte(number as u8 | 0x80);
            number >>= 7;
        }
        self.put_byte(number as u8);
    }

    fn put_byte(&mut self, byte: u8) {
        self.bytes[self.len] = byte;
        self.len += 1;
    }
}

pub(super) fn number_size(number: u64) -> usize {
    1 + encoded_len_varint(number)
}

pub(super) fn bytes_size(bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { number_size(bytes.len() as u64) + bytes.len() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_equal_those_of_prost() {
        for number in (0..64).flat_map(|bits| [(1u64 << bits) - 1, 1u64 << bits]).chain([u64::MAX]) {
            let (mut fields, mut expected) = (FieldBuffer::new(), Vec::new());
            fields.put_varint(number);
            prost::encoding::encode_varint(number, &mut expected);
            assert_eq!(fields.as_slice(), expected);
            assert_eq!(varint(&mut fields.as_slice()), Ok(number));
        }
        for end in [&[][..], &[2], &[0x80, 0]] {
            let invalid = [&[0xff; 9][..], end].concat();
            assert_eq!(varint(&mut &invalid[..]), Err(DecodeError::Garbled));
        }
    }
}

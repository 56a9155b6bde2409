//! `raftpb.Message` and `raftpb.Entry`.

use std::ops::Range;

use api::varint::MAX_BYTES as MAX_VARINT_BYTES;
use bytes::Bytes;
use prost::encoding::encoded_len_varint;
use replication::{Entry, EntryKind, Message, MessageKind};

use super::{DecodeError, MAX_ENTRIES, Output, check_size};

fn leading_numbers(message: &Message) -> [u64; 6] {
    [message.kind as u64, message.to, message.from, message.term, message.log_term, message.index]
}

pub(super) fn size(message: &Message) -> usize {
    let trailing = [message.commit, message.reject.into(), message.reject_hint];
    let numbers: usize = leading_numbers(message).into_iter().chain(trailing).map(number_size).sum();
    let entries = message.entries.iter().map(entry_size).map(|size| number_size(size as u64) + size);
    numbers + entries.sum::<usize>() + bytes_size(&message.context)
}

/// Zero fields are written too, as older etcd versions do.
pub(crate) fn encode(message: &Message, out: &mut impl Output) {
    let mut leading = FieldBuffer::new();
    for (tag, number) in (1..).zip(leading_numbers(message)) {
        leading.put_number(tag, number);
    }
    out.buffer().extend_from_slice(leading.as_slice());
    for entry in &message.entries {
        let mut prefix = FieldBuffer::new();
        prefix.put_length(7, entry_size(entry));
        encode_entry(entry, &mut prefix, out);
    }
    let mut trailing = FieldBuffer::new();
    trailing.put_number(8, message.commit);
    trailing.put_number(10, message.reject.into());
    trailing.put_number(11, message.reject_hint);
    if !message.context.is_empty() {
        trailing.put_length(12, message.context.len());
    }
    out.buffer().extend_from_slice(trailing.as_slice());
    out.buffer().extend_from_slice(&message.context);
}

pub(super) fn entry_size(entry: &Entry) -> usize {
    number_size(0) + number_size(entry.term) + number_size(entry.index) + bytes_size(&entry.data)
}

/// `fields` has the entry's length, in the form that precedes it.
pub(super) fn encode_entry(entry: &Entry, fields: &mut FieldBuffer, out: &mut impl Output) {
    assert!(!entry.kind.is_format_v1(), "entries of log format 1 are never sent");
    fields.put_number(1, (entry.kind == EntryKind::Membership).into());
    fields.put_number(2, entry.term);
    fields.put_number(3, entry.index);
    if entry.data.is_empty() {
        return out.buffer().extend_from_slice(fields.as_slice());
    }
    fields.put_length(4, entry.data.len());
    out.buffer().extend_from_slice(fields.as_slice());
    out.put_data(&entry.data);
}

pub(crate) fn decode(frame: Bytes) -> Result<Message, DecodeError> {
    let mut rest = &frame[..];
    let (mut number, mut message) = (0, Message::empty(MessageKind::Heartbeat));
    while let Some((tag, value)) = next_field(&mut rest)? {
        match tag {
            1 => number = value.number()?,
            2 => message.to = value.number()?,
            3 => message.from = value.number()?,
            4 => message.term = value.number()?,
            5 => message.log_term = value.number()?,
            6 => message.index = value.number()?,
            7 => {
                check_size(message.entries.len() as u64 + 1, MAX_ENTRIES)?;
                let encoded = value.bytes()?;
                let (entry, data) = decode_entry(encoded)?;
                message.entries.push(Entry { data: frame.slice_ref(&encoded[data]), ..entry });
            }
            8 => message.commit = value.number()?,
            10 => message.reject = value.number()? != 0,
            11 => message.reject_hint = value.number()?,
            12 => message.context = frame.slice_ref(value.bytes()?),
            _ => {}
        }
    }
    message.kind = MessageKind::from_number(number).ok_or(DecodeError::MessageKind(number))?;
    Ok(message)
}

/// Returns the entry without its data, and where that is in `encoded`.
pub(super) fn decode_entry(encoded: &[u8]) -> Result<(Entry, Range<usize>), DecodeError> {
    let (mut rest, mut data) = (encoded, 0..0);
    let mut entry = Entry { index: 0, term: 0, kind: EntryKind::Proposal, data: Bytes::new() };
    while let Some((tag, value)) = next_field(&mut rest)? {
        match tag {
            1 => {
                entry.kind = match value.number()? {
                    0 => EntryKind::Proposal,
                    1 => EntryKind::Membership,
                    other => return Err(DecodeError::EntryKind(other)),
                }
            }
            2 => entry.term = value.number()?,
            3 => entry.index = value.number()?,
            4 => {
                let end = encoded.len() - rest.len();
                data = end - value.bytes()?.len()..end;
            }
            _ => {}
        }
    }
    Ok((entry, data))
}

// Protobuf fields one at a time, so that repeated ones are counted before being stored. Written tags are below 16.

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
fn next_field<'a>(rest: &mut &'a [u8]) -> Result<Option<(u64, Value<'a>)>, DecodeError> {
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

fn number_size(number: u64) -> usize {
    1 + encoded_len_varint(number)
}

fn bytes_size(bytes: &[u8]) -> usize {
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

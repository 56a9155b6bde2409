//! `raftpb.Message` and `raftpb.Entry`.

use std::ops::Range;

use bytes::Bytes;
use replication::{Entry, EntryKind, Message, MessageKind};

use super::fields::{FieldBuffer, bytes_size, next_field, number_size};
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

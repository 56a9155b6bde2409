//! `raftpb.Message` and `raftpb.Entry`.

use bytes::Bytes;
use replication::{Entry, EntryKind, Message, MessageKind};

use super::fields::{self, bytes_size, number_size, put_bytes, put_length, put_number};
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
    for (tag, number) in (1..).zip(leading_numbers(message)) {
        put_number(out.buffer(), tag, number);
    }
    for entry in &message.entries {
        put_length(out.buffer(), 7, entry_size(entry));
        encode_entry(entry, out);
    }
    let out = out.buffer();
    put_number(out, 8, message.commit);
    put_number(out, 10, message.reject.into());
    put_number(out, 11, message.reject_hint);
    put_bytes(out, 12, &message.context);
}

pub(super) fn entry_size(entry: &Entry) -> usize {
    number_size(0) + number_size(entry.term) + number_size(entry.index) + bytes_size(&entry.data)
}

pub(super) fn encode_entry(entry: &Entry, out: &mut impl Output) {
    assert!(!entry.kind.is_format_v1(), "entries of log format 1 are never sent");
    let buffer = out.buffer();
    put_number(buffer, 1, (entry.kind == EntryKind::Membership).into());
    put_number(buffer, 2, entry.term);
    put_number(buffer, 3, entry.index);
    if !entry.data.is_empty() {
        put_length(buffer, 4, entry.data.len());
        out.put_data(&entry.data);
    }
}

pub(crate) fn decode(mut rest: Bytes) -> Result<Message, DecodeError> {
    let (mut number, mut message) = (0, Message::empty(MessageKind::Heartbeat));
    while let Some((tag, value)) = fields::next(&mut rest)? {
        match tag {
            1 => number = value.number()?,
            2 => message.to = value.number()?,
            3 => message.from = value.number()?,
            4 => message.term = value.number()?,
            5 => message.log_term = value.number()?,
            6 => message.index = value.number()?,
            7 => {
                check_size(message.entries.len() as u64 + 1, MAX_ENTRIES)?;
                message.entries.push(decode_entry(value.bytes()?)?);
            }
            8 => message.commit = value.number()?,
            10 => message.reject = value.number()? != 0,
            11 => message.reject_hint = value.number()?,
            12 => message.context = value.bytes()?,
            _ => {}
        }
    }
    message.kind = MessageKind::from_number(number).ok_or(DecodeError::MessageKind(number))?;
    Ok(message)
}

pub(super) fn decode_entry(mut rest: Bytes) -> Result<Entry, DecodeError> {
    let mut entry = Entry { index: 0, term: 0, kind: EntryKind::Proposal, data: Bytes::new() };
    while let Some((tag, value)) = fields::next(&mut rest)? {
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
            4 => entry.data = value.bytes()?,
            _ => {}
        }
    }
    Ok(entry)
}

//! The frames of the two streams. Numbers are `u64`, big-endian.
//!
//! ```text
//!   message   length | Message                              a link heartbeat is a heartbeat from 0 to 0
//!   msgapp    0                                             a link heartbeat
//!             1 | count | (length | Entry).. | commit       continues the previous frame, in its term
//!             2 | length | Message
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use replication::{Entry, Message, MessageKind, Position};

use super::fields::FieldBuffer;
use super::{DecodeError, MAX_ENTRIES, Output, check_size, message};

const LINK_HEARTBEAT: u8 = 0;
const CONTINUED: u8 = 1;
const FULL: u8 = 2;
const U64_BYTES: usize = size_of::<u64>();

/// Small appends share buffers of this size. Raft releases entries in order, so little of a buffer is kept in vain.
const APPEND_BUFFER_BYTES: usize = 16 << 10;

/// A buffer that has held more is not reused: a small entry in it would keep all of it in memory.
const MAX_REUSED_BYTES: usize = 64 << 10;

/// The two streams from one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// `msgapp`: a leader's entries.
    Appends,
    /// `message`: everything else.
    Messages,
}

impl StreamKind {
    pub(crate) const ALL: [StreamKind; 2] = [StreamKind::Appends, StreamKind::Messages];

    pub(crate) fn name(self) -> &'static str {
        match self {
            StreamKind::Appends => "msgapp",
            StreamKind::Messages => "message",
        }
    }
}

fn end_of(message: &Message) -> Position {
    Position { index: message.entries.last().map_or(message.index, |entry| entry.index), term: message.term }
}

/// Encodes one stream.
#[derive(Debug)]
pub struct Encoder {
    kind: StreamKind,
    end: Option<Position>,
}

impl Encoder {
    /// An encoder for a new stream.
    pub fn new(kind: StreamKind) -> Encoder {
        Encoder { kind, end: None }
    }

    /// Appends a message's frame.
    pub fn encode(&mut self, message: &Message, out: &mut BytesMut) {
        self.encode_to(message, out);
    }

    pub(crate) fn encode_to(&mut self, message: &Message, out: &mut impl Output) {
        if self.kind == StreamKind::Appends {
            let before = self.end.replace(end_of(message));
            if message.log_term == message.term
                && before == Some(Position { index: message.index, term: message.term })
            {
                out.buffer().put_u8(CONTINUED);
                out.buffer().put_u64(message.entries.len() as u64);
                for entry in &message.entries {
                    let mut prefix = FieldBuffer::new();
                    prefix.put_big_endian(message::entry_size(entry) as u64);
                    message::encode_entry(entry, &mut prefix, out);
                }
                return out.buffer().put_u64(message.commit);
            }
            out.buffer().put_u8(FULL);
        }
        out.buffer().put_u64(message::size(message) as u64);
        message::encode(message, out);
    }

    /// Appends a link heartbeat, which carries no message.
    pub fn link_heartbeat(&mut self, out: &mut BytesMut) {
        match self.kind {
            StreamKind::Appends => out.put_u8(LINK_HEARTBEAT),
            StreamKind::Messages => self.encode(&Message::empty(MessageKind::Heartbeat), out),
        }
    }
}

/// Decodes one stream from chunks of any size.
#[derive(Debug)]
pub struct Decoder {
    kind: StreamKind,
    max_bytes: usize,
    buffer: BytesMut,
    /// The buffer has held more than [`MAX_REUSED_BYTES`].
    is_large: bool,
    /// The fields that a continued frame omits.
    continuation: Option<Message>,
    partial: Option<PartialFrame>,
}

/// A continued frame that has partly arrived.
#[derive(Debug)]
struct PartialFrame {
    message: Message,
    count: usize,
    bytes_left: usize,
}

impl Decoder {
    /// A decoder for a new stream whose messages have at most `max_bytes`.
    pub fn new(kind: StreamKind, max_bytes: usize) -> Decoder {
        Decoder {
            kind,
            max_bytes,
            buffer: BytesMut::new(),
            is_large: false,
            continuation: None,
            partial: None,
        }
    }

    /// Adds received bytes. This is the only copy: entries live long, and would otherwise pin the socket's whole
    /// buffer.
    pub fn feed(&mut self, bytes: &[u8]) {
        if self.is_large && self.buffer.is_empty() {
            (self.buffer, self.is_large) = (BytesMut::new(), false);
        }
        if self.kind == StreamKind::Appends && self.buffer.capacity() - self.buffer.len() < bytes.len() {
            self.buffer.reserve(bytes.len().max(APPEND_BUFFER_BYTES));
        }
        self.buffer.extend_from_slice(bytes);
        self.is_large |= self.buffer.len() > MAX_REUSED_BYTES;
    }

    /// Whether a frame has partly arrived.
    pub(crate) fn is_within_frame(&self) -> bool {
        !self.buffer.is_empty() || self.partial.is_some()
    }

    /// The next message, or `None` if incomplete. The only recoverable error is [`DecodeError::MessageKind`].
    pub fn decode(&mut self) -> Result<Option<Message>, DecodeError> {
        if self.kind == StreamKind::Appends {
            let decoded = self.append().inspect_err(|_| self.continuation = None)?;
            if let Some(message) = &decoded {
                let (Position { index, term }, from, to) = (end_of(message), message.from, message.to);
                let empty = Message::empty(MessageKind::Append);
                self.continuation = Some(Message { from, to, term, log_term: term, index, ..empty });
            }
            return Ok(decoded);
        }
        while let Some(frame) = take_frame(&mut self.buffer, 0, self.max_bytes)? {
            let message = message::decode(frame)?;
            if (message.kind, message.from, message.to) != (MessageKind::Heartbeat, 0, 0) {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    fn append(&mut self) -> Result<Option<Message>, DecodeError> {
        while self.partial.is_none() {
            match self.buffer.first() {
                None => return Ok(None),
                Some(&LINK_HEARTBEAT) => self.buffer.advance(1),
                Some(&FULL) => {
                    return take_frame(&mut self.buffer, 1, self.max_bytes)?.map(message::decode).transpose();
                }
                Some(&CONTINUED) => {
                    let Some(count) = number_at(&self.buffer, 1) else { return Ok(None) };
                    let count = check_size(count, MAX_ENTRIES)?;
                    let orphan = DecodeError::Contradiction("a continuation without a previous frame");
                    let mut message = self.continuation.take().ok_or(orphan)?;
                    message.entries.reserve_exact(count.min(self.buffer.len() / size_of::<Entry>()));
                    self.buffer.advance(1 + U64_BYTES);
                    self.partial = Some(PartialFrame { message, count, bytes_left: self.max_bytes });
                }
                Some(&other) => return Err(DecodeError::FrameKind(other)),
            }
        }
        let partial = self.partial.as_mut().expect("the loop exits with a partial frame");
        while partial.message.entries.len() < partial.count {
            let Some(length) = frame_length(&self.buffer, 0, partial.bytes_left)? else { return Ok(None) };
            partial.bytes_left -= length;
            let (entry, data) = message::decode_entry(&self.buffer[U64_BYTES..U64_BYTES + length])?;
            self.buffer.advance(U64_BYTES + data.start);
            partial.message.entries.push(Entry { data: self.buffer.split_to(data.len()).freeze(), ..entry });
            self.buffer.advance(length - data.end);
        }
        let Ok(commit) = self.buffer.try_get_u64() else { return Ok(None) };
        Ok(self.partial.take().map(|partial| Message { commit, ..partial.message }))
    }
}

fn number_at(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_be_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// Once a whole length-prefixed frame at `offset` has arrived, returns its length.
fn frame_length(buffer: &[u8], offset: usize, max_bytes: usize) -> Result<Option<usize>, DecodeError> {
    let Some(length) = number_at(buffer, offset) else { return Ok(None) };
    let length = check_size(length, max_bytes)?;
    Ok(Some(length).filter(|length| buffer.len() - offset - U64_BYTES >= *length))
}

/// Consumes and returns such a frame.
fn take_frame(buffer: &mut BytesMut, offset: usize, max_bytes: usize) -> Result<Option<Bytes>, DecodeError> {
    let Some(length) = frame_length(buffer, offset, max_bytes)? else { return Ok(None) };
    buffer.advance(offset + U64_BYTES);
    Ok(Some(buffer.split_to(length).freeze()))
}

//! The frames of the two streams. Numbers are `u64`, big-endian.
//!
//! ```text
//!   message   length | Message                              a sign of life is a heartbeat from 0 to 0
//!   msgapp    0                                             a sign of life
//!             1 | count | (length | Entry).. | commit       goes on where the frame before ended, in its term
//!             2 | length | Message
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use replication::{Message, MessageKind, Position};

use super::{ENTRIES_MAX, Malformed, message, within};

const SIGN_OF_LIFE: u8 = 0;
const CONTINUED: u8 = 1;
const WHOLE: u8 = 2;
const NUMBER: usize = size_of::<u64>();

/// The two streams from one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// A leader's entries.
    Appends,
    /// Everything else.
    Messages,
}

impl StreamKind {
    pub(crate) const ALL: [StreamKind; 2] = [StreamKind::Appends, StreamKind::Messages];

    /// As in the path.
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

/// Writes one stream.
#[derive(Debug)]
pub struct Encoder {
    kind: StreamKind,
    end: Option<Position>,
}

impl Encoder {
    /// At the beginning of a stream.
    pub fn new(kind: StreamKind) -> Encoder {
        Encoder { kind, end: None }
    }

    /// Appends the frame of a message.
    pub fn encode(&mut self, message: &Message, out: &mut BytesMut) {
        if self.kind == StreamKind::Appends {
            let before = self.end.replace(end_of(message));
            if message.log_term == message.term
                && before == Some(Position { index: message.index, term: message.term })
            {
                out.put_u8(CONTINUED);
                out.put_u64(message.entries.len() as u64);
                for entry in &message.entries {
                    out.put_u64(message::entry_size(entry) as u64);
                    message::encode_entry(entry, out);
                }
                return out.put_u64(message.commit);
            }
            out.put_u8(WHOLE);
        }
        out.put_u64(0);
        let start = out.len();
        message::encode(message, out);
        let length = (out.len() - start) as u64;
        out[start - NUMBER..start].copy_from_slice(&length.to_be_bytes());
    }

    /// Appends a frame that says nothing.
    pub fn sign_of_life(&mut self, out: &mut BytesMut) {
        match self.kind {
            StreamKind::Appends => out.put_u8(SIGN_OF_LIFE),
            StreamKind::Messages => self.encode(&Message::empty(MessageKind::Heartbeat), out),
        }
    }
}

/// Reads one stream, however its bytes are cut.
#[derive(Debug)]
pub struct Decoder {
    kind: StreamKind,
    bytes_max: usize,
    arrived: BytesMut,
    /// What a continued frame leaves out.
    following: Option<Message>,
    begun: Option<Begun>,
}

/// A continued frame of which a part has arrived.
#[derive(Debug)]
struct Begun {
    message: Message,
    count: usize,
    bytes_left: usize,
}

impl Decoder {
    /// At the beginning of a stream whose messages have at most `bytes_max`.
    pub fn new(kind: StreamKind, bytes_max: usize) -> Decoder {
        Decoder { kind, bytes_max, arrived: BytesMut::new(), following: None, begun: None }
    }

    /// The only copy on the way in: entries stay in memory for long, and would hold on to a socket's whole buffer.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.arrived.extend_from_slice(bytes);
    }

    /// Whether a frame has begun and not ended.
    pub fn is_within_frame(&self) -> bool {
        !self.arrived.is_empty() || self.begun.is_some()
    }

    /// The next message; `None` until more has arrived. After an error only [`Malformed::MessageKind`] lets the stream go on.
    pub fn decode(&mut self) -> Result<Option<Message>, Malformed> {
        if self.kind == StreamKind::Appends {
            let decoded = self.append().inspect_err(|_| self.following = None)?;
            if let Some(message) = &decoded {
                let (Position { index, term }, from, to) = (end_of(message), message.from, message.to);
                self.following = Some(Message {
                    from,
                    to,
                    term,
                    log_term: term,
                    index,
                    ..Message::empty(MessageKind::Append)
                });
            }
            return Ok(decoded);
        }
        while let Some(frame) = sized(&mut self.arrived, 0, self.bytes_max)? {
            let message = message::decode(frame)?;
            if (message.kind, message.from, message.to) != (MessageKind::Heartbeat, 0, 0) {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    fn append(&mut self) -> Result<Option<Message>, Malformed> {
        while self.begun.is_none() {
            match self.arrived.first() {
                None => return Ok(None),
                Some(&SIGN_OF_LIFE) => self.arrived.advance(1),
                Some(&WHOLE) => {
                    return sized(&mut self.arrived, 1, self.bytes_max)?.map(message::decode).transpose();
                }
                Some(&CONTINUED) => {
                    let Some(count) = number_at(&self.arrived, 1) else { return Ok(None) };
                    let count = within(count, ENTRIES_MAX)?;
                    let message = self
                        .following
                        .take()
                        .ok_or(Malformed::Contradiction("entries that continue nothing"))?;
                    self.arrived.advance(1 + NUMBER);
                    self.begun = Some(Begun { message, count, bytes_left: self.bytes_max });
                }
                Some(&other) => return Err(Malformed::FrameKind(other)),
            }
        }
        let begun = self.begun.as_mut().expect("the loop ends with one");
        while begun.message.entries.len() < begun.count {
            let Some(entry) = sized(&mut self.arrived, 0, begun.bytes_left)? else { return Ok(None) };
            begun.bytes_left -= entry.len();
            begun.message.entries.push(message::decode_entry(entry)?);
        }
        let Ok(commit) = self.arrived.try_get_u64() else { return Ok(None) };
        Ok(self.begun.take().map(|begun| Message { commit, ..begun.message }))
    }
}

fn number_at(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_be_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// Takes `offset` bytes, a length, and as many bytes as that says, once all of them are there.
fn sized(arrived: &mut BytesMut, offset: usize, bytes_max: usize) -> Result<Option<Bytes>, Malformed> {
    let Some(length) = number_at(arrived, offset) else { return Ok(None) };
    let length = within(length, bytes_max)?;
    if arrived.len() - offset - NUMBER < length {
        return Ok(None);
    }
    arrived.advance(offset + NUMBER);
    Ok(Some(arrived.split_to(length).freeze()))
}

//! What a server does in response to input, in a form that does not depend on how it divides and orders its frames.

use std::fmt;

use net::http2::frame::{Frame, flag, kind};
use net::http2::hpack::Decoder;

use crate::wire::Field;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    /// The application has the headers of a request.
    Request(u32, Vec<Field>),
    /// The application has the complete body of a request.
    Body(u32, Payload),
    /// The client has headers or trailers.
    Headers(u32, Vec<Field>),
    /// Consecutive DATA frames of a stream, joined.
    Data(u32, Payload),
    End(u32),
    /// A stream and an error code.
    Reset(u32, u32),
    SettingsAck,
    PingAck(Vec<u8>),
    /// An error code.
    GoAway(u32),
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Payload(pub(crate) Vec<u8>);

impl fmt::Debug for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes {:x?}", self.0.len(), &self.0[..self.0.len().min(8)])
    }
}

impl Seen {
    pub(crate) fn stream(&self) -> u32 {
        match self {
            Seen::Request(id, _) | Seen::Body(id, _) | Seen::Headers(id, _) | Seen::Data(id, _) => *id,
            Seen::End(id) | Seen::Reset(id, _) => *id,
            Seen::SettingsAck | Seen::PingAck(_) | Seen::GoAway(_) => 0,
        }
    }
}

/// Collects what the application and the client see.
pub(crate) struct Transcript {
    pub(crate) seen: Vec<Seen>,
    /// The server's output since the last call of `take`.
    pub(crate) output: Vec<u8>,
    /// The sum of the server's window updates for the connection.
    pub(crate) window_increments: u64,
    decoder: Decoder,
}

impl Transcript {
    pub(crate) fn new() -> Transcript {
        Transcript {
            seen: Vec::new(),
            output: Vec::new(),
            window_increments: 0,
            decoder: Decoder::new(1 << 20),
        }
    }

    /// Returns everything since the last call, ordered by stream. The output must consist of complete frames.
    pub(crate) fn take(&mut self) -> Vec<Seen> {
        let output = std::mem::take(&mut self.output);
        let mut rest = &output[..];
        while !rest.is_empty() {
            self.read(&Frame::take(&mut rest, usize::MAX).unwrap().unwrap());
        }
        let mut seen = std::mem::take(&mut self.seen);
        seen.sort_by_key(Seen::stream);
        seen.dedup_by(|next, previous| match (previous, next) {
            (Seen::Data(id, joined), Seen::Data(next_id, more)) if id == next_id => {
                joined.0.append(&mut more.0);
                true
            }
            _ => false,
        });
        seen
    }

    fn read(&mut self, frame: &Frame<'_>) {
        let (id, payload) = (frame.stream, frame.payload);
        match frame.kind {
            kind::HEADERS => {
                assert!(frame.has(flag::END_HEADERS), "the responses of these tests have few headers");
                let mut fields = Vec::new();
                let _ =
                    self.decoder.decode(payload, |name, value| fields.push(Field::new(name, value))).unwrap();
                self.seen.push(Seen::Headers(id, fields));
            }
            kind::DATA if !payload.is_empty() => self.seen.push(Seen::Data(id, Payload(payload.to_vec()))),
            kind::RST_STREAM => self.seen.push(Seen::Reset(id, frame.u32().unwrap())),
            kind::SETTINGS if frame.has(flag::ACK) => self.seen.push(Seen::SettingsAck),
            kind::PING if frame.has(flag::ACK) => self.seen.push(Seen::PingAck(payload.to_vec())),
            kind::GOAWAY => {
                self.seen.push(Seen::GoAway(u32::from_be_bytes(payload[4..8].try_into().unwrap())))
            }
            kind::WINDOW_UPDATE if id == 0 => self.window_increments += u64::from(frame.u32().unwrap()),
            _ => {}
        }
        if matches!(frame.kind, kind::HEADERS | kind::DATA) && frame.has(flag::END_STREAM) {
            self.seen.push(Seen::End(id));
        }
    }
}

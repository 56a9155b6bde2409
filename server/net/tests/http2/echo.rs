//! A small application on our server connection. The path of a request selects the response.

use std::collections::HashMap;
use std::io::IoSlice;
use std::time::Instant;

use bytes::Bytes;
use net::http2::frame::{PREFACE, code};
use net::http2::server::{
    Config, Connection, ConnectionError, Event, Fields, Headers, REMEMBERED_HEADS, StreamKey,
};

use crate::transcript::{Payload, Seen, Transcript};
use crate::wire::{Field, settings};

pub(crate) const MAX_STREAMS: u32 = 5;
pub(crate) const MAX_HEADER_BYTES: u32 = 8 << 10;
pub(crate) const STREAM_WINDOW: u32 = 100_000;
pub(crate) const CONNECTION_WINDOW: u32 = 250_000;
/// More than the default window.
pub(crate) const LARGE_BYTES: usize = 70_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Any other path: returns the body, and then trailers.
    Echo,
    /// `/large`: returns `LARGE_BYTES`, and then trailers.
    Large,
    /// `/page`: returns the body without trailers.
    Page,
    /// `/early`: returns 404 without waiting for the body.
    Early,
    /// `/cancel`: resets the stream at once.
    Cancel,
    /// `/hold`: never responds, and gives no window back.
    Hold,
}

impl Action {
    pub(crate) fn of(request: &[Field]) -> Action {
        match request.iter().find(|field| field.name == b":path").map(|field| &field.value[..]) {
            Some(b"/large") => Action::Large,
            Some(b"/page") => Action::Page,
            Some(b"/early") => Action::Early,
            Some(b"/cancel") => Action::Cancel,
            Some(b"/hold") => Action::Hold,
            _ => Action::Echo,
        }
    }

    pub(crate) fn response(self, body: &[u8]) -> Bytes {
        static LARGE: [u8; LARGE_BYTES] = {
            let (mut bytes, mut at) = ([0; LARGE_BYTES], 0);
            while at < LARGE_BYTES {
                bytes[at] = (at % 251) as u8;
                at += 1;
            }
            bytes
        };
        if self == Action::Large { Bytes::from_static(&LARGE) } else { Bytes::copy_from_slice(body) }
    }
}

pub(crate) struct Echo {
    connection: Connection,
    pub(crate) transcript: Transcript,
    pub(crate) error: Option<ConnectionError>,
    /// How many requests were recognized without decoding.
    pub(crate) repeated: usize,
    /// The most that the socket accepts in one write.
    pub(crate) write_bytes: usize,
    now: Instant,
    unread: Vec<u8>,
    fields: Fields,
    heads: [Vec<Field>; REMEMBERED_HEADS],
    requests: HashMap<StreamKey, (Action, Vec<u8>)>,
}

impl Echo {
    /// A server that waits for the preface.
    pub(crate) fn new() -> Echo {
        let config = Config {
            max_concurrent_streams: MAX_STREAMS,
            stream_window: STREAM_WINDOW,
            connection_window: CONNECTION_WINDOW,
            max_header_bytes: MAX_HEADER_BYTES,
            ..Config::default()
        };
        let now = Instant::now();
        Echo {
            connection: Connection::new(config, now),
            transcript: Transcript::new(),
            error: None,
            repeated: 0,
            write_bytes: usize::MAX,
            now,
            unread: Vec::new(),
            fields: Fields::default(),
            heads: Default::default(),
            requests: HashMap::new(),
        }
    }

    pub(crate) fn established() -> Echo {
        let mut echo = Echo::new();
        assert_eq!(echo.exchange(&[PREFACE, &settings(&[])].concat()), [Seen::SettingsAck]);
        echo
    }

    /// Receives `bytes` in one read, and returns all that follows from them.
    pub(crate) fn exchange(&mut self, bytes: &[u8]) -> Vec<Seen> {
        self.read(bytes, |_| ());
        self.transcript.take()
    }

    /// Receives `bytes` in one read. Writes the output and calls `after_frame` after the preface and each frame.
    pub(crate) fn read(&mut self, bytes: &[u8], mut after_frame: impl FnMut(&mut Transcript)) {
        let mut unread = std::mem::take(&mut self.unread);
        unread.extend_from_slice(bytes);
        let mut rest = &unread[..];
        while self.error.is_none() {
            match self.connection.receive(&mut rest, &mut self.fields, self.now) {
                Ok(None) => break,
                Ok(Some(event)) => self.handle(event),
                Err(error) => self.error = Some(error),
            }
            self.write();
            after_frame(&mut self.transcript);
        }
        unread.drain(..unread.len() - rest.len());
        self.unread = unread;
    }

    fn write(&mut self) {
        self.connection.schedule();
        while !self.connection.output().is_empty() {
            let mut slices = [IoSlice::new(&[]); 3];
            let count = self.connection.output().slices(&mut slices);
            let mut written = 0;
            for slice in &slices[..count] {
                let part = &slice[..slice.len().min(self.write_bytes - written)];
                self.transcript.output.extend_from_slice(part);
                written += part.len();
            }
            self.connection.advance(written);
            self.connection.schedule();
        }
    }

    fn handle(&mut self, event: Event<'_>) {
        match event {
            Event::Request { stream, end_stream } => {
                let request: Vec<_> =
                    self.fields.iter().map(|(name, value)| Field::new(name, value)).collect();
                if let Some(head) = self.connection.remember_head() {
                    self.heads[head].clone_from(&request);
                }
                self.start(stream, request, end_stream);
            }
            Event::RepeatedRequest { stream, head, end_stream } => {
                self.repeated += 1;
                self.start(stream, self.heads[head].clone(), end_stream);
            }
            Event::Data { stream, data, end_stream } => self.data(stream, data, end_stream),
            Event::Reset { stream } => assert!(self.requests.remove(&stream).is_some()),
            Event::Handled => {}
        }
    }

    fn start(&mut self, stream: StreamKey, request: Vec<Field>, end_stream: bool) {
        let action = Action::of(&request);
        self.transcript.seen.push(Seen::Request(stream.id(), request));
        match action {
            Action::Early => self.connection.finish(stream, Some(Headers::Fields(&[(b":status", b"404")]))),
            Action::Cancel => self.connection.reset(stream, code::CANCEL),
            _ => {
                self.requests.insert(stream, (action, Vec::new()));
                self.data(stream, &[], end_stream);
            }
        }
    }

    fn data(&mut self, stream: StreamKey, data: &[u8], end_stream: bool) {
        let (action, body) = self.requests.get_mut(&stream).unwrap();
        if *action == Action::Hold {
            return;
        }
        body.extend_from_slice(data);
        self.connection.release(stream, data.len());
        if end_stream {
            let (action, body) = self.requests.remove(&stream).unwrap();
            self.connection.send_headers(stream, Headers::Grpc);
            self.connection.send_data(stream, action.response(&body));
            self.connection.finish(stream, (action != Action::Page).then_some(Headers::GrpcOk));
            self.transcript.seen.push(Seen::Body(stream.id(), Payload(body)));
        }
    }
}

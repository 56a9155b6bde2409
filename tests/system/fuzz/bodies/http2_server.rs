//! The server side of an HTTP/2 connection. The input is a script for the client, the application, the socket and the
//! clock. A model of the client checks the output.

use std::collections::{BTreeMap, VecDeque};
use std::io::IoSlice;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use net::http2::frame::{
    self, DEFAULT_FRAME_BYTES, DEFAULT_WINDOW, Frame, PREFACE, code, flag, kind, setting,
};
use net::http2::hpack::Decoder;
use net::http2::server::{Config, Connection, Event, Fields, Headers, StreamKey};

const MAX_STREAMS: usize = 4;

/// Each command is one of these bytes and an argument. A lower byte is a frame's type, and is followed by its flags,
/// its stream, its length and its payload.
mod command {
    /// The argument counts the bytes that follow and are sent as they are.
    pub(super) const RAW: u8 = 11;
    pub(super) const LARGE_DATA: u8 = 12;
    pub(super) const SEND: u8 = 13;
    pub(super) const FINISH: u8 = 14;
    pub(super) const RESET: u8 = 15;
    pub(super) const RELEASE: u8 = 16;
    pub(super) const WRITE: u8 = 17;
    pub(super) const WAIT: u8 = 18;
    pub(super) const SHUT_DOWN: u8 = 19;
    pub(super) const COUNT: u8 = 20;
}

/// A response body is a part of this, so each byte tells its position.
static BODY: LazyLock<Vec<u8>> = LazyLock::new(|| (0..80_000).map(|at| (at % 251) as u8).collect());

pub(crate) fn scripts() -> Vec<Vec<u8>> {
    use command::{FINISH, LARGE_DATA, RAW, RELEASE, RESET, SEND, SHUT_DOWN, WAIT, WRITE};
    let frame =
        |kind, flags, stream, payload: &[u8]| [&[kind, flags, stream, payload.len() as u8], payload].concat();
    let open = |stream| frame(kind::HEADERS, flag::END_HEADERS, stream, b"\x83\x86\x84");
    let more = |stream| frame(kind::WINDOW_UPDATE, 0, stream, &[0, 0, 0x80, 0]);
    let calls = [
        frame(kind::HEADERS, 0x28, 1, b"\x01\0\0\0\0\x0f\x83\x86\0"),
        frame(kind::CONTINUATION, flag::END_HEADERS, 1, b"\x84\x41\x82\x1c\x64\x5c\x011"),
        frame(kind::DATA, flag::PADDED, 1, b"\x01a\0"),
        frame(kind::HEADERS, 5, 1, b"\x00\x01a\x01b"),
        vec![SEND, 4, FINISH, 0, WRITE, 3],
        open(3),
        open(5),
        frame(kind::RST_STREAM, 0, 3, &[0, 0, 0, 8]),
        vec![FINISH, 2, WAIT, 11, RAW, 9, 0, 0, 0, 0, 1, 0, 0, 0, 5],
    ];
    let windows = [
        open(1),
        open(3),
        vec![SEND, 254, SEND, 101, SEND, 8, FINISH, 4, WRITE, 200, LARGE_DATA, 3, LARGE_DATA, 3, RELEASE, 1],
        frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 9, 0, 1, 0, 0, 0, 0]),
        more(0),
        more(1),
        more(3),
        vec![WRITE, 255, RESET, 1],
    ];
    let end = [
        open(1),
        frame(kind::PRIORITY, 0, 1, &[0; 5]),
        frame(kind::PING, 0, 0, &[0; 8]),
        vec![WAIT, 200, SHUT_DOWN, 0],
        frame(kind::PING, flag::ACK, 0, b"shutdown"),
        open(3),
        frame(kind::GOAWAY, 0, 0, &[0; 8]),
        vec![FINISH, 0],
    ];
    vec![calls.concat(), windows.concat(), end.concat()]
}

pub(crate) fn run(mut script: &[u8]) {
    let mut server = Server::new();
    server.read(PREFACE);
    server.send_frame(kind::SETTINGS, 0, 0, &[]);
    while let Some(&[command, argument]) = script.split_off(..2) {
        match command % command::COUNT {
            command::RAW => server.read(script.split_off(..usize::from(argument)).unwrap_or_default()),
            kind @ ..command::RAW => {
                let Some(&[stream, length]) = script.split_off(..2) else { break };
                let payload = script.split_off(..usize::from(length)).unwrap_or_default();
                server.send_frame(kind, argument, stream.into(), payload);
            }
            command => server.execute(command, usize::from(argument)),
        }
    }
    while server.write(usize::MAX) {}
    server.client.check_nothing_is_stuck(&server.connection);
}

struct Server {
    connection: Connection,
    client: Client,
    now: Instant,
    unread: Vec<u8>,
    fields: Fields,
    /// All streams so far. Calls with a closed one must do nothing.
    keys: Vec<StreamKey>,
}

impl Server {
    fn new() -> Server {
        let config = Config {
            max_concurrent_streams: MAX_STREAMS as u32,
            stream_window: 65_535,
            connection_window: 100_000,
            max_header_bytes: 500,
            keepalive_interval: Duration::from_secs(100),
            ..Config::default()
        };
        let (now, client) = (Instant::now(), Client::new());
        let mut connection = Connection::new(config, now);
        connection.recognize_other_timeouts(|_| Some(std::time::Duration::MAX));
        Server { connection, client, now, unread: Vec::new(), fields: Fields::default(), keys: Vec::new() }
    }

    fn send_frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        frame::write(kind, flags, stream, payload, &mut self.unread);
        self.read(&[]);
    }

    fn read(&mut self, bytes: &[u8]) {
        let mut unread = std::mem::take(&mut self.unread);
        unread.extend_from_slice(bytes);
        let mut rest = &unread[..];
        loop {
            let frame = Frame::take(&mut { rest }, DEFAULT_FRAME_BYTES);
            match self.connection.receive(&mut rest, &mut self.fields, self.now) {
                Ok(Some(event)) => {
                    frame.into_iter().flatten().for_each(|frame| self.client.has_sent(&frame));
                    self.handle(event);
                }
                Ok(None) => break,
                Err(_) => return self.client.has_failed = true,
            }
        }
        assert!(rest.len() < frame::HEADER_BYTES + DEFAULT_FRAME_BYTES);
        self.unread = rest.to_vec();
    }

    fn handle(&mut self, event: Event<'_>) {
        let calls = &mut self.client.calls;
        match event {
            Event::Request { stream, end_stream } | Event::RepeatedRequest { stream, end_stream, .. } => {
                assert!(self.keys.last().is_none_or(|last| last.id() < stream.id()));
                self.keys.push(stream);
                calls.insert(stream.id(), Call { is_request_complete: end_stream, ..Call::default() });
                assert!(calls.values().filter(|call| call.is_open()).count() <= MAX_STREAMS);
                if matches!(event, Event::Request { .. }) {
                    self.connection.remember_head();
                }
                self.connection.send_headers(stream, Headers::Grpc);
            }
            Event::Data { stream, end_stream, .. } => {
                let call = calls.get_mut(&stream.id()).expect("an event has a stream");
                assert!(call.is_open() && !std::mem::replace(&mut call.is_request_complete, end_stream));
            }
            Event::Reset { stream } => {
                let call = calls.get_mut(&stream.id()).expect("an event has a stream");
                assert!(!std::mem::replace(&mut call.is_finished, true), "an event after the end");
                call.is_reset = true;
            }
            Event::Handled => {}
        }
    }

    fn execute(&mut self, command: u8, argument: usize) {
        match command {
            command::LARGE_DATA => {
                self.send_frame(kind::DATA, 0, argument as u32, &BODY[..DEFAULT_FRAME_BYTES])
            }
            command::WRITE => drop(self.write(argument * argument)),
            command::SHUT_DOWN if !self.client.has_failed => self.connection.shut_down(),
            command::WAIT if !self.client.has_failed => {
                self.now += Duration::from_secs(argument as u64);
                self.client.has_failed = self.connection.on_deadline(self.now).is_err();
                assert!(
                    self.client.has_failed || self.connection.deadline().is_none_or(|next| next > self.now)
                );
            }
            _ => self.respond(command, argument),
        }
    }

    fn respond(&mut self, command: u8, argument: usize) {
        let Some(key) = self.keys.iter().rev().nth(argument % self.keys.len().clamp(1, 4)).copied() else {
            return;
        };
        let call = self.client.calls.get_mut(&key.id()).expect("a key has a call");
        match command {
            command::SEND => {
                let body = &BODY[call.submitted % 251..][..argument * argument];
                call.submitted += if call.is_open() { body.len() } else { 0 };
                self.connection.send_data(key, Bytes::from_static(body));
            }
            command::FINISH => {
                let error = Headers::Fields(&[(b"grpc-status", b"3")]);
                self.connection.finish(key, [Some(Headers::GrpcOk), Some(error), None][argument / 4 % 3]);
                call.is_finished = true;
            }
            command::RESET => {
                self.connection.reset(key, code::CANCEL);
                call.is_reset = true;
            }
            command::RELEASE => self.connection.release(key, argument * argument * argument),
            _ => {}
        }
    }

    /// Returns whether there was any output.
    fn write(&mut self, max_bytes: usize) -> bool {
        self.connection.schedule();
        let mut slices = [IoSlice::new(&[]); 4];
        let count = self.connection.output().slices(&mut slices);
        let mut written = 0;
        for slice in &slices[..count] {
            let part = &slice[..slice.len().min(max_bytes - written)];
            self.client.read(part);
            written += part.len();
        }
        self.connection.advance(written);
        count > 0
    }
}

#[derive(Default)]
struct Call {
    is_request_complete: bool,
    is_finished: bool,
    is_reset: bool,
    /// The client has read END_STREAM or RST_STREAM.
    is_ended: bool,
    /// The body bytes that the application has sent, and those that the client has read.
    submitted: usize,
    received: usize,
    increments: i64,
}

impl Call {
    fn is_open(&self) -> bool {
        !self.is_finished && !self.is_reset
    }
}

struct Client {
    calls: BTreeMap<u32, Call>,
    window: i64,
    initial_window: i64,
    /// The initial window of each SETTINGS frame whose acknowledgment was not read yet.
    unacknowledged: VecDeque<Option<u32>>,
    decoder: Decoder,
    unread: Vec<u8>,
    has_failed: bool,
    has_read_error: bool,
}

impl Client {
    fn new() -> Client {
        Client {
            calls: BTreeMap::new(),
            window: DEFAULT_WINDOW,
            initial_window: DEFAULT_WINDOW,
            unacknowledged: VecDeque::new(),
            decoder: Decoder::new(1000),
            unread: Vec::new(),
            has_failed: false,
            has_read_error: false,
        }
    }

    /// The server has accepted this frame.
    fn has_sent(&mut self, frame: &Frame<'_>) {
        let increment = i64::from(frame.u32().unwrap_or(0) & 0x7fff_ffff);
        match (frame.kind, self.calls.get_mut(&frame.stream)) {
            (kind::WINDOW_UPDATE, Some(call)) => call.increments += increment,
            (kind::WINDOW_UPDATE, None) if frame.stream == 0 => self.window += increment,
            (kind::RST_STREAM, Some(call)) => call.is_reset = true,
            (kind::SETTINGS, _) if !frame.has(flag::ACK) => {
                let windows = frame.settings().into_iter().flatten();
                let last = windows.filter(|(name, _)| *name == setting::INITIAL_WINDOW_SIZE).last();
                self.unacknowledged.push_back(last.map(|(_, value)| value));
            }
            _ => {}
        }
    }

    fn read(&mut self, bytes: &[u8]) {
        let mut unread = std::mem::take(&mut self.unread);
        unread.extend_from_slice(bytes);
        let mut rest = &unread[..];
        while let Some(frame) = Frame::take(&mut rest, DEFAULT_FRAME_BYTES).expect("a frame within the limit")
        {
            self.check(&frame);
        }
        unread.drain(..unread.len() - rest.len());
        self.unread = unread;
    }

    fn check(&mut self, frame: &Frame<'_>) {
        assert!(!self.has_read_error, "a frame after the connection has failed");
        match frame.kind {
            kind::HEADERS => drop(self.decoder.decode(frame.payload, |_, _| ()).expect("a valid block")),
            kind::GOAWAY => self.has_read_error = frame.payload[4..8] != [0; 4],
            kind::WINDOW_UPDATE => assert!(matches!(frame.u32(), Some(1..=0x7fff_ffff))),
            kind::SETTINGS if frame.has(flag::ACK) => {
                // The last acknowledgment can precede an error about the same frame.
                let window = self.unacknowledged.pop_front().flatten();
                self.initial_window = window.map_or(self.initial_window, i64::from);
            }
            _ => {}
        }
        let Some(call) = self.calls.get_mut(&frame.stream) else { return assert_ne!(frame.kind, kind::DATA) };
        if frame.kind == kind::RST_STREAM {
            (call.is_reset, call.is_ended) = (true, true);
        } else if matches!(frame.kind, kind::HEADERS | kind::DATA) {
            assert!(!call.is_ended, "a frame after the end of its stream");
            if frame.kind == kind::DATA && !frame.payload.is_empty() {
                assert!(BODY[call.received % 251..].starts_with(frame.payload), "wrong bytes");
                call.received += frame.payload.len();
                self.window -= frame.payload.len() as i64;
                assert!(self.window >= 0 && call.received as i64 <= self.initial_window + call.increments);
            }
            call.is_ended = frame.has(flag::END_STREAM);
            assert!(!call.is_ended || call.is_finished && call.received == call.submitted);
        }
    }

    /// With all output written, only flow control may hold a response back.
    fn check_nothing_is_stuck(&self, connection: &Connection) {
        assert!(self.unread.is_empty(), "an incomplete frame");
        let mut waiting_bytes = 0;
        for call in self.calls.values().filter(|call| !call.is_reset && !self.has_failed) {
            let rest = call.submitted - call.received;
            let window = self.window.min(self.initial_window + call.increments - call.received as i64);
            assert!(if rest == 0 { call.is_ended == call.is_finished } else { window <= 0 });
            waiting_bytes += rest;
        }
        assert!(connection.unsent() >= waiting_bytes && (connection.unsent() == 0) == (waiting_bytes == 0));
    }
}

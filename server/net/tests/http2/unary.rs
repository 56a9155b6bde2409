//! The shortcuts for unary calls have the same effects as the general methods.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use net::http2::frame::{PREFACE, code, flag, kind, setting};
use net::http2::server::{Config, Connection, Event, Fields, Headers, REMEMBERED_HEADS, StreamKey};

use crate::wire::{data, headers, integer, open, post, raw, request, settings, window_update};

/// Echoes the first DATA frame of each stream. Returns the output, and how often each shortcut was taken.
fn serve(mut input: &[u8], uses_shortcuts: bool) -> (Vec<u8>, [usize; 2]) {
    let (now, mut fields, mut taken) = (Instant::now(), Fields::default(), [0; 2]);
    let config = Config { stream_window: 0, connection_window: 0, ..Config::default() };
    let mut connection = Connection::new(config, now);
    let mut output = Vec::new();
    while let Ok(Some(event)) = connection.receive(&mut input, &mut fields, now) {
        let call: Option<(StreamKey, &[u8])> = match event {
            Event::Request { stream, .. } if uses_shortcuts => {
                let data = connection.receive_data_if(stream, &mut input, Some);
                taken[0] += usize::from(data.is_some());
                data.map(|data| (stream, data))
            }
            Event::Data { stream, data, .. } => Some((stream, data)),
            _ => None,
        };
        if let Some((stream, data)) = call {
            if uses_shortcuts && connection.send_small_response(stream, data) {
                taken[1] += 1;
            } else {
                connection.send_headers(stream, Headers::Grpc);
                connection.send_message(stream, [Bytes::copy_from_slice(data), Bytes::new()]);
                connection.finish(stream, Some(Headers::GrpcOk));
            }
        }
        connection.schedule();
        let mut slices = [std::io::IoSlice::new(&[]); 64];
        let (count, before) = (connection.output().slices(&mut slices), output.len());
        slices[..count].iter().for_each(|slice| output.extend_from_slice(slice));
        connection.advance(output.len() - before);
    }
    (output, taken)
}

#[test]
fn the_shortcuts_change_no_byte() {
    let call = |stream, flags, bytes| [open(stream, "/"), data(stream, flags, &vec![0; bytes])].concat();
    let end = flag::END_STREAM;
    let with_length = headers(1, 0, &format!("{}|content-length=3", post("/")));
    let many = (0..100).flat_map(|number| [call(2 * number + 1, end, 1000), window_update(0, 1000)].concat());
    for (what, frames, expected) in [
        ("plain", call(1, end, 10), [1, 1]),
        ("a late end", [call(1, 0, 10), data(1, end, b"")].concat(), [1, 1]),
        ("window updates", many.collect(), [100, 100]),
        ("a large response", call(1, end, 5000), [1, 0]),
        (
            "a small window",
            [settings(&[(setting::INITIAL_WINDOW_SIZE, 9)]), call(1, end, 10)].concat(),
            [1, 0],
        ),
        ("padding", call(1, end | flag::PADDED, 10), [0, 1]),
        ("empty", call(1, end, 0), [0, 0]),
        ("another stream", [open(1, "/"), open(3, "/"), data(1, end, b"one")].concat(), [0, 1]),
        ("after the end", [request(1, "/"), data(1, end, b"late")].concat(), [0, 0]),
        ("a wrong length", [with_length, data(1, end, b"four")].concat(), [0, 0]),
        ("incomplete", call(1, end, 10).split_last().unwrap().1.to_vec(), [0, 0]),
    ] {
        let input = [PREFACE, &settings(&[]), &frames].concat();
        assert_eq!(serve(&input, true), (serve(&input, false).0, expected), "{what}");
    }
}

/// Like Go's encoder, it adds every field to the dynamic table. The newest entry is first.
#[derive(Default)]
struct GoEncoder(VecDeque<(String, String)>);

impl GoEncoder {
    fn encode(&mut self, name: &str, value: &str, out: &mut Vec<u8>) {
        if let Some(age) = self.0.iter().position(|known| known.0 == name && known.1 == value) {
            return integer(62 + age, 7, 0x80, out);
        }
        let index = self.0.iter().position(|known| known.0 == name).map(|age| 62 + age);
        integer(index.unwrap_or(0), 6, 0x40, out);
        for text in index.is_none().then_some(name).into_iter().chain([value]) {
            integer(text.len(), 7, 0, out);
            out.extend_from_slice(text.as_bytes());
        }
        self.0.push_front((name.to_owned(), value.to_owned()));
        while self.0.iter().map(|(name, value)| name.len() + value.len() + 32).sum::<usize>() > 4096 {
            self.0.pop_back();
        }
    }
}

/// A connection that remembers the path and the token of each head, and its timeout.
struct TimedCalls {
    connection: Connection,
    heads: [(String, Option<Duration>); REMEMBERED_HEADS],
    next_stream: u32,
    decoded: usize,
}

fn micros(value: &[u8]) -> Option<Duration> {
    str::from_utf8(value).ok()?.strip_suffix('u')?.parse().ok().map(Duration::from_micros)
}

impl TimedCalls {
    fn new() -> TimedCalls {
        let (now, start) = (Instant::now(), [PREFACE, &settings(&[])].concat());
        let (mut connection, mut input) = (Connection::new(Config::default(), now), &start[..]);
        connection.recognize_other_timeouts(micros);
        while connection.receive(&mut input, &mut Fields::default(), now).unwrap().is_some() {}
        TimedCalls { connection, heads: Default::default(), next_stream: 1, decoded: 0 }
    }

    /// Returns the error code if the connection fails.
    fn call(&mut self, block: &[u8]) -> Result<(String, Option<Duration>), u32> {
        let frame = raw(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, self.next_stream, block);
        self.next_stream += 2;
        let mut fields = Fields::default();
        let event = self.connection.receive(&mut &frame[..], &mut fields, Instant::now());
        let (stream, seen) = match event.map_err(|error| error.code)? {
            Some(Event::Request { stream, .. }) => {
                let text = [fields.get(b":path").unwrap(), fields.get(b"token").unwrap()].concat();
                let seen = (String::from_utf8(text).unwrap(), fields.get(b"grpc-timeout").and_then(micros));
                if let Some(head) = self.connection.remember_head() {
                    self.heads[head] = seen.clone();
                }
                self.decoded += 1;
                (stream, seen)
            }
            Some(Event::RepeatedRequest { stream, head, .. }) => {
                let (text, timeout) = self.heads[head].clone();
                (stream, (text, self.connection.repeated_timeout().or(timeout)))
            }
            other => panic!("{other:?}"),
        };
        self.connection.finish(stream, Some(Headers::GrpcOk));
        Ok(seen)
    }
}

/// `:method: POST` and `:scheme: http`.
const POST_HTTP: [u8; 2] = [0x83, 0x86];

#[test]
fn headers_that_differ_only_in_their_timeout_are_seldom_decoded() {
    let (mut calls, mut encoder) = (TimedCalls::new(), GoEncoder::default());
    for number in 0..1000_u64 {
        let (path, token) = (["/a", "/b"][usize::from(number % 3 == 0)], (number / 300).to_string());
        // Every fifth timeout is in the table already.
        let timeout = 59_999_000 + number - u64::from(number % 5 == 4);
        let mut block = POST_HTTP.to_vec();
        encoder.encode(":path", path, &mut block);
        encoder.encode("grpc-timeout", &format!("{timeout}u"), &mut block);
        encoder.encode("token", &token, &mut block);
        let expected = (format!("{path}{token}"), Some(Duration::from_micros(timeout)));
        assert_eq!(calls.call(&block), Ok(expected), "call {number}");
    }
    assert!(calls.decoded < 200, "{} blocks were decoded", calls.decoded);
}

#[test]
fn a_repeated_request_cannot_name_an_entry_that_its_timeout_evicts() {
    // `:path: /` is in the static table. The token's entry has 38 bytes, and that of a timeout 52.
    let (start, fitting) = ([&POST_HTTP[..], &[0x84]].concat(), (4096 - 38) / 52);
    let (mut calls, mut encoder, mut block) = (TimedCalls::new(), GoEncoder::default(), start.clone());
    encoder.encode("token", "t", &mut block);
    calls.call(&block).unwrap();
    for number in 1..=fitting + 1 {
        let mut block = start.clone();
        encoder.encode("grpc-timeout", &format!("{}u", 1_000_000 + number), &mut block);
        integer(62 + number, 7, 0x80, &mut block);
        assert_eq!(calls.call(&block).err(), (number > fitting).then_some(code::COMPRESSION_ERROR));
    }
    assert_eq!(calls.decoded, 3);
}

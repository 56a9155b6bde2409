//! The shortcuts for unary calls have the same effects as the general methods.

use std::time::Instant;

use bytes::Bytes;
use http2::frame::{PREFACE, flag, setting};
use http2::server::{Config, Connection, Event, Fields, Headers, StreamKey};

use crate::wire::{data, headers, open, post, request, settings, window_update};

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

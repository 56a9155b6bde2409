//! Flow control in both directions (RFC 9113, section 6.9).

use net::http2::frame::{DEFAULT_FRAME_BYTES, DEFAULT_WINDOW, code, flag, setting};

use crate::echo::{CONNECTION_WINDOW, Echo, LARGE_BYTES, STREAM_WINDOW};
use crate::transcript::Seen;
use crate::wire::{data, open, request, settings, window_update};

/// The number of DATA bytes that the server sends after `input`, and whether it ends a stream.
fn sent(echo: &mut Echo, input: &[u8]) -> (usize, bool) {
    let seen = echo.exchange(input);
    let bytes = seen.iter().map(|seen| if let Seen::Data(_, payload) = seen { payload.0.len() } else { 0 });
    (bytes.sum(), seen.iter().any(|seen| matches!(seen, Seen::End(_))))
}

fn initial_window(bytes: u32) -> Vec<u8> {
    settings(&[(setting::INITIAL_WINDOW_SIZE, bytes)])
}

fn upload(stream: u32, bytes: u32) -> Vec<u8> {
    vec![0; bytes as usize].chunks(DEFAULT_FRAME_BYTES).flat_map(|part| data(stream, 0, part)).collect()
}

#[test]
fn a_response_follows_the_window_of_its_stream() {
    let mut echo = Echo::established();
    // The last value of a setting counts.
    echo.exchange(&settings(&[(setting::INITIAL_WINDOW_SIZE, 100), (setting::INITIAL_WINDOW_SIZE, 0)]));
    for (what, input, bytes) in [
        ("no window", request(1, "/large"), 0),
        ("SETTINGS open it", initial_window(3), 3),
        ("an update opens it", window_update(1, 4), 4),
        ("SETTINGS make it negative", initial_window(1), 0),
        ("an update makes it zero", window_update(1, 2), 0),
        ("an update of the connection", window_update(0, 10), 0),
        ("one more byte", window_update(1, 1), 1),
    ] {
        assert_eq!(sent(&mut echo, &input), (bytes, false), "{what}");
    }
}

#[test]
fn responses_share_the_window_of_the_connection() {
    let mut echo = Echo::established();
    echo.exchange(&initial_window(1 << 20));
    let window = DEFAULT_WINDOW as usize;
    assert_eq!(sent(&mut echo, &[request(1, "/large"), request(3, "/large")].concat()), (window, false));
    assert_eq!(sent(&mut echo, &request(5, "/")), (0, true), "a response without DATA needs no window");
    assert_eq!(sent(&mut echo, &window_update(0, 1)), (1, false));
    assert_eq!(sent(&mut echo, &window_update(0, 1 << 20)), (2 * LARGE_BYTES - window - 1, true));
}

#[test]
fn a_request_beyond_the_window_of_its_stream_is_reset() {
    let mut echo = Echo::established();
    echo.exchange(&open(1, "/hold"));
    assert_eq!(echo.exchange(&upload(1, STREAM_WINDOW)), []);
    assert_eq!(echo.exchange(&upload(1, 1)), [Seen::Reset(1, code::FLOW_CONTROL_ERROR)]);
}

#[test]
fn requests_beyond_the_window_of_the_connection_end_it() {
    let mut echo = Echo::established();
    echo.exchange(&[1, 3, 5].map(|stream| open(stream, "/hold")).concat());
    let rest = CONNECTION_WINDOW - 2 * STREAM_WINDOW;
    assert_eq!(
        echo.exchange(&[upload(1, STREAM_WINDOW), upload(3, STREAM_WINDOW), upload(5, rest)].concat()),
        []
    );
    assert_eq!(echo.exchange(&upload(5, 1)), [Seen::GoAway(code::FLOW_CONTROL_ERROR)]);
}

/// Otherwise a long-lived connection would stall.
#[test]
fn unread_bytes_return_to_the_connection_window() {
    let padding = data(1, flag::PADDED, &[255; 256]);
    for (what, start, frame) in [
        ("consumed", open(1, "/"), upload(1, 256)),
        ("padding", open(1, "/hold"), padding),
        ("after a reset", open(1, "/cancel"), upload(1, 256)),
        ("after the response", open(1, "/early"), upload(1, 256)),
        ("after the end of the request", request(1, "/hold"), upload(1, 256)),
    ] {
        let mut echo = Echo::established();
        echo.exchange(&start);
        for frames in 1..=u64::from(3 * CONNECTION_WINDOW / 256) {
            assert!(frames * 256 <= DEFAULT_WINDOW as u64 + echo.transcript.window_increments, "{what}");
            echo.exchange(&frame);
        }
        assert_eq!(echo.error, None, "{what}");
    }
}

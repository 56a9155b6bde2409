//! The rules of RFC 9113 for a server, by section. They include the cases that h2spec checks.

use net::http2::frame::code::{
    CANCEL, COMPRESSION_ERROR, FLOW_CONTROL_ERROR, FRAME_SIZE_ERROR, PROTOCOL_ERROR, REFUSED_STREAM,
    STREAM_CLOSED,
};
use net::http2::frame::flag::{ACK, END_HEADERS, END_STREAM, PADDED};
use net::http2::frame::kind::{
    CONTINUATION, DATA, GOAWAY, HEADERS, PING, PRIORITY, PUSH_PROMISE, RST_STREAM, SETTINGS, WINDOW_UPDATE,
};
use net::http2::frame::{HEADER_BYTES, MAX_STREAM_ID, PREFACE, flag, setting};

use self::Expected::{ConnectionError, Nothing, Served, StreamError};
use crate::echo::{Echo, MAX_HEADER_BYTES, MAX_STREAMS};
use crate::hpack::INVALID_BLOCKS;
use crate::transcript::Seen;
use crate::wire::{
    block, data, depends_on, fields, headers, hex, open, post, raw, request, reset, settings, window_update,
};

const RESERVED_BIT: u32 = 1 << 31;
const UNKNOWN: u8 = 0x16;
/// A stream that no case uses.
const LATER_STREAM: u32 = 1001;

/// The outcome of the last element of a case's input.
#[derive(Debug, PartialEq, Eq)]
enum Expected {
    /// A complete response.
    Served,
    /// No response and no error. Acknowledgments do not count.
    Nothing,
    StreamError(u32),
    ConnectionError(u32),
}

/// Sends the input whole and byte by byte. Unless the connection has failed, it must serve a further request.
#[track_caller]
fn check(what: &str, input: &[Vec<u8>], expected: Expected) {
    let (last, earlier) = input.split_last().unwrap();
    for read_bytes in [usize::MAX, 1] {
        let mut echo = Echo::established();
        echo.exchange(&earlier.concat());
        assert_eq!(echo.error, None, "{what}: before the last frame");
        last.chunks(read_bytes).for_each(|bytes| echo.read(bytes, |_| ()));
        let seen = echo.transcript.take();
        let outcome = seen.iter().find_map(|seen| match seen {
            Seen::GoAway(code) => Some(ConnectionError(*code)),
            Seen::Reset(_, code) => Some(StreamError(*code)),
            Seen::End(_) => Some(Served),
            _ => None,
        });
        assert_eq!(outcome.unwrap_or(Nothing), expected, "{what}: {seen:?}");
        match expected {
            ConnectionError(code) => assert_eq!(echo.error.map(|error| error.code), Some(code), "{what}"),
            _ => {
                let later = echo.exchange(&request(LATER_STREAM, "/"));
                assert_eq!(later.last(), Some(&Seen::End(LATER_STREAM)), "{what}: the next request");
            }
        }
    }
}

fn valid() -> Vec<u8> {
    block(&post("/"))
}

/// A HEADERS frame that ends its stream and needs CONTINUATION frames.
fn unfinished(stream: u32) -> Vec<u8> {
    raw(HEADERS, END_STREAM, stream, &valid()[..5])
}

fn continuation(stream: u32) -> Vec<u8> {
    raw(CONTINUATION, END_HEADERS, stream, &valid()[5..])
}

/// A complete request with this payload.
fn whole(flags: u8, payload: &[&[u8]]) -> Vec<u8> {
    raw(HEADERS, flags | END_STREAM | END_HEADERS, 1, &payload.concat())
}

#[test]
fn section_3_preface() {
    let after_preface = |frame: Vec<u8>| [PREFACE, &frame].concat();
    for input in [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
        b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n".to_vec(),
        after_preface(raw(PING, 0, 0, &[0; 8])),
        after_preface(raw(SETTINGS, ACK, 0, &[])),
        after_preface(request(1, "/")),
    ] {
        assert_eq!(Echo::new().exchange(&input), [Seen::GoAway(PROTOCOL_ERROR)], "{}", input.escape_ascii());
    }
    let mut echo = Echo::new();
    echo.read(PREFACE, |_| ());
    assert_eq!(echo.transcript.output[3..5], [SETTINGS, 0], "the server's first frame");
}

#[test]
fn section_4_frames() {
    check("an unknown type", &[raw(UNKNOWN, 0xff, 7, b"anything")], Nothing);
    check("unknown flags", &[whole(0xd2, &[&valid()])], Served);
    check("the reserved bit", &[request(1 | RESERVED_BIT, "/")], Served);
    check("the largest frame", &[open(1, "/"), data(1, END_STREAM, &[0; 16_384])], Served);
    for kind in [DATA, HEADERS, UNKNOWN] {
        check("too large", &[open(1, "/"), raw(kind, 0, 1, &[0; 16_385])], ConnectionError(FRAME_SIZE_ERROR));
    }
    for (what, block, _) in INVALID_BLOCKS {
        check(what, &[whole(0, &[&hex(block)])], ConnectionError(COMPRESSION_ERROR));
    }
    check("size updates before the fields", &[whole(0, &[&hex("203fe11f"), &valid()])], Served);
    for within in
        [raw(PRIORITY, 0, 1, &depends_on(0)), request(3, "/"), data(1, 0, b"x"), raw(UNKNOWN, 0, 1, b"")]
    {
        check("a frame within a block", &[unfinished(1), within], ConnectionError(PROTOCOL_ERROR));
    }
}

/// The fields of a rejected request still enter the dynamic table.
#[test]
fn section_4_header_state_survives_stream_errors() {
    let with_entry = |stream, flags, before: &[u8], text: &str| {
        raw(HEADERS, flags | END_HEADERS, stream, &[before, &block(text), &hex("4001610162")].concat())
    };
    let uses_entry = raw(HEADERS, END_STREAM | END_HEADERS, 99, &[valid(), hex("be")].concat());
    let large = format!("{}|large={}", post("/"), "x".repeat(MAX_HEADER_BYTES as usize));
    let full: Vec<u8> = (0..MAX_STREAMS).flat_map(|number| open(1 + 2 * number, "/")).collect();
    for (what, rejected) in [
        ("malformed", with_entry(1, 0, &[], ":method=GET")),
        ("too large", with_entry(1, 0, &[], &large)),
        ("depends on itself", with_entry(1, flag::PRIORITY, &depends_on(1), &post("/"))),
        ("refused", [full, with_entry(51, 0, &[], &post("/")), reset(1, CANCEL)].concat()),
        ("trailers after a reset", [open(1, "/cancel"), with_entry(1, END_STREAM, &[], "")].concat()),
    ] {
        check(what, &[rejected, uses_entry.clone()], Served);
    }
}

#[test]
fn section_4_a_repeated_block_follows_the_dynamic_table() {
    let mut echo = Echo::established();
    let mut streams = (1..).step_by(2);
    for value in ["b", "c"] {
        let inserts = [&valid()[..], b"\x40\x01a\x01", value.as_bytes()].concat();
        let newest_entry = [valid(), hex("be")].concat();
        for (block, stream) in [&inserts, &newest_entry, &newest_entry].into_iter().zip(&mut streams) {
            let seen = echo.exchange(&raw(HEADERS, END_STREAM | END_HEADERS, stream, block));
            assert_eq!(seen[0], Seen::Request(stream, fields(&format!("{}|a={value}", post("/")))));
        }
    }
    assert_eq!(echo.repeated, 2);
}

#[test]
fn section_4_responses_respect_a_smaller_table() {
    let mut echo = Echo::established();
    echo.exchange(&[request(1, "/"), settings(&[(setting::HEADER_TABLE_SIZE, 0)])].concat());
    echo.read(&request(3, "/"), |_| ());
    assert_eq!(echo.transcript.output[HEADER_BYTES], 0x20, "the next block sets the size to 0");
    echo.transcript.take();
    // The client's table is empty now, so it can decode only literals.
    assert_eq!(echo.exchange(&request(5, "/"))[3], Seen::Headers(5, fields("grpc-status=0")));
}

#[test]
fn section_5_stream_states() {
    check("an idle stream", &[continuation(1)], ConnectionError(PROTOCOL_ERROR));
    // Here the server follows grpc-go and not the RFC.
    for id in [1, 2] {
        for idle in [
            data(id, 0, b"x"),
            reset(id, CANCEL),
            window_update(id, 1),
            raw(PRIORITY, 0, id, &depends_on(id)),
        ] {
            check("an idle stream", std::slice::from_ref(&idle), Nothing);
            check("it stays idle", &[idle, request(1, "/")], Served);
        }
    }
    let (half_closed, closed) = (request(1, "/hold"), request(1, "/"));
    let canceled = [open(1, "/"), reset(1, CANCEL)].concat();
    for (state, before) in
        [("half closed", &half_closed), ("closed", &closed), ("reset by the client", &canceled)]
    {
        let case = |frame| [before.clone(), frame];
        check(state, &case(data(1, END_STREAM, b"x")), StreamError(STREAM_CLOSED));
        check(state, &case(continuation(1)), ConnectionError(PROTOCOL_ERROR));
        for allowed in [window_update(1, 1), raw(PRIORITY, 0, 1, &depends_on(0)), reset(1, CANCEL)] {
            check(state, &case(allowed), Nothing);
        }
    }
    check("HEADERS when half closed", &[half_closed, request(1, "/")], StreamError(STREAM_CLOSED));
    // A closed stream leaves no state, so this is the error of section 5.1.1.
    for before in [closed, canceled] {
        check("HEADERS when closed", &[before, request(1, "/")], ConnectionError(PROTOCOL_ERROR));
    }
    for in_flight in [data(1, 0, b"x"), headers(1, END_STREAM, "a=b"), window_update(1, 1), reset(1, CANCEL)]
    {
        check("reset by the server", &[open(1, "/cancel"), in_flight], Nothing);
    }
    check(
        "the rest of a request after its response",
        &[open(1, "/early"), data(1, END_STREAM, b"x")],
        Nothing,
    );
}

#[test]
fn section_5_identifiers_concurrency_and_priority() {
    check("an even stream", &[request(2, "/")], ConnectionError(PROTOCOL_ERROR));
    check("a lower stream", &[request(5, "/"), request(3, "/")], ConnectionError(PROTOCOL_ERROR));
    check("PRIORITY opens nothing", &[raw(PRIORITY, 0, 9, &depends_on(0)), request(1, "/")], Served);
    check("a dependency", &[whole(flag::PRIORITY, &[&depends_on(3 | RESERVED_BIT), &valid()])], Served);
    check(
        "depends on itself",
        &[whole(flag::PRIORITY, &[&depends_on(1), &valid()])],
        StreamError(PROTOCOL_ERROR),
    );
    check(
        "depends on itself",
        &[open(1, "/"), raw(PRIORITY, 0, 1, &depends_on(1))],
        StreamError(PROTOCOL_ERROR),
    );

    let mut echo = Echo::established();
    (0..MAX_STREAMS).for_each(|number| drop(echo.exchange(&open(1 + 2 * number, "/"))));
    assert_eq!(echo.exchange(&open(51, "/")), [Seen::Reset(51, REFUSED_STREAM)]);
    assert_eq!(echo.exchange(&[data(51, 0, b"x"), reset(1, CANCEL)].concat()), []);
    assert_eq!(echo.exchange(&request(MAX_STREAM_ID, "/")).last(), Some(&Seen::End(MAX_STREAM_ID)));
}

#[test]
fn section_6_streams_and_lengths_of_frames() {
    let wrong_streams = [
        data(0, 0, b"x"),
        request(0, "/"),
        raw(PRIORITY, 0, 0, &depends_on(1)),
        reset(0, CANCEL),
        continuation(0),
        raw(SETTINGS, 0, 1, &[]),
        raw(PING, 0, 1, &[0; 8]),
        raw(GOAWAY, 0, 1, &[0; 8]),
    ];
    for frame in wrong_streams {
        check(&format!("type {}", frame[3]), &[open(1, "/"), frame], ConnectionError(PROTOCOL_ERROR));
    }
    let wrong_lengths = [
        (PRIORITY, 0, 1, [4, 6]),
        (RST_STREAM, 0, 1, [3, 5]),
        (SETTINGS, 0, 0, [3, 7]),
        (SETTINGS, ACK, 0, [1, 6]),
        (PING, 0, 0, [7, 9]),
        (GOAWAY, 0, 0, [0, 7]),
        (WINDOW_UPDATE, 0, 0, [3, 5]),
        (WINDOW_UPDATE, 0, 1, [3, 5]),
        (HEADERS, flag::PRIORITY, 3, [0, 4]),
    ];
    for (kind, flags, stream, lengths) in wrong_lengths {
        for length in lengths {
            let input = [open(1, "/"), raw(kind, flags, stream, &vec![1; length])];
            check(&format!("type {kind}, {length} bytes"), &input, ConnectionError(FRAME_SIZE_ERROR));
        }
    }
}

#[test]
fn section_6_padding_and_continuation() {
    let padded = |payload: &[u8]| [open(1, "/"), data(1, PADDED | END_STREAM, payload)];
    check("padded DATA", &padded(b"\x02ab\0\0"), Served);
    check("only padding", &padded(b"\x02\0\0"), Served);
    check("too much padding", &padded(b"\x03\0\0"), ConnectionError(PROTOCOL_ERROR));
    check(
        "padded HEADERS",
        &[whole(PADDED | flag::PRIORITY, &[&[2], &depends_on(0), &valid(), &[0; 2]])],
        Served,
    );
    check("too much padding", &[whole(PADDED, &[&[200], &valid()])], ConnectionError(PROTOCOL_ERROR));

    check("CONTINUATION", &[unfinished(1), continuation(1)], Served);
    check("an empty one", &[unfinished(1), raw(CONTINUATION, 0, 1, &[]), continuation(1)], Served);
    for before in [
        open(1, "/"),
        [open(1, "/"), data(1, 0, b"x")].concat(),
        [unfinished(1), continuation(1)].concat(),
        unfinished(3),
    ] {
        check("it continues nothing", &[before, continuation(1)], ConnectionError(PROTOCOL_ERROR));
    }
}

#[test]
fn section_6_control_frames() {
    for (name, value, expected) in [
        (setting::ENABLE_PUSH, 1, Nothing),
        (setting::ENABLE_PUSH, 2, ConnectionError(PROTOCOL_ERROR)),
        (setting::INITIAL_WINDOW_SIZE, (1 << 31) - 1, Nothing),
        (setting::INITIAL_WINDOW_SIZE, 1 << 31, ConnectionError(FLOW_CONTROL_ERROR)),
        (setting::MAX_FRAME_SIZE, 16_383, ConnectionError(PROTOCOL_ERROR)),
        (setting::MAX_FRAME_SIZE, (1 << 24) - 1, Nothing),
        (setting::MAX_FRAME_SIZE, 1 << 24, ConnectionError(PROTOCOL_ERROR)),
        (setting::HEADER_TABLE_SIZE, 0, Nothing),
        (setting::MAX_CONCURRENT_STREAMS, 0, Nothing),
        (0xff, 1, Nothing),
    ] {
        check(&format!("setting {name}: {value}"), &[settings(&[(name, value)])], expected);
    }
    let mut echo = Echo::established();
    assert_eq!(echo.exchange(&settings(&[(0xff, 1)])), [Seen::SettingsAck]);
    assert_eq!(echo.exchange(&raw(PING, 0xfe, 0, b"12345678")), [Seen::PingAck(b"12345678".to_vec())]);
    assert_eq!(echo.exchange(&[raw(PING, ACK, 0, b"12345678"), raw(SETTINGS, ACK, 0, &[])].concat()), []);

    check("an unknown code", &[open(1, "/"), reset(1, 0xff)], Nothing);
    let go_away = raw(GOAWAY, 0, 0, &[0, 0, 0, 0, 0, 0, 0, 0xff, b'x']);
    check("a stream outlives GOAWAY", &[open(1, "/"), go_away, data(1, END_STREAM, b"")], Served);
    let push = raw(PUSH_PROMISE, END_HEADERS, 1, &[&[0, 0, 0, 2], &valid()[..]].concat());
    check("a push", &[open(1, "/"), push], ConnectionError(PROTOCOL_ERROR));

    check("no increment", &[window_update(0, 0)], ConnectionError(PROTOCOL_ERROR));
    check("no increment", &[open(1, "/"), window_update(1, RESERVED_BIT)], StreamError(PROTOCOL_ERROR));
    let to_the_limit = |stream| window_update(stream, (1 << 31) - 1 - 65_535);
    check("overflow", &[to_the_limit(0), window_update(0, 1)], ConnectionError(FLOW_CONTROL_ERROR));
    check("overflow", &[open(1, "/"), to_the_limit(1), window_update(1, 1)], StreamError(FLOW_CONTROL_ERROR));
    let larger = settings(&[(setting::INITIAL_WINDOW_SIZE, 65_536)]);
    check("overflow", &[open(1, "/"), to_the_limit(1), larger], ConnectionError(FLOW_CONTROL_ERROR));
}

#[test]
fn section_8_valid_requests() {
    for text in [
        ":method=GET|:scheme=http|:path=/",
        ":path=/?a=b|:authority=a:1|:scheme=https|:method=HEAD",
        ":method=OPTIONS|:scheme=http|:path=*",
        ":method=CONNECT|:authority=a:1",
        ":method=GET|:scheme=http|:path=/|te=trailers|content-length=0|a=|a=\u{e9}\tb|cookie=c|cookie=d",
    ] {
        check(text, &[headers(1, END_STREAM, text)], Served);
    }
    // What etcd's Go client 3.5.0 and gRPC's C core send.
    for authority in
        ["#initially=[https://a:2379;https://b:2379]", "a:1,b:2", "/run/db.sock", "run%2Fdb.sock", ""]
    {
        let text = format!(":method=POST|:scheme=http|:path=/|:authority={authority}");
        check(&text, &[headers(1, END_STREAM, &text)], Served);
    }
    check("trailers", &[open(1, "/"), data(1, 0, b"x"), headers(1, END_STREAM, "a=b")], Served);
    let sized = headers(1, 0, &format!("{}|content-length=3", post("/")));
    check("a length", &[sized, data(1, PADDED, b"\x01a\0"), data(1, END_STREAM, b"bc")], Served);
}

#[test]
fn section_8_malformed_requests() {
    let extra_fields = "Upper=a|=a|a b=c|a:b=c|\u{e9}=a|a=\0|a=b\nc|a=b\rc|:unknown=a|:status=200|:protocol=websocket|\
        :method=POST|:scheme=http|:path=/|:authority=member|connection=close|keep-alive=1|proxy-connection=close|\
        transfer-encoding=chunked|upgrade=h2c|te=gzip|content-length=1|content-length=x|content-length=+0";
    let with_extra = extra_fields.split('|').map(|field| format!("{}|{field}", post("/")));
    let others = [
        "",
        ":scheme=http|:path=/",
        ":method=GET|:path=/",
        ":method=GET|:scheme=http",
        ":method=GET|:scheme=http|:path=",
        ":method=GET|:scheme=http|a=b|:path=/",
        ":method=G T|:scheme=http|:path=/",
        ":method=CONNECT|:authority=a:1|:path=/",
        ":method=CONNECT",
    ];
    for text in with_extra.chain(others.map(str::to_owned)) {
        check(&text, &[headers(1, END_STREAM, &text)], StreamError(PROTOCOL_ERROR));
    }
    let sized = headers(1, 0, &format!("{}|content-length=2", post("/")));
    for (what, input) in [
        ("trailers without END_STREAM", [open(1, "/"), headers(1, 0, "a=b")]),
        ("a pseudo-header in trailers", [open(1, "/"), headers(1, END_STREAM, ":method=POST")]),
        ("a long body", [sized.clone(), data(1, 0, b"abc")]),
        (
            "a long body in two frames",
            [[sized.clone(), data(1, 0, b"ab")].concat(), data(1, END_STREAM, b"c")],
        ),
        ("a short body", [sized.clone(), data(1, END_STREAM, b"a")]),
        ("a short body before trailers", [sized, headers(1, END_STREAM, "a=b")]),
    ] {
        check(what, &input, StreamError(PROTOCOL_ERROR));
    }
}

#[test]
fn section_10_header_limit() {
    let used: usize = fields(&post("/")).iter().map(|field| field.name.len() + field.value.len() + 32).sum();
    let fits = MAX_HEADER_BYTES as usize - used - 33;
    for (length, status) in [(fits, "200"), (fits + 1, "431"), (3 * fits, "431")] {
        let text = format!("{}|a={}", post("/"), "x".repeat(length));
        let seen = Echo::established().exchange(&headers(1, END_STREAM, &text));
        let has_status =
            |seen: &Seen| matches!(seen, Seen::Headers(1, fields) if fields[0].value == status.as_bytes());
        assert!(seen.iter().any(has_status), "{length}: {seen:?}");
    }
}

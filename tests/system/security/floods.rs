//! Floods of cheap HTTP/2 frames. The member closes the connection or processes them in bounded memory, and keeps
//! serving other clients.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use harness::test_support::{Process, member_command, memory_dir};

use super::client::Client;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PRIORITY: u8 = 2;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// An HPACK literal header without indexing.
fn literal(name: &str, value: &str) -> Vec<u8> {
    let length = |text: &str| u8::try_from(text.len()).ok().filter(|length| *length < 127).unwrap();
    [&[0, length(name)], name.as_bytes(), &[length(value)], value.as_bytes()].concat()
}

/// The HPACK header block of a call.
fn head(path: &str) -> Vec<u8> {
    const POST_OVER_HTTP: [u8; 2] = [0x83, 0x86];
    let headers = [
        literal(":path", path),
        literal(":authority", "member"),
        literal("content-type", "application/grpc"),
        literal("te", "trailers"),
    ];
    [POST_OVER_HTTP.to_vec(), headers.concat()].concat()
}

const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// A framed request for the key `k`.
const KEY: &[u8] = b"\0\0\0\0\x03\x0a\x01k";

/// `prelude` is sent once. `round` returns the frames for one stream id.
struct Flood {
    name: &'static str,
    prelude: Vec<u8>,
    round: fn(u32) -> Vec<u8>,
    rounds: u32,
}

fn floods() -> Vec<Flood> {
    let divisor = harness::test_size::sized(20, 1);
    let flood = |name, prelude, rounds: u32, round| Flood { name, prelude, round, rounds: rounds / divisor };
    let open = |path| frame(HEADERS, END_HEADERS, 1, &head(path));
    vec![
        flood("rapid resets", Vec::new(), 100_000, |stream| {
            let call = frame(HEADERS, END_HEADERS, stream, &head(RANGE));
            [call, frame(RESET, 0, stream, &[0, 0, 0, 8])].concat()
        }),
        flood("resets of completed calls", Vec::new(), 50_000, |stream| {
            let call = frame(HEADERS, END_HEADERS, stream, &head(RANGE));
            [call, frame(DATA, END_STREAM, stream, KEY), frame(RESET, 0, stream, &[0, 0, 0, 8])].concat()
        }),
        flood("endless headers", frame(HEADERS, 0, 1, &head(RANGE)), 10_000, |_| {
            frame(CONTINUATION, 0, 1, &literal("x", &"y".repeat(100)).repeat(100))
        }),
        flood("endless empty headers", frame(HEADERS, 0, 1, &head(RANGE)), 200_000, |_| {
            frame(CONTINUATION, 0, 1, &[])
        }),
        flood("settings", Vec::new(), 200_000, |_| frame(SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 9])),
        flood("pings", Vec::new(), 200_000, |_| frame(PING, 0, 0, &[7; 8])),
        flood("priorities", Vec::new(), 200_000, |stream| frame(PRIORITY, 0, stream, &[0, 0, 0, 0, 9])),
        flood("unknown frames", Vec::new(), 200_000, |_| frame(0xbe, 0, 0, &[])),
        flood("empty data", open(WATCH), 200_000, |_| frame(DATA, 0, 1, &[])),
        flood("a byte of data at a time", open(WATCH), 200_000, |_| frame(DATA, 0, 1, &[0])),
        // One header of 4,000 bytes enters the dynamic table, and each later byte refers to it.
        flood("an HPACK bomb", Vec::new(), 2_000, |stream| {
            let mut block = head(RANGE);
            if stream == 1 {
                // A literal with indexing: its name, and a value of 127 + 3873 bytes.
                block.extend([&[0x40, 1, b'x', 0x7f, 0xa1, 0x1e], &[b'y'; 4000][..]].concat());
            }
            block.extend([0xbe; 8_000]);
            frame(HEADERS, END_HEADERS, stream, &block)
        }),
        flood("one-byte windows", frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]), 20_000, |stream| {
            let call = frame(HEADERS, END_HEADERS, stream, &head(RANGE));
            let byte = frame(WINDOW_UPDATE, 0, stream, &[0, 0, 0, 1]);
            [call, frame(DATA, END_STREAM, stream, KEY), byte].concat()
        }),
        flood("window overflow", Vec::new(), 1_000, |_| {
            frame(WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff])
        }),
        flood("calls without a message", Vec::new(), 50_000, |stream| {
            frame(HEADERS, END_HEADERS, stream, &head(RANGE))
        }),
    ]
}

/// Whether the member closed the connection, stopped reading, or consumed the whole flood.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FloodResult {
    Closed,
    Blocked,
    Consumed,
}

/// Sends a flood. `reads` selects whether the client reads the responses.
fn send_flood(address: SocketAddr, flood: &Flood, reads: bool) -> FloodResult {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_write_timeout(Some(Duration::from_secs(2))).unwrap();
    let mut reader = socket.try_clone().unwrap();
    let reading = reads.then(|| std::thread::spawn(move || std::io::copy(&mut reader, &mut std::io::sink())));
    let beginning =
        [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(SETTINGS, 0, 0, &[])[..], &flood.prelude].concat();
    let mut end = FloodResult::Consumed;
    let mut wire = beginning;
    for round in 0..flood.rounds {
        wire.extend((flood.round)(2 * round + 1));
        if wire.len() < 64 << 10 && round + 1 < flood.rounds {
            continue;
        }
        match socket.write_all(&wire) {
            Ok(()) => wire.clear(),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => end = FloodResult::Blocked,
            Err(_) => end = FloodResult::Closed,
        }
        if end != FloodResult::Consumed {
            break;
        }
    }
    // This fails if the member has already closed the connection.
    let _ = socket.shutdown(std::net::Shutdown::Both);
    if let Some(reading) = reading {
        let _ = reading.join().unwrap();
    }
    end
}

#[tokio::test]
async fn s15_frame_floods_affect_only_their_connection() {
    let dir = memory_dir();
    let mut member = Process::start(member_command(dir.path()));
    let address = member.address();
    let other = Client::connect(address).await;
    other.put("k", &"v".repeat(100 << 10)).await.unwrap();
    let before = member.resident_bytes();
    for flood in floods() {
        let name = flood.name;
        for reads in [true, false] {
            let flood = Flood { prelude: flood.prelude.clone(), ..flood };
            let sending_flood = tokio::task::spawn_blocking(move || send_flood(address, &flood, reads));
            let mut max = 0;
            while !sending_flood.is_finished() {
                other.put("other", "1").await.unwrap_or_else(|rejected| panic!("{name}: {rejected}"));
                max = max.max(member.resident_bytes().saturating_sub(before));
            }
            println!(
                "{name}, responses are read: {reads}: {:?}, {} MiB",
                sending_flood.await.unwrap(),
                max >> 20
            );
            assert!(max < 300 << 20, "{name}: {} MiB more than before", max >> 20);
        }
    }
    // New connections are still served.
    Client::connect(address).await.put("k", "after").await.unwrap();
}

/// A proxy that filters by path must see the same path that the member dispatches on.
#[test]
fn s06_a_path_without_its_slash_reaches_no_method() {
    let dir = memory_dir();
    let mut member = Process::start(member_command(dir.path()));
    let mut socket = TcpStream::connect(member.address()).unwrap();
    let wire = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[]),
        frame(HEADERS, END_HEADERS, 1, &head("etcdserverpb.KV/Range")),
        frame(DATA, END_STREAM, 1, KEY),
    ];
    socket.write_all(&wire.concat()).unwrap();
    let first = loop {
        let mut head = [0; 9];
        socket.read_exact(&mut head).unwrap();
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        socket.read_exact(&mut payload).unwrap();
        if head[8] == 1 {
            break (head[3], payload);
        }
    };
    assert_eq!(first, (RESET, vec![0, 0, 0, 1]), "a protocol error");
}

//! No stream of the gateway keeps the other connections of its loop waiting, on any transport.

use std::io::{BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering;

use net::front::grpc::TIMEOUT;
use net::front::loops::{Loops, Protocols, Security};
use net::http2::frame::{self, flag, kind, setting};

use crate::echo::{Event, Server};
use crate::raw::{call, connect, literals, next_frame, next_message};

/// Returns the number of earlier calls and slow messages.
const HASH: &str = "/etcdserverpb.Maintenance/Hash";

#[derive(Clone, Copy, Debug)]
enum Transport {
    Http1,
    Http2,
    WebSocket,
}

const TRANSPORTS: [Transport; 3] = [Transport::Http1, Transport::Http2, Transport::WebSocket];

impl Transport {
    /// Opens a stream whose requests are lines.
    fn open(self, server: &Server) -> TcpStream {
        let headers = match self {
            Transport::Http1 => "POST /lines HTTP/1.1\r\nContent-Length: 100000",
            Transport::WebSocket => {
                "GET /lines HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: a2V5\r\n\
                 Sec-WebSocket-Version: 13"
            }
            Transport::Http2 => {
                let (mut socket, mut wire) = (connect(server), Vec::new());
                frame::write_settings(&[(setting::INITIAL_WINDOW_SIZE, 4 << 20)], &mut wire);
                frame::write_u32(kind::WINDOW_UPDATE, 0, 4 << 20, &mut wire);
                let block = literals(&[(":method", "POST"), (":scheme", "http"), (":path", "/lines")]);
                frame::write(kind::HEADERS, flag::END_HEADERS, 1, &block, &mut wire);
                socket.write_all(&wire).unwrap();
                return socket;
            }
        };
        let mut socket = TcpStream::connect(server.address).unwrap();
        socket.set_read_timeout(Some(harness::test_support::TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.write_all(format!("{headers}\r\nHost: h\r\n\r\n").as_bytes()).unwrap();
        socket
    }

    fn send(self, socket: &mut TcpStream, lines: &str) {
        let mut wire = Vec::new();
        match self {
            Transport::Http1 => wire.extend(lines.as_bytes()),
            Transport::Http2 => frame::write(kind::DATA, 0, 1, lines.as_bytes(), &mut wire),
            // A text frame with an all-zero mask.
            Transport::WebSocket => {
                let length = u16::try_from(lines.len()).unwrap().to_be_bytes();
                let length =
                    if lines.len() < 126 { &[0x80 | length[1]][..] } else { &[0xfe, length[0], length[1]] };
                wire = [&[0x81], length, &[0; 4], lines.as_bytes()].concat();
            }
        }
        socket.write_all(&wire).unwrap();
    }
}

fn server_with_one_loop() -> Server {
    Server::with_loops(Loops::prepare(1), Security::Plain, |_| {}, Protocols::EVERYTHING)
}

/// Each stream gets `messages` slow messages at once. Another client connects during the first, and makes a call.
/// Returns how many ran before that.
fn slow_messages_before_a_call(transport: Transport, streams: usize, messages: usize) -> usize {
    let mut server = server_with_one_loop();
    let mut sockets: Vec<_> = (0..streams).map(|_| transport.open(&server)).collect();
    for _ in 0..streams {
        assert!(matches!(server.events.blocking_recv(), Some(Event::Opened(_))));
    }
    let (gate, stream_gate) = (server.echo.gate.lock().unwrap(), server.echo.stream_gate.lock().unwrap());
    let mut other = connect(&server);
    other.write_all(&call(1, HASH, b"")).unwrap();
    assert!(matches!(server.events.blocking_recv(), Some(Event::Held(_))));
    sockets.iter_mut().for_each(|socket| transport.send(socket, &"slow\n".repeat(messages)));
    drop(gate);
    assert!(matches!(server.events.blocking_recv(), Some(Event::Held(_))));
    let mut new = connect(&server);
    new.write_all(&call(1, HASH, b"")).unwrap();
    drop(stream_gate);
    let [first, second] =
        [other, new].map(|mut socket| usize::from_be_bytes(next_message(&mut socket).1.try_into().unwrap()));

    // No stream is left behind.
    for _ in 0..streams * messages {
        assert!(matches!(server.events.blocking_recv(), Some(Event::Held(_))));
    }
    assert!(server.echo.calls.load(Ordering::SeqCst) > streams * messages);
    second - first - 1
}

#[test]
fn a_turn_ends_by_time() {
    for transport in TRANSPORTS {
        let overtaken_by = slow_messages_before_a_call(transport, 1, 50);
        assert!(overtaken_by < 20, "{transport:?}: {overtaken_by} slow messages ran first");
    }
}

#[test]
fn many_streams_share_the_time_of_a_round() {
    for transport in TRANSPORTS {
        let overtaken_by = slow_messages_before_a_call(transport, 50, 1);
        assert!(overtaken_by < 20, "{transport:?}: {overtaken_by} slow messages ran first");
    }
}

#[test]
fn a_large_message_is_converted_in_pieces() {
    // It is built as a whole, or sent in pieces.
    let requests = [format!("large {}\n!\n", (512 << 10) + 1), "pieces\n!\n".to_owned()];
    for (transport, request) in
        TRANSPORTS.into_iter().flat_map(|transport| requests.iter().map(move |request| (transport, request)))
    {
        let server = server_with_one_loop();
        let mut socket = transport.open(&server);
        transport.send(&mut socket, request);
        // What `Lines` adds to each piece, and the next message.
        let (mut reader, mut received) = (BufReader::new(socket), Vec::new());
        while !received.contains(&b'!') {
            let mut bytes = vec![0];
            match transport {
                Transport::Http2 => {
                    let (header, payload) = next_frame(&mut reader).unwrap();
                    bytes = if header.kind == kind::DATA { payload } else { Vec::new() };
                }
                _ => reader.read_exact(&mut bytes).unwrap(),
            }
            received.extend(bytes.iter().filter(|byte| b"<>!".contains(byte)));
        }
        assert!(received.starts_with(b"<><><>!"), "{transport:?}: {}", received.escape_ascii());
    }
}

#[test]
fn a_stream_that_ends_between_pieces_does_not_end_in_order() {
    for request in ["interrupted\n", "unfinished\n"] {
        let server = server_with_one_loop();
        let [mut http1, mut http2, mut websocket] = TRANSPORTS.map(|transport| {
            let mut socket = transport.open(&server);
            transport.send(&mut socket, request);
            socket
        });

        let mut text = String::new();
        http1.read_to_string(&mut text).unwrap();
        assert!(text.contains("<b>") && !text.ends_with("\r\n0\r\n\r\n"), "{text:?}");

        loop {
            let (header, _) = next_frame(&mut http2).unwrap();
            if header.kind == kind::RST_STREAM {
                break;
            }
            assert!(header.stream == 0 || header.flags & flag::END_STREAM == 0, "{request}");
        }

        // Only the first byte of a last fragment or of a close frame has the high bit: the rest is short, and ASCII.
        let mut bytes = Vec::new();
        websocket.read_to_end(&mut bytes).unwrap();
        assert!(bytes.starts_with(b"HTTP/1.1 101") && bytes.is_ascii(), "{}", bytes.escape_ascii());

        let mut old = TcpStream::connect(server.address).unwrap();
        old.set_read_timeout(Some(harness::test_support::TIMEOUT)).unwrap();
        let head = format!("POST /lines HTTP/1.0\r\nContent-Length: {}\r\n\r\n", request.len());
        old.write_all((head + request).as_bytes()).unwrap();
        assert_eq!(old.read_to_end(&mut bytes).unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}

/// Otherwise the events of a watch stream would pile up behind a client that does not read.
#[tokio::test]
async fn the_handler_runs_while_a_large_message_waits_for_its_reader() {
    for transport in TRANSPORTS {
        let mut server = server_with_one_loop();
        let mut socket = transport.open(&server);
        let Event::Opened(waker) = server.event().await else { panic!("no stream") };
        transport.send(&mut socket, &format!("large {}\n", 32 << 20));
        socket.read_exact(&mut [0; 1000]).unwrap();
        server.completions.complete(waker.call_id(), Err(TIMEOUT));
        assert!(matches!(server.event().await, Event::Dropped), "{transport:?}");
    }
}

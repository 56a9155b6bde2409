//! Tests the client against a strict server (the `h2` crate) and against invalid input.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream};
use http::{HeaderMap, Request, Response};
use net::http2::frame::{self, flag, kind, setting};
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::connection::{Connection, RequestHeaders};
use super::stream::CallKind;
use super::target::Endpoint;
use super::{Client, Events, Failure, Method, Outcome, Target, tls_config};

/// The upper bound of every wait.
const TIMEOUT: Duration = Duration::from_secs(30);

fn target(address: SocketAddr) -> Target {
    let endpoint = address.to_string().parse::<Endpoint>().unwrap();
    Target {
        endpoints: vec![endpoint],
        tls: None,
        server_name: None,
        token: Some("secret.7".into()),
        credentials: None,
    }
}

/// The HTTP/2 settings of a test server.
#[derive(Clone, Copy)]
struct Limits {
    streams: u32,
    window: u32,
    connection_window: u32,
    frame: u32,
}

const WIDE: Limits = Limits { streams: 1000, window: 1 << 20, connection_window: 1 << 20, frame: 16_384 };

/// Starts a server thread that lives as long as the process and validates every request.
fn serve(limits: Limits) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    listener.set_nonblocking(true).unwrap();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let mut connection = Builder::new()
                        .max_concurrent_streams(limits.streams)
                        .initial_window_size(limits.window)
                        .initial_connection_window_size(limits.connection_window)
                        .max_frame_size(limits.frame)
                        .handshake::<_, Bytes>(socket)
                        .await
                        .unwrap();
                    while let Some(Ok((request, respond))) = connection.accept().await {
                        tokio::spawn(handle(request, respond, address));
                    }
                });
            }
        });
    });
    address
}

/// Checks the request headers against the gRPC specification.
fn check(request: &Request<RecvStream>, address: SocketAddr) {
    assert_eq!(request.method(), "POST");
    assert_eq!(request.uri().scheme_str(), Some("http"));
    assert_eq!(request.uri().authority().unwrap().as_str(), address.to_string());
    let headers = request.headers();
    let all = |name: &str| headers.get_all(name).iter().map(|v| v.to_str().unwrap()).collect::<Vec<_>>();
    assert_eq!(all("te"), ["trailers"]);
    assert_eq!(all("content-type"), ["application/grpc"]);
    assert_eq!(all("token"), ["secret.7"]);
    assert!(all("user-agent")[0].starts_with("graven-bench/"));
    let names: BTreeSet<&str> = headers.keys().map(http::HeaderName::as_str).collect();
    assert_eq!(names, BTreeSet::from(["content-type", "te", "token", "user-agent"]));
}

/// Echoes the request, unless the first byte of its message selects a failure.
async fn handle(request: Request<RecvStream>, mut respond: SendResponse<Bytes>, address: SocketAddr) {
    check(&request, address);
    let streaming = request.uri().path() == Method::Watch.path();
    let mut body = request.into_body();
    let mut bytes = BytesMut::new();
    let head = || Response::builder().header("content-type", "application/grpc");
    if streaming {
        let mut send = respond.send_response(head().body(()).unwrap(), false).unwrap();
        while let Some(chunk) = body.data().await {
            let Ok(chunk) = chunk else { return };
            body.flow_control().release_capacity(chunk.len()).unwrap();
            // Split each chunk, so that messages span frames.
            let (one, other) = chunk.split_at(chunk.len() / 3);
            for part in [one, other] {
                send.send_data(Bytes::copy_from_slice(part), false).unwrap();
            }
        }
        send.send_trailers(status("0")).unwrap();
        return;
    }
    while let Some(chunk) = body.data().await {
        let Ok(chunk) = chunk else { return };
        body.flow_control().release_capacity(chunk.len()).unwrap();
        bytes.extend_from_slice(&chunk);
    }
    assert!(body.trailers().await.unwrap().is_none());
    let length = u32::from_be_bytes(bytes[1..5].try_into().unwrap()) as usize;
    assert!(bytes[0] == 0 && bytes.len() == 5 + length, "one uncompressed message");
    match bytes.get(5).copied() {
        Some(b's') => {
            let only =
                head().header("grpc-status", "8").header("grpc-message", "no%20room").body(()).unwrap();
            respond.send_response(only, true).unwrap();
        }
        Some(b'h') => {
            respond.send_response(Response::builder().status(404).body(()).unwrap(), true).unwrap();
        }
        Some(b'r') => respond.send_reset(Reason::REFUSED_STREAM),
        Some(b't') => {
            respond
                .send_response(
                    Response::builder().header("content-type", "text/html").body(()).unwrap(),
                    true,
                )
                .unwrap();
        }
        first => {
            let (data, has_trailers) = match first {
                Some(b'n') => (Bytes::new(), true),
                Some(b'2') => (Bytes::from_static(&[0; 10]), true),
                Some(b'e') => (Bytes::from_static(&[0; 5]), false),
                Some(b'c') => (Bytes::from_static(&[1, 0, 0, 0, 0]), true),
                _ => (bytes.freeze(), true),
            };
            let mut send = respond.send_response(head().body(()).unwrap(), false).unwrap();
            if !data.is_empty() {
                send.send_data(data, !has_trailers).unwrap();
            }
            if has_trailers {
                send.send_trailers(status("0")).unwrap();
            }
        }
    }
}

fn status(code: &'static str) -> HeaderMap {
    HeaderMap::from_iter([(
        http::HeaderName::from_static("grpc-status"),
        http::HeaderValue::from_static(code),
    )])
}

/// Sends SETTINGS, close_notify and extra bytes in one write, and keeps the connection open.
fn serve_data_after_close_notify() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::try_from(certified.signing_key.serialize_der()).unwrap();
    let mut config = rustls::ServerConfig::builder_with_provider(net::tls::provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key)
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        let mut session = rustls::ServerConnection::new(config.into()).unwrap();
        while session.is_handshaking() {
            session.complete_io(&mut socket).unwrap();
        }
        session.writer().write_all(&server_settings()).unwrap();
        session.send_close_notify();
        let mut bytes = Vec::new();
        while session.wants_write() {
            session.write_tls(&mut bytes).unwrap();
        }
        // More than rustls reads at once, so the client offers it data again after close_notify.
        bytes.extend_from_slice(&[0x17; 40_000]);
        socket.write_all(&bytes).unwrap();
        // Wait until the client disconnects.
        while let Ok(1..) = socket.read(&mut [0; 1024]) {}
    });
    address
}

#[test]
fn ignores_data_after_close_notify() {
    let skip = net::tls::Settings { skip_verify: true, ..Default::default() };
    let mut target = target(serve_data_after_close_notify());
    target.tls = Some(tls_config(&skip).unwrap());
    let (done, received) = std::sync::mpsc::channel();
    std::thread::spawn(move || done.send(Client::connect(&target, 1).err().map(|error| error.to_string())));
    let message = received.recv_timeout(TIMEOUT).expect("the client does not spin").unwrap();
    assert!(message.contains("the server closed the connection"), "{message}");
}

/// Polls until `count` events have arrived, and passes each to `each`.
fn collect(client: &mut Client, mut count: usize, mut each: impl FnMut(u64, Outcome<'_>)) {
    let deadline = Instant::now() + TIMEOUT;
    let mut events = Events::new();
    while count > 0 {
        assert!(Instant::now() < deadline, "{count} events did not come");
        client.poll(deadline, &mut events).unwrap();
        for event in events.iter() {
            each(event.tag, event.outcome);
            count -= 1;
        }
    }
}

#[test]
fn a_strict_server_accepts_the_requests() {
    let mut client = Client::connect(&target(serve(WIDE)), 2).unwrap();
    for round in 0..3 {
        for tag in 0..100 {
            let method = if tag % 3 == 0 { Method::Range } else { Method::Put };
            client.call(tag as usize % 2, method, format!("xx{round} {tag}").as_bytes(), tag);
        }
        let mut seen = BTreeSet::new();
        collect(&mut client, 100, |tag, outcome| match outcome {
            Outcome::Response(bytes) if bytes == format!("xx{round} {tag}").as_bytes() => {
                assert!(seen.insert(tag))
            }
            other => panic!("{other:?}"),
        });
    }
}

#[test]
fn respects_small_flow_control_and_stream_limits() {
    // The connection window is the minimum, and the stream window is far smaller than a message.
    let narrow = Limits { streams: 3, window: 1000, connection_window: 65_535, frame: 20_000 };
    let mut client = Client::connect(&target(serve(narrow)), 1).unwrap();
    let message = |tag: u64| -> Vec<u8> {
        let length = [10, 70_000, 200_000][tag as usize % 3];
        (0..length).map(|at| b'x'.wrapping_add((at as u64 * 7 + tag) as u8 % 3)).collect()
    };
    for tag in 0..30 {
        client.call(0, Method::Put, &message(tag), tag);
    }
    let mut bytes = 0;
    collect(&mut client, 30, |tag, outcome| match outcome {
        Outcome::Response(response) => {
            assert!(response == message(tag), "call {tag}");
            bytes += response.len();
        }
        other => panic!("{other:?}"),
    });
    assert!(bytes > 2_000_000);
}

#[test]
fn receives_a_response_larger_than_the_window() {
    let mut client = Client::connect(&target(serve(WIDE)), 1).unwrap();
    let message = vec![b'x'; 40 << 20];
    client.call(0, Method::Range, &message, 1);
    collect(&mut client, 1, |_, outcome| {
        assert!(matches!(outcome, Outcome::Response(response) if response == message))
    });
}

#[test]
fn classifies_failures() {
    let mut client = Client::connect(&target(serve(WIDE)), 1).unwrap();
    let cases: &[(&str, Failure)] = &[
        ("s", Failure::Status { code: 8, message: "no room".to_owned() }),
        ("h", Failure::Http(404)),
        ("r", Failure::Reset(7)),
        ("t", Failure::Invalid("its content type is not application/grpc")),
        ("n", Failure::Invalid("status 0 without a message")),
        ("2", Failure::Invalid("more than one message")),
        ("e", Failure::Invalid("grpc-status is missing")),
        ("c", Failure::Invalid("a compressed message, although compression was not negotiated")),
    ];
    for (what, expected) in cases {
        client.call(0, Method::Put, what.as_bytes(), 5);
        collect(&mut client, 1, |tag, outcome| match outcome {
            Outcome::Failed(failure) => assert_eq!((tag, failure), (5, expected)),
            other => panic!("{what}: {other:?}"),
        });
    }
    // The connection is still usable.
    client.call(0, Method::Put, b"x", 6);
    collect(&mut client, 1, |_, outcome| assert!(matches!(outcome, Outcome::Response(b"x"))));
}

#[test]
fn bidirectional_streams_finish_and_cancel() {
    let mut client = Client::connect(&target(serve(WIDE)), 1).unwrap();
    let stream = client.open(0, Method::Watch, 9);
    let other = client.open(0, Method::Watch, 10);
    for number in 0..5u8 {
        let message = vec![number; 1 + usize::from(number) * 30_000];
        client.send(stream, &message);
        collect(&mut client, 1, |tag, outcome| {
            assert!(tag == 9 && matches!(outcome, Outcome::Message(bytes) if bytes == message));
        });
    }
    client.cancel(other);
    client.send(other, b"dropped after cancel");
    client.finish(stream);
    collect(&mut client, 1, |tag, outcome| assert!(tag == 9 && matches!(outcome, Outcome::Ended)));
    client.send(stream, b"too late");
    client.call(0, Method::Put, b"x", 11);
    collect(&mut client, 1, |tag, outcome| assert!(tag == 11 && matches!(outcome, Outcome::Response(b"x"))));
}

/// A connection without a socket. The test supplies the server's bytes.
struct TestConnection {
    connection: Connection,
    events: Events,
}

fn server_settings() -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write_settings(&[], &mut bytes);
    bytes
}

fn encode_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write_header(payload.len(), kind, flags, stream, &mut bytes);
    bytes.extend_from_slice(payload);
    bytes
}

/// `:status: 200` and `content-type: application/grpc`.
const VALID_HEADERS: &[u8] = b"\x88\x0f\x10\x10application/grpc";
/// `grpc-status: 0`.
const VALID_TRAILERS: &[u8] = b"\x00\x0bgrpc-status\x010";

impl TestConnection {
    fn new() -> TestConnection {
        let request_headers = RequestHeaders { scheme: "http", authority: "x".to_owned(), token: None };
        let mut fixture =
            TestConnection { connection: Connection::new(0, request_headers), events: Events::new() };
        fixture.feed(&server_settings()).unwrap();
        fixture
    }

    fn feed(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.connection.receive(bytes, Instant::now(), &mut self.events).map_err(|cause| cause.to_string())
    }

    fn put(&mut self, tag: u64) -> u32 {
        self.connection.start(Method::Put, CallKind::Unary, Some(b"m"), tag)
    }

    /// Returns the events so far as text, and clears them.
    fn take_events(&mut self) -> Vec<String> {
        let take_events = self.events.iter().map(|event| match event.outcome {
            Outcome::Response(bytes) => format!("{} answer {bytes:?}", event.tag),
            Outcome::Message(bytes) => format!("{} message {bytes:?}", event.tag),
            Outcome::Ended => format!("{} ended", event.tag),
            Outcome::Failed(failure) => format!("{} {failure}", event.tag),
        });
        let take_events = take_events.collect();
        self.events.clear();
        take_events
    }
}

/// A valid but unusual response: a 1xx first, padding, trailers in three frames, and other frames in between.
fn unusual_response(stream: u32) -> Vec<u8> {
    let mut bytes = encode_frame(kind::HEADERS, flag::END_HEADERS, stream, b"\x08\x03103");
    bytes.extend(encode_frame(kind::PING, 0, 0, b"12345678"));
    let mut padded = vec![3];
    padded.extend_from_slice(&[0, 0, 0, 0, 9]);
    padded.extend_from_slice(VALID_HEADERS);
    padded.extend_from_slice(&[0; 3]);
    bytes.extend(encode_frame(
        kind::HEADERS,
        flag::PADDED | flag::PRIORITY | flag::END_HEADERS,
        stream,
        &padded,
    ));
    bytes.extend(encode_frame(0xbe, 0xff, 77, b"an unknown frame type"));
    bytes.extend(encode_frame(kind::DATA, flag::PADDED, stream, b"\x02\0\0\0\0\x03ab\0\0"));
    bytes.extend(encode_frame(kind::PRIORITY, 0, stream, b"12345"));
    bytes.extend(encode_frame(kind::DATA, 0, stream, b"c"));
    bytes.extend(encode_frame(kind::WINDOW_UPDATE, 0, stream, &[0, 0, 1, 0]));
    bytes.extend(encode_frame(kind::HEADERS, flag::END_STREAM, stream, &VALID_TRAILERS[..1]));
    bytes.extend(encode_frame(kind::CONTINUATION, 0, stream, &VALID_TRAILERS[1..4]));
    bytes.extend(encode_frame(kind::CONTINUATION, flag::END_HEADERS, stream, &VALID_TRAILERS[4..]));
    bytes
}

#[test]
fn decodes_an_unusual_response_in_any_chunk_size() {
    for size in [1, 2, 7, 100, 1000] {
        let mut fixture = TestConnection::new();
        let stream = fixture.put(4);
        fixture.connection.out.clear();
        for chunk in unusual_response(stream).chunks(size) {
            fixture.feed(chunk).unwrap();
        }
        assert_eq!(fixture.take_events(), ["4 answer [97, 98, 99]"]);
        assert_eq!(fixture.connection.out, encode_frame(kind::PING, flag::ACK, 0, b"12345678"));
    }
}

#[test]
fn a_whole_response_is_known_only_while_the_table_is_unchanged() {
    const NEWEST_ENTRY: &[u8] = &[0x80 | 62];
    let mut fixture = TestConnection::new();
    // Returns whether it took one step, and the events.
    let mut call = |body: &[u8], trailers: &[u8]| {
        let stream = fixture.put(4);
        let response = [
            encode_frame(kind::HEADERS, flag::END_HEADERS, stream, VALID_HEADERS),
            encode_frame(kind::DATA, 0, stream, body),
            encode_frame(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, stream, trailers),
        ]
        .concat();
        let is_whole =
            fixture.connection.whole_response(&response, Instant::now(), &mut fixture.events).is_some();
        if !is_whole {
            fixture.feed(&response).unwrap();
        }
        (is_whole, fixture.take_events() == ["4 answer [97]"])
    };
    let message = b"\0\0\0\0\x01a";
    assert_eq!(call(message, b"\x40\x0bgrpc-status\x010"), (false, true));
    assert_eq!(call(message, NEWEST_ENTRY), (false, true));
    assert_eq!(call(message, NEWEST_ENTRY), (true, true));
    assert_eq!(call(&message.repeat(2), NEWEST_ENTRY), (false, false));
    assert_eq!(call(message, b"\x40\x0bgrpc-status\x015"), (false, false));
    assert_eq!(call(message, NEWEST_ENTRY), (false, false));
}

#[test]
fn protocol_errors_close_the_connection() {
    let cases: &[(&str, Vec<u8>)] = &[
        ("larger", vec![0xff, 0, 0, 0, 0, 0, 0, 0, 1]),
        ("wrong stream", encode_frame(kind::SETTINGS, 0, 1, &[])),
        ("wrong stream", encode_frame(kind::DATA, 0, 0, &[])),
        ("never opened", encode_frame(kind::DATA, 0, 3, &[])),
        ("never opened", encode_frame(kind::HEADERS, flag::END_HEADERS, 2, &[])),
        ("never opened", encode_frame(kind::WINDOW_UPDATE, 0, 9, &[0, 0, 0, 1])),
        ("padding", encode_frame(kind::DATA, flag::PADDED, 1, &[9, 0, 0])),
        ("padding", encode_frame(kind::HEADERS, flag::PADDED, 1, &[])),
        ("wrong length", encode_frame(kind::HEADERS, flag::PRIORITY, 1, &[1])),
        ("wrong length", encode_frame(kind::SETTINGS, 0, 0, &[1])),
        ("wrong length", encode_frame(kind::PING, 0, 0, &[1])),
        ("wrong length", encode_frame(kind::GOAWAY, 0, 0, &[1])),
        ("wrong length", encode_frame(kind::RST_STREAM, 0, 1, &[1])),
        ("wrong length", encode_frame(kind::WINDOW_UPDATE, 0, 0, &[1])),
        ("wrong length", encode_frame(kind::PRIORITY, 0, 1, &[1])),
        ("push is disabled", encode_frame(kind::PUSH_PROMISE, 0, 1, &[0, 0, 0, 2])),
        ("must not enable push", encode_frame(kind::SETTINGS, 0, 0, &[0, 2, 0, 0, 0, 1])),
        ("invalid maximum frame size", encode_frame(kind::SETTINGS, 0, 0, &[0, 5, 0, 0, 0, 1])),
        ("too large", encode_frame(kind::SETTINGS, 0, 0, &[0, 4, 0x80, 0, 0, 0])),
        ("invalid window update", encode_frame(kind::WINDOW_UPDATE, 0, 0, &[0, 0, 0, 0])),
        ("invalid window update", encode_frame(kind::WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff])),
        ("unexpected CONTINUATION", encode_frame(kind::CONTINUATION, flag::END_HEADERS, 1, &[])),
        ("does not exist", encode_frame(kind::HEADERS, flag::END_HEADERS, 1, &[0xff, 0x20])),
        (
            "interrupted",
            [encode_frame(kind::HEADERS, 0, 1, &[]), encode_frame(kind::PING, 0, 0, &[0; 8])].concat(),
        ),
        (
            "unterminated",
            [encode_frame(kind::HEADERS, 0, 1, &[]), encode_frame(kind::CONTINUATION, 0, 1, &[])].concat(),
        ),
    ];
    for (expected, bytes) in cases {
        let mut fixture = TestConnection::new();
        fixture.put(1);
        let received = fixture.feed(bytes);
        assert!(received.as_ref().is_err_and(|text| text.contains(expected)), "{expected}: {received:?}");
    }
    // The first frame must be SETTINGS, and HTTP/1 gets an error of its own.
    let request_headers = || RequestHeaders { scheme: "http", authority: "x".to_owned(), token: None };
    for (expected, bytes) in
        [("not SETTINGS", &encode_frame(kind::PING, 0, 0, &[0; 8])[..]), ("HTTP/1", b"HTTP/1.1 400 Bad")]
    {
        let mut connection = Connection::new(0, request_headers());
        let received = connection.receive(bytes, Instant::now(), &mut Events::new());
        assert!(received.as_ref().is_err_and(|cause| cause.to_string().contains(expected)), "{received:?}");
    }
}

#[test]
fn goaway_lets_accepted_streams_finish() {
    let mut fixture = TestConnection::new();
    fixture.feed(&encode_frame(kind::SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 2])).unwrap();
    let first = fixture.put(1);
    fixture.put(2);
    fixture.put(3);
    let mut go_away = first.to_be_bytes().to_vec();
    go_away.extend_from_slice(&[0, 0, 0, 11]);
    go_away.extend_from_slice(b"too_many_pings");
    fixture.feed(&encode_frame(kind::GOAWAY, 0, 0, &go_away)).unwrap();
    let expected = "connection lost: the server sent GOAWAY with ENHANCE_YOUR_CALM (too_many_pings)";
    assert_eq!(fixture.take_events(), [format!("2 {expected}"), format!("3 {expected}")]);
    fixture.feed(&unusual_response(first)).unwrap();
    assert_eq!(fixture.take_events(), ["1 answer [97, 98, 99]"]);
    assert!(fixture.connection.rejection_reason().is_some());
}

/// In a graceful shutdown, the server's first GOAWAY has the maximum stream id.
#[test]
fn goaway_fails_queued_calls() {
    // The server has accepted the first stream, or none.
    for last in [0x7fff_ffff_u32, 0] {
        let mut fixture = TestConnection::new();
        fixture.feed(&encode_frame(kind::SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 1])).unwrap();
        let first = fixture.put(1);
        fixture.put(2);
        fixture.put(3);
        fixture.connection.out.clear();
        fixture
            .feed(&encode_frame(kind::GOAWAY, 0, 0, &[&last.to_be_bytes()[..], &[0; 4]].concat()))
            .unwrap();
        let expected = "connection lost: the server sent GOAWAY with NO_ERROR";
        let rejected: &[u64] = if last == 0 { &[1, 2, 3] } else { &[2, 3] };
        let rejected: Vec<String> = rejected.iter().map(|tag| format!("{tag} {expected}")).collect();
        assert_eq!(fixture.take_events(), rejected);
        if last != 0 {
            fixture.feed(&unusual_response(first)).unwrap();
            assert_eq!(fixture.take_events(), ["1 answer [97, 98, 99]"]);
            fixture.connection.out.drain(..17);
        }
        // The client sent only the PING acknowledgment.
        assert_eq!(fixture.connection.out, b"");
    }
}

#[test]
fn queues_calls_and_handles_a_shrinking_window() {
    let mut fixture = TestConnection::new();
    // One stream at a time, and windows of four bytes: the message has six with its prefix.
    let narrow = [0, 3, 0, 0, 0, 1, 0, 4, 0, 0, 0, 4];
    fixture.feed(&encode_frame(kind::SETTINGS, 0, 0, &narrow)).unwrap();
    fixture.connection.out.clear();
    let (first, second) = (fixture.put(1), fixture.put(2));
    let data = |stream: u32, flags: u8, bytes: &[u8]| encode_frame(kind::DATA, flags, stream, bytes);
    let sent = |fixture: &mut TestConnection, what: &[u8]| {
        let out = std::mem::take(&mut fixture.connection.out);
        out.windows(what.len().max(1)).any(|part| part == what)
    };
    assert!(sent(&mut fixture, &data(first, 0, &[0, 0, 0, 0])));
    fixture.feed(&encode_frame(kind::WINDOW_UPDATE, 0, first, &[0, 0, 0, 1])).unwrap();
    assert!(sent(&mut fixture, &data(first, 0, &[1])));
    // The smaller initial window makes this stream's window negative, so it needs a larger update.
    fixture.feed(&encode_frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 2])).unwrap();
    fixture.feed(&encode_frame(kind::WINDOW_UPDATE, 0, first, &[0, 0, 0, 2])).unwrap();
    assert!(!sent(&mut fixture, &data(first, flag::END_STREAM, b"m")));
    fixture.feed(&encode_frame(kind::WINDOW_UPDATE, 0, first, &[0, 0, 0, 1])).unwrap();
    assert!(sent(&mut fixture, &data(first, flag::END_STREAM, b"m")));
    fixture.feed(&unusual_response(first)).unwrap();
    assert!(sent(&mut fixture, &data(second, 0, &[0, 0])));
}

/// Mutations of a valid exchange reach deep into the parser. Each must give an error or be accepted.
#[test]
fn mutated_input_never_panics() {
    let seed = harness::test_size::seed(0x6772_6176);
    println!("seed {seed}");
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut good = Vec::new();
    for stream in [1, 3, 5] {
        good.extend(unusual_response(stream));
    }
    good.extend(encode_frame(kind::SETTINGS, 0, 0, &[0, 1, 0, 0, 0, 50, 0, 4, 0, 0, 0, 9]));
    let (mut lost, mut kept) = (0, 0);
    for _ in 0..20_000 {
        let mut fixture = TestConnection::new();
        for tag in 0..2 {
            fixture.put(tag);
        }
        let stream = fixture.connection.start(Method::Watch, CallKind::Streaming, None, 3);
        let mut bytes = good.clone();
        for _ in 0..random.random_range(1..5) {
            let at = random.random_range(0..bytes.len());
            match random.random_range(0..4) {
                0 => bytes[at] = random.next_u32() as u8,
                1 => bytes.truncate(at.max(1)),
                2 => bytes.insert(at, random.next_u32() as u8),
                _ => bytes[at] ^= 1 << random.random_range(0..8u32),
            }
        }
        let mut received = Ok(());
        for chunk in bytes.chunks(random.random_range(1..200)) {
            received = fixture.feed(chunk);
            if received.is_err() {
                break;
            }
            fixture.connection.send(stream, b"message");
        }
        if received.is_err() { lost += 1 } else { kept += 1 }
    }
    // Both outcomes are common, so the mutations are neither too strong nor too weak.
    assert!(lost > 1000 && kept > 1000, "{lost} lost, {kept} kept");
}

#[test]
fn applies_the_servers_header_table_size() {
    let mut fixture = TestConnection::new();
    fixture
        .feed(&encode_frame(kind::SETTINGS, 0, 0, &[0, setting::HEADER_TABLE_SIZE as u8, 0, 0, 0, 0]))
        .unwrap();
    fixture.connection.out.clear();
    let stream = fixture.put(1);
    // The block starts with a table size update to zero, and sends its fields as literals.
    let out = &fixture.connection.out;
    assert_eq!(
        (out[3], u32::from_be_bytes(out[5..9].try_into().unwrap()), out[9]),
        (kind::HEADERS, stream, 0x20)
    );
    let mut message = BytesMut::new();
    message.put_slice(&out[10..]);
    assert!(message.windows(8).any(|part| part == b"trailers"));
}

#[test]
fn paths_match_the_api() {
    let all = [
        Method::Range,
        Method::Put,
        Method::DeleteRange,
        Method::Txn,
        Method::Compact,
        Method::Watch,
        Method::LeaseGrant,
        Method::LeaseRevoke,
        Method::LeaseKeepAlive,
        Method::Status,
        Method::Defragment,
        Method::Snapshot,
        Method::MoveLeader,
        Method::MemberList,
        Method::MemberAdd,
        Method::MemberRemove,
        Method::Authenticate,
    ];
    assert_eq!(all.len(), Method::COUNT);
    for (at, method) in all.into_iter().enumerate() {
        assert_eq!(method as usize, at);
        assert!(api::METHODS.iter().any(|rpc| rpc.path == method.path()), "{}", method.path());
    }
}

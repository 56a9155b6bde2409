//! Calls that share a connection or a server must not affect each other.

use std::time::Duration;

use bytes::Bytes;
use harness::test_support::until;
use net::front::loops::{Options, Protocols};

use crate::client::{Client, Inbound, frame, reply, request, within};
use crate::echo::{Event, FLOOD_MESSAGE, Server};

const COMPACT: &str = "/etcdserverpb.KV/Compact";
const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The client keeps sending on rejected calls, far more frames than a flood limit would allow.
#[tokio::test]
async fn a_rejection_affects_only_its_call() {
    let server = Server::with(|options| options.max_receive_bytes = 1000, Protocols::EVERYTHING);
    let mut client = Client::open(server.address).await;
    let chunk = Bytes::from(vec![0; 2000]);
    let cases = [
        (RANGE, "", 8, "grpc: received message larger than max (60000 vs. 1000)"),
        (WATCH, "", 8, "grpc: received message larger than max (60000 vs. 1000)"),
        ("/etcdserverpb.Maintenance/Snapshot", "", 7, "etcdserver: permission denied"),
        ("/etcdserverpb.KV/Nope", "", 12, "unknown method Nope for service etcdserverpb.KV"),
        (RANGE, "\u{ff}", 3, "etcdserver: invalid client api version"),
        (RANGE, "0S", 4, "context deadline exceeded"),
    ];
    for round in 0..30 {
        let (path, header, code, text) = cases[round % cases.len()];
        let headers: &[(&str, &[u8])] = match header {
            "" => &[],
            "0S" => &[("grpc-timeout", b"0S")],
            _ => &[("client-api-version", b"\xff")],
        };
        let mut calls = Vec::new();
        for _ in 0..100 {
            let (response, mut body) = client.begin(request(path, headers)).await;
            body.send_data(Bytes::from_static(&[0, 0, 0, 0xea, 0x60]), false).expect("open");
            for _ in 0..30 {
                body.send_data(chunk.clone(), false).expect("open");
            }
            calls.push((response, body));
        }
        assert_eq!(client.unary(RANGE, b"small").await.messages, ["small"], "round {round}");
        for (response, body) in calls {
            let rejected = reply(response).await.expect("a response");
            assert_eq!((rejected.code, &*rejected.text), (code, text));
            drop(body);
        }
    }
}

/// The client sends first and reads late, so tens of thousands of small frames pile up.
#[tokio::test]
async fn keeps_a_client_that_sends_without_reading() {
    const MESSAGES: u32 = 80_000;
    let server = Server::with(|options| options.stream_buffer = 64 << 10, Protocols::EVERYTHING);
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(65_535).initial_connection_window_size(16 << 20);
    builder.max_send_buffer_size(1 << 20);
    let mut client = Client::with(server.address, &builder).await;
    let (response, mut body) = client.start(WATCH).await;
    for number in 0..MESSAGES {
        body.send_data(frame(&number.to_be_bytes()), false).expect("open");
    }
    // Another call on the connection is served meanwhile.
    assert_eq!(client.unary(RANGE, b"small").await.messages, ["small"]);
    let mut inbound = Inbound::new(within(response).await.expect("headers"));
    for number in 0..MESSAGES {
        assert_eq!(inbound.next().await.expect("open").expect("a message")[..], number.to_be_bytes());
    }
    body.send_data(Bytes::new(), true).expect("open");
    assert_eq!(inbound.next().await.expect("open").expect("a message"), "bye");
    assert_eq!(inbound.status().await.expect("trailers").0, 0);
}

/// A client whose streams have the default window, and whose connection has more than enough.
async fn shared_connection(server: &Server) -> Client {
    Client::with(server.address, h2::client::Builder::new().initial_connection_window_size(1 << 30)).await
}

#[tokio::test]
async fn unread_responses_delay_no_other_call_of_their_connection() {
    const LARGE: u32 = 1 << 20;
    for memory_is_short in [false, true] {
        let adjust = |options: &mut Options| {
            options.connection_buffer = 256 << 10;
            options.unsent_bytes = if memory_is_short { 3 << 20 } else { usize::MAX };
            options.head_timeout = harness::test_support::TIMEOUT;
        };
        let server = Server::with(adjust, Protocols::EVERYTHING);
        let mut client = shared_connection(&server).await;
        let (large, _body) = client.call(COMPACT, &LARGE.to_be_bytes(), true).await;
        let mut streams = Vec::new();
        for _ in 0..8 {
            streams.push(client.stream(WATCH, b"#200").await);
        }
        assert_eq!(client.unary(RANGE, b"small").await.messages, ["small"]);
        assert!(server.metric("graven_unsent_bytes") >= 3 << 20);
        assert_eq!(reply(large).await.expect("a response").messages[0].len(), LARGE as usize);
        for (mut inbound, _body) in streams {
            for _ in 0..200 {
                assert_eq!(inbound.next().await.expect("open").expect("a message").len(), FLOOD_MESSAGE);
            }
        }
    }
}

#[tokio::test]
async fn unread_pages_are_limited_by_the_memory_budget() {
    let server = Server::with(|options| options.unsent_bytes = 1 << 20, Protocols::EVERYTHING);
    let mut client = shared_connection(&server).await;
    let mut unread = Vec::new();
    for (bytes, status) in [(2 << 20, 200), (100 << 10, 429), (100, 200)] {
        let (response, mut body) = client.begin(http::Request::post("http://h/body").body(()).unwrap()).await;
        body.send_data(vec![0; bytes].into(), true).expect("open");
        let response = within(response).await.expect("headers");
        assert_eq!(response.status(), status);
        unread.push(response);
    }
}

/// The server handles no requests of a stream whose responses are unread.
#[tokio::test]
async fn requests_on_unread_streams_leave_the_window_of_the_connection_to_others() {
    const WINDOW: usize = 128 << 10;
    let adjust = |options: &mut Options| {
        options.stream_window = WINDOW as u32;
        options.connection_window = WINDOW as u32;
    };
    let server = Server::with(adjust, Protocols::EVERYTHING);
    let mut client = shared_connection(&server).await;
    let mut streams = Vec::new();
    for _ in 0..4 {
        let (inbound, mut body) = client.stream(WATCH, b"#1000").await;
        body.send_data(frame(&[b'r'; 1019]).repeat(4 * WINDOW / 1024).into(), false).expect("open");
        streams.push((inbound, body));
    }
    let held = async || Ok(server.counters.budget().request_bytes() >= 2 * WINDOW);
    until("the requests have arrived", held).await.unwrap();
    assert_eq!(client.unary(RANGE, b"small").await.messages, ["small"]);
}

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn while_memory_is_short_only_the_unread_streams_of_a_connection_end() {
        let adjust = |options: &mut Options| {
            options.unsent_bytes = 1;
            options.head_timeout = Duration::from_secs(2);
        };
        let mut server = Server::with(adjust, Protocols::EVERYTHING);
        let mut client = shared_connection(&server).await;
        let (mut quiet, mut requests) = client.stream(WATCH, b"first").await;
        let (mut unread, _body) = client.stream(WATCH, b"#1000").await;
        unread.release = false;
        while !matches!(server.event().await, Event::Dropped) {}
        let error = loop {
            if let Err(error) = unread.next().await {
                break error;
            }
        };
        assert_eq!(error.reason(), Some(h2::Reason::INTERNAL_ERROR));
        server.wait_for_metric("graven_unsent_bytes", 0).await;
        requests.send_data(frame(b"second"), false).expect("open");
        for expected in ["first", "second"] {
            assert_eq!(quiet.next().await.expect("open").expect("a message"), expected);
        }
    }

    /// One client does not read a large response. Others still get small responses and streams, and get large responses
    /// again after that call is ended.
    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn limits_unsent_bytes_across_connections() {
        const BOUND: u64 = 1 << 20;
        let adjust = |options: &mut Options| {
            options.unsent_bytes = BOUND as usize;
            // The slow reader must keep its call until the other client is rejected.
            options.head_timeout = Duration::from_secs(4);
        };
        let server = Server::with(adjust, Protocols::EVERYTHING);
        let mut other = Client::open(server.address).await;
        let mut slow_reader = Client::with(server.address, &h2::client::Builder::new()).await;
        let (unread, _body) = slow_reader.call(COMPACT, &(2 * BOUND as u32).to_be_bytes(), true).await;
        let is_counted = async || Ok(server.metric("graven_unsent_bytes") >= BOUND);
        until("the unsent bytes are counted", is_counted).await.unwrap();

        let rejected = other.unary(COMPACT, &(100_u32 << 10).to_be_bytes()).await;
        let text = "etcdserver: no memory for the answer, clients have yet to read others";
        assert_eq!((rejected.code, &*rejected.text), (8, text));
        assert_eq!(other.unary(RANGE, b"small").await.messages, ["small"]);
        // The stream sends one message at a time.
        let (mut inbound, _body) = other.stream(WATCH, b"#100").await;
        for _ in 0..100 {
            assert_eq!(inbound.next().await.expect("open").expect("a message").len(), FLOOD_MESSAGE);
        }

        server.wait_for_metric("graven_unsent_bytes", 0).await;
        let large = other.unary(COMPACT, &(100_u32 << 10).to_be_bytes()).await;
        assert_eq!(large.messages[0].len(), 100 << 10);
        let error = reply(unread).await.expect_err("a reset");
        assert_eq!(error.reason(), Some(h2::Reason::ENHANCE_YOUR_CALM));
    }
}

//! Many callers on one connection: what one of them does is felt by nobody else.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::client::{Client, Inbound, frame, reply, request, within};
use crate::echo::{FLOOD_MESSAGE, Server};

const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// Refused calls whose client goes on sending: far more frames than h2 would forgive on streams that it has forgotten.
#[tokio::test]
async fn refusals_touch_one_call_only() {
    let server =
        Server::with(|options| options.max_receive_bytes = 1000, front::loops::Protocols::EVERYTHING);
    let mut client = Client::open(server.address).await;
    let piece = Bytes::from(vec![0; 2000]);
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
                body.send_data(piece.clone(), false).expect("open");
            }
            calls.push((response, body));
        }
        assert_eq!(client.unary(RANGE, b"small").await.messages, ["small"], "round {round}");
        for (response, body) in calls {
            let refused = reply(response).await.expect("an answer");
            assert_eq!((refused.code, &*refused.text), (code, text));
            drop(body);
        }
    }
}

/// Someone asks all the time and reads late: tens of thousands of small messages wait, each in a frame of its own.
#[tokio::test]
async fn a_client_that_asks_without_pause_is_kept() {
    const MESSAGES: u32 = 80_000;
    let adjust = |options: &mut front::loops::Options| {
        options.stream_buffer = 64 << 10;
        // On a busy machine the client takes its time to send all that before it does anything else.
        (options.head_timeout, options.keepalive_timeout) =
            (Duration::from_secs(60), Duration::from_secs(60));
    };
    let server = Server::with(adjust, front::loops::Protocols::EVERYTHING);
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(65_535).initial_connection_window_size(16 << 20);
    builder.max_send_buffer_size(1 << 20);
    let mut client = Client::with(server.address, &builder).await;
    let (response, mut body) = client.start(WATCH).await;
    for number in 0..MESSAGES {
        body.send_data(frame(&number.to_be_bytes()), false).expect("open");
    }
    // Somebody else on the connection is served meanwhile.
    assert_eq!(client.unary(RANGE, b"small").await.messages, ["small"]);
    let mut inbound = Inbound::new(within(response).await.expect("headers"));
    for number in 0..MESSAGES {
        assert_eq!(inbound.next().await.expect("open").expect("a message")[..], number.to_be_bytes());
    }
    body.send_data(Bytes::new(), true).expect("open");
    assert_eq!(inbound.next().await.expect("open").expect("a message"), "bye");
    assert_eq!(inbound.status().await.expect("trailers").0, 0);
}

/// Somebody takes nothing of a large answer. Others get small ones and streams meanwhile, and large ones once that client was
/// let go.
#[tokio::test]
async fn what_nobody_reads_is_bounded_over_all_connections() {
    const BOUND: u64 = 1 << 20;
    const COMPACT: &str = "/etcdserverpb.KV/Compact";
    let adjust = |options: &mut front::loops::Options| {
        (options.unsent_bytes, options.head_timeout) = (BOUND as usize, Duration::from_secs(5));
    };
    let server = Server::with(adjust, front::loops::Protocols::EVERYTHING);
    let mut greedy = Client::with(server.address, &h2::client::Builder::new()).await;
    let (unread, mut body) = greedy.start(COMPACT).await;
    body.send_data(frame(&(2 * BOUND as u32).to_be_bytes()), true).expect("open");
    let end = Instant::now() + Duration::from_secs(20);
    while server.sample("graven_unsent_bytes") < BOUND {
        assert!(Instant::now() < end, "it is not counted");
        tokio::task::yield_now().await;
    }

    let mut other = Client::open(server.address).await;
    let refused = other.unary(COMPACT, &(100_u32 << 10).to_be_bytes()).await;
    let text = "etcdserver: no memory for the answer, clients have yet to read others";
    assert_eq!((refused.code, &*refused.text), (8, text));
    assert_eq!(other.unary(RANGE, b"small").await.messages, ["small"]);
    // One message at a time.
    let (response, mut body) = other.start(WATCH).await;
    body.send_data(frame(b"#100"), false).expect("open");
    let mut inbound = Inbound::new(within(response).await.expect("headers"));
    for _ in 0..100 {
        assert_eq!(inbound.next().await.expect("open").expect("a message").len(), FLOOD_MESSAGE);
    }

    assert!(within(greedy.connection).await.is_ok(), "the connection ends");
    server.until("graven_unsent_bytes", 0).await;
    let large = other.unary(COMPACT, &(100_u32 << 10).to_be_bytes()).await;
    assert_eq!(large.messages[0].len(), 100 << 10);
    drop(unread);
}

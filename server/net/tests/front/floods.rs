//! Abusive clients, and busy clients that must not be mistaken for them.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use net::front::loops::Protocols;

use crate::client::{Client, Inbound, frame, reply, within};
use crate::echo::Server;
use crate::raw::{self, connect};

const GOAWAY: u8 = 7;

/// Reads the next frame's type and payload. `None` after the server has closed.
fn next_frame(socket: &mut impl Read) -> Option<(u8, Vec<u8>)> {
    raw::next_frame(socket).map(|(header, payload)| (header.kind, payload))
}

/// Frames until the server closes.
fn frames(socket: &mut TcpStream) -> Vec<(u8, Vec<u8>)> {
    std::iter::from_fn(|| next_frame(socket)).collect()
}

#[tokio::test]
async fn too_many_pings_cause_the_same_goaway_as_grpc_go() {
    let server = Server::start();
    let mut socket = connect(&server);
    for number in 0..4u8 {
        socket.write_all(&[0, 0, 8, 6, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, number]).expect("open");
    }
    let seen = frames(&mut socket);
    let goaway = seen.iter().find(|(kind, _)| *kind == GOAWAY).expect("GOAWAY");
    assert_eq!(&goaway.1[4..8], [0, 0, 0, 11], "ENHANCE_YOUR_CALM");
    assert_eq!(&goaway.1[8..], b"too_many_pings");
}

#[tokio::test]
async fn a_settings_flood_ends_the_connection() {
    let server = Server::start();
    let mut socket = connect(&server);
    let reader = socket.try_clone().expect("a handle");
    reader.set_read_timeout(None).expect("an option");
    // Ends when the server closes the connection and not before.
    let reading = tokio::task::spawn_blocking(move || frames(&mut { reader }));
    let flood = [0u8, 0, 0, 4, 0, 0, 0, 0, 0].repeat(1000);
    for _ in 0..30 {
        if socket.write_all(&flood).is_err() {
            break;
        }
    }
    within(reading).await.expect("no panic");
    let mut client = Client::open(server.address).await;
    assert_eq!(client.unary("/etcdserverpb.KV/Range", b"alive").await.messages, ["alive"]);
}

#[tokio::test]
async fn disconnects_a_client_that_ignores_pings() {
    let short = Duration::from_millis(20);
    let server = Server::with(
        |options| (options.keepalive_interval, options.keepalive_timeout) = (short, short),
        Protocols::GRPC,
    );
    let mut socket = connect(&server);
    let seen = tokio::task::spawn_blocking(move || frames(&mut socket)).await.expect("no panic");
    assert!(seen.iter().any(|(kind, payload)| *kind == 6 && payload.len() == 8), "a PING came first");
}

#[tokio::test]
async fn rapid_resets_do_not_harm_others() {
    let server = Server::start();
    let mut attacker = Client::open(server.address).await;
    for _ in 0..20_000 {
        let Ok(mut send) = attacker.send.clone().ready().await else { break };
        let call = crate::client::request("/etcdserverpb.Cluster/MemberList", &[]);
        let Ok((_response, mut body)) = send.send_request(call, false) else { break };
        body.send_reset(h2::Reason::CANCEL);
        attacker.send = send;
    }
    let mut client = Client::open(server.address).await;
    assert_eq!(client.unary("/etcdserverpb.KV/Range", b"alive").await.messages, ["alive"]);
}

/// The limits against floods must not break normal keep-alive streams.
#[tokio::test]
async fn a_thousand_keep_alive_streams_with_tiny_messages() {
    let server = Server::start();
    let mut client = Client::open(server.address).await;
    let mut open = Vec::new();
    for _ in 0..1000 {
        let (response, body) = client.call("/etcdserverpb.Watch/Watch", b"0", false).await;
        open.push((response, body));
    }
    let mut streams = Vec::new();
    for (response, body) in open {
        let mut inbound = Inbound::new(within(response).await.expect("headers"));
        assert_eq!(inbound.next().await.expect("open").expect("a message"), "0");
        streams.push((inbound, body));
    }
    for round in 1..6u8 {
        for (_, body) in &mut streams {
            body.send_data(frame(&[round]), false).expect("open");
        }
        for (inbound, _) in &mut streams {
            assert_eq!(inbound.next().await.expect("open").expect("a message")[..], [round]);
        }
    }
}

/// Each such request fails only its own stream, up to a limit that a normal client never reaches.
#[tokio::test]
async fn resets_requests_without_a_path_and_closes_on_a_flood_of_them() {
    const RESET: u8 = 3;
    const ROUND: u32 = 1000;
    let server = Server::start();
    let mut socket = connect(&server);
    let mut responses = BufReader::new(socket.try_clone().expect("a handle"));
    let mut rejected = 0;
    // Send in rounds: if the server closes with unread input, its GOAWAY may be lost.
    let goaway = 'flood: loop {
        // HEADERS with `:method: GET` alone, the whole request.
        let head = |call: u32| [&[0, 0, 1, 1, 5][..], &(2 * call + 1).to_be_bytes(), &[0x82]].concat();
        let heads: Vec<u8> = (rejected..rejected + ROUND).flat_map(head).collect();
        socket.write_all(&heads).expect("open");
        for _ in 0..ROUND {
            loop {
                match next_frame(&mut responses).expect("a response") {
                    (RESET, _) => break,
                    (GOAWAY, payload) => break 'flood payload,
                    _ => {}
                }
            }
            rejected += 1;
        }
    };
    assert_eq!(&goaway[8..], b"too_many_resets");
    assert!((1 << 16..(1 << 16) + ROUND).contains(&rejected), "{rejected}");
}

#[tokio::test]
async fn rejects_oversized_headers() {
    let server = Server::with(|options| options.max_header_bytes = 8 << 10, Protocols::EVERYTHING);
    let mut client = Client::open(server.address).await;
    let value = vec![b'a'; 12 << 10];
    let call = crate::client::request("/etcdserverpb.KV/Range", &[("token", &value)]);
    let (response, _body) = client.begin(call).await;
    let rejected = match within(response).await {
        Ok(response) => response.status() == 431,
        Err(error) => error.is_reset(),
    };
    assert!(rejected);
    assert_eq!(client.unary("/etcdserverpb.KV/Range", b"alive").await.messages, ["alive"]);
}

#[tokio::test]
async fn enforces_max_concurrent_streams() {
    let mut server = Server::with(|options| options.max_concurrent_streams = 3, Protocols::EVERYTHING);
    let mut client = Client::open(server.address).await;
    // The client knows the limit after the first response.
    assert_eq!(client.unary("/etcdserverpb.KV/Range", b"x").await.messages, ["x"]);
    let mut held = Vec::new();
    for _ in 0..3 {
        let (response, _body) = client.call("/etcdserverpb.Cluster/MemberList", b"", true).await;
        held.push((server.held().await, response));
    }
    let fourth = tokio::spawn({
        let mut send = client.send.clone();
        async move {
            send = send.ready().await.expect("capacity for a stream");
            let call = crate::client::request("/etcdserverpb.KV/Range", &[]);
            let (response, mut body) = send.send_request(call, false).expect("a stream");
            body.send_data(frame(b"fourth"), true).expect("open");
            reply(response).await.expect("a response")
        }
    });
    for (id, response) in held {
        server.completions.complete(id, Ok(crate::echo::raw(b"y", &mut bytes::BytesMut::new())));
        assert_eq!(reply(response).await.expect("a response").messages, ["y"]);
    }
    assert_eq!(within(fourth).await.expect("no panic").messages, ["fourth"]);
}

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn keeps_a_client_that_acknowledges_pings() {
        let interval = Duration::from_millis(20);
        let timeout = Duration::from_secs(3);
        let server = Server::with(
            |options| (options.keepalive_interval, options.keepalive_timeout) = (interval, timeout),
            Protocols::GRPC,
        );
        let mut client = Client::open(server.address).await;
        let (mut inbound, mut body) = client.stream("/etcdserverpb.Watch/Watch", b"x").await;
        assert_eq!(inbound.next().await.expect("open").expect("a message"), "x");
        // Long enough for an ignored acknowledgment to close the connection.
        let started = std::time::Instant::now();
        while started.elapsed() < timeout + 25 * interval {
            body.send_data(frame(b"timer"), false).expect("open");
            assert_eq!(inbound.next().await.expect("open").expect("a message"), "woken");
        }
    }
}

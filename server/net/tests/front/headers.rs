//! Request headers at the level of HPACK.

use std::io::{BufReader, Write};

use net::front;
use net::http2::frame::{self, code, flag, kind};
use net::http2::hpack::Encoder;

use crate::echo::Server;
use crate::raw::{call, call_with, connect, fields, literals, next_frame, next_message};

/// The total counts the bytes of a connection in these steps.
const STEP: usize = front::grpc::LARGE_RESPONSE_BYTES;
const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
const RANGE: &str = "/etcdserverpb.KV/Range";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";

/// etcd's Go client 3.5.0 and gRPC's C core put their endpoints there.
#[test]
fn any_authority_is_served() {
    let server = Server::start();
    let mut socket = connect(&server);
    let authorities = [
        "127.0.0.1:2379",
        "#initially=[127.0.0.1:2379]",
        "#initially=[https://a:2379;https://b:2379]",
        "127.0.0.1:2379,127.0.0.2:2379",
        "/run/db.sock",
        "run%2Fdb.sock",
        "",
    ];
    for (stream, authority) in (1..).step_by(2).zip(authorities) {
        let block = [literals(&[(":authority", authority)]), literals(&fields(RANGE))].concat();
        socket.write_all(&call_with(stream, &block, authority.as_bytes())).unwrap();
        assert_eq!(next_message(&mut socket), (stream, authority.into()));
    }
}

/// The server remembers header blocks, and must never give a call the token of another.
#[test]
fn a_repeated_block_follows_the_dynamic_table() {
    const NEWEST_ENTRY: u8 = 0x80 | 62;
    let server = Server::start();
    let mut socket = connect(&server);
    let mut streams = (1..).step_by(2);
    let mut assert_token = |field: &[u8], token: &str| {
        let block = [&literals(&fields(STATUS)), field].concat();
        socket.write_all(&call_with(streams.next().unwrap(), &block, b"")).unwrap();
        let text = String::from_utf8(next_message(&mut socket).1).unwrap();
        assert!(text.starts_with(&format!("token=Some({token:?})")), "{text} instead of {token}");
    };
    for token in ["a", "b"] {
        assert_token(&[b"\x40\x05token\x01", token.as_bytes()].concat(), token);
        for _ in 0..3 {
            assert_token(&[NEWEST_ENTRY], token);
        }
    }
    // More blocks than the server remembers, each twice in a row.
    for number in 0..40 {
        let token = (number / 2 % 7).to_string();
        assert_token(&literals(&[("token", &token)]), &token);
    }
}

/// grpc-go adds each timeout to the dynamic table. The server knows the other headers by then.
#[test]
fn a_repeated_request_has_its_own_timeout() {
    let server = Server::start();
    let mut socket = connect(&server);
    let mut encoder = Encoder::new();
    // The service holds these calls for a minute.
    for (stream, timeout) in (1..).step_by(2).zip(["1H", "2H", "3H", "1m", "0m"]) {
        let mut block = Vec::new();
        encoder.encode(fields(MEMBER_LIST).into_iter().chain([("grpc-timeout", timeout)]), &mut block);
        socket.write_all(&call_with(stream, &block, b"")).unwrap();
    }
    let frames = std::iter::from_fn(|| next_frame(&mut socket)).filter(|(header, _)| header.stream != 0);
    let is_expired = |block: &[u8]| block.ends_with(b"context deadline exceeded");
    let mut ended: Vec<_> =
        frames.take(2).map(|(header, block)| (header.stream, is_expired(&block))).collect();
    ended.sort_unstable();
    assert_eq!(ended, [(7, true), (9, true)]);
}

/// Each call costs the client a few bytes and names a large token.
#[test]
fn incomplete_requests_of_all_connections_share_a_memory_limit() {
    const TOKEN_BYTES: usize = 3800;
    let server = Server::with(|options| options.max_receive_bytes = 0, front::loops::Protocols::GRPC);
    let mut socket = connect(&server);
    let limit = front::loops::Options::default().unsent_bytes + STEP - 1;
    let (token, allowed) = ("t".repeat(TOKEN_BYTES), (limit / TOKEN_BYTES) as u32);
    let (mut encoder, mut wire) = (Encoder::new(), Vec::new());
    let mut encode = || {
        let mut block = Vec::new();
        encoder.encode(fields(RANGE).into_iter().chain([("token", &*token)]), &mut block);
        block
    };
    let (first, repeated) = (encode(), encode());
    assert!(repeated.len() < 10);
    for number in 0..=allowed {
        let block = if number == 0 { &first } else { &repeated };
        frame::write(kind::HEADERS, flag::END_HEADERS, 2 * number + 1, block, &mut wire);
    }
    wire.extend(call(2 * allowed + 3, RANGE, b""));
    socket.write_all(&wire).unwrap();
    let mut responses = BufReader::new(socket);
    let mut frames = std::iter::from_fn(|| next_frame(&mut responses));
    let (header, payload) = frames.find(|(header, _)| header.stream != 0).unwrap();
    assert_eq!((header.kind, header.stream), (kind::RST_STREAM, 2 * allowed + 1));
    assert_eq!(payload, code::ENHANCE_YOUR_CALM.to_be_bytes());
    assert_eq!(next_message(&mut responses).0, 2 * allowed + 3);

    let mut other = connect(&server);
    wire.clear();
    let uncounted = (STEP / TOKEN_BYTES) as u32;
    for number in 0..=uncounted {
        let block = if number == 0 { &first } else { &repeated };
        frame::write(kind::HEADERS, flag::END_HEADERS, 2 * number + 1, block, &mut wire);
    }
    other.write_all(&wire).unwrap();
    let (header, _) =
        std::iter::from_fn(|| next_frame(&mut other)).find(|(header, _)| header.stream != 0).unwrap();
    assert_eq!((header.kind, header.stream), (kind::RST_STREAM, 2 * uncounted + 1));
}

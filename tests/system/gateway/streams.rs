//! Streams in JSON: lines over HTTP, and messages over a websocket.

use std::io::{self, BufRead, Read};
use std::net::TcpStream;

use harness::test_support::{Server, http, is_graven};
use serde_json::Value;

use super::call;

/// The next JSON line of a chunked response, skipping the chunk sizes.
fn next(reader: &mut impl BufRead) -> Value {
    loop {
        let mut line = String::new();
        assert_ne!(reader.read_line(&mut line).unwrap(), 0, "the stream ended");
        if line.starts_with('{') {
            return serde_json::from_str(&line).unwrap();
        }
    }
}

/// APISIX watches its configuration like this: a prefix, from a revision on, read line by line.
#[test]
fn a_watch_streams_past_and_new_events() {
    let server = Server::start(&[]).unwrap();
    let put = |value: &str| {
        let body = format!(r#"{{"key":"L2FwaXNpeC9yb3V0ZXMvMQ==","value":"{value}"}}"#);
        assert_eq!(call(&server, "POST", "/v3/kv/put", &body).status, 200);
    };
    put("MQ==");
    let create = r#"{"create_request":{"key":"L2FwaXNpeC8=","range_end":"L2FwaXNpeDA=","start_revision":2,"prev_kv":true,"progress_notify":true}}"#;
    let mut watch = http::Connection::open(server.endpoint()).unwrap();
    watch.send(http::request("POST", "/v3/watch", &[], create)).unwrap();
    let response = watch.read_head().unwrap();
    assert_eq!((response.status, response.header("transfer-encoding")), (200, Some("chunked")));
    assert_eq!(response.header("x-accel-buffering"), is_graven().then_some("no"));
    assert_eq!(next(watch.stream())["result"]["created"], true);
    let event = next(watch.stream())["result"]["events"][0].clone();
    assert_eq!((&event["kv"]["value"], &event["kv"]["mod_revision"]), (&"MQ==".into(), &"2".into()));
    put("Mg==");
    let event = next(watch.stream())["result"]["events"][0].clone();
    assert_eq!((&event["kv"]["value"], &event["prev_kv"]["value"]), (&"Mg==".into(), &"MQ==".into()));
}

/// The client gets one line or one websocket message, however many pieces the member has converted.
#[test]
fn a_large_message_of_a_stream_stays_one_message() {
    let server = Server::start(&[]).unwrap();
    let value = "AAAA".repeat(40_000);
    for key in ["azE=", "azI=", "azM=", "azQ=", "azU="] {
        call(&server, "POST", "/v3/kv/put", &format!(r#"{{"key":"{key}","value":"{value}"}}"#));
    }
    let create = r#"{"create_request":{"key":"aw==","range_end":"bA==","prev_kv":true}}"#;
    let mut watch = http::Connection::open(server.endpoint()).unwrap();
    watch.send(http::request("POST", "/v3/watch", &[], create)).unwrap();
    watch.read_head().unwrap();
    let mut next_line = || {
        let (mut line, mut chunks) = (Vec::new(), 0);
        while !line.ends_with(b"\n") {
            line.extend(watch.read_chunk().unwrap().unwrap());
            chunks += 1;
        }
        (serde_json::from_slice::<Value>(&line).unwrap(), chunks)
    };
    let mut socket = WebSocket::open(&server.endpoint(), "/v3/watch", &[]);
    socket.send(1, create);
    assert_eq!(next_line().0, socket.next());

    call(&server, "POST", "/v3/kv/deleterange", r#"{"key":"aw==","range_end":"bA=="}"#);
    let (deletion, chunks) = next_line();
    assert!(chunks >= 3 || !is_graven(), "{chunks} chunks");
    let events = deletion["result"]["events"].as_array().unwrap();
    assert!(events.len() == 5 && events.iter().all(|event| event["prev_kv"]["value"] == value));
    assert!(socket.next() == deletion);
    call(&server, "POST", "/v3/kv/put", r#"{"key":"aw=="}"#);
    assert_eq!(next_line().0, socket.next());
}

pub(crate) const UPGRADE: [(&str, &str); 4] = [
    ("Connection", "Upgrade"),
    ("Upgrade", "websocket"),
    ("Sec-WebSocket-Version", "13"),
    ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
];

/// A websocket client for requests below 64 KiB.
pub(crate) struct WebSocket(http::Connection);

impl WebSocket {
    pub(crate) fn open(endpoint: &str, path: &str, headers: &[(&str, &str)]) -> WebSocket {
        let mut connection = http::Connection::open(endpoint).unwrap();
        let response =
            connection.exchange(http::request("GET", path, &[&UPGRADE, headers].concat(), "")).unwrap();
        assert_eq!(response.status, 101);
        assert_eq!(response.header("sec-websocket-accept"), Some("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="));
        let offered = headers.iter().any(|(name, _)| *name == "Sec-WebSocket-Protocol");
        assert_eq!(response.header("sec-websocket-protocol"), offered.then_some("Bearer"));
        WebSocket(connection)
    }

    /// Sends a masked frame. Opcode 1 is text and 9 is a ping.
    pub(crate) fn send(&mut self, kind: u8, text: &str) {
        let length = u16::try_from(text.len()).unwrap().to_be_bytes();
        let mut frame = vec![0x80 | kind, 0x80 | 126, length[0], length[1], 1, 2, 3, 4];
        if text.len() < 126 {
            frame = vec![0x80 | kind, 0x80 | length[1], 1, 2, 3, 4];
        }
        frame.extend(text.bytes().zip([1, 2, 3, 4].into_iter().cycle()).map(|(byte, mask)| byte ^ mask));
        self.0.send(frame).unwrap();
    }

    pub(crate) fn into_nonblocking(mut self) -> io::Result<TcpStream> {
        let socket = self.0.stream().get_ref().try_clone()?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    }

    /// The opcode and text of the next message, which may come in fragments.
    fn receive(&mut self) -> (u8, String) {
        let mut read = |count: usize| {
            let mut bytes = vec![0; count];
            self.0.stream().read_exact(&mut bytes).unwrap();
            bytes
        };
        let begun = read(2);
        let length = match begun[1] {
            126 => usize::from(u16::from_be_bytes(read(2).try_into().unwrap())),
            127 => usize::try_from(u64::from_be_bytes(read(8).try_into().unwrap())).unwrap(),
            short => usize::from(short),
        };
        let mut text = String::from_utf8(read(length)).unwrap();
        if begun[0] & 0x80 == 0 {
            let (kind, rest) = self.receive();
            assert_eq!(kind, 0, "not a continuation");
            text += &rest;
        }
        (begun[0] & 0x0f, text)
    }

    fn next(&mut self) -> Value {
        let (kind, text) = self.receive();
        assert_eq!(kind, 1, "not a text frame: {text}");
        serde_json::from_str(&text).unwrap()
    }
}

#[test]
fn a_websocket_streams_in_both_directions() {
    let server = Server::start(&[]).unwrap();
    let mut socket =
        WebSocket::open(&server.endpoint(), "/v3/watch", &[("Sec-WebSocket-Protocol", "Bearer, some.token")]);
    socket.send(1, r#"{"create_request":{"key":"Zm9v","watch_id":3}}"#);
    assert_eq!(socket.next()["result"]["created"], true);
    socket.send(9, "still there?");
    assert_eq!(socket.receive(), (10, "still there?".to_owned()));
    call(&server, "POST", "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#);
    assert_eq!(socket.next()["result"]["events"][0]["kv"]["value"], "YmFy");
    socket.send(1, r#"{"cancel_request":{"watch_id":3}}"#);
    assert_eq!(socket.next()["result"]["canceled"], true);

    // etcd waits for more requests even on a unary method.
    if is_graven() {
        let mut socket = WebSocket::open(&server.endpoint(), "/v3/kv/range", &[]);
        socket.send(1, r#"{"key":"Zm9v"}"#);
        assert_eq!(socket.next()["count"], "1");
        assert_eq!(socket.receive().0, 8, "the server sends a close frame");

        // A response that is converted in pieces is still one message.
        let value = "AAAA".repeat(200_000);
        call(&server, "POST", "/v3/kv/put", &format!(r#"{{"key":"Zm9v","value":"{value}"}}"#));
        let mut socket = WebSocket::open(&server.endpoint(), "/v3/kv/range", &[]);
        socket.send(1, r#"{"key":"Zm9v"}"#);
        assert!(socket.next()["kvs"][0]["value"] == value);
    }
}

#[test]
fn messages_after_a_unary_request_do_not_end_its_call() {
    // etcd waits for more requests even on a unary method.
    if !is_graven() {
        return;
    }
    let server = Server::start(&["--max-request-bytes=10000"]).unwrap();
    // The key `a/0` holds the lock `a`.
    let holder = r#"{"key":"YS8w"}"#;
    call(&server, "POST", "/v3/kv/put", holder);
    call(&server, "POST", "/v3/lease/grant", r#"{"ID":1,"TTL":3600}"#);
    let mut socket = WebSocket::open(&server.endpoint(), "/v3/lock/lock", &[]);
    socket.send(1, r#"{"name":"YQ==","lease":1}"#);
    socket.send(9, "first");
    assert_eq!(socket.receive(), (10, "first".to_owned()));

    // Together they exceed the limit of a body.
    for _ in 0..80 {
        socket.send(1, &" ".repeat(60_000));
    }
    socket.send(9, "last");
    assert_eq!(socket.receive(), (10, "last".to_owned()));
    call(&server, "POST", "/v3/kv/deleterange", holder);
    assert_eq!(socket.next()["key"], "YS8x");
}

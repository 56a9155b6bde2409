//! HTTP/1.1 on the client port.

use bytes::BytesMut;
use harness::test_support::http::{self, Connection};
use net::front::grpc::TIMEOUT;
use net::front::loops::Protocols;

use crate::echo::{Server, raw};

fn without_date(text: &str) -> String {
    text.split_inclusive("\r\n").filter(|line| !line.starts_with("Date: ")).collect()
}

#[test]
fn responses_match_byte_for_byte() {
    let server = Server::start();
    let cases = [
        (
            "GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 29\r\nConnection: close\r\n\r\n{\"health\":\"true\",\"reason\":\"\"}",
        ),
        (
            "HEAD /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 29\r\nConnection: close\r\n\r\n",
        ),
        (
            "GET /nothing HTTP/1.0\r\n\r\n",
            "HTTP/1.1 404 Not Found\r\nX-Content-Type-Options: nosniff\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 19\r\nConnection: close\r\n\r\n404 page not found\n",
        ),
        (
            "PUT /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 2\r\n\r\nxy",
            "HTTP/1.1 405 Method Not Allowed\r\nAllow: GET\r\nX-Content-Type-Options: nosniff\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 19\r\nConnection: close\r\n\r\nMethod Not Allowed\n",
        ),
        (
            "GET /listener HTTP/1.0\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 1\r\nConnection: close\r\n\r\n7",
        ),
        (
            "garbage\r\n\r\n",
            "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 15\r\nConnection: close\r\n\r\n400 Bad Request",
        ),
    ];
    for (input, expected) in cases {
        assert_eq!(without_date(&http::raw(server.address, input).unwrap()), expected, "{input}");
    }
}

#[test]
fn serves_pipelined_and_fragmented_requests() {
    let server = Server::start();
    let one = "GET /listener HTTP/1.1\r\nHost: x\r\n\r\n";
    let post = "POST /body HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello";
    let last = "GET /listener HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    let all = format!("{one}{post}\r\n{one}{last}{one}");
    let output = http::raw(server.address, &all).unwrap();
    assert_eq!(output.matches("HTTP/1.1 200 OK").count(), 4, "nothing after the close: {output}");
    assert!(output.contains("\r\n\r\nhelloHTTP/1.1"), "{output}");
    // Byte by byte, on a keep-alive connection.
    let mut connection = Connection::open(server.address).expect("a connection");
    for byte in format!("{post}{last}").bytes() {
        connection.send([byte]).expect("open");
        std::thread::yield_now();
    }
    assert_eq!(connection.read_until_closed().unwrap().matches("HTTP/1.1 200 OK").count(), 2);
}

#[tokio::test]
async fn a_response_may_complete_later() {
    let mut server = Server::start();
    let mut connection = Connection::open(server.address).expect("a connection");
    connection.send(b"GET /later HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("open");
    let id = server.held().await;
    server.completions.complete(id, Ok(raw(b"at last", &mut BytesMut::new())));
    assert!(connection.read_until_closed().unwrap().ends_with("\r\n\r\nat last"));
}

#[tokio::test]
async fn a_late_completion_does_not_reach_the_next_request() {
    let mut server = Server::start();
    let mut connection = Connection::open(server.address).expect("a connection");
    connection.send(b"GET /later?soon HTTP/1.1\r\nHost: x\r\n\r\n").expect("open");
    let late = server.held().await;
    assert!(connection.read_head().expect("a response").head.starts_with("HTTP/1.1 503"));
    server.completions.complete(late, Ok(raw(b"too late", &mut BytesMut::new())));
    connection.send(b"GET /later HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("open");
    let id = server.held().await;
    server.completions.complete(id, Err(TIMEOUT));
    let output = connection.read_until_closed().unwrap();
    assert!(
        output.ends_with("\r\n\r\nrpc error: code = Unavailable desc = etcdserver: request timed out"),
        "{output}"
    );
}

#[test]
fn enforces_request_limits() {
    let server = Server::with(|options| options.max_http_body = 10, Protocols::EVERYTHING);
    let long = format!("GET /{} HTTP/1.1\r\nHost: x\r\n", "a".repeat(70 << 10));
    let many = format!("GET / HTTP/1.1\r\nHost: x\r\n{}\r\n", "a: b\r\n".repeat(200));
    let cases = [
        (long.as_str(), "HTTP/1.1 431 "),
        (many.as_str(), "HTTP/1.1 431 "),
        ("POST /body HTTP/1.1\r\nHost: x\r\nContent-Length: 11\r\n\r\n", "HTTP/1.1 413 "),
        ("GET / HTTP/1.1\r\n\r\n", "HTTP/1.1 400 "),
        (
            "POST /body HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nb\r\n01234567890\r\n",
            "HTTP/1.1 413 ",
        ),
        ("POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip\r\n\r\n", "HTTP/1.1 501 "),
    ];
    for (input, expected) in cases {
        let output = http::raw(server.address, input).unwrap();
        assert!(output.starts_with(expected), "{expected}: {output}");
        assert!(output.contains("Connection: close\r\n"), "{output}");
    }
}

#[test]
fn listeners_serve_only_their_protocols() {
    let grpc = Server::with(|_| {}, Protocols::GRPC);
    assert_eq!(http::raw(grpc.address, b"GET /health HTTP/1.0\r\n\r\n").unwrap(), "");
    let http_only = Server::with(|_| {}, Protocols::HTTP);
    assert!(http::raw(http_only.address, b"GET /health HTTP/1.0\r\n\r\n").unwrap().contains("200 OK"));
    assert_eq!(
        http::raw(http_only.address, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap(),
        ""
    );
}

//! Shutdown with and without a grace period.

use std::time::Duration;

use harness::test_support::http::Connection;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::client::{Client, reply, within};
use crate::echo::{Server, raw};

const HOLD: &str = "/etcdserverpb.Cluster/MemberList";

fn stop(server: &mut Server, grace: Duration) -> tokio::task::JoinHandle<()> {
    let loops = server.loops.take().expect("running");
    tokio::task::spawn_blocking(move || loops.stop(grace))
}

#[tokio::test]
async fn calls_in_flight_may_finish() {
    let mut server = Server::start();
    let mut client = Client::open(server.address).await;
    let mut idle = TcpStream::connect(server.address).await.expect("a connection");
    let (response, _body) = client.call(HOLD, b"", true).await;
    let id = server.held().await;
    let stopped = stop(&mut server, Duration::from_secs(600));
    // Wait until the client has received GOAWAY.
    while client.send.clone().ready().await.is_ok() {
        tokio::task::yield_now().await;
    }
    server.completions.complete(id, Ok(raw(b"done", &mut bytes::BytesMut::new())));
    assert_eq!(reply(response).await.expect("a response").messages, ["done"]);
    within(client.connection).await.expect("no panic").expect("a clean end");
    drop(idle.read(&mut [0]));
    drop(idle);
    within(stopped).await.expect("no panic");
    assert!(TcpStream::connect(server.address).await.is_err(), "the listener is closed");
}

#[tokio::test]
async fn ends_long_lived_streams_at_once_and_waits_for_other_calls() {
    let mut server = Server::start();
    let mut client = Client::open(server.address).await;
    let (response, _body) = client.call(HOLD, b"", true).await;
    let id = server.held().await;
    let mut long_lived = Vec::new();
    for path in ["/etcdserverpb.Watch/Watch", "/grpc.health.v1.Health/Watch"] {
        let (mut inbound, body) = client.stream(path, b"x").await;
        assert_eq!(inbound.next().await.expect("open").expect("a message"), "x");
        long_lived.push((inbound, body));
    }
    let (mut range, mut reading) = client.stream("/etcdserverpb.KV/RangeStream", b"part").await;
    assert_eq!(range.next().await.expect("open").expect("a message"), "part");
    let stopped = stop(&mut server, Duration::from_secs(600));
    for (inbound, _body) in long_lived {
        let status = inbound.status().await.expect("trailers");
        assert_eq!(status, (14, "etcdserver: server stopped".to_string()));
    }
    reading.send_data(bytes::Bytes::new(), true).expect("open");
    assert_eq!(range.next().await.expect("open").expect("a message"), "bye");
    assert_eq!(range.status().await.expect("trailers").0, 0);
    server.completions.complete(id, Ok(raw(b"done", &mut bytes::BytesMut::new())));
    assert_eq!(reply(response).await.expect("a response").messages, ["done"]);
    within(stopped).await.expect("no panic");
}

#[tokio::test]
async fn calls_fail_with_server_stopped_without_a_grace_period() {
    let mut server = Server::start();
    let mut client = Client::open(server.address).await;
    let (response, _body) = client.call(HOLD, b"", true).await;
    server.held().await;
    let (mut inbound, _watch) = client.stream("/etcdserverpb.Watch/Watch", b"x").await;
    assert_eq!(inbound.next().await.expect("open").expect("a message"), "x");
    let stopped = stop(&mut server, Duration::ZERO);
    let reply = reply(response).await.expect("a response");
    assert_eq!((reply.code, &*reply.text), (14, "etcdserver: server stopped"));
    assert_eq!(inbound.status().await.expect("trailers"), (14, "etcdserver: server stopped".to_string()));
    within(stopped).await.expect("no panic");
}

#[tokio::test]
async fn idle_connections_do_not_delay_shutdown() {
    let mut server = Server::start();
    let mut client = Client::open(server.address).await;
    // A call completes the handshake, so the connection is idle rather than new.
    assert_eq!(client.unary("/etcdserverpb.KV/Range", b"x").await.messages, ["x"]);
    let mut plain = Connection::open(server.address).expect("a connection");
    plain.exchange("GET /listener HTTP/1.1\r\nHost: x\r\n\r\n").expect("a response");
    let stopped = stop(&mut server, Duration::from_secs(600));
    within(stopped).await.expect("no panic");
    within(client.connection).await.expect("no panic").expect("a clean end");
}

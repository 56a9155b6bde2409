//! Connections that move between loops, and loops that follow the load.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use harness::test_support::{memory_dir, until};
use net::front::grpc::CallId;
use net::front::loops::{LoopId, Loops, PreparedLoops, Protocols, Security};
use net::front::tls::Tls;
use net::tls::testing::TestCa;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::client::{Client, frame, reply, within};
use crate::client_tls::{connect, settings};
use crate::echo::{Event, Server, raw};

const HOLD: &str = "/etcdserverpb.Cluster/MemberList";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

fn start(loops: PreparedLoops, security: Security) -> Server {
    Server::with_loops(loops, security, |_| {}, Protocols::EVERYTHING)
}

fn restless() -> PreparedLoops {
    Loops::prepare(3).moving_connections(3)
}

fn complete(server: &Server, id: CallId, text: &[u8]) {
    server.completions.complete(id, Ok(raw(text, &mut BytesMut::new())));
}

/// The loop on which the client's next call starts.
async fn loop_of(server: &mut Server, client: &mut Client) -> LoopId {
    let (response, _body) = client.call(HOLD, b"", true).await;
    let id = server.held().await;
    complete(server, id, b"");
    assert_eq!(reply(response).await.unwrap().code, 0);
    id.loop_id()
}

#[tokio::test]
async fn calls_in_every_state_move_with_their_connection() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    ca.identity("server").write(dir.path(), "server");
    for is_secure in [false, true] {
        let mut server =
            start(restless(), Security::Either(Arc::new(Tls::open(settings(dir.path(), None)).unwrap())));
        let mut client = if is_secure {
            let stream = connect(server.address, &ca, None, "h2").await.unwrap();
            stream.get_ref().0.set_nodelay(true).unwrap();
            Client::over(stream, h2::client::Builder::new().initial_connection_window_size(16 << 20)).await
        } else {
            Client::open(server.address).await
        };
        let (mut events, mut requests) = client.stream(WATCH, b"first").await;
        let Event::Opened(waker) = server.event().await else { panic!("no stream") };
        assert_eq!(events.next().await.unwrap().unwrap(), "first");
        let (incomplete, mut body) = client.start("/etcdserverpb.KV/Put").await;
        body.send_data(frame(b"halves").slice(..8), false).unwrap();
        let (unread, _) = client.call("/etcdserverpb.KV/Compact", &(2u32 << 20).to_be_bytes(), true).await;
        let (mut pending, mut loops) = (Vec::new(), BTreeSet::new());
        for number in 0..60u8 {
            let (response, _) = client.call(HOLD, b"", true).await;
            pending.push((number, server.held().await, response));
            loops.insert(waker.loop_id());
            requests.send_data(frame(&[0, number]), false).unwrap();
            assert_eq!(events.next().await.unwrap().unwrap(), &[0, number][..]);
            match number % 5 {
                0 => requests.send_data(frame(b"timer"), false).unwrap(),
                _ => waker.wake(),
            }
            assert_eq!(events.next().await.unwrap().unwrap(), "woken");
        }
        assert_eq!(loops.len(), 3);
        for (number, id, response) in pending {
            complete(&server, id, &[number]);
            assert_eq!(reply(response).await.unwrap().messages, [&[number][..]]);
        }
        body.send_data(frame(b"halves").slice(8..), true).unwrap();
        assert_eq!(reply(incomplete).await.unwrap().messages, ["halves"]);
        assert_eq!(reply(unread).await.unwrap().messages[0].len(), 2 << 20);
        assert_eq!(server.counters.totals().1[2], 1, "open connections");
    }
}

#[tokio::test]
async fn a_stream_that_cannot_move_keeps_its_connection_until_it_ends() {
    let mut server = start(restless(), Security::Plain);
    let mut client = Client::open(server.address).await;
    let stream = client.stream("/v3electionpb.Election/Observe", b"name").await;
    let Event::Opened(waker) = server.event().await else { panic!("no stream") };
    for _ in 0..10 {
        assert_eq!(loop_of(&mut server, &mut client).await, waker.loop_id());
    }
    drop(stream);
    assert!(matches!(server.event().await, Event::Dropped));
    within(async { while loop_of(&mut server, &mut client).await == waker.loop_id() {} }).await;
}

#[tokio::test]
async fn http1_moves_between_pipelined_requests() {
    let mut server = start(restless(), Security::Plain);
    let mut socket = tokio::net::TcpStream::connect(server.address).await.unwrap();
    socket.write_all(b"GET /lat").await.unwrap();
    for number in 0..9 {
        socket.write_all(b"er HTTP/1.1\r\nHost: x\r\n\r\nGET /lat").await.unwrap();
        let id = server.held().await;
        assert_eq!(id.loop_id(), LoopId(number / 3));
        complete(&server, id, b"$");
        while within(socket.read_u8()).await.unwrap() != b'$' {}
    }
}

#[tokio::test]
async fn a_shutdown_lets_a_call_of_another_loop_finish() {
    let mut server = start(restless(), Security::Plain);
    let mut client = Client::open(server.address).await;
    let mut pending = Vec::new();
    for _ in 0..9 {
        pending.push((client.call(HOLD, b"", true).await.0, server.held().await));
    }
    let _watch = client.stream(WATCH, b"first").await;
    let loops = server.loops.take().unwrap();
    let stopping = tokio::task::spawn_blocking(|| loops.stop(2 * harness::test_support::TIMEOUT));
    while !matches!(server.event().await, Event::Dropped) {}
    for (response, id) in pending {
        complete(&server, id, b"late");
        assert_eq!(reply(response).await.unwrap().messages, ["late"]);
    }
    client.connection.abort();
    within(stopping).await.unwrap();
}

#[tokio::test]
async fn quiet_connections_spread_when_they_become_busy_and_return() {
    let loops = Loops::prepare(16).with_idle_timeout(Duration::from_millis(200)).following_load();
    let mut server = start(loops, Security::Plain);
    let mut connections = Vec::new();
    for mut client in [Client::open(server.address).await, Client::open(server.address).await] {
        let stream = client.stream(WATCH, b"first").await;
        let Event::Opened(waker) = server.event().await else { panic!("no stream") };
        connections.push((client, stream, waker));
    }
    assert_eq!(connections[0].2.call_id().loop_id(), LoopId(0));
    let (response, id) = within(async {
        loop {
            // Measured times decide which of the two moves.
            connections.reverse();
            let (client, ..) = &mut connections[0];
            // A slow machine would not reach the rate with one call at a time.
            let mut calls = Vec::new();
            for _ in 0..50 {
                calls.push(client.call("/etcdserverpb.KV/Range", b"", true).await);
            }
            let (response, _) = client.call(HOLD, b"", true).await;
            let id = server.held().await;
            for (response, _) in calls {
                assert_eq!(reply(response).await.unwrap().code, 0);
            }
            if id.loop_id() == LoopId(1) {
                break (response, id);
            }
        }
    })
    .await;
    until("the loop has ended", async || Ok(server.echo.posts.is_deferred(LoopId(1)))).await.unwrap();
    let starts = server.echo.started.lock().unwrap().len();
    complete(&server, id, b"late");
    assert_eq!(reply(response).await.unwrap().messages, ["late"]);
    let (_, (events, _), waker) = &mut connections[0];
    waker.wake();
    for expected in ["first", "woken"] {
        assert_eq!(events.next().await.unwrap().unwrap(), expected);
    }
    assert_eq!((waker.loop_id(), server.echo.started.lock().unwrap().len()), (LoopId(0), starts));
}

//! A loop goes on while its thread is blocked in an inline write.

use std::sync::mpsc::{Sender, channel};

use bytes::BytesMut;
use h2::client::ResponseFuture;
use harness::test_support::until;
use net::front::grpc::{CallId, Code};
use net::front::loops::{LoopId, Loops, PreparedLoops, Protocols, Security};

use crate::client::{Client, reply};
use crate::echo::{Event, Server, raw};

const HOLD: &str = "/etcdserverpb.Cluster/MemberList";
const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const TIMES_OUT: &str = "/etcdserverpb.KV/DeleteRange";

/// A call whose inline work blocks until `release` is dropped.
struct BlockedCall {
    id: CallId,
    response: ResponseFuture,
    release: Sender<()>,
}

fn start(loops: PreparedLoops) -> Server {
    Server::with_loops(loops.replacing_blocked_threads(), Security::Plain, |_| {}, Protocols::EVERYTHING)
}

/// The client must be, or soon become, the only connection of its loop.
async fn block(server: &mut Server, client: &mut Client) -> BlockedCall {
    let inline_calls = || server.echo.inline_calls.load(std::sync::atomic::Ordering::SeqCst);
    let before = inline_calls();
    let put = async || Ok(client.unary(PUT, b"put").await.code == 0 && inline_calls() > before);
    until("a put runs inline", put).await.unwrap();
    let (release, blocked) = channel();
    *server.echo.blocks_next_hold.lock().unwrap() = Some(blocked);
    let (response, _body) = client.call(HOLD, b"", true).await;
    BlockedCall { id: server.held().await, response, release }
}

async fn complete(server: &Server, id: CallId, response: ResponseFuture) {
    server.completions.complete(id, Ok(raw(b"written", &mut BytesMut::new())));
    assert_eq!(reply(response).await.unwrap().messages, ["written"]);
}

#[tokio::test]
async fn connections_timers_posts_and_listeners_are_served() {
    for index in [0, 1] {
        let mut server = start(Loops::prepare(usize::from(index) + 1));
        let mut clients = Vec::new();
        for _ in 0..=index {
            let mut client = Client::open(server.address).await;
            assert_eq!(client.unary(RANGE, b"first").await.messages, ["first"]);
            clients.push(client);
        }
        let client = clients.last_mut().unwrap();
        // In the second round, the thread that has replaced the first one is blocked too.
        let mut releases = Vec::new();
        for round in 0..2 {
            let BlockedCall { id, response, release } = block(&mut server, client).await;
            assert_eq!(id.loop_id(), LoopId(index));
            assert_eq!(client.unary(RANGE, b"same").await.messages, ["same"]);
            assert_eq!(client.unary(TIMES_OUT, b"").await.code, Code::Unavailable as u32);
            server.echo.posts.post(LoopId(index), round);
            assert!(matches!(server.event().await, Event::Posted(_, number) if number == round));
            let mut other = Client::open(server.address).await;
            assert_eq!(other.unary(RANGE, b"other").await.messages, ["other"]);
            other.connection.abort();
            complete(&server, id, response).await;
            releases.push(release);
        }
        let threads = server.echo.started.lock().unwrap().iter().filter(|id| id.0 == index).count();
        assert!(threads >= 3, "loop {index} has had {threads} threads");

        // The old threads end, and take nothing along.
        drop(releases);
        for _ in 0..100 {
            assert_eq!(client.unary(PUT, b"later").await.messages, ["later"]);
        }
        assert_eq!(Client::open(server.address).await.unary(RANGE, b"last").await.messages, ["last"]);
    }
}

#[tokio::test]
async fn work_that_cannot_block_runs_inline_without_a_standby() {
    let server = start(Loops::prepare(1));
    *server.echo.may_block.lock().unwrap() = false;
    let mut client = Client::open(server.address).await;
    assert_eq!(client.unary(RANGE, b"first").await.messages, ["first"]);
    let inline_calls = || server.echo.inline_calls.load(std::sync::atomic::Ordering::SeqCst);
    let put = async || Ok(client.unary(PUT, b"put").await.code == 0 && inline_calls() > 0);
    until("a put runs inline", put).await.unwrap();
}

//! Unary calls that complete later or never.

use std::sync::atomic::Ordering;

use net::front::grpc::CallId;
use net::front::loops::{LoopId, Protocols};

use crate::client::{Client, Inbound, frame, reply, request, within};
use crate::echo::{Event, MOVE_LEADER, Server, raw};

const HOLD: &str = "/etcdserverpb.Cluster/MemberList";
const PUT: &str = "/etcdserverpb.KV/Put";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const CANCELED: &str = "grpc_server_handled_total{grpc_code=\"Canceled\",grpc_method=\"MemberList\",grpc_service=\"etcdserverpb.Cluster\",grpc_type=\"unary\"}";

fn complete(server: &Server, id: CallId, text: &[u8]) {
    server.completions.complete(id, Ok(raw(text, &mut bytes::BytesMut::new())));
}

#[tokio::test]
async fn a_thousand_calls_at_once_on_one_connection() {
    let server = Server::start();
    let mut client = Client::open(server.address).await;
    let mut waiting = Vec::new();
    for number in 0..1000u32 {
        let (response, _body) = client.call(PUT, &number.to_be_bytes(), true).await;
        waiting.push((number, tokio::spawn(reply(response))));
    }
    for (number, reply) in waiting {
        let reply = reply.await.expect("no panic").expect("a response");
        assert_eq!(reply.messages, [&number.to_be_bytes()[..]]);
        assert_eq!(reply.code, 0);
    }
    let labels = "{grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}";
    for name in ["grpc_server_started_total", "grpc_server_msg_received_total", "grpc_server_msg_sent_total"]
    {
        assert_eq!(server.metric(&format!("{name}{labels}")), 1000);
    }
    assert_eq!(server.metric("etcd_network_client_grpc_received_bytes_total"), 4000);
    assert_eq!(server.metric("etcd_network_client_grpc_sent_bytes_total"), 4000);
}

#[tokio::test]
async fn accepts_end_of_stream_after_the_response() {
    let server = Server::start();
    let mut client = Client::open(server.address).await;
    // More streams in total than may wait for their end at once.
    for round in 0..20u32 {
        let mut calls = Vec::new();
        for _ in 0..100 {
            let (response, body) = client.call(PUT, &round.to_be_bytes(), false).await;
            calls.push((response, body));
        }
        let mut bodies = Vec::new();
        for (response, body) in calls {
            assert_eq!(reply(response).await.expect("a response").code, 0, "round {round}");
            bodies.push(body);
        }
        for mut body in bodies {
            body.send_data(bytes::Bytes::new(), true).expect("still open");
        }
    }
    assert_eq!(client.unary(PUT, b"once more").await.code, 0);
}

#[tokio::test]
async fn many_connections_on_both_loops() {
    let server = Server::start();
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(Client::open(server.address).await);
    }
    for round in 0..50u32 {
        let calls = clients.iter_mut().map(|client| async move {
            assert_eq!(client.unary(PUT, &round.to_be_bytes()).await.messages, [&round.to_be_bytes()[..]]);
        });
        for call in calls {
            call.await;
        }
    }
    let mut loops = server.echo.started.lock().unwrap().clone();
    loops.sort();
    assert_eq!(loops, [LoopId(0), LoopId(1)]);
}

#[tokio::test]
async fn a_loop_starts_only_when_all_others_have_connections() {
    use net::front::loops::{Loops, Protocols, Security};

    let prepared = Loops::prepare(16).on_demand();
    let mut server = Server::with_loops(prepared, Security::Plain, |_| {}, Protocols::EVERYTHING);
    let mut clients = Vec::new();
    for number in 0..20 {
        let mut client = Client::open(server.address).await;
        let call = client.call(HOLD, b"", true).await;
        assert_eq!(server.held().await.loop_id(), LoopId(number % 16));
        assert_eq!(server.echo.started.lock().unwrap().len(), usize::from(number + 1).min(16));
        assert_eq!(server.echo.posts.is_deferred(LoopId(15)), number < 15);
        clients.push((client, call));
    }
}

#[tokio::test]
async fn a_new_connection_goes_to_the_loop_with_the_fewest() {
    use net::front::loops::{Loops, Security};

    let mut server = Server::with_loops(Loops::prepare(3), Security::Plain, |_| {}, Protocols::EVERYTHING);
    let connect = async |server: &mut Server| {
        let mut client = Client::open(server.address).await;
        let call = client.call(HOLD, b"", true).await;
        (server.held().await.loop_id().0, client, call)
    };
    let mut clients = Vec::new();
    for _ in 0..9 {
        clients.push(connect(&mut server).await);
    }
    // Loop 1 keeps one of its three connections.
    for (_, client, _) in clients.extract_if(2.., |(at, ..)| *at == 1) {
        client.connection.abort();
    }
    let have_closed = async || Ok(server.counters.totals().1[2] == 7);
    harness::test_support::until("two connections have closed", have_closed).await.unwrap();
    for expected in [1, 1, 0, 1, 2] {
        clients.push(connect(&mut server).await);
        assert_eq!(clients.last().unwrap().0, expected);
    }
}

#[tokio::test]
async fn a_loop_without_connections_ends_and_loses_no_post() {
    use net::front::loops::{Loops, Security};

    let prepared = Loops::prepare(2).with_idle_timeout(std::time::Duration::from_millis(1));
    let mut server = Server::with_loops(prepared, Security::Plain, |_| {}, Protocols::EVERYTHING);
    let mut first = Client::open(server.address).await;
    assert_eq!(first.unary(PUT, b"0").await.messages, ["0"]);
    let mut earlier_calls = Vec::new();
    for round in 0..10 {
        let mut client = Client::open(server.address).await;
        let call = client.call(HOLD, b"", true).await;
        let id = server.held().await;
        // A late completion must not reach a call of the next thread.
        assert!(id.loop_id() == LoopId(1) && !earlier_calls.contains(&id), "{id:?}");
        earlier_calls.push(id);
        drop((call, client));
        for _ in 0..2 {
            let has_ended = async || Ok(server.echo.posts.is_deferred(LoopId(1)));
            harness::test_support::until("the loop has ended", has_ended).await.unwrap();
            server.echo.posts.post(LoopId(1), round);
            assert!(matches!(server.event().await, Event::Posted(LoopId(1), number) if number == round));
        }
    }
}

/// Sends 100 sequential puts, and returns how many could have run inline.
async fn count_inline_puts(server: &Server, client: &mut Client) -> usize {
    let before = server.echo.inline_calls.load(Ordering::SeqCst);
    for number in 0..100u32 {
        let number = number.to_be_bytes();
        assert_eq!(client.unary(PUT, &number).await.messages, [&number[..]]);
    }
    server.echo.inline_calls.load(Ordering::SeqCst) - before
}

#[tokio::test]
async fn work_runs_inline_only_for_a_single_client() {
    let server = Server::start();
    let mut client = Client::open(server.address).await;
    assert!(count_inline_puts(&server, &mut client).await > 0);
    // An idle stream.
    let (watch, mut body) = client.stream(WATCH, b"one").await;
    assert_eq!(count_inline_puts(&server, &mut client).await, 0, "beside a stream");
    body.send_data(Default::default(), true).expect("open");
    read_to_end(watch).await;
    assert!(count_inline_puts(&server, &mut client).await > 0);
    // One idle connection on each loop.
    let mut idle = Vec::new();
    for _ in 0..2 {
        let mut other = Client::open(server.address).await;
        assert_eq!(other.unary(PUT, b"once").await.messages, ["once"]);
        idle.push(other);
    }
    assert_eq!(count_inline_puts(&server, &mut client).await, 0, "beside an idle connection");
    for other in &idle {
        other.connection.abort();
    }
    drop(idle);
    within(async { while count_inline_puts(&server, &mut client).await == 0 {} }).await;
}

async fn read_to_end(mut watch: Inbound) {
    while watch.next().await.expect("open").is_some() {}
}

#[tokio::test]
async fn a_completion_never_reaches_another_call() {
    let mut server = Server::start();
    let mut client = Client::open(server.address).await;
    let (first, mut body) = client.call(HOLD, b"", true).await;
    let old = server.held().await;
    body.send_reset(h2::Reason::CANCEL);
    drop(first);
    server.wait_for_metric(CANCELED, 1).await;
    // The next call reuses the index.
    let (second, _body) = client.call(HOLD, b"", true).await;
    let new = server.held().await;
    complete(&server, old, b"too late");
    complete(&server, new, b"right");
    complete(&server, new, b"twice");
    assert_eq!(reply(second).await.expect("a response").messages, ["right"]);
    complete(&server, CallId::none(), b"no call");
    assert_eq!(client.unary(PUT, b"fine").await.messages, ["fine"]);
}

#[tokio::test]
async fn deadlines_end_calls() {
    let mut server = Server::start();
    let mut client = Client::open(server.address).await;
    // The client's deadline, with a complete and with a missing request.
    for whole in [true, false] {
        let (response, mut body) = client.begin(request(HOLD, &[("grpc-timeout", b"30m")])).await;
        if whole {
            body.send_data(frame(b""), true).expect("open");
            server.held().await;
        }
        let reply = reply(response).await.expect("a response");
        assert_eq!((reply.code, &*reply.text), (4, "context deadline exceeded"), "request whole: {whole}");
    }
    // The service's timeout.
    let reply = client.unary("/etcdserverpb.KV/DeleteRange", b"").await;
    assert_eq!((reply.code, &*reply.text), (14, "etcdserver: request timed out"));
    // A stream's deadline.
    let (response, _body) =
        client.begin(request("/etcdserverpb.Watch/Watch", &[("grpc-timeout", b"30m")])).await;
    let reply = crate::client::reply(response).await.expect("a response");
    assert_eq!((reply.code, &*reply.text), (4, "context deadline exceeded"));
}

#[tokio::test]
async fn a_lost_connection_ends_its_calls() {
    let mut server = Server::start();
    let mut client = Client::open(server.address).await;
    let (_response, _body) = client.call(HOLD, b"", true).await;
    let id = server.held().await;
    client.connection.abort();
    server.wait_for_metric(CANCELED, 1).await;
    complete(&server, id, b"dropped");
    let mut other = Client::open(server.address).await;
    assert_eq!(other.unary(PUT, b"fine").await.messages, ["fine"]);
}

#[tokio::test]
async fn large_messages_both_ways() {
    let server = Server::with(|options| options.max_receive_bytes = 20 << 20, Protocols::EVERYTHING);
    let mut client = Client::open(server.address).await;
    // Larger than both windows, so the server must release capacity while it reads.
    let message = vec![b'q'; 19 << 20];
    let (response, _body) = client.call("/etcdserverpb.KV/Range", &message, true).await;
    let reply = reply(response).await.expect("a response");
    assert_eq!(reply.messages.len(), 1);
    assert!(reply.messages[0] == message, "the message has changed");
}

#[tokio::test]
async fn posts_reach_every_loop_in_order() {
    let mut server = Server::start();
    for number in 0..100 {
        (0..2).for_each(|id| server.echo.posts.post(net::front::loops::LoopId(id), number));
    }
    let mut next = [0usize; 2];
    for _ in 0..200 {
        match server.event().await {
            Event::Posted(id, number) => {
                assert_eq!(number, next[id.index()]);
                next[id.index()] += 1;
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(next, [100, 100]);
}

/// With less than the default window, not even small responses could be sent.
#[tokio::test]
async fn backpressure_stops_dispatch_for_a_client_that_does_not_read() {
    use std::sync::atomic::Ordering;

    let buffer = 256 << 10;
    let server = Server::with(|options| options.connection_buffer = buffer, Protocols::EVERYTHING);
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(65_534).initial_connection_window_size(8 << 20);
    let mut client = Client::with(server.address, &builder).await;
    let size = 128u32 << 10;
    let mut responses = Vec::new();
    for _ in 0..40 {
        let (response, _body) = client.call("/etcdserverpb.KV/Compact", &size.to_be_bytes(), true).await;
        responses.push(response);
    }
    // The first responses have filled their flow-control windows.
    let mut inbounds = Vec::new();
    let mut responses = responses.into_iter();
    for response in responses.by_ref().take(2) {
        let mut inbound = crate::client::Inbound::new(within(response).await.expect("headers"));
        inbound.release = false;
        while inbound.buffer.len() < 65_534 {
            let chunk = within(inbound.body.data()).await.expect("open").expect("data");
            inbound.buffer.extend_from_slice(&chunk);
        }
        inbounds.push(inbound);
    }
    // Half of each response is unsent, so about buffer / (size / 2) + 1 responses were built.
    let built = server.echo.calls.load(Ordering::SeqCst);
    assert!(
        built <= buffer / (size as usize / 2) + 2,
        "{built} responses were built for a client that does not read"
    );
    // Reading ends the backpressure.
    for mut inbound in inbounds {
        inbound.body.flow_control().release_capacity(65_534).expect("open");
        inbound.release = true;
        assert_eq!(inbound.next().await.expect("open").expect("a message").len(), size as usize);
    }
    for response in responses {
        let reply = reply(response).await.expect("a response");
        assert_eq!(reply.messages[0].len(), size as usize);
    }
    assert_eq!(server.echo.calls.load(Ordering::SeqCst), 40);
}

/// Some methods may be meant for peers and not for clients.
#[tokio::test]
async fn a_method_may_be_served_on_one_listener_only() {
    let path = "/etcdserverpb.Maintenance/MoveLeader";
    for (listener, expected) in [
        (MOVE_LEADER, (2, "MoveLeader")),
        (MOVE_LEADER + 1, (12, "unknown method MoveLeader for service etcdserverpb.Maintenance")),
    ] {
        let server = Server::with(|_| {}, Protocols::EVERYTHING.tagged(listener));
        let reply = Client::open(server.address).await.unary(path, b"").await;
        assert_eq!((reply.code, reply.text.as_str()), expected);
    }
}

//! Well-behaved peers that are up, slow or down.

use std::os::unix::net::UnixListener;

use harness::test_support::memory_dir;

use super::*;

#[test]
fn messages_go_both_ways_in_order() {
    let (one, two) = (Member::start(1), Member::start(2));
    one.connect_to(&two);
    let votes: Vec<_> =
        (0..1000).map(|index| Message { index, ..message(MessageKind::Vote, 2, 1) }).collect();
    votes.chunks(7).for_each(|batch| two.send(batch.to_vec()));
    votes.iter().for_each(|vote| assert_eq!(one.next_message(), *vote));
    let appends: Vec<_> = (10..30).map(|index| append(index, 1, 600_000)).collect();
    one.send(appends.clone());
    appends.iter().for_each(|sent| assert!(two.next_message() == *sent, "after {}", sent.index));
    assert!(one.metrics.sent_bytes.with_label_values(&["2"]).get() > 12_000_000);
    assert!(two.metrics.received_bytes.with_label_values(&["1"]).get() > 12_000_000);
    wait_until("a round trip is measured", || {
        one.metrics.round_trip.with_label_values(&["2"]).get_sample_count() > 0
    });
}

#[test]
fn without_a_stream_messages_are_posted() {
    let (one, two) = (Member::start(1), Member::start(2));
    two.add_peer_without_url(1);
    one.add_peer(2, &two.url);
    let sent = vec![append(1, 2, 3), message(MessageKind::Heartbeat, 1, 2)];
    one.send(sent.clone());
    let arrived = [two.next_message(), two.next_message()];
    assert!(sent.iter().all(|message| arrived.contains(message)), "{arrived:?}");
}

#[test]
fn posts_do_not_wait_for_each_other_and_only_the_newest_acknowledgment_is_queued() {
    let (one, (two, url)) = (Member::start(1), listen("http"));
    one.add_peer(2, &url);
    let ack = |index| Message { index, ..message(MessageKind::AppendResponse, 1, 2) };
    let expect_post = |expected: &Message| {
        let mut requests = two.incoming().map(|socket| read_headers(socket.unwrap()));
        let (_, mut socket) = requests.find(|(head, _)| head.starts_with("POST /raft ")).unwrap();
        let (_, _, body) = posted(expected).into_parts();
        let mut arrived = vec![0; body.len()];
        socket.read_exact(&mut arrived).unwrap();
        assert_eq!(codec::message::decode(arrived.into()).unwrap(), *expected);
        socket.into_inner()
    };
    let mut unanswered = Vec::new();
    for index in 1..=4 {
        one.send(vec![ack(index)]);
        unanswered.push(expect_post(&ack(index)));
    }
    (5..=1000).for_each(|index| one.send(vec![ack(index)]));
    let proposal = Message { kind: MessageKind::Propose, ..append(0, 1, 3) };
    one.send(vec![proposal.clone()]);
    unanswered.push(expect_post(&proposal));

    unanswered[0].write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n").unwrap();
    unanswered.push(expect_post(&ack(1000)));
    assert_eq!(one.metrics.sent_failures.with_label_values(&["2"]).get(), 0);
}

#[test]
fn posted_proposals_and_appends_arrive_once_and_in_order() {
    let (one, two) = (Member::start(1), Member::start(2));
    two.add_peer_without_url(1);
    one.add_peer(2, &two.url);
    for kind in [MessageKind::Propose, MessageKind::Append] {
        (0..500).for_each(|index| one.send(vec![Message { kind, ..append(index, 1, 5000) }]));
        let entries = std::iter::repeat_with(|| two.next_message()).flat_map(|message| message.entries);
        assert!(entries.map(|entry| entry.index).take(500).eq(1..=500), "{kind:?}");
    }
}

#[test]
fn reconnects_to_a_peer_at_its_other_url() {
    let dir = memory_dir();
    let url = |name| format!("unix://{}", dir.path().join(name).display());
    let one = Member::start(1);
    one.peers.set_members(vec![(2, vec![url("a"), url("b")])], &[]);
    for (losses, name) in [(1, "a"), (2, "b")] {
        let socket = UnixListener::bind(dir.path().join(name)).unwrap();
        let two = Member::on((socket.into(), url(name)), Security::Plain, dial_options(), options(2));
        two.add_peer_without_url(1);
        wait_until("the peer is active", || one.peers.active_since(2).is_some());
        assert_eq!(one.metrics.active.with_label_values(&["1", "2"]).get(), 1);
        drop(two);
        wait_until("the peer is inactive", || one.peers.active_since(2).is_none());
        assert_eq!(one.metrics.disconnected.with_label_values(&["1", "2"]).get(), losses);
        one.send(vec![append(1, 1, 1)]);
        assert_eq!(one.unreachable.recv_timeout(TIMEOUT), Ok(2));
    }
}

#[test]
fn unsent_bytes_are_bounded_and_drops_are_reported_to_raft() {
    let one = Member::start(1);
    one.add_peer_without_url(2);
    let (head, _unread) = one.raw_request("GET /raft/stream/msgapp/2", "");
    assert_eq!(head.status, 200);
    (0..200).for_each(|index| one.send(vec![append(index, 1, 1 << 20)]));
    assert_eq!(one.unreachable.try_recv(), Ok(2));
    assert!(one.metrics.sent_failures.with_label_values(&["2"]).get() > 50);
}

#[test]
fn an_idle_stream_sends_link_heartbeats() {
    let one = Member::start(1);
    one.add_peer_without_url(2);
    let mut chunk = [0; 13];
    one.raw_request("GET /raft/stream/msgapp/2", "").1.stream().read_exact(&mut chunk).unwrap();
    assert_eq!(&chunk, b"00000001\r\n\0\r\n");
}

#[test]
fn other_requests_reach_the_handler_within_the_body_limit() {
    let one = Member::start(1);
    let request = Request::get("/members/hashkv").body("{}");
    assert_eq!(one.call(request), (200, "GET /members/hashkv {}".to_owned()));
    assert_eq!(one.call(Request::get("/raft")).0, 405);
    assert_eq!(one.raw_request("POST /leases", "Content-Length: 65537\r\n").0.status, 413);
}

#[test]
fn requests_use_the_url_that_last_worked() {
    let (one, two) = (Member::start(1), Member::start(2));
    let (_unresponsive, dead) = listen("http");
    two.add_peer_without_url(1);
    one.peers.set_members(vec![(2, vec![dead, two.url.clone()])], &[]);
    let get = |limit| {
        let (peers, request) = (one.peers.clone(), Request::get("/version"));
        let task = async move { tokio::time::timeout(TIMEOUT, peers.request(2, &request, limit)).await };
        one.peers.client().wait_for(task).unwrap().expect("the dead URL is skipped")
    };
    wait_until("the second URL is tried", || get(Duration::from_millis(200)).is_ok());
    assert_eq!(get(2 * TIMEOUT).unwrap().status, 200);
}

#[test]
fn some_connections_are_reserved_for_raft() {
    let one = Member::with(Options { max_connections: 8, ..options(1) });
    one.add_peer_without_url(2);
    let kept = [(); 6].map(|()| one.raw_request("POST /leases", ""));
    assert!(kept.iter().all(|(head, _)| head.status == 200));
    let (head, _) = one.raw_request("POST /leases", "");
    assert!(head.status == 503 && head.head.contains("Connection: close"), "{head:?}");
    assert_eq!(one.raw_request("GET /raft/stream/message/2", "").0.status, 200);
}

#[test]
fn connections_come_from_the_local_address() {
    let local = std::net::IpAddr::from([127, 0, 0, 2]);
    let ((socket, url), (other, other_url)) = (listen("http"), listen("http"));
    let bound = DialOptions { local_address: Some(local), ..dial_options() };
    let one = Member::on((socket.into(), url), Security::Plain, bound, options(1));
    one.add_peer(2, &other_url);
    assert_eq!(other.accept().unwrap().1.ip(), local);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn connections_are_limited_and_a_silent_one_is_closed() {
        let one = Member::with(Options { max_connections: 1, ..options(1) });
        let silent = TcpStream::connect(one.url.trim_start_matches("http://")).unwrap();
        let get = || one.peers.client().request_blocking(&one.url, Request::get("/version"), TIMEOUT);
        assert!(matches!(get(), Err(Error::Broken(_))));
        assert_eq!(one.rejections("0"), 1);
        assert_eq!(read_headers(silent).0, "");
        wait_until("a connection is accepted", || get().is_ok());
    }
}

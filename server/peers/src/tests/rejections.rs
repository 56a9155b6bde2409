//! Rejected requests and messages, which must not reach raft.

use MessageKind::{Heartbeat, HeartbeatResponse, Propose, Vote};

use super::*;

const GRANTED: &str = "HTTP/1.1 200 OK\r\nX-Server-Version: 3.6.0\r\nX-Etcd-Cluster-ID: c1\r\n\r\n";

/// The body is declared but never sent, so a response proves that the server did not wait for it.
#[test]
fn s09_rejects_a_wrong_cluster_version_or_member_before_the_body() {
    let one = Member::start(1);
    one.peers.set_members(vec![(2, Vec::new())], &[3]);
    for (line, removed) in
        [("POST /raft", 403), ("POST /raft/snapshot", 403), ("GET /raft/stream/message/2", 410)]
    {
        for (header, status) in [
            ("X-Etcd-Cluster-ID: c2", 412),
            ("X-Etcd-Cluster-ID:", 412),
            ("X-Server-Version: 2.3.0", 412),
            ("X-Server-Version: nonsense", 412),
            ("X-Min-Cluster-Version: 3.8.0", 412),
            ("X-Server-From: 3", removed),
            ("X-Server-From: 4", 404),
            ("X-Server-From: 1", 404),
            ("X-Server-From: nobody", 404),
        ] {
            let (head, _) = one.raw_request(line, &format!("{header}\r\nContent-Length: 100\r\n"));
            assert_eq!(head.status, status, "{line}, {header}");
        }
    }
    assert_eq!((one.rejections("2"), one.rejections("0")), (15, 12));
    assert!(one.messages.try_recv().is_err() && one.snapshots.try_recv().is_err());
}

#[test]
fn s30_only_a_current_member_gets_a_stream_and_only_its_own() {
    let one = Member::start(1);
    one.peers.set_members(vec![(2, Vec::new()), (3, Vec::new())], &[]);
    let stream = |id: u64, of: u64| {
        from(id, Request::get(format!("/raft/stream/msgapp/{of}"))).header(headers::URLS, &one.url)
    };
    for (request, status, text) in [
        (stream(4, 4), 404, "error sender not found"),
        (stream(3, 2), 404, "invalid from"),
        (stream(2, 2).header(headers::TO, "3"), 412, "to field mismatch"),
        (stream(2, 2).header(headers::VERSION, "2.3.8"), 412, "incompatible version"),
        (stream(2, 2).header(headers::CLUSTER, "c2"), 412, "cluster ID mismatch"),
        (from(2, Request::get("/raft/snapshot")), 405, "Method Not Allowed"),
    ] {
        assert_eq!(one.call(request), (status, text.to_owned()));
    }
    let (_, mut open) = one.raw_request("GET /raft/stream/msgapp/2", "");
    one.send(vec![Message { to: 3, ..append(1, 1, 8) }]);
    one.peers.set_members(Vec::new(), &[2]);
    one.send(vec![append(1, 1, 8)]);
    let mut got = Vec::new();
    open.stream().read_to_end(&mut got).unwrap();
    assert!(!got.contains(&b'v'), "{got:?}");
    one.add_peer_without_url(2);
    assert_eq!(one.call(stream(2, 2)), (410, "removed member".to_owned()));
}

#[test]
fn a_posted_message_must_be_complete_and_correctly_addressed() {
    let one = Member::start(1);
    one.peers.set_members(vec![(2, Vec::new())], &[3]);
    let through_two = |kind, from, to| posted(&message(kind, from, to)).header(headers::FROM, "2");
    for (request, status) in [
        (through_two(Vote, 2, 9), 412),
        (through_two(Vote, 4, 1), 404),
        (through_two(Propose, 3, 1), 404),
        (through_two(Vote, 2, 1).body("\x08"), 400),
        (through_two(Propose, 4, 1), 204),
    ] {
        assert_eq!(one.call(request).0, status);
    }
    assert_eq!(one.raw_request("POST /raft", "Content-Length: 99999999999\r\n").0.status, 400);
    assert_eq!(one.messages.try_iter().collect::<Vec<_>>(), [message(Propose, 4, 1)]);
    assert_eq!(one.rejections("2"), 5);
}

#[test]
fn only_a_member_without_a_leader_accepts_an_unknown_one() {
    let (one, nine) = (Member::start(1), Member::start(9));
    nine.add_peer_without_url(1);
    let post = |kind| one.call(posted(&message(kind, 9, 1)).header(headers::URLS, &nine.url)).0;
    assert_eq!(post(Heartbeat), 404, "a single member accepts no unknown peer");
    one.add_peer_without_url(2);
    assert_eq!((post(Propose), post(Heartbeat)), (404, 204));
    assert_eq!(one.next_message().kind, Heartbeat);
    one.send(vec![message(HeartbeatResponse, 1, 9)]);
    assert_eq!(nine.next_message().kind, HeartbeatResponse);
    wait_until("a member with a leader rejects the unknown one", || {
        one.call(posted(&message(Heartbeat, 2, 1))).0 == 204 && post(Heartbeat) == 404
    });
}

#[test]
fn a_malformed_stream_only_closes_its_connection() {
    let (one, (two, url)) = (Member::start(1), listen("http"));
    one.add_peer(2, &url);
    let frame = |from, to| framed(StreamKind::Messages, &[message(Vote, from, to)]);
    let foreign = GRANTED.replace("c1", "c2");
    let streams = [
        (GRANTED, vec![0xff; 8]),
        (GRANTED, length_prefixed(b"\xff")),
        (GRANTED, frame(2, 1)[..40].to_vec()),
        (&foreign, frame(2, 1)),
        (GRANTED, [length_prefixed(b"\x08\x13"), frame(3, 1), frame(2, 3), frame(2, 1)].concat()),
    ];
    for (head, bytes) in streams {
        assert!(one.messages.try_recv().is_err());
        caller(&two, "GET /raft/stream/message/1").write_all(&[head.as_bytes(), &bytes].concat()).unwrap();
    }
    assert_eq!(one.next_message(), message(Vote, 2, 1));
    assert_eq!(one.rejections("2"), 7);
}

#[test]
fn only_its_own_cluster_can_report_that_a_member_was_removed() {
    let (one, (other, url), (sender, receiver)) = (Member::start(1), listen("http"), channel());
    one.peers.on_removed(move || sender.send(()).unwrap());
    one.add_peer(2, &url);
    for response in [
        "HTTP/1.1 410 Gone\r\n\r\nremoved member",
        "HTTP/1.1 410 Gone\r\nX-Etcd-Cluster-ID: c2\r\n\r\nremoved member",
        "HTTP/1.1 403 Forbidden\r\nX-Etcd-Cluster-ID: c1\r\n\r\ncannot process message to mismatch member",
        "",
    ] {
        caller(&other, "GET /raft/stream/message/1").write_all(response.as_bytes()).unwrap();
    }
    assert!(receiver.try_recv().is_err());
    let three = Member::start(3);
    three.peers.set_members(Vec::new(), &[1]);
    one.add_peer(3, &three.url);
    receiver.recv_timeout(TIMEOUT).unwrap();
}

#[test]
fn rejections_outside_raft_are_counted() {
    let one = Member::start(1);
    one.add_peer_without_url(2);
    for (header, status) in [("X-Etcd-Cluster-ID: c2", 412), ("Content-Length: 100000", 413)] {
        let (head, _) = one.raw_request("POST /leases", &format!("{header}\r\n"));
        assert_eq!(head.status, status, "{header}");
    }
    assert_eq!(one.rejections("2"), 2);
}

#[test]
fn beside_a_witness_a_peer_that_does_not_support_one_is_rejected() {
    let (one, (etcd, url)) = (Member::start(1), listen("http"));
    one.add_peer(2, &url);
    let mut stream = caller(&etcd, "GET /raft/stream/message/");
    stream.write_all(GRANTED.as_bytes()).unwrap();
    wait_until("the stream is open", || one.peers.active_since(2).is_some());

    one.peers.set_has_witness(true);
    stream.write_all(&framed(StreamKind::Messages, &[message(Heartbeat, 2, 1)])).unwrap();
    wait_until("the message is rejected", || one.rejections("2") == 1);
    for line in ["POST /raft", "POST /raft/snapshot", "GET /raft/stream/message/2"] {
        assert_eq!(one.raw_request(line, "Content-Length: 100\r\n").0.status, 412, "{line}");
    }
    assert!(one.messages.try_recv().is_err());
    assert_eq!(one.call(posted(&message(Heartbeat, 2, 1))).0, 204);
}

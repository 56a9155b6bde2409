//! Members that mean well, and are there, slow or gone.

use std::os::unix::net::UnixListener;

use super::*;

#[test]
fn messages_go_both_ways_in_order() {
    let (one, two) = (Member::start(1), Member::start(2));
    one.meets(&two);
    assert_eq!(one.peers.version_of(2).unwrap(), "3.7.1");
    let votes: Vec<_> =
        (0..1000).map(|index| Message { index, ..message(MessageKind::Vote, 2, 1) }).collect();
    votes.chunks(7).for_each(|turn| two.peers.send(turn.to_vec()));
    votes.iter().for_each(|vote| assert_eq!(one.heard(), *vote));
    let appends: Vec<_> = (10..30).map(|index| append(index, 1, 600_000)).collect();
    one.peers.send(appends.clone());
    appends.iter().for_each(|sent| assert!(two.heard() == *sent, "after {}", sent.index));
    assert!(one.meters.sent_bytes.with_label_values(&["2"]).get() > 12_000_000);
    assert!(two.meters.received_bytes.with_label_values(&["1"]).get() > 12_000_000);
    until(|| one.meters.round_trip.with_label_values(&["2"]).get_sample_count() > 0);
}

#[test]
fn without_a_stream_messages_are_posted() {
    let (one, two) = (Member::start(1), Member::start(2));
    two.knows_of(1);
    one.knows(2, &two.url);
    let sent = vec![append(1, 2, 3), message(MessageKind::Heartbeat, 1, 2)];
    one.peers.send(sent.clone());
    assert_eq!(vec![two.heard(), two.heard()], sent);
}

#[test]
fn a_peer_that_was_gone_is_found_again_at_its_other_url() {
    let folder = tempfile::tempdir().unwrap();
    let url = |name| format!("unix://{}", folder.path().join(name).display());
    let one = Member::start(1);
    one.peers.set_members(vec![(2, vec![url("a"), url("b")])], &[]);
    for (losses, name) in [(1, "a"), (2, "b")] {
        let socket = UnixListener::bind(folder.path().join(name)).unwrap();
        let two = Member::on((socket.into(), url(name)), Security::Plain, dialing(), options(2));
        two.knows_of(1);
        until(|| one.peers.active_since(2).is_some());
        assert_eq!(one.meters.active.with_label_values(&["1", "2"]).get(), 1);
        drop(two);
        until(|| one.peers.active_since(2).is_none());
        assert_eq!(one.meters.disconnected.with_label_values(&["1", "2"]).get(), losses);
        one.peers.send(vec![append(1, 1, 1)]);
        assert_eq!(one.unreachable.recv_timeout(LOST), Ok(2));
    }
}

#[test]
fn what_a_peer_does_not_read_is_bounded_and_raft_is_told() {
    let one = Member::start(1);
    one.knows_of(2);
    let (head, _unread) = one.asked_by_hand("GET /raft/stream/msgapp/2", "");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    (0..200).for_each(|index| one.peers.send(vec![append(index, 1, 1 << 20)]));
    assert_eq!(one.unreachable.try_recv(), Ok(2));
    assert!(one.meters.sent_failures.with_label_values(&["2"]).get() > 50);
}

#[test]
fn a_quiet_stream_gives_signs_of_life() {
    let one = Member::start(1);
    one.knows_of(2);
    let mut chunk = [0; 13];
    one.asked_by_hand("GET /raft/stream/msgapp/2", "").1.read_exact(&mut chunk).unwrap();
    assert_eq!(&chunk, b"00000001\r\n\0\r\n");
}

#[test]
fn pages_are_passed_on_within_their_limit() {
    let one = Member::start(1);
    assert_eq!(
        one.asked(Request::get("/members/hashkv").body("{}")),
        (200, "GET /members/hashkv {}".to_owned())
    );
    assert_eq!(one.asked(Request::get("/raft")).0, 405);
    assert!(one.asked_by_hand("POST /leases", "Content-Length: 65537\r\n").0.starts_with("HTTP/1.1 413"));
}

#[test]
fn connections_are_limited_and_a_silent_one_loses_its_place() {
    let one = Member::with(Options { max_connections: 1, ..options(1) });
    let silent = TcpStream::connect(one.url.trim_start_matches("http://")).unwrap();
    let ask = || one.peers.client().ask_blocking(&one.url, Request::get("/version"), LOST);
    assert!(matches!(ask(), Err(Error::Broken(_))));
    assert_eq!(one.refusals("0"), 1);
    assert_eq!(head_on(silent).0, "");
    until(|| ask().is_ok());
}

#[test]
fn a_member_is_asked_at_the_url_that_worked_last() {
    let (one, two) = (Member::start(1), Member::start(2));
    let (_deaf, dead) = listen("http");
    two.knows_of(1);
    one.peers.set_members(vec![(2, vec![dead, two.url.clone()])], &[]);
    let ask = |patience| {
        let (peers, request) = (one.peers.clone(), Request::get("/version"));
        let asking = async move { tokio::time::timeout(LOST, peers.ask(2, &request, patience)).await };
        one.peers.client().wait_for(asking).unwrap().expect("it does not wait at the dead one")
    };
    until(|| ask(Duration::from_millis(200)).is_ok());
    assert_eq!(ask(2 * LOST).unwrap().status, 200);
}

#[test]
fn pages_leave_connections_for_raft() {
    let one = Member::with(Options { max_connections: 8, ..options(1) });
    one.knows_of(2);
    let kept = [(); 6].map(|()| one.asked_by_hand("POST /leases", ""));
    assert!(kept.iter().all(|(head, _)| head.starts_with("HTTP/1.1 200")));
    let (head, _) = one.asked_by_hand("POST /leases", "");
    assert!(head.starts_with("HTTP/1.1 503") && head.contains("Connection: close"), "{head}");
    assert!(one.asked_by_hand("GET /raft/stream/message/2", "").0.starts_with("HTTP/1.1 200"));
}

#[test]
fn connections_come_from_the_local_address() {
    let local = std::net::IpAddr::from([127, 0, 0, 2]);
    let ((socket, url), (other, other_url)) = (listen("http"), listen("http"));
    let bound = Dialing { local_address: Some(local), ..dialing() };
    let one = Member::on((socket.into(), url), Security::Plain, bound, options(1));
    one.knows(2, &other_url);
    assert_eq!(other.accept().unwrap().1.ip(), local);
}

//! Snapshots: whole or not at all, and not for ever.

use replication::{Membership, Position};

use super::*;

fn head() -> SnapshotHead {
    let membership = Membership { voters: vec![1, 3], learners: vec![2] };
    SnapshotHead {
        from: 1,
        to: 2,
        term: 5,
        at: Position { index: 9, term: 4 },
        membership,
        data: "{}".into(),
        history: 12_288..40_960,
    }
}

/// The second has asked for a stream, and with that offered compression, or can't.
fn pair(offers: bool) -> (Member, Member) {
    let (one, two) = (Member::start(1), Member::start(2));
    one.knows(2, &two.url);
    two.knows_of(1);
    if offers {
        one.meets(&two);
    }
    (one, two)
}

#[test]
fn a_snapshot_is_compressed_only_for_a_peer_that_offered_it() {
    let database = b"a page ".repeat(400_000);
    for offers in [true, false] {
        let (one, two) = pair(offers);
        let _as_etcd_asks = (!offers).then(|| one.asked_by_hand("GET /raft/stream/message/2", ""));
        one.peers.send_snapshot(&head(), |out| out.write_all(&database)).unwrap();
        assert!(two.snapshots.try_recv().unwrap() == (head(), Some(database.clone())));
        assert_eq!(one.meters.sent_bytes.with_label_values(&["2"]).get() < database.len() as u64, offers);
        assert_eq!(one.meters.snapshots_sent.successes.with_label_values(&["2"]).get(), 1);
        assert_eq!(two.meters.snapshots_received.successes.with_label_values(&["1"]).get(), 1);
    }
}

#[test]
fn a_snapshot_that_breaks_off_is_not_taken_for_a_short_one() {
    for offers in [true, false] {
        let (one, two) = pair(offers);
        let received = &two.meters.snapshots_received;
        let sent = one.peers.send_snapshot(&head(), |out| {
            out.write_all(&[7; 100_000])?;
            out.flush()?;
            until(|| received.in_flight.with_label_values(&["1"]).get() == 1);
            Err(io::Error::other("a damaged page"))
        });
        assert_eq!(sent.unwrap_err().to_string(), "a damaged page");
        until(|| received.failures.with_label_values(&["1"]).get() == 1);
        assert!(two.snapshots.try_iter().all(|(_, database)| database.is_none()));
    }
}

#[test]
fn a_receiver_that_takes_nothing_is_cut_off() {
    let one = Member::with(Options { write_timeout: Duration::from_millis(50), ..options(1) });
    let (_deaf, url) = listen("http");
    one.knows(2, &url);
    let sent = one.peers.send_snapshot(&head(), |out| io::copy(&mut io::repeat(7), out).map(drop));
    assert!(matches!(sent, Err(Error::Timeout)), "{sent:?}");
    assert_eq!(one.meters.snapshots_sent.failures.with_label_values(&["2"]).get(), 1);
}

#[test]
fn a_sender_that_falls_silent_makes_room_for_the_next() {
    let one = Member::with(Options { read_timeout: Duration::from_millis(50), ..options(1) });
    one.knows_of(2);
    for _ in 0..2 {
        assert!(
            one.asked_by_hand("POST /raft/snapshot", "Content-Length: 100\r\n").0.starts_with("HTTP/1.1 400")
        );
    }
}

#[test]
fn a_head_that_no_leader_sends_is_refused() {
    let (_one, two) = pair(false);
    let post = |body: Vec<u8>| from(1, Request::post("/raft/snapshot").body(body));
    let with = |head: SnapshotHead| post(sized(&head.encode()));
    let members =
        |voters, learners| with(SnapshotHead { membership: Membership { voters, learners }, ..head() });
    for (request, why) in [
        (post(vec![0xff; 8]), "exceeds the limit"),
        (post(sized(&head().encode())[..20].to_vec()), "truncated"),
        (post(sized(b"\x08\x03")), "message type 3"),
        (with(head()).header(headers::ENCODING, headers::ZSTD), "garbled"),
        (with(SnapshotHead { from: 3, ..head() }), "invalid from"),
        (with(SnapshotHead { to: 3, ..head() }), "to field mismatch"),
        (with(SnapshotHead { term: 3, ..head() }), "at a place"),
        (members(vec![], vec![2]), "impossible membership"),
        (members(vec![1, 2], vec![2]), "impossible membership"),
    ] {
        let (_, said) = two.asked(request.header("Connection", "close"));
        assert!(said.contains(why), "{said}, not {why}");
    }
    assert!(two.snapshots.try_recv().is_err());
}

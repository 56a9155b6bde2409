//! The agreement on compressed streams.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

#[test]
fn a_stream_is_compressed_only_if_both_ends_agree() {
    for (at_sender, at_receiver) in [(true, true), (true, false), (false, true)] {
        let settings = compression();
        let (before, after) = (settings.uncompressed_bytes.clone(), settings.sent_bytes.clone());
        let one = Member::compressing(1, at_sender.then_some(settings));
        let two = Member::compressing(2, at_receiver.then(compression));
        one.connect_to(&two);
        wait_until("both streams are open", || one.peers.has_both_streams_to(2));
        let mut proposal =
            Message { entries: append(0, 3, 400_000).entries, ..message(MessageKind::Propose, 1, 2) };
        proposal.term = 0;
        proposal.entries.iter_mut().for_each(|entry| (entry.index, entry.term) = (0, 0));
        proposal.entries[1].data = "secret".into();
        for message in [append(0, 100, 5000), append(100, 1, 10), proposal] {
            one.send(vec![message.clone()]);
            assert!(two.next_message() == message);
        }
        let sent = one.metrics.sent_bytes.with_label_values(&["2"]).get();
        if at_sender && at_receiver {
            assert!(before.get() > 1_300_000 && after.get() <= sent && sent < 10_000, "{sent}");
        } else {
            assert!(before.get() == 0 && sent > 1_300_000, "{sent}");
        }
    }
}

#[test]
fn random_data_is_mostly_sent_without_the_filter_and_compression_resumes_after_it() {
    let filtered = IntCounter::new("a", "a").unwrap();
    let calls = filtered.clone();
    let filter: wal::CompressionFilter = Arc::new(move |_| {
        calls.inc();
        true
    });
    let settings = StreamCompression { filter, ..compression() };
    let (before, after) = (settings.uncompressed_bytes.clone(), settings.sent_bytes.clone());
    let (one, two) = (Member::compressing(1, Some(settings)), Member::compressing(2, Some(compression())));
    one.connect_to(&two);
    wait_until("both streams are open", || one.peers.has_both_streams_to(2));
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let send = |message: Message| {
        one.send(vec![message.clone()]);
        assert!(two.next_message() == message);
    };
    for round in 0..100 {
        // The stream copies the first entry, and shares the second.
        let mut message = append(2 * round, 2, 0);
        for (entry, bytes) in message.entries.iter_mut().zip([300, 5000]) {
            entry.data = (0..bytes).map(|_| rng.random::<u8>()).collect();
        }
        send(message);
    }
    assert!(filtered.get() < 30, "{}", filtered.get());
    assert!((530_000..after.get()).contains(&before.get()), "{} {}", before.get(), after.get());
    (200..300).for_each(|index| send(append(index, 1, 50_000)));
    assert!(after.get() < before.get() / 4, "{} {}", before.get(), after.get());
}

#[test]
fn forwarded_proposals_are_plain_only_while_the_appends_are_and_no_core_is_free() {
    let settings = StreamCompression { filter: Arc::new(|_| true), ..compression() };
    let (shortage, forwarded) = (settings.cpu_shortage.clone(), settings.sent_bytes.clone());
    let (one, two) = (Member::compressing(1, Some(compression())), Member::compressing(2, Some(settings)));
    one.connect_to(&two);
    wait_until("all streams are open", || {
        one.peers.has_both_streams_to(2) && two.peers.has_both_streams_to(1)
    });
    let proposal = Message { entries: append(0, 1, 50_000).entries, ..message(MessageKind::Propose, 2, 1) };
    for (index, start, lacks_cpu, is_compressed) in
        [(0, "secret", true, false), (1, "secret", false, true), (2, "public", true, true)]
    {
        shortage.set(lacks_cpu);
        let mut sent = append(index, 1, 0);
        sent.entries[0].data = start.repeat(100_000).into();
        one.send(vec![sent.clone()]);
        assert!(two.next_message() == sent);
        let before = forwarded.get();
        two.send(vec![proposal.clone()]);
        assert!(one.next_message() == proposal);
        assert_eq!(forwarded.get() - before < 1000, is_compressed, "{index}");
    }
}

#[test]
fn a_stream_that_is_being_compressed_delays_no_other_caller_and_no_other_stream() {
    let ((report, filtering), (resume, resumed)) = (channel(), channel::<()>());
    let resumed = std::sync::Mutex::new(resumed);
    let filter: wal::CompressionFilter = Arc::new(move |data| {
        if data.len() > 1000 {
            report.send(()).unwrap();
            resumed.lock().unwrap().recv_timeout(TIMEOUT).unwrap();
        }
        true
    });
    let one = Member::compressing(1, Some(StreamCompression { filter, ..compression() }));
    let [two, three] = [2, 3].map(|id| Member::compressing(id, Some(compression())));
    for other in [&two, &three] {
        one.connect_to(other);
        wait_until("both streams are open", || one.peers.has_both_streams_to(other.peers.member_id()));
    }
    one.peers.queue(vec![append(0, 1, 5000)]);
    let peers = one.peers.clone();
    let flushing = std::thread::spawn(move || peers.flush());
    filtering.recv_timeout(TIMEOUT).unwrap();
    let others = [Message { to: 3, ..append(0, 1, 10) }, message(MessageKind::Heartbeat, 1, 2)];
    one.send([&[append(1, 1, 10)][..], &others[..]].concat());
    assert_eq!([three.next_message(), two.next_message()], others);
    resume.send(()).unwrap();
    assert_eq!([two.next_message().index, two.next_message().index], [0, 1]);
    flushing.join().unwrap();
}

#[test]
fn the_stored_form_is_used_only_if_both_ends_name_the_same() {
    for names in
        [[Some("a"), Some("a")], [Some("a"), Some("b")], [Some("a"), None], [None, Some("a")], [None, None]]
    {
        let (one, two) = (Member::storing(1, names[0]), Member::storing(2, names[1]));
        one.connect_to(&two);
        wait_until("the peer is active", || one.peers.active_since(2).is_some());
        assert_eq!(one.peers.accepts_stored_form(2), names == [Some("a"); 2], "{names:?}");
    }
}

#[test]
fn the_stored_form_is_known_before_the_peer_requests_a_stream() {
    for name in ["a", "b"] {
        let (one, two) = (Member::storing(1, Some("a")), Member::storing(2, Some(name)));
        two.add_peer_without_url(1);
        one.add_peer(2, &two.url);
        wait_until("the peer is active", || one.peers.active_since(2).is_some());
        assert_eq!(one.peers.accepts_stored_form(2), name == "a");
        drop(two);
        wait_until("the form is forgotten", || !one.peers.accepts_stored_form(2));
    }
}

#[test]
fn a_posted_message_declares_the_stored_form() {
    let one = Member::storing(1, Some("a"));
    one.add_peer_without_url(2);
    for name in ["a", "b"] {
        let mut body = bytes::BytesMut::new();
        crate::codec::message::encode(&message(MessageKind::Heartbeat, 2, 1), &mut body);
        let request = Request::post("/raft").header(crate::headers::STORED_FORM, name).body(body.freeze());
        assert_eq!(one.call(request.with_identity(&options(2))).0, 204);
        assert_eq!(one.peers.accepts_stored_form(2), name == "a");
    }
}

//! Snapshots are transferred completely or not at all, however slowly.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::TryRecvError;
use std::task::Poll;

use replication::{Membership, Position};

use super::*;

fn head() -> SnapshotHeader {
    let membership = Membership { voters: vec![1, 3], learners: vec![2] };
    SnapshotHeader {
        from: 1,
        to: 2,
        term: 5,
        at: Position { index: 9, term: 4 },
        membership,
        data: "{}".into(),
        history: 12_288..40_960,
    }
}

/// If `compresses` is set, the second member has requested a stream and so accepts compression.
fn pair(compresses: bool) -> (Member, Member) {
    let [one, two] = [1, 2].map(|id| Member::compressing(id, Some(compression())));
    one.add_peer(2, &two.url);
    two.add_peer_without_url(1);
    if compresses {
        one.connect_to(&two);
    }
    (one, two)
}

/// Sends parts that may be marked as secret, one in each step.
fn send_parts(sender: &Member, form: SnapshotForm, parts: &[(&[u8], bool)]) -> Result<(), Error> {
    let parts: Vec<_> = parts.iter().map(|(bytes, is_secret)| (bytes.to_vec(), *is_secret)).collect();
    let database = move |mut out: SnapshotSink| async move {
        for (bytes, is_secret) in parts {
            out.append(&bytes, is_secret)?;
            end_step().await;
        }
        Ok::<_, Error>(out)
    };
    start_sending(sender, form, database).recv().unwrap()
}

fn start_sending<F: Future<Output = Result<SnapshotSink, Error>> + Send + 'static>(
    sender: &Member,
    form: SnapshotForm,
    database: impl FnOnce(SnapshotSink) -> F + Send + 'static,
) -> Receiver<Result<(), Error>> {
    let (peers, (report, ended)) = (sender.peers.clone(), channel());
    sender.peers.client().spawn(async move {
        let sent = peers.send_snapshot_in_steps(&head(), form, database).await;
        report.send(sent).unwrap();
    });
    ended
}

/// Sends until the transfer ends.
fn send_endless(sender: &Member) -> Result<(), Error> {
    let database = |mut out: SnapshotSink| async move {
        while out.append(&vec![7; 128 << 10], false).is_ok() {
            end_step().await;
        }
        Ok::<_, Error>(out)
    };
    start_sending(sender, SnapshotForm::Etcd, database).recv().unwrap()
}

/// Sends `bytes` bytes, and ends the database with the result of `meanwhile`.
fn send_and_pause(
    sender: &Member,
    bytes: usize,
    meanwhile: impl FnOnce() -> io::Result<()>,
) -> Result<(), Error> {
    let (end, ending) = channel::<io::Result<()>>();
    let database = move |mut out: SnapshotSink| async move {
        out.write_all(&vec![7; bytes])?;
        out.flush()?;
        loop {
            match ending.try_recv() {
                Err(TryRecvError::Empty) => end_step().await,
                result => return result.unwrap().map(|()| out).map_err(Error::from),
            }
        }
    };
    let ended = start_sending(sender, SnapshotForm::Etcd, database);
    end.send(meanwhile()).unwrap();
    ended.recv().unwrap()
}

async fn end_step() {
    let mut has_ended = false;
    let poll = |_: &mut std::task::Context<'_>| match std::mem::replace(&mut has_ended, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    };
    std::future::poll_fn(poll).await;
}

#[test]
fn steps_pause_while_the_receiver_reads_nothing_and_end_with_the_connection() {
    const STEP_BYTES: usize = 128 << 10;
    let (one, (two, url)) = (Member::start(1), listen("http"));
    one.add_peer(2, &url);
    let steps = Arc::new(AtomicUsize::new(0));
    let (counter, sent_bytes) = (Arc::clone(&steps), one.metrics.sent_bytes.with_label_values(&["2"]));
    let database = move |mut out: SnapshotSink| async move {
        loop {
            let buffered = counter.fetch_add(1, Ordering::Relaxed) - sent_bytes.get() as usize / STEP_BYTES;
            if buffered > 32 {
                return Err::<SnapshotSink, _>(Error::Invalid(format!("{buffered} chunks are buffered")));
            }
            out.append(&vec![7; STEP_BYTES], false)?;
            end_step().await;
        }
    };
    let ended = start_sending(&one, SnapshotForm::Etcd, database);
    let transfer = caller(&two, "POST /raft/snapshot");
    // More than all buffers hold, so the steps have paused and resumed.
    let wanted = 64 << 20;
    assert_eq!(io::copy(&mut (&transfer).take(wanted), &mut io::sink()).unwrap(), wanted);
    drop(transfer);
    let sent = ended.recv_timeout(TIMEOUT).unwrap();
    assert!(matches!(sent, Err(Error::Broken(_))), "{sent:?}");
    assert_eq!(Arc::strong_count(&steps), 1, "the steps are dropped");
    assert_eq!(one.metrics.snapshots_sent.in_flight.with_label_values(&["2"]).get(), 0);
}

#[test]
fn a_snapshot_is_compressed_only_for_a_peer_that_offered_it() {
    let database = b"a page ".repeat(400_000);
    for compresses in [true, false] {
        let (one, two) = pair(compresses);
        let _etcd_style_stream = (!compresses).then(|| one.raw_request("GET /raft/stream/message/2", ""));
        send_parts(&one, SnapshotForm::Etcd, &[(&database[..], false)]).unwrap();
        assert!(two.snapshots.try_recv().unwrap() == (head(), Some(database.clone())));
        assert_eq!(
            one.metrics.sent_bytes.with_label_values(&["2"]).get() < database.len() as u64,
            compresses
        );
        assert_eq!(one.metrics.snapshots_sent.successes.with_label_values(&["2"]).get(), 1);
        assert_eq!(two.metrics.snapshots_received.successes.with_label_values(&["1"]).get(), 1);
    }
}

#[test]
fn the_size_does_not_show_whether_a_guess_of_a_secret_is_right() {
    let noise = harness::test_support::incompressible(6000);
    let (right, wrong) = noise.split_at(3000);
    // The second secret lies across the end of a chunk.
    let guess = [&b"a page ".repeat(8800), right].concat();
    let sent_bytes = |secret, is_marked| {
        let (one, two) = pair(true);
        let parts = [(&guess[..], false), (secret, is_marked)].repeat(2);
        send_parts(&one, SnapshotForm::Etcd, &parts).unwrap();
        assert!(two.snapshots.try_recv().unwrap().1 == Some([&guess, secret].concat().repeat(2)));
        one.metrics.sent_bytes.with_label_values(&["2"]).get()
    };
    let bytes = sent_bytes(right, true);
    assert!(bytes == sent_bytes(wrong, true) && bytes < 20_000, "{bytes}");
    assert!(sent_bytes(right, false) < sent_bytes(wrong, false));
}

#[test]
fn an_interrupted_snapshot_is_not_accepted_as_complete() {
    for compresses in [true, false] {
        let (one, two) = pair(compresses);
        let received = &two.metrics.snapshots_received;
        let sent = send_and_pause(&one, 100_000, || {
            wait_until("the snapshot is in flight", || {
                received.in_flight.with_label_values(&["1"]).get() == 1
            });
            Err(io::Error::other("a corrupt page"))
        });
        assert_eq!(sent.unwrap_err().to_string(), "a corrupt page");
        wait_until("the receiver counts a failure", || {
            received.failures.with_label_values(&["1"]).get() == 1
        });
        assert!(two.snapshots.try_iter().all(|(_, database)| database.is_none()));
    }
}

#[test]
fn a_stalled_receiver_times_out() {
    let one = Member::with(Options { write_timeout: Duration::from_millis(50), ..options(1) });
    let (_unresponsive, url) = listen("http");
    one.add_peer(2, &url);
    let sent = send_endless(&one);
    assert!(matches!(sent, Err(Error::Timeout)), "{sent:?}");
    assert_eq!(one.metrics.snapshots_sent.failures.with_label_values(&["2"]).get(), 1);
}

#[test]
fn a_stalled_sender_times_out_and_lets_the_next_one_in() {
    let one = Member::with(Options { read_timeout: Duration::from_millis(50), ..options(1) });
    one.add_peer_without_url(2);
    for _ in 0..2 {
        assert_eq!(one.raw_request("POST /raft/snapshot", "Content-Length: 100\r\n").0.status, 400);
    }
}

#[test]
fn a_receiver_reports_its_progress_to_the_sender() {
    let (one, two) = pair(false);
    two.add_peer_without_url(3);
    let progress = |id| two.call(from(id, Request::get("/raft/snapshot/progress")));
    let sent = send_and_pause(&one, 1000, || {
        let expected = (200, (8 + head().encode().len() + 1000).to_string());
        wait_until("the bytes have arrived", || progress(1) == expected);
        assert_eq!(progress(3).0, 204);
        Ok(())
    });
    assert_eq!((sent.ok(), progress(1).0), (Some(()), 204));
}

#[test]
fn only_a_snapshot_in_etcds_format_is_accepted_from_another_stored_form() {
    for (own_form, form, is_accepted) in [
        (Some("2-a"), SnapshotForm::Stored, true),
        (Some("2-b"), SnapshotForm::Stored, false),
        (None, SnapshotForm::StoredCompressed, false),
        (Some("2-b"), SnapshotForm::Etcd, true),
    ] {
        let (one, two) = (Member::storing(1, Some("2-a")), Member::storing(2, own_form));
        one.add_peer(2, &two.url);
        two.add_peer_without_url(1);
        let sent = send_parts(&one, form, &[(&b"data"[..], false)]);
        assert_eq!(
            [sent.is_ok(), two.snapshots.try_recv().is_ok()],
            [is_accepted; 2],
            "{own_form:?}, {form:?}"
        );
    }
}

#[test]
fn compressed_values_are_not_compressed_again() {
    let ((one, two), database) = (pair(true), vec![7; 100_000]);
    let form = SnapshotForm::StoredCompressed;
    send_parts(&one, form, &[(&database[..], false)]).unwrap();
    assert!(two.snapshots.try_recv().unwrap().1 == Some(database));
    assert!(one.metrics.sent_bytes.with_label_values(&["2"]).get() > 100_000);
}

#[test]
fn rejects_invalid_snapshot_headers() {
    let (_one, two) = pair(false);
    let post = |body: Vec<u8>| from(1, Request::post("/raft/snapshot").body(body));
    let with = |head: SnapshotHeader| post(length_prefixed(&head.encode()));
    let members =
        |voters, learners| with(SnapshotHeader { membership: Membership { voters, learners }, ..head() });
    for (request, why) in [
        (post(vec![0xff; 8]), "exceeds the limit"),
        (post(length_prefixed(&head().encode())[..20].to_vec()), "truncated"),
        (post(length_prefixed(b"\x08\x03")), "message type 3"),
        (with(head()).header(headers::ENCODING, headers::ZSTD), "garbled"),
        (with(SnapshotHeader { from: 3, ..head() }), "invalid from"),
        (with(SnapshotHeader { to: 3, ..head() }), "to field mismatch"),
        (with(SnapshotHeader { term: 3, ..head() }), "impossible index or term"),
        (members(vec![], vec![2]), "impossible membership"),
        (members(vec![1, 2], vec![2]), "impossible membership"),
    ] {
        let (_, text) = two.call(request.header("Connection", "close"));
        assert!(text.contains(why), "{text}, not {why}");
    }
    assert!(two.snapshots.try_recv().is_err());
}

mod timed {
    use super::*;

    /// A proxy has taken the start of the snapshot and passes it on slowly, so that only the receiver sees the progress.
    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_transfer_is_kept_while_the_receiver_reports_progress() {
        let one = Member::with(Options { write_timeout: Duration::from_millis(100), ..options(1) });
        let (two, url) = listen("http");
        one.add_peer(2, &url);
        let receiver = std::thread::spawn(move || {
            let mut transfer = caller(&two, "POST /raft/snapshot");
            for bytes in 1..=crate::timeouts::MAX_SILENT_TIMEOUTS + 2 {
                let report = format!("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{bytes}");
                // On a loaded machine, the query may have timed out.
                let _ = caller(&two, "GET /raft/snapshot/progress").write_all(report.as_bytes());
            }
            transfer.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
            transfer
        });
        send_endless(&one).unwrap();
        receiver.join().unwrap();
    }
}

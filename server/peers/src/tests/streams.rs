//! Which thread writes and reads a stream, and what happens when either end is slow.

use std::future::poll_fn;
use std::task::Poll;

use MessageKind::{AppendResponse, Heartbeat, Vote};
use tokio::task::coop;

use super::mutual_tls::Files;
use super::*;

const CHUNKED: &str = "HTTP/1.1 200 OK\r\nX-Server-Version: 3.6.0\r\nX-Etcd-Cluster-ID: c1\r\nTransfer-Encoding: chunked\r\n\r\n";

/// Runs `test` with members 1 and 2 and all streams between them, without TLS and with it.
fn with_each_security(test: impl Fn(&Member, &Member)) {
    let files = Files::new();
    for [one, two] in [[1, 2].map(Member::start), [1, 2].map(|id| files.member(options(id)))] {
        println!("{}", one.url);
        one.connect_to(&two);
        wait_until("all streams are open", || {
            one.peers.has_both_streams_to(2) && two.peers.has_both_streams_to(1)
        });
        one.send(vec![append(0, 0, 0)]);
        assert_eq!(two.next_message(), append(0, 0, 0));
        test(&one, &two);
    }
}

/// Blocks the member's I/O thread until the result is dropped.
fn pause(member: &Member) -> Sender<()> {
    let ((resume, resumed), (report, paused)) = (channel(), channel());
    member.peers.client().spawn(async move { report.send(()).map(|()| resumed.recv()) });
    paused.recv_timeout(TIMEOUT).unwrap();
    resume
}

fn chunk(data: &[u8]) -> Vec<u8> {
    [format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"].concat()
}

fn votes(count: u64) -> Vec<Message> {
    (0..count).map(|index| Message { index, ..message(Vote, 2, 1) }).collect()
}

#[test]
fn the_caller_writes_even_from_a_task_without_budget_in_another_runtime() {
    with_each_security(|one, two| {
        let (_paused, runtime) = (pause(one), tokio::runtime::Builder::new_current_thread().build().unwrap());
        for sent in [message(Heartbeat, 1, 2), append(0, 3, 100), append(3, 2, 5000)] {
            one.send(vec![sent.clone()]);
            assert_eq!(two.next_message(), sent);
            runtime.block_on(poll_fn(|cx| {
                while let Poll::Ready(unit) = coop::poll_proceed(cx) {
                    unit.made_progress();
                }
                one.send(vec![sent.clone()]);
                assert_eq!(two.next_message(), sent);
                Poll::Ready(())
            }));
        }
    });
}

#[test]
fn queueing_encodes_nothing_and_the_order_holds_whichever_thread_flushes() {
    with_each_security(|one, two| {
        let sent_bytes = || one.metrics.sent_bytes.with_label_values(&["2"]).get();
        let before = sent_bytes();
        one.peers.queue(vec![append(0, 1, 100_000)]);
        assert_eq!(sent_bytes(), before);
        let last_index = std::sync::Mutex::new(0);
        std::thread::scope(|scope| {
            for thread in 0..16 {
                let (peers, last_index) = (&one.peers, &last_index);
                scope.spawn(move || {
                    for round in 0..10 {
                        let mut index = last_index.lock().unwrap();
                        *index += 1;
                        peers.queue(vec![append(*index, 1, [10, 9000][(thread + round) % 2])]);
                        drop(index);
                        peers.flush();
                    }
                });
            }
        });
        (0..=160).for_each(|index| assert_eq!(two.next_message().index, index));
    });
}

#[test]
fn raft_may_send_while_it_is_delivered_to() {
    with_each_security(|one, two| {
        let peers = two.peers.clone();
        let acknowledge = move |messages: &[Message]| {
            let response = |sent: &Message| Message { index: sent.index, ..message(AppendResponse, 2, 1) };
            peers.queue(messages.iter().map(response).collect());
            peers.flush();
        };
        assert!(two.on_delivery.set(Box::new(acknowledge)).is_ok());
        (0..500).for_each(|index| one.send(vec![append(index, 1, 10)]));
        (0..500).for_each(|index| assert_eq!(one.next_message().index, index));
    });
}

/// The backlog exceeds the sockets' buffers, so writes end within copied and within shared data.
#[test]
fn a_slow_reader_gets_everything_in_order_and_blocks_no_sender() {
    with_each_security(|one, two| {
        let sizes = [1, 4095, 4096, 70_001, 300, 500_003].into_iter().cycle();
        let sent: Vec<_> = (0..96).zip(sizes).map(|(number, bytes)| append(2 * number, 2, bytes)).collect();
        let paused = pause(two);
        sent[..72].chunks(5).for_each(|batch| one.send(batch.to_vec()));
        drop(paused);
        sent[72..].iter().for_each(|message| one.send(vec![message.clone()]));
        sent.iter().for_each(|sent| assert!(two.next_message() == *sent, "after {}", sent.index));
        assert!(one.unreachable.try_recv().is_err());
    });
}

#[test]
fn a_call_is_one_chunk_per_stream() {
    let one = Member::start(1);
    one.add_peer_without_url(2);
    let mut stream = one.raw_request("GET /raft/stream/msgapp/2", "").1;
    let sent = [append(1, 2, 5000), append(3, 1, 10), append(9, 1, 9000)];
    let for_others = |sent: &Message| [sent.clone(), Message { to: 3, ..sent.clone() }, message(Vote, 1, 2)];
    one.send(sent.iter().flat_map(for_others).collect());
    let (mut encoder, mut expected) = (Encoder::new(StreamKind::Appends), BytesMut::new());
    sent.iter().for_each(|message| encoder.encode(message, &mut expected));
    let mut chunks = std::iter::repeat_with(|| stream.read_chunk().unwrap().unwrap());
    assert!(chunks.find(|chunk| chunk != &[0]).unwrap() == expected);
}

#[test]
fn the_backlog_fits_its_limit_and_is_released_when_the_peer_reconnects() {
    let one = Member::with(Options { max_unsent_entry_bytes: 2 << 20, ..options(1) });
    one.add_peer_without_url(2);
    let _unread = one.raw_request("GET /raft/stream/msgapp/2", "");
    let sent: Vec<_> = (0..40).map(|index| append(index, 1, 1 << 20)).collect();
    let held = || sent.iter().filter(|message| !message.entries[0].data.is_unique()).count();
    let paused = pause(&one);
    one.send(sent.clone());
    assert_eq!((held(), one.unreachable.try_recv()), (2, Ok(2)));
    drop(paused);

    let mut stream = one.raw_request("GET /raft/stream/msgapp/2", "").1;
    wait_until("the memory is returned", || held() == 0);
    one.send(vec![append(2, 1, 1)]);
    let mut decoder = Decoder::new(StreamKind::Appends, 1 << 20);
    let first = std::iter::repeat_with(|| {
        decoder.feed(&stream.read_chunk().unwrap().unwrap());
        decoder.decode().unwrap()
    });
    assert_eq!(first.flatten().next(), Some(append(2, 1, 1)));
}

#[test]
fn the_messages_of_one_read_are_delivered_together() {
    let (one, (two, url), (record, batches)) = (Member::start(1), listen("http"), channel());
    assert!(one.on_delivery.set(Box::new(move |batch| record.send(batch.to_vec()).unwrap())).is_ok());
    one.add_peer(2, &url);
    let chunks = framed(StreamKind::Messages, &votes(5)).chunks(7).flat_map(chunk).collect::<Vec<_>>();
    let response = [b"HTTP/1.1 100 Continue\r\n\r\n", CHUNKED.as_bytes(), &chunks].concat();
    caller(&two, "GET /raft/stream/message/1").write_all(&response).unwrap();
    assert_eq!(batches.recv_timeout(TIMEOUT).unwrap(), votes(5));
}

#[test]
fn a_stream_that_is_not_valid_http_is_reopened() {
    let (one, (two, url)) = (Member::start(1), listen("http"));
    one.add_peer(2, &url);
    for response in [
        "SSH-2.0\r\n\r\n".to_owned(),
        format!("HTTP/1.1 200 OK\r\nX: {}", "x".repeat(300_000)),
        "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n".to_owned(),
        format!("HTTP/1.1 500 Error\r\n\r\n{}", "x".repeat(300_000)),
        format!("{CHUNKED}nonsense\r\n"),
        format!("{CHUNKED}0\r\n\r\n"),
    ] {
        let mut stream = caller(&two, "GET /raft/stream/message/1");
        // The member may close the connection before it has read everything.
        let _ = stream.write_all(response.as_bytes());
        let closed = stream.read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(closed, Ok(0) | Err(io::ErrorKind::ConnectionReset)), "{closed:?}");
    }
    let valid = [CHUNKED.as_bytes(), &chunk(&framed(StreamKind::Messages, &votes(1)))].concat();
    caller(&two, "GET /raft/stream/message/1").write_all(&valid).unwrap();
    assert_eq!(vec![one.next_message()], votes(1));
}

#[test]
fn a_stream_that_falls_silent_is_closed() {
    let one = Member::with(Options { read_timeout: Duration::from_millis(200), ..options(1) });
    let (two, url) = listen("http");
    one.add_peer(2, &url);
    let response = [CHUNKED.as_bytes(), &chunk(&framed(StreamKind::Messages, &votes(1)))].concat();
    // On a loaded machine, the request itself may time out.
    while one.messages.try_recv().is_err() {
        let mut stream = caller(&two, "GET /raft/stream/message/1");
        let _ = stream.write_all(&response);
        let closed = stream.read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(closed, Ok(0) | Err(io::ErrorKind::ConnectionReset)), "{closed:?}");
    }
    assert_eq!(one.metrics.disconnected.with_label_values(&["1", "2"]).get(), 1);
}

mod timed {
    use super::*;

    /// The link pauses for five timeouts within each append. A stream that it has interrupted begins that append again.
    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn an_append_crosses_a_link_that_keeps_pausing() {
        let timeout = Duration::from_millis(40);
        let (one, (two, url)) =
            (Member::with(Options { read_timeout: timeout, ..options(1) }), listen("http"));
        one.add_peer(2, &url);
        let sent = Message { from: 2, to: 1, ..append(1, 1, 1000) };
        let response =
            [CHUNKED.as_bytes(), &chunk(&framed(StreamKind::Appends, std::slice::from_ref(&sent)))].concat();
        let (start, rest) = response.split_at(response.len() - 500);
        let arrived = (0..50).find_map(|_| {
            let mut stream = caller(&two, "GET /raft/stream/msgapp/1");
            stream.write_all(start).ok()?;
            stream.set_read_timeout(Some(5 * timeout)).unwrap();
            stream.read(&mut [0]).err().filter(|error| error.kind() == io::ErrorKind::WouldBlock)?;
            stream.write_all(rest).ok()?;
            one.messages.recv_timeout(TIMEOUT / 10).ok()
        });
        assert!(arrived == Some(sent));
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_large_message_crosses_a_slow_pipeline() {
        let timeout = Duration::from_millis(40);
        let (one, (two, url)) =
            (Member::with(Options { write_timeout: timeout, ..options(1) }), listen("http"));
        one.add_peer(2, &url);
        let is_still_waiting = (0..50).any(|_| {
            one.send(vec![append(1, 1, 5000)]);
            let mut request = caller(&two, "POST /raft ");
            request.set_read_timeout(Some(5 * timeout)).unwrap();
            let waited =
                request.read_to_end(&mut Vec::new()).is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock);
            if !waited {
                one.unreachable.recv_timeout(TIMEOUT).unwrap();
            }
            waited && one.unreachable.try_recv().is_err()
        });
        assert!(is_still_waiting);
    }
}

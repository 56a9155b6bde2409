//! Two processes with one member ID.

use super::*;

fn acknowledgment(index: u64) -> Message {
    Message { index, ..message(MessageKind::AppendResponse, 2, 1) }
}

#[test]
fn a_second_process_is_rejected_and_finds_the_first() {
    let (first, original, copy) = (Member::start(1), Member::start(2), Member::start(2));
    first.connect_to(&original);
    let (report, found) = channel();
    copy.peers.on_duplicate(move |url| report.send(url).unwrap());
    copy.add_peer(2, &original.url);
    copy.add_peer(1, &first.url);
    assert_eq!(found.recv_timeout(TIMEOUT).unwrap(), original.url);

    copy.send(vec![acknowledgment(9)]);
    assert_eq!(copy.unreachable.recv_timeout(TIMEOUT).unwrap(), 1);
    original.send(vec![acknowledgment(3)]);
    assert_eq!(first.next_message(), acknowledgment(3));
    first.send(vec![message(MessageKind::Heartbeat, 1, 2)]);
    assert_eq!(original.next_message().kind, MessageKind::Heartbeat);

    // A member that has moved is accepted once its predecessor is gone.
    drop(original);
    wait_until("the other process gets a stream", || copy.peers.active_since(1).is_some());
}

#[test]
fn only_another_process_of_the_same_member_and_cluster_is_a_duplicate() {
    let member = Member::start(2);
    let others =
        [Member::start(2), Member::start(0x22), Member::with(Options { cluster_id: 7, ..options(2) })];
    let ask = |url: &str, request| {
        member
            .peers
            .is_from_duplicate(&member.peers.client().request_blocking(url, request, TIMEOUT).unwrap())
    };
    let request = member.peers.with_process(Request::get("/members"));
    assert_eq!(
        others.each_ref().map(|other| ask(&other.url, request.clone())),
        [true, false, false].map(Some)
    );
    assert_eq!(ask(&member.url, request), Some(false));
    assert_eq!(ask(&others[0].url, Request::get("/members")), None);
}

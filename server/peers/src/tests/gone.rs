//! When a peer is reported as gone.

use super::*;

/// Stands for a proxy in front of member 2. It opens one stream for `member`, and ends it.
fn restart_proxy(member: &Member, proxy: &TcpListener, url: &str) {
    member.add_peer(2, url);
    let mut stream = caller(proxy, "GET /raft/stream/message/");
    stream.write_all(b"HTTP/1.1 200 OK\r\nX-Server-Version: 3.6.0\r\nX-Etcd-Cluster-ID: c1\r\n\r\n").unwrap();
    wait_until("the stream is open", || member.peers.active_since(2).is_some());
    drop(stream);
}

/// Returns when the member has handled a refusal.
fn refuse_dials(proxy: &TcpListener) {
    (0..2).for_each(|_| drop(caller(proxy, "GET /raft/stream/message/")));
}

#[test]
fn a_peer_whose_process_ends_is_gone() {
    let [one, two, three] = [1, 2, 3].map(Member::start);
    one.connect_to(&two);
    one.connect_to(&three);
    drop(two);
    assert_eq!(one.gone.recv_timeout(TIMEOUT), Ok(2));
}

#[test]
fn a_peer_is_not_gone_while_a_stream_that_it_has_dialed_is_open() {
    let ([one, three], (proxy, url)) = ([1, 3].map(Member::start), listen("http"));
    one.connect_to(&three);
    one.add_peer(2, &url);
    let (response, dialed) = one.raw_request("GET /raft/stream/message/2", "");
    assert_eq!(response.status, 200);
    restart_proxy(&one, &proxy, &url);
    refuse_dials(&proxy);
    assert_eq!(one.gone.try_recv().ok(), None);
    drop((dialed, proxy));
    assert_eq!(one.gone.recv_timeout(TIMEOUT), Ok(2));
}

#[test]
fn a_peer_is_not_gone_if_no_other_stream_has_stayed_open() {
    let ([one, three], (proxy, url)) = ([1, 3].map(Member::start), listen("http"));
    restart_proxy(&one, &proxy, &url);
    refuse_dials(&proxy);
    one.connect_to(&three);
    refuse_dials(&proxy);
    assert_eq!(one.gone.try_recv().ok(), None);
}

#[test]
fn beside_a_witness_the_only_peer_is_gone_when_its_process_ends() {
    let [one, two] = [1, 2].map(Member::start);
    one.peers.set_has_witness(true);
    one.connect_to(&two);
    drop(two);
    assert_eq!(one.gone.recv_timeout(TIMEOUT), Ok(2));
}

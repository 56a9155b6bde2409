//! Limits at their boundaries: the largest valid input is accepted, and the next larger one is rejected with etcd's
//! error.

use std::io::Read;
use std::net::{SocketAddr, TcpStream};

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse, watch_request,
};
use harness::test_size::sized;
use harness::test_support::{Process, TestCommand, http, member_command, memory_dir, wait_until, wrapped};
use prost::Message;

use super::client::{Client, PUT, RANGE, Rejected, framed};

/// The default of `--max-request-bytes`. The gRPC message limit adds etcd's allowance for overhead.
const MAX_REQUEST_BYTES: usize = 1536 << 10;
const MAX_MESSAGE_BYTES: usize = MAX_REQUEST_BYTES + (512 << 10);

fn put(bytes: usize) -> PutRequest {
    PutRequest { key: "k".into(), value: vec![b'v'; bytes].into(), ..PutRequest::default() }
}

fn txn(puts: usize) -> TxnRequest {
    let put = |number: usize| {
        let put = PutRequest { key: format!("k{number}").into(), ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    TxnRequest { success: (0..puts).map(put).collect(), ..TxnRequest::default() }
}

/// Binary search for the largest size that passes. `low` must pass and `high` must fail.
async fn largest(mut low: usize, mut high: usize, mut passes: impl AsyncFnMut(usize) -> bool) -> usize {
    while high - low > 1 {
        let middle = usize::midpoint(low, high);
        if passes(middle).await { low = middle } else { high = middle }
    }
    low
}

#[tokio::test]
async fn s16_request_limits_are_exact() {
    let dir = memory_dir();
    let mut member = Process::start(member_command(dir.path()));
    let client = Client::connect(member.address()).await;

    // A proposal adds a few bytes to the request.
    let too_large = Rejected("3 etcdserver: request is too large".to_owned());
    let fits = largest(MAX_REQUEST_BYTES - 100, MAX_REQUEST_BYTES, async |bytes| {
        let response: Result<PutResponse, _> = client.call(PUT, &put(bytes)).await;
        response.inspect_err(|rejected| assert_eq!(*rejected, too_large)).is_ok()
    });
    assert!((MAX_REQUEST_BYTES - 60..MAX_REQUEST_BYTES - 10).contains(&fits.await));

    // The gRPC limit applies to the whole message, before it is decoded.
    let overhead = put(MAX_MESSAGE_BYTES - 100).encoded_len() - (MAX_MESSAGE_BYTES - 100);
    let response: Result<PutResponse, _> = client.call(PUT, &put(MAX_MESSAGE_BYTES - overhead)).await;
    assert_eq!(response.unwrap_err(), too_large);
    let response: Result<PutResponse, _> = client.call(PUT, &put(MAX_MESSAGE_BYTES - overhead + 1)).await;
    let text = format!(
        "8 grpc: received message larger than max ({} vs. {MAX_MESSAGE_BYTES})",
        MAX_MESSAGE_BYTES + 1
    );
    assert_eq!(response.unwrap_err(), Rejected(text));

    for (puts, passes) in [(128, true), (129, false)] {
        let response: Result<TxnResponse, _> = client.call("/etcdserverpb.KV/Txn", &txn(puts)).await;
        assert_eq!(response.is_ok(), passes, "{puts} operations: {response:?}");
    }
    for (ttl, passes) in [(9_000_000_000, true), (9_000_000_001, false)] {
        let grant = LeaseGrantRequest { ttl, id: 0 };
        let response: Result<LeaseGrantResponse, _> =
            client.call("/etcdserverpb.Lease/LeaseGrant", &grant).await;
        assert_eq!(response.is_ok(), passes, "{ttl} s: {response:?}");
    }
}

/// HTTP/2 counts each header as its name, its value and 32 bytes.
#[tokio::test]
async fn s16_grpc_headers_have_a_limit() {
    let dir = memory_dir();
    let mut member = Process::start(member_command(dir.path()));
    let client = Client::connect(member.address()).await;
    let range = framed(&RangeRequest { key: "k".into(), ..RangeRequest::default() });
    let fits = largest(0, 65 << 10, async |bytes| {
        let token = "t".repeat(bytes);
        client.send(RANGE, &[("token", &token)], range.clone()).await.is_ok()
    });
    let fits = fits.await;
    assert!(((63 << 10)..(64 << 10)).contains(&fits), "{fits}");
}

/// Returns the status of a request that the member may reject before it has read all of it.
fn status(address: SocketAddr, request: &[u8]) -> Option<u16> {
    http::Connection::open(address).unwrap().exchange(request).ok().map(|response| response.status)
}

#[test]
fn s16_http_headers_and_bodies_have_a_limit() {
    let dir = memory_dir();
    let mut member = Process::start(member_command(dir.path()));
    let address = member.address();
    let head = |bytes: usize| {
        let overhead = "GET /version HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX: \r\n\r\n".len();
        let long = "x".repeat(bytes - overhead);
        format!("GET /version HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX: {long}\r\n\r\n")
    };
    let headers = |count: usize| {
        let more = "X: y\r\n".repeat(count - 2);
        format!("GET /version HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{more}\r\n")
    };
    let body = |bytes: usize| {
        let head = format!(
            "POST /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {bytes}\r\n\r\n"
        );
        head + &"b".repeat(bytes)
    };
    for (request, expected) in [
        (head(64 << 10), 200),
        (head((64 << 10) + 1), 431),
        (headers(100), 200),
        (headers(101), 431),
        (body(8 << 20), 405),
    ] {
        let shown = request.len();
        assert_eq!(status(address, request.as_bytes()), Some(expected), "{shown} bytes");
    }
    // The member rejects this by its head alone: the body is never sent.
    let head = format!("{}\r\n\r\n", body((8 << 20) + 1).split_once("\r\n\r\n").unwrap().0);
    assert_eq!(status(address, head.as_bytes()), Some(413));
}

/// Clients cannot use up the file descriptors that the WAL and the database need.
#[tokio::test]
async fn s16_connections_leave_descriptors_for_storage() {
    let dir = memory_dir();
    super::raise_open_file_limit();
    let command = wrapped(&["sh", "-c", "ulimit -n 200 && exec \"$@\"", "sh"], &member_command(dir.path()));
    let mut member = Process::start(command);
    let address = member.address();
    let client = Client::connect(address).await;
    client.put("before", "1").await.unwrap();
    let idle: Vec<TcpStream> = (0..400).map(|_| TcpStream::connect(address).unwrap()).collect();
    for number in 0..50 {
        client.put("meanwhile", &number.to_string()).await.unwrap();
    }
    assert!(member.open_files() < 200, "{}", member.open_files());
    // The member closes the excess connections as it accepts them.
    while idle.iter().filter(|stream| is_closed(stream)).count() < 400 - (200 - 64) {
        client.put("meanwhile", "v").await.unwrap();
    }
    drop(idle);
    // Capacity returns as soon as the member notices the closed connections.
    wait_until("a new connection is served", || {
        status(address, b"GET /version HTTP/1.0\r\n\r\n") == Some(200)
    });
}

/// Whether the member has closed the connection. An open one has nothing to read.
fn is_closed(mut stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    !matches!(stream.read(&mut [0]), Err(error) if error.kind() == std::io::ErrorKind::WouldBlock)
}

/// Many clients send the most expensive valid requests at once. Memory stays bounded, and other clients are served.
#[tokio::test]
async fn s16_expensive_txns_use_bounded_memory() {
    let (clients, rounds) = sized((10, 1), (100, 2));
    let dir = memory_dir();
    let mut member = Process::start(member_command(dir.path()));
    let address = member.address();
    let other = Client::connect(address).await;
    other.put("k", &"v".repeat(1 << 20)).await.unwrap();
    let before = member.resident_bytes();

    // One txn reads the same MiB eight times. The other nests as deeply as the operation limit allows.
    let range = || Request::RequestRange(RangeRequest { key: "k".into(), ..RangeRequest::default() });
    let reads = (0..8).map(|_| RequestOp { request: Some(range()) }).collect();
    let reads = framed(&TxnRequest { success: reads, ..TxnRequest::default() });
    let deep = (0..127).fold(txn(1), |inner, _| TxnRequest {
        success: vec![RequestOp { request: Some(Request::RequestTxn(inner)) }],
        ..TxnRequest::default()
    });
    let deep = framed(&deep);
    let mut greedy = tokio::task::JoinSet::new();
    for _ in 0..clients {
        let (reads, deep) = (reads.clone(), deep.clone());
        greedy.spawn(async move {
            let client = Client::connect(address).await;
            for _ in 0..rounds {
                for request in [&reads, &deep] {
                    let response = client.send("/etcdserverpb.KV/Txn", &[], request.clone()).await;
                    // A temporary rejection with an etcd error is acceptable.
                    let rejected = response.err().map(|rejected| rejected.0).unwrap_or_default();
                    assert!(rejected.is_empty() || rejected.contains(" etcdserver: "), "{rejected}");
                }
            }
        });
    }
    let (mut max, mut served) = (0, 0);
    while !greedy.is_empty() {
        served += usize::from(other.put("other", "1").await.is_ok());
        max = max.max(member.resident_bytes().saturating_sub(before));
        while let Some(ended) = greedy.try_join_next() {
            ended.unwrap();
        }
    }
    other.put("other", "after").await.unwrap();
    println!("{} MiB more than before, {served} puts of another client", max >> 20);
    assert!(served > 0);
    assert!(max < sized(256 << 20, 2 << 30), "{} MiB more than before", max >> 20);
}

/// A client may create many watchers, so each must use little memory and time. A request that visits all watchers of its
/// stream makes the full size exceed the timeout.
#[tokio::test]
async fn s16_many_watchers_on_one_stream_use_little_memory_and_time() {
    let (watchers, batch): (i64, i64) = sized((12_000, 4000), (200_000, 20_000));
    let dir = memory_dir();
    let mut member = Process::start(member_command(dir.path()));
    let client = Client::connect(member.address()).await;
    let before = member.resident_bytes();
    let (mut responses, mut sending) = client.open("/etcdserverpb.Watch/Watch", &[]).await.unwrap();
    let create_all = async {
        for first in (0..watchers).step_by(batch as usize) {
            // From the current revision, from the history, and from the future.
            let start_revision = [0, 1, 1000][(first / batch) as usize % 3];
            let create = WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
            let request =
                WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
            sending.send_data(framed(&request).repeat(batch as usize).into(), false).unwrap();
            for number in first..first + batch {
                let response = WatchResponse::decode(responses.next().await.unwrap().unwrap()).unwrap();
                assert_eq!((response.watch_id, response.created, response.canceled), (number, true, false));
            }
        }
    };
    tokio::time::timeout(harness::test_support::TIMEOUT, create_all).await.unwrap();
    let each = member.resident_bytes().saturating_sub(before) / watchers.unsigned_abs();
    assert!(each < 4 << 10, "{each} bytes for each watcher");
    let _: RangeResponse =
        client.call(RANGE, &RangeRequest { key: "k".into(), ..RangeRequest::default() }).await.unwrap();
}

#[test]
fn a_memory_budget_that_is_too_small_is_rejected_by_name() {
    let dir = memory_dir();
    let mut command = std::process::Command::for_test(harness::test_support::server_binary());
    command.args(["--response-memory-bytes", "4096"]).current_dir(dir.path());
    let process = Process::spawn(&mut command).unwrap();
    assert_eq!(process.wait().unwrap().code(), Some(1));
    assert!(process.log().contains("--response-memory-bytes must be 0 or at least 16777216"));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

mod long {
    use super::*;

    /// Clients request all keys and read nothing. Their buffered responses are bounded. Other reads wait until those
    /// clients are disconnected, and none is rejected.
    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn s16_unread_responses_use_bounded_memory() {
        const CLIENTS: usize = 60;
        const VALUES: usize = 8;
        const BUDGET: usize = 384 << 20;
        let dir = memory_dir();
        let mut command = member_command(dir.path());
        command.arg(format!("--response-memory-bytes={BUDGET}"));
        let mut member = Process::start(command);
        let address = member.address();
        let other = Client::connect(address).await;
        for number in 0..VALUES {
            other.put(&format!("k{number}"), &"v".repeat(1 << 20)).await.unwrap();
        }
        let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
        let before = member.resident_bytes();
        let mut greedy = Vec::new();
        let mut max = 0;
        for _ in 0..CLIENTS {
            let socket = tokio::net::TcpStream::connect(address).await.unwrap();
            let client = Client::with_window(socket, 65_535).await.unwrap();
            for _ in 0..3 {
                let (response, mut sending) = client.open(RANGE, &[]).await.unwrap();
                sending.send_data(framed(&all), true).unwrap();
                greedy.push((client.clone(), response));
            }
            other.put("other", "1").await.unwrap();
            let response: RangeResponse = other.call(RANGE, &all).await.unwrap();
            assert_eq!(response.count, VALUES as i64);
            max = max.max(member.resident_bytes().saturating_sub(before));
        }
        println!("{} MiB more than before", max >> 20);
        assert!(max < BUDGET as u64 * 3 / 4, "{} MiB more than before", max >> 20);
        // The stalled clients have not left, and together they asked for more than the budget.
        member.line(" does not read ");
        drop(greedy);
    }
}

//! The spans that an OpenTelemetry collector receives. No request waits for the collector.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};

use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::{PutRequest, RangeRequest};
use bytes::Bytes;
use harness::test_support::{Process, Signal, TIMEOUT, member_command, memory_dir};
use tonic::transport::Channel;
use tonic::{Code, Request};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CALLER: &str = "00f067aa0ba902b7";

/// A decoded span. The field numbers are those of opentelemetry-proto's trace.proto.
#[derive(Debug)]
struct Span {
    name: String,
    trace: String,
    id: String,
    parent: String,
    kind: u64,
    times: [u64; 2],
    attributes: BTreeMap<String, String>,
    events: Vec<String>,
    status: Option<String>,
}

#[derive(Clone, Copy, Debug)]
enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

impl<'a> Field<'a> {
    fn number(self) -> u64 {
        match self {
            Field::Number(number) => number,
            Field::Bytes(bytes) => panic!("not a number: {bytes:?}"),
        }
    }

    fn bytes(self) -> &'a [u8] {
        match self {
            Field::Bytes(bytes) => bytes,
            Field::Number(number) => panic!("not bytes: {number}"),
        }
    }

    fn text(self) -> String {
        String::from_utf8(self.bytes().to_vec()).unwrap()
    }

    fn hex(self) -> String {
        self.bytes().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

fn fields(mut bytes: &[u8]) -> Vec<(u64, Field<'_>)> {
    fn varint(bytes: &mut &[u8]) -> u64 {
        let length = 1 + bytes.iter().position(|byte| byte & 0x80 == 0).unwrap();
        let digits;
        (digits, *bytes) = bytes.split_at(length);
        digits.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f))
    }
    fn take<'a>(bytes: &mut &'a [u8], length: usize) -> &'a [u8] {
        let taken;
        (taken, *bytes) = bytes.split_at(length);
        taken
    }
    let little = |bytes: &[u8]| bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
    let mut found = Vec::new();
    while !bytes.is_empty() {
        let key = varint(&mut bytes);
        let field = match key & 7 {
            0 => Field::Number(varint(&mut bytes)),
            1 => Field::Number(little(take(&mut bytes, 8))),
            2 => {
                let length = varint(&mut bytes) as usize;
                Field::Bytes(take(&mut bytes, length))
            }
            5 => Field::Number(little(take(&mut bytes, 4))),
            other => panic!("wire type {other}"),
        };
        found.push((key >> 3, field));
    }
    found
}

fn all<'a>(message: &'a [u8], number: u64) -> impl Iterator<Item = Field<'a>> {
    fields(message).into_iter().filter(move |(found, _)| *found == number).map(|(_, field)| field)
}

fn one(message: &[u8], number: u64) -> Option<Field<'_>> {
    all(message, number).next()
}

fn attributes(message: &[u8], number: u64) -> BTreeMap<String, String> {
    let attribute = |field: Field<'_>| {
        let name = one(field.bytes(), 1).unwrap().text();
        let value = match fields(one(field.bytes(), 2).unwrap().bytes())[..] {
            [(1, text)] => text.text(),
            [(2, switch)] => (switch.number() == 1).to_string(),
            [(3, number)] => number.number().cast_signed().to_string(),
            [(4, measure)] => f64::from_bits(measure.number()).to_string(),
            ref other => panic!("{name}: {other:?}"),
        };
        (name, value)
    };
    all(message, number).map(attribute).collect()
}

fn decode_span(span: &[u8]) -> Span {
    let text = |number| one(span, number).map(Field::text).unwrap_or_default();
    let hex = |number| one(span, number).map(Field::hex).unwrap_or_default();
    let number = |number| one(span, number).unwrap().number();
    let status = one(span, 15).map(Field::bytes).filter(|status| one(status, 3).is_some());
    Span {
        name: text(5),
        trace: hex(1),
        id: hex(2),
        parent: hex(4),
        kind: number(6),
        times: [number(7), number(8)],
        attributes: attributes(span, 9),
        events: all(span, 11).map(|event| one(event.bytes(), 2).unwrap().text()).collect(),
        status: status.map(|status| one(status, 2).map(Field::text).unwrap_or_default()),
    }
}

/// Starts a collector. The receiver yields each export request without its gRPC prefix.
fn collect() -> (SocketAddr, Receiver<Bytes>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    let (send, requests) = channel();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    std::thread::spawn(move || {
        runtime.block_on(async {
            let (socket, _) = tokio::net::TcpListener::from_std(listener).unwrap().accept().await.unwrap();
            let mut connection = h2::server::handshake(socket).await.unwrap();
            while let Some(Ok((request, mut respond))) = connection.accept().await {
                assert_eq!(
                    request.uri().path(),
                    "/opentelemetry.proto.collector.trace.v1.TraceService/Export"
                );
                assert_eq!(request.headers()["tenant"], "a");
                let send = send.clone();
                tokio::spawn(async move {
                    let (mut body, mut message) = (request.into_body(), Vec::new());
                    while let Some(chunk) = body.data().await {
                        let chunk = chunk.unwrap();
                        body.flow_control().release_capacity(chunk.len()).unwrap();
                        message.extend(chunk);
                    }
                    let head = http::Response::builder().header("content-type", "application/grpc");
                    let mut response = respond.send_response(head.body(()).unwrap(), false).unwrap();
                    response.send_data(Bytes::from_static(&[0; 5]), false).unwrap();
                    let status =
                        http::HeaderMap::from_iter([("grpc-status".parse().unwrap(), "0".parse().unwrap())]);
                    response.send_trailers(status).unwrap();
                    // The test may have dropped the receiver.
                    let _ = send.send(Bytes::from(message.split_off(5)));
                });
            }
        });
    });
    (address, requests)
}

fn start_traced(data: &Path, collector: SocketAddr) -> Process {
    let mut command = member_command(data);
    command
        .args(["--enable-distributed-tracing", "--distributed-tracing-address", &collector.to_string()])
        .args(["--distributed-tracing-service-name", "store", "--distributed-tracing-instance-id", "m1"])
        .env("OTEL_RESOURCE_ATTRIBUTES", "zone=east,service.name=overridden")
        .env("OTEL_EXPORTER_OTLP_HEADERS", "tenant=a");
    Process::start(command)
}

/// Runs `work` with a client and then disconnects it, because a member's shutdown waits for connected clients.
fn with_client(member: &mut Process, work: impl AsyncFnOnce(KvClient<Channel>)) {
    let address = format!("http://{}", member.address());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        work(KvClient::new(Channel::from_shared(address).unwrap().connect().await.unwrap())).await;
    });
}

/// Adds a `traceparent` header. The flags `01` mean sampled, `00` not sampled.
fn with_traceparent<T>(request: T, flags: &str) -> Request<T> {
    let mut request = Request::new(request);
    let parent = format!("00-{TRACE}-{CALLER}-{flags}");
    request.metadata_mut().insert("traceparent", parent.parse().unwrap());
    request
}

fn put(key: &'static [u8]) -> PutRequest {
    PutRequest { key: key.into(), value: "v".into(), ..PutRequest::default() }
}

fn decode_request(request: &[u8]) -> Vec<Span> {
    let mut spans = Vec::new();
    for resource in all(request, 1).map(Field::bytes) {
        let resource_attributes = attributes(one(resource, 1).unwrap().bytes(), 1);
        let expected = [("service.name", "store"), ("service.instance.id", "m1"), ("zone", "east")];
        assert_eq!(
            resource_attributes,
            expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
        );
        spans.extend(
            all(resource, 2).flat_map(|scope| all(scope.bytes(), 2).map(|span| decode_span(span.bytes()))),
        );
    }
    spans
}

/// Stops the member, which flushes its spans, and returns all exported spans. The flush may time out on a busy machine,
/// so the member runs until the collector `has_enough` spans.
fn stop_and_collect_spans(
    member: Process,
    requests: &Receiver<Bytes>,
    has_enough: impl Fn(&[Span]) -> bool,
) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    while !has_enough(&spans) {
        let Ok(request) = requests.recv_timeout(TIMEOUT) else { panic!("spans are missing: {spans:#?}") };
        spans.extend(decode_request(&request));
    }
    member.signal(Signal::TERM).unwrap();
    member.exit_code();
    spans.extend(requests.try_iter().flat_map(|request| decode_request(&request)));
    assert!(spans.iter().all(|span| span.trace == TRACE), "{spans:#?}");
    spans
}

/// Calls the JSON gateway and returns the response body.
fn post(address: SocketAddr, path: &str, headers: &[(&str, &str)], body: &str) -> String {
    harness::test_support::http::call(address, "POST", &format!("/v3/{path}"), headers, body).unwrap().body
}

#[test]
fn s22_no_password_token_or_value_reaches_the_collector() {
    let dir = memory_dir();
    let (collector, requests) = collect();
    let mut member = start_traced(dir.path(), collector);
    let (address, parent) = (member.address(), format!("00-{TRACE}-{CALLER}-01"));
    let root = r#"{"name":"root","user":"root","role":"root","password":"canary"}"#;
    let [.., login] = ["auth/user/add", "auth/user/grant", "auth/enable", "auth/authenticate"]
        .map(|path| post(address, path, &[("traceparent", &parent)], root));
    let token = login.split_once(r#""token":""#).expect(&login).1.trim_end_matches(['"', '}']);
    // The value is "canary" in base64.
    post(
        address,
        "kv/put",
        &[("traceparent", &parent), ("Authorization", token)],
        r#"{"key":"aw==","value":"Y2FuYXJ5"}"#,
    );
    let spans = stop_and_collect_spans(member, &requests, |spans| {
        spans.iter().any(|span| span.name.contains("Auth/Authenticate"))
            && spans.iter().any(|span| span.name == "put")
    });
    let exported = format!("{spans:?}");
    assert!(exported.contains("Auth/Authenticate") && exported.contains("\"put\""), "{exported}");
    assert!(!exported.contains("canary") && !exported.contains(token), "{exported}");
}

#[test]
fn traces_calls_through_the_gateway() {
    let dir = memory_dir();
    let (collector, requests) = collect();
    let mut member = start_traced(dir.path(), collector);
    let address = member.address();
    for name in ["Grpc-Metadata-Traceparent", "traceparent", "unrelated"] {
        post(address, "kv/put", &[(name, &format!("00-{TRACE}-{CALLER}-01"))], r#"{"key":"aw=="}"#);
    }
    let spans = stop_and_collect_spans(member, &requests, |spans| spans.len() >= 4);
    let (calls, work): (Vec<_>, Vec<_>) = spans.iter().partition(|span| span.parent == CALLER);
    assert_eq!((calls.len(), work.len()), (2, 2), "{spans:#?}");
    for call in calls {
        assert_eq!(call.name, "etcdserverpb.KV/Put");
        assert_eq!(call.attributes["rpc.response.status_code"], "OK");
        assert_eq!(call.attributes["server.port"], address.port().to_string());
        assert!(work.iter().any(|work| work.name == "put" && work.parent == call.id), "{spans:#?}");
    }
}

#[test]
fn traces_a_put_as_a_child_of_the_callers_span() {
    let dir = memory_dir();
    let (address, requests) = collect();
    let mut member = start_traced(dir.path(), address);
    with_client(&mut member, async |mut kv| {
        // At sampling rate 0, requests without a sampled parent are not traced.
        kv.put(put(b"silent")).await.unwrap();
        kv.put(with_traceparent(put(b"silent"), "00")).await.unwrap();
        kv.put(with_traceparent(put(b"k\xff"), "01")).await.unwrap();
        let rejected = kv.put(with_traceparent(put(b""), "01")).await.unwrap_err();
        assert_eq!(rejected.code(), Code::InvalidArgument);
    });
    let spans = stop_and_collect_spans(member, &requests, |spans| spans.len() >= 3);
    let named = |name: &str| spans.iter().filter(move |span| span.name == name).collect::<Vec<_>>();
    let [work] = named("put")[..] else { panic!("expected one put span: {spans:#?}") };
    let calls = named("etcdserverpb.KV/Put");
    assert_eq!((calls.len(), spans.len()), (2, 3), "{spans:#?}");
    let call = calls.iter().find(|call| call.id == work.parent).expect("the call is the parent of its work");
    assert_eq!((&*call.parent, call.kind, work.kind), (CALLER, 2, 1));
    assert_eq!(work.attributes, BTreeMap::from([("key".to_owned(), "k\u{fffd}".to_owned())]));
    assert!(call.times[0] <= work.times[0] && work.times[1] <= call.times[1], "{spans:#?}");
    let mut parts = work.events.clone();
    parts.sort_unstable();
    assert_eq!(parts, ["Receive raft result", "Send raft proposal", "apply", "queue", "sync"]);
    let mut codes =
        calls.iter().map(|call| &*call.attributes["rpc.response.status_code"]).collect::<Vec<_>>();
    codes.sort_unstable();
    assert_eq!(codes, ["INVALID_ARGUMENT", "OK"]);
    assert!(
        calls.iter().all(|call| call.status.is_none()),
        "a client error must not set the span status: {calls:#?}"
    );
}

mod timed {
    use super::*;

    /// The flush has a timeout of two seconds.
    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_shutdown_exports_the_last_spans() {
        let dir = memory_dir();
        let (collector, requests) = collect();
        let mut member = start_traced(dir.path(), collector);
        let parent = format!("00-{TRACE}-{CALLER}-01");
        post(member.address(), "kv/put", &[("traceparent", &parent)], r#"{"key":"aw=="}"#);
        assert_eq!(stop_and_collect_spans(member, &requests, |_| true).len(), 2);
    }
}

mod long {
    use super::*;

    /// The member has more spans than its queue holds, and the collector closes every connection.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_failing_collector_loses_spans_but_fails_no_call() {
        let dir = memory_dir();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || listener.incoming().for_each(drop));
        let mut member = start_traced(dir.path(), address);
        with_client(&mut member, async |mut kv| {
            for _ in 0..2000 {
                let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
                kv.range(with_traceparent(range, "01")).await.unwrap();
            }
        });
        member.line("failed to export traces");
        member.signal(Signal::TERM).unwrap();
        assert_eq!(member.exit_code(), 128 + 15);
    }
}

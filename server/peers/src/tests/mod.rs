//! Transports on loopback, connected to each other or to a raw HTTP client.

mod compression;
mod duplicates;
mod frames;
mod gone;
mod mutual_tls;
mod rejections;
mod snapshots;
mod streams;
mod traffic;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use harness::test_support::{TIMEOUT, http, wait_until};
use net::front::http::{HttpRequest, HttpResponse};
use net::front::loops::{BoundSocket, Listener, Protocols, Security};
use prometheus::{GaugeVec, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, Opts};
use replication::{Entry, EntryKind, Flush, Message, MessageKind};

use crate::*;

const CLUSTER: u64 = 0xc1;

type Stored = (SnapshotHeader, Option<Vec<u8>>);

/// Called with each batch of messages, on the thread that delivers it.
type OnDelivery = Arc<OnceLock<Box<dyn Fn(&[Message]) + Send + Sync>>>;

struct Member {
    peers: Peers,
    url: String,
    metrics: Metrics,
    messages: Receiver<Message>,
    unreachable: Receiver<u64>,
    gone: Receiver<u64>,
    snapshots: Receiver<Stored>,
    on_delivery: OnDelivery,
}

struct Recorder(Sender<Message>, Sender<u64>, Sender<Stored>, OnDelivery, Sender<u64>);

impl Raft for Recorder {
    fn deliver(&self, messages: Vec<Message>) -> usize {
        if let Some(on_delivery) = self.3.get() {
            on_delivery(&messages);
        }
        messages.into_iter().filter_map(|message| self.0.send(message).err()).count()
    }

    fn unreachable(&self, member: u64) {
        let _ = self.1.send(member);
    }

    fn gone(&self, member: u64) {
        let _ = self.4.send(member);
    }

    fn receive(&self, head: SnapshotHeader, database: &mut dyn Read) -> io::Result<()> {
        let mut all = Vec::new();
        let read = database.read_to_end(&mut all).map(drop);
        let _ = self.2.send((head, read.is_ok().then_some(all)));
        read
    }
}

impl HttpHandler for Recorder {
    fn page(&self, request: HttpRequest) -> HttpFuture {
        let echo = format!("{} {} {}", request.method, request.path, request.body.escape_ascii());
        Box::pin(async { HttpResponse::text(200, echo) })
    }
}

impl Member {
    fn start(id: u64) -> Member {
        Member::with(options(id))
    }

    fn compressing(id: u64, compression: Option<StreamCompression>) -> Member {
        Member::with(Options { compression, ..options(id) })
    }

    fn storing(id: u64, form: Option<&str>) -> Member {
        Member::with(Options { stored_form: form.map(str::to_owned), ..options(id) })
    }

    fn with(options: Options) -> Member {
        let (socket, url) = listen("http");
        Member::on((socket.into(), url), Security::Plain, dial_options(), options)
    }

    fn on(
        (socket, url): (BoundSocket, String),
        security: Security,
        dial: DialOptions,
        options: Options,
    ) -> Member {
        let (metrics, options) = (metrics(), Options { peer_urls: vec![url.clone()], ..options });
        let peers = Peers::new(Client::start(dial).unwrap(), options, metrics.clone());
        let ((deliver, messages), (report, unreachable), (store, snapshots)) =
            (channel(), channel(), channel());
        let (on_delivery, (report_gone, gone)) = (OnDelivery::default(), channel());
        let recorder = Arc::new(Recorder(deliver, report, store, Arc::clone(&on_delivery), report_gone));
        peers.serve(vec![Listener { socket, serves: Protocols::HTTP, security }], recorder.clone(), recorder);
        Member { peers, url, metrics, messages, unreachable, gone, snapshots, on_delivery }
    }

    fn add_peer(&self, id: u64, url: &str) {
        self.peers.set_members(vec![(id, vec![url.to_owned()])], &[]);
    }

    fn add_peer_without_url(&self, id: u64) {
        self.peers.set_members(vec![(id, Vec::new())], &[]);
    }

    fn connect_to(&self, other: &Member) {
        let (own, theirs) = (self.peers.member_id(), other.peers.member_id());
        self.add_peer(theirs, &other.url);
        other.add_peer(own, &self.url);
        wait_until("both are connected", || {
            self.peers.active_since(theirs).and(other.peers.active_since(own)).is_some()
        });
    }

    fn send(&self, messages: Vec<Message>) {
        self.peers.queue(messages);
        self.peers.flush();
    }

    fn next_message(&self) -> Message {
        self.messages.recv_timeout(TIMEOUT).unwrap()
    }

    fn rejections(&self, from: &str) -> u64 {
        self.metrics.received_failures.with_label_values(&[from]).get()
    }

    fn call(&self, request: Request) -> (u16, String) {
        let response = self.peers.client().request_blocking(&self.url, request, TIMEOUT).unwrap();
        (response.status, response.text())
    }

    /// Sends only headers, as member 2, and reads the response headers. `first_headers` take precedence.
    fn raw_request(&self, line: &str, first_headers: &str) -> (http::Response, http::Connection) {
        let mut connection = http::Connection::open(self.url.trim_start_matches("http://")).unwrap();
        let usual = "X-Server-From: 2\r\nX-Raft-To: 1\r\nX-Server-Version: 3.5.0\r\nX-Etcd-Cluster-ID: c1";
        connection.send(format!("{line} HTTP/1.1\r\n{first_headers}{usual}\r\n\r\n")).unwrap();
        (connection.read_head().unwrap(), connection)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.peers.stop();
    }
}

fn options(member_id: u64) -> Options {
    Options {
        member_id,
        cluster_id: CLUSTER,
        peer_urls: Vec::new(),
        version: "3.7.1".to_owned(),
        read_timeout: 2 * TIMEOUT,
        write_timeout: 2 * TIMEOUT,
        max_request_bytes: 0,
        max_connections: 100,
        bind_ids: false,
        max_unsent_entry_bytes: usize::MAX,
        compression: None,
        stored_form: None,
    }
}

/// Compresses all data that is no secret.
fn compression() -> StreamCompression {
    StreamCompression {
        filter: Arc::new(|data| !data.starts_with(b"secret")),
        cpu_shortage: wal::CpuShortage::default(),
        uncompressed_bytes: IntCounter::new("a", "a").unwrap(),
        sent_bytes: IntCounter::new("a", "a").unwrap(),
    }
}

fn dial_options() -> DialOptions {
    DialOptions { timeout: TIMEOUT, ..DialOptions::default() }
}

fn metrics() -> Metrics {
    let counter = |labels| IntCounterVec::new(Opts::new("a", "a"), labels).unwrap();
    let gauge = |labels| IntGaugeVec::new(Opts::new("a", "a"), labels).unwrap();
    let (one, two) = (&["a"][..], &["a", "b"][..]);
    let histogram = || HistogramVec::new(HistogramOpts::new("a", "a"), one).unwrap();
    let snapshots = || SnapshotMetrics {
        in_flight: gauge(one),
        successes: counter(one),
        failures: counter(one),
        seconds: histogram(),
    };
    Metrics {
        active: gauge(two),
        disconnected: counter(two),
        sent_bytes: counter(one),
        sent_failures: counter(one),
        received_bytes: counter(one),
        received_failures: counter(one),
        round_trip: histogram(),
        clock_drift: GaugeVec::new(Opts::new("a", "a"), one).unwrap(),
        snapshots_sent: snapshots(),
        snapshots_received: snapshots(),
    }
}

fn listen(scheme: &str) -> (TcpListener, String) {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("{scheme}://{}", socket.local_addr().unwrap());
    (socket, url)
}

fn read_headers(socket: TcpStream) -> (String, BufReader<TcpStream>) {
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let (mut head, mut socket) = (String::new(), BufReader::new(socket));
    while socket.read_line(&mut head).is_ok_and(|bytes| bytes > 2) {}
    (head, socket)
}

/// Accepts connections until a request starts with `line`.
fn caller(listener: &TcpListener, line: &str) -> TcpStream {
    let mut callers = listener.incoming().map(|socket| read_headers(socket.unwrap()));
    callers.find(|(head, _)| head.starts_with(line)).unwrap().1.into_inner()
}

fn message(kind: MessageKind, from: u64, to: u64) -> Message {
    Message { from, to, term: 5, ..Message::empty(kind) }
}

/// An append from 1 to 2 with `count` entries of `bytes` each, after `index`.
fn append(index: u64, count: u64, bytes: usize) -> Message {
    let data = Bytes::from(vec![b'v'; bytes]);
    let entry = |index| Entry { index, term: 5, kind: EntryKind::Proposal, data: data.clone() };
    let entries = (index + 1..=index + count).map(entry).collect();
    Message { index, log_term: 5, commit: index, entries, ..message(MessageKind::Append, 1, 2) }
}

fn from(id: u64, request: Request) -> Request {
    request.with_identity(&options(id)).header(headers::TO, "1")
}

fn posted(message: &Message) -> Request {
    let mut body = BytesMut::new();
    codec::message::encode(message, &mut body);
    from(message.from, Request::post("/raft").body(body))
}

fn framed(kind: StreamKind, messages: &[Message]) -> Vec<u8> {
    let (mut encoder, mut out) = (Encoder::new(kind), BytesMut::new());
    for message in messages {
        encoder.link_heartbeat(&mut out);
        encoder.encode(message, &mut out);
    }
    out.to_vec()
}

fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u64).to_be_bytes(), bytes].concat()
}

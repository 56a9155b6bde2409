//! Transports on loopback, facing each other or a test that speaks HTTP by hand.

mod frames;
mod refused;
mod secure;
mod snapshots;
mod traffic;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use front::http::{HttpAnswer, HttpRequest};
use front::loops::{Bound, Listener, Security, Serves};
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, IntGaugeVec, Opts};
use replication::{Entry, EntryKind, Message, MessageKind};

use crate::*;

/// Only a test that fails waits so long.
const LOST: Duration = Duration::from_secs(120);
const CLUSTER: u64 = 0xc1;

type Stored = (SnapshotHead, Option<Vec<u8>>);

struct Member {
    peers: Peers,
    url: String,
    meters: Meters,
    messages: Receiver<Message>,
    unreachable: Receiver<u64>,
    snapshots: Receiver<Stored>,
}

struct Recorder(Sender<Message>, Sender<u64>, Sender<Stored>);

impl Raft for Recorder {
    fn deliver(&self, messages: Vec<Message>) -> usize {
        messages.into_iter().filter_map(|message| self.0.send(message).err()).count()
    }

    fn unreachable(&self, member: u64) {
        let _ = self.1.send(member);
    }

    fn receive(&self, head: SnapshotHead, database: &mut dyn Read) -> io::Result<()> {
        let mut all = Vec::new();
        let read = database.read_to_end(&mut all).map(drop);
        let _ = self.2.send((head, read.is_ok().then_some(all)));
        read
    }
}

impl Pages for Recorder {
    fn page(&self, request: HttpRequest) -> Page {
        let echo = format!("{} {} {}", request.method, request.path, request.body.escape_ascii());
        Box::pin(async { HttpAnswer::text(200, echo) })
    }
}

impl Member {
    fn start(id: u64) -> Member {
        Member::with(options(id))
    }

    fn with(options: Options) -> Member {
        let (socket, url) = listen("http");
        Member::on((socket.into(), url), Security::Plain, dialing(), options)
    }

    fn on((socket, url): (Bound, String), security: Security, dialing: Dialing, options: Options) -> Member {
        let (meters, options) = (meters(), Options { peer_urls: vec![url.clone()], ..options });
        let peers = Peers::new(Client::start(dialing).unwrap(), options, meters.clone());
        let (messages, unreachable, snapshots) = (channel(), channel(), channel());
        let recorder = Arc::new(Recorder(messages.0, unreachable.0, snapshots.0));
        peers.serve(vec![Listener { socket, serves: Serves::HTTP, security }], recorder.clone(), recorder);
        Member {
            peers,
            url,
            meters,
            messages: messages.1,
            unreachable: unreachable.1,
            snapshots: snapshots.1,
        }
    }

    fn knows(&self, id: u64, url: &str) {
        self.peers.set_members(vec![(id, vec![url.to_owned()])], &[]);
    }

    /// A member that it can't dial.
    fn knows_of(&self, id: u64) {
        self.peers.set_members(vec![(id, Vec::new())], &[]);
    }

    fn meets(&self, other: &Member) {
        let (own, theirs) = (self.peers.member_id(), other.peers.member_id());
        self.knows(theirs, &other.url);
        other.knows(own, &self.url);
        until(|| self.peers.active_since(theirs).and(other.peers.active_since(own)).is_some());
    }

    fn heard(&self) -> Message {
        self.messages.recv_timeout(LOST).unwrap()
    }

    fn refusals(&self, from: &str) -> u64 {
        self.meters.received_failures.with_label_values(&[from]).get()
    }

    fn asked(&self, request: Request) -> (u16, String) {
        let answer = self.peers.client().ask_blocking(&self.url, request, LOST).unwrap();
        (answer.status, answer.text())
    }

    /// Sends the head of a request from member 2, and no body; the head of the answer.
    fn asked_by_hand(&self, line: &str, first_headers: &str) -> (String, BufReader<TcpStream>) {
        let mut socket = TcpStream::connect(self.url.trim_start_matches("http://")).unwrap();
        let usual = "X-Server-From: 2\r\nX-Raft-To: 1\r\nX-Server-Version: 3.5.0\r\nX-Etcd-Cluster-ID: c1";
        socket.write_all(format!("{line} HTTP/1.1\r\n{first_headers}{usual}\r\n\r\n").as_bytes()).unwrap();
        head_on(socket)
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
        read_timeout: 2 * LOST,
        write_timeout: 2 * LOST,
        max_request_bytes: 0,
        max_connections: 100,
        bind_ids: false,
    }
}

fn dialing() -> Dialing {
    Dialing { timeout: LOST, ..Dialing::default() }
}

fn meters() -> Meters {
    let counter = |labels| IntCounterVec::new(Opts::new("a", "a"), labels).unwrap();
    let gauge = |labels| IntGaugeVec::new(Opts::new("a", "a"), labels).unwrap();
    let (one, two) = (&["a"][..], &["a", "b"][..]);
    let histogram = || HistogramVec::new(HistogramOpts::new("a", "a"), one).unwrap();
    let snapshots = || SnapshotMeters {
        in_flight: gauge(one),
        successes: counter(one),
        failures: counter(one),
        seconds: histogram(),
    };
    Meters {
        active: gauge(two),
        disconnected: counter(two),
        sent_bytes: counter(one),
        sent_failures: counter(one),
        received_bytes: counter(one),
        received_failures: counter(one),
        round_trip: histogram(),
        snapshots_sent: snapshots(),
        snapshots_received: snapshots(),
    }
}

fn listen(scheme: &str) -> (TcpListener, String) {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("{scheme}://{}", socket.local_addr().unwrap());
    (socket, url)
}

fn head_on(socket: TcpStream) -> (String, BufReader<TcpStream>) {
    socket.set_read_timeout(Some(LOST)).unwrap();
    let (mut head, mut socket) = (String::new(), BufReader::new(socket));
    while socket.read_line(&mut head).is_ok_and(|bytes| bytes > 2) {}
    (head, socket)
}

/// The next caller whose request begins so.
fn caller(listener: &TcpListener, line: &str) -> TcpStream {
    let mut callers = listener.incoming().map(|socket| head_on(socket.unwrap()));
    callers.find(|(head, _)| head.starts_with(line)).unwrap().1.into_inner()
}

#[track_caller]
fn until(mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < LOST, "it never came about");
        std::thread::park_timeout(Duration::from_millis(2));
    }
}

fn message(kind: MessageKind, from: u64, to: u64) -> Message {
    Message { from, to, term: 5, ..Message::empty(kind) }
}

/// From 1 to 2: so many entries of so many bytes after `index`.
fn append(index: u64, count: u64, bytes: usize) -> Message {
    let data = Bytes::from(vec![b'v'; bytes]);
    let entries = (1..=count).map(|n| Entry {
        index: index + n,
        term: 5,
        kind: EntryKind::Proposal,
        data: data.clone(),
    });
    Message {
        index,
        log_term: 5,
        commit: index,
        entries: entries.collect(),
        ..message(MessageKind::Append, 1, 2)
    }
}

fn from(id: u64, request: Request) -> Request {
    headers::introduce(request, &options(id)).header(headers::TO, "1")
}

fn posted(message: &Message) -> Request {
    let mut body = BytesMut::new();
    codec::message::encode(message, &mut body);
    from(message.from, Request::post("/raft").body(body))
}

fn framed(kind: StreamKind, messages: &[Message]) -> Vec<u8> {
    let (mut encoder, mut out) = (Encoder::new(kind), BytesMut::new());
    for message in messages {
        encoder.sign_of_life(&mut out);
        encoder.encode(message, &mut out);
    }
    out.to_vec()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u64).to_be_bytes(), bytes].concat()
}

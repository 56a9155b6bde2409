//! Echo services, so that the tests exercise only the front end.

use std::collections::HashMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use harness::test_support::{MetricsPage, Port, until};
use net::front::Counters;
use net::front::grpc::{
    Call, CallId, Code, Frame, Metadata, Method, Outcome, PERMISSION_DENIED, Services, Status, Stream,
    StreamOut, StreamWaker, TIMEOUT, Timeout,
};
use net::front::http::{GatewayRpc, HttpOutcome, HttpRequest, HttpResponse};
use net::front::loops::{
    CompletionBatch, Completions, Listener, LoopId, Loops, Options, PostQueue, PreparedLoops, Protocols,
    Security,
};
use prost::Message;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::client::within;
use crate::slow_readers::Lines;

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) echo: Arc<Echo>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) completions: Completions,
    pub(crate) events: UnboundedReceiver<Event>,
    pub(crate) loops: Option<Loops>,
    /// Keeps other tests off the address after a shutdown.
    _port: Port,
}

/// The tag of the only listener that serves MoveLeader.
pub(crate) const MOVE_LEADER: u16 = 8;

#[derive(Debug)]
pub(crate) enum Event {
    Held(CallId),
    Opened(StreamWaker),
    Dropped,
    Posted(LoopId, usize),
}

impl Server {
    pub(crate) fn start() -> Server {
        Server::with(|_| {}, Protocols::EVERYTHING)
    }

    pub(crate) fn with(adjust: impl FnOnce(&mut Options), serves: Protocols) -> Server {
        Server::with_security(Security::Plain, adjust, serves)
    }

    pub(crate) fn with_security(
        security: Security,
        adjust: impl FnOnce(&mut Options),
        serves: Protocols,
    ) -> Server {
        Server::with_loops(Loops::prepare(2), security, adjust, serves)
    }

    pub(crate) fn with_loops(
        prepared: PreparedLoops,
        security: Security,
        adjust: impl FnOnce(&mut Options),
        serves: Protocols,
    ) -> Server {
        let port = Port::reserve().expect("a port");
        let address = port.address();
        let socket = TcpListener::bind(address).expect("the reserved port");
        let (completions, inbox) = (prepared.completions(), prepared.inbox());
        let counters = Arc::new(Counters::new(inbox.loops()));
        let (sender, events) = unbounded_channel();
        let echo = Arc::new(Echo {
            posts: PostQueue::new(&inbox),
            events: sender,
            driver: Mutex::new(Driver::start(completions.clone())),
            batches: Mutex::default(),
            calls: Arc::default(),
            inline_calls: AtomicUsize::new(0),
            flooded: Arc::default(),
            started: Mutex::default(),
            gate: Mutex::default(),
            stream_gate: Arc::default(),
            blocks_next_hold: Mutex::default(),
            blocks_inline_work: Mutex::default(),
            may_block: Mutex::new(true),
        });
        // A busy machine must not disconnect a client.
        let long = 2 * harness::test_support::TIMEOUT;
        let mut options = Options { head_timeout: long, keepalive_timeout: long, ..Options::default() };
        adjust(&mut options);
        let serves = if serves.tag == 0 { serves.tagged(7) } else { serves };
        let listeners = vec![Listener { socket: socket.into(), serves, security }];
        let loops = prepared.start(options, listeners, echo.clone(), counters.clone()).expect("threads");
        Server { address, echo, counters, completions, events, loops: Some(loops), _port: port }
    }

    pub(crate) async fn event(&mut self) -> Event {
        within(self.events.recv()).await.expect("open")
    }

    pub(crate) async fn held(&mut self) -> CallId {
        match self.event().await {
            Event::Held(id) => id,
            other => panic!("expected a held call, got {other:?}"),
        }
    }

    pub(crate) fn metric(&self, name: &str) -> u64 {
        let mut text = String::new();
        self.counters.render(&mut text);
        MetricsPage::new(text).value(name).map_or(0, |value| value as u64)
    }

    pub(crate) async fn wait_for_metric(&self, name: &str, value: u64) {
        until(&format!("{name} is {value}"), async || Ok(self.metric(name) == value)).await.unwrap();
    }
}

/// Completes calls in batches from a separate thread.
struct Driver(std::sync::mpsc::Sender<(CallId, Bytes)>);

impl Driver {
    fn start(completions: Completions) -> Driver {
        let (queue, calls) = std::sync::mpsc::channel::<(CallId, Bytes)>();
        std::thread::spawn(move || {
            let mut batch: CompletionBatch = completions.batch();
            let mut arena = BytesMut::new();
            while let Ok(first) = calls.recv() {
                for (id, message) in std::iter::once(first).chain(calls.try_iter()) {
                    batch.push(id, Ok(raw(&message, &mut arena)));
                }
                batch.flush();
            }
        });
        Driver(queue)
    }
}

pub(crate) fn raw(message: &[u8], buffer: &mut BytesMut) -> Frame {
    let mut frame = Frame::build(buffer);
    frame.buffer().put_slice(message);
    frame.finish()
}

pub(crate) struct Echo {
    pub(crate) posts: PostQueue<usize>,
    events: UnboundedSender<Event>,
    driver: Mutex<Driver>,
    /// The puts of each loop's open batch.
    batches: Mutex<HashMap<LoopId, Vec<(CallId, Bytes)>>>,
    /// Unary calls and slow messages that reached the service.
    pub(crate) calls: Arc<AtomicUsize>,
    /// How often work could have run inline on the loop's thread.
    pub(crate) inline_calls: AtomicUsize,
    /// Bytes that flooding streams have sent.
    pub(crate) flooded: Arc<AtomicUsize>,
    pub(crate) started: Mutex<Vec<LoopId>>,
    /// A test holds this to block the loop in a slow call.
    pub(crate) gate: Mutex<()>,
    /// The same for a slow message of a stream.
    pub(crate) stream_gate: Arc<Mutex<()>>,
    /// The inline work of the next held call blocks until the sender is dropped.
    pub(crate) blocks_next_hold: Mutex<Option<Receiver<()>>>,
    blocks_inline_work: Mutex<Option<Receiver<()>>>,
    /// The result of `may_block_alone`.
    pub(crate) may_block: Mutex<bool>,
}

impl Services for Echo {
    fn serves(&self, method: Method, listener: u16) -> bool {
        match method {
            Method::Downgrade => false,
            Method::MoveLeader => listener == MOVE_LEADER,
            _ => true,
        }
    }

    fn unary(&self, call: Call<'_>, request: Bytes) -> Outcome {
        let earlier_calls = self.calls.fetch_add(1, Ordering::SeqCst);
        let later = |limit| Outcome::Pending(Timeout { limit, late: TIMEOUT });
        match call.method {
            // Completes inline.
            Method::Range => raw(&request, call.buffer).into(),
            // Completed by another thread.
            Method::Put => {
                match self.batches.lock().unwrap().get_mut(&call.id.loop_id()) {
                    Some(batch) => batch.push((call.id, request)),
                    None => self.driver.lock().unwrap().0.send((call.id, request)).expect("the driver runs"),
                }
                later(Duration::from_secs(60))
            }
            // Never completes.
            Method::DeleteRange => later(Duration::from_millis(30)),
            // Completed by the test.
            Method::MemberList => {
                *self.blocks_inline_work.lock().unwrap() = self.blocks_next_hold.lock().unwrap().take();
                let _ = self.events.send(Event::Held(call.id));
                later(Duration::from_secs(60))
            }
            // Returns the status in the request: one byte of code, then the message.
            Method::Txn => {
                let text = String::from_utf8(request[1..].to_vec()).unwrap();
                Status::new(Code::ALL[usize::from(request[0])], text).into()
            }
            // Returns the requested number of bytes.
            Method::Compact => {
                let length = u32::from_be_bytes(request[..4].try_into().unwrap()) as usize;
                raw(&vec![b'x'; length], call.buffer).into()
            }
            // Takes longer than a turn, and returns the number of earlier calls.
            Method::Hash => {
                let _ = self.events.send(Event::Held(call.id));
                drop(self.gate.lock());
                work_longer_than_a_turn();
                raw(&earlier_calls.to_be_bytes(), call.buffer).into()
            }
            // Returns the metadata as text.
            Method::Status => {
                let metadata = call.metadata;
                let text = format!(
                    "token={:?} version={} leader={} gateway={} deadline={}",
                    metadata.token().map(|token| String::from_utf8_lossy(token).into_owned()),
                    metadata.client_api_version().unwrap(),
                    metadata.require_leader,
                    metadata.from_gateway,
                    metadata.deadline().is_some_and(|at| at > call.now),
                );
                raw(text.as_bytes(), call.buffer).into()
            }
            // Uses real protobuf messages.
            Method::LeaseTimeToLive => match api::etcdserverpb::LeaseTimeToLiveRequest::decode(request) {
                Ok(request) => {
                    let response = api::etcdserverpb::LeaseTimeToLiveResponse {
                        id: request.id,
                        ttl: request.id + 1,
                        ..Default::default()
                    };
                    Frame::encode(&response, call.buffer).into()
                }
                Err(error) => Status::undecodable(&error).into(),
            },
            method => Status::new(Code::Unknown, format!("{method:?}")).into(),
        }
    }

    fn begin_batch(&self, id: LoopId) {
        assert!(self.batches.lock().unwrap().insert(id, Vec::new()).is_none(), "one batch at a time");
    }

    fn end_batch(&self, id: LoopId) {
        let batch = self.batches.lock().unwrap().remove(&id).expect("an open batch");
        batch.into_iter().for_each(|put| self.driver.lock().unwrap().0.send(put).expect("the driver runs"));
    }

    fn may_block_alone(&self) -> bool {
        *self.may_block.lock().unwrap()
    }

    fn work_alone(&self, here: bool) -> bool {
        self.inline_calls.fetch_add(usize::from(here), Ordering::SeqCst);
        let blocked = self.blocks_inline_work.lock().unwrap().take_if(|_| here);
        blocked.into_iter().for_each(|blocked| _ = blocked.recv());
        false
    }

    fn open_stream(&self, call: Call<'_>, waker: StreamWaker) -> Result<Box<dyn Stream>, Status> {
        if call.method == Method::Snapshot {
            return Err(PERMISSION_DENIED);
        }
        let _ = self.events.send(Event::Opened(waker));
        Ok(Box::new(EchoStream {
            id: call.id,
            method: call.method,
            events: self.events.clone(),
            flood: 0,
            flooded: self.flooded.clone(),
            calls: self.calls.clone(),
            gate: self.stream_gate.clone(),
        }))
    }

    fn rpc(&self, head: &HttpRequest) -> Option<GatewayRpc> {
        let (method, metadata) = (Method::Watch, Metadata::default());
        (head.path == "/lines").then(|| GatewayRpc {
            method,
            metadata,
            form: Box::new(Lines),
            headers: Vec::new(),
        })
    }

    fn http(&self, request: HttpRequest) -> HttpOutcome {
        if request.method != "GET" && request.method != "HEAD" && request.path != "/body" {
            return HttpResponse::method_not_allowed().into();
        }
        match request.path.as_str() {
            "/health" => HttpResponse::json(r#"{"health":"true","reason":""}"#).into(),
            "/listener" => HttpResponse::text(200, request.listener.to_string()).into(),
            "/name" => {
                HttpResponse::text(200, request.common_name.as_deref().unwrap_or_default().to_owned()).into()
            }
            "/body" => HttpResponse::text(200, request.body).into(),
            "/later" => {
                let _ = self.events.send(Event::Held(request.id));
                let limit = if request.query == "soon" { 30 } else { 60_000 };
                let timeout = Timeout { limit: Duration::from_millis(limit), late: TIMEOUT };
                let into_response = |result: Result<Frame, Status>| match result {
                    Ok(frame) => HttpResponse::text(200, frame.message()),
                    Err(status) => HttpResponse::text(503, status.to_string()),
                };
                HttpOutcome::Pending(timeout, Box::new(into_response))
            }
            _ => HttpResponse::not_found().into(),
        }
    }

    fn on_loop_start(&self, id: LoopId) {
        self.started.lock().unwrap().push(id);
    }

    fn drain_posts(&self, id: LoopId, _: &mut BytesMut) {
        self.posts.drain(id, |number| drop(self.events.send(Event::Posted(id, number))));
    }
}

struct EchoStream {
    id: CallId,
    method: Method,
    events: UnboundedSender<Event>,
    flood: usize,
    flooded: Arc<AtomicUsize>,
    calls: Arc<AtomicUsize>,
    gate: Arc<Mutex<()>>,
}

fn work_longer_than_a_turn() {
    let end = Instant::now() + Duration::from_millis(1);
    while Instant::now() < end {
        std::hint::spin_loop();
    }
}

pub(crate) const FLOOD_MESSAGE: usize = 8 << 10;

impl EchoStream {
    fn send_flood(&mut self, out: &mut StreamOut<'_>) {
        while self.flood > 0 && out.ready() {
            let frame = raw(&[b'f'; FLOOD_MESSAGE], out.buffer());
            out.send(frame);
            self.flooded.fetch_add(FLOOD_MESSAGE, Ordering::SeqCst);
            self.flood -= 1;
        }
    }

    fn send_text(out: &mut StreamOut<'_>, text: &[u8]) {
        let frame = raw(text, out.buffer());
        out.send(frame);
    }
}

impl Stream for EchoStream {
    fn message(&mut self, message: Bytes, out: &mut StreamOut<'_>) {
        if self.method == Method::LeaseKeepAlive {
            let request = api::etcdserverpb::LeaseKeepAliveRequest::decode(message).expect("valid");
            let response =
                api::etcdserverpb::LeaseKeepAliveResponse { id: request.id, ttl: 9, ..Default::default() };
            let frame = Frame::encode(&response, out.buffer());
            return out.send(frame);
        }
        match &message[..] {
            [b'#', count @ ..] => {
                self.flood = std::str::from_utf8(count).unwrap().parse().unwrap();
                self.send_flood(out);
            }
            b"hold" => {
                let _ = self.events.send(Event::Held(self.id));
            }
            // Takes longer than a turn.
            b"slow" => {
                self.calls.fetch_add(1, Ordering::SeqCst);
                let _ = self.events.send(Event::Held(self.id));
                drop(self.gate.lock());
                work_longer_than_a_turn();
            }
            message @ (b"pieces" | b"interrupted" | b"unfinished") => {
                let mut head = Frame::build(out.buffer());
                head.buffer().put_u8(b'a');
                let head = head.finish_before_pieces(2);
                out.send(head);
                out.send(Frame::piece("b".into()));
                match message {
                    b"interrupted" => out.finish(TIMEOUT),
                    b"unfinished" => out.finish(Status::OK),
                    _ => out.send(Frame::piece("c".into())),
                }
            }
            message if let Some(length) = message.strip_prefix(b"large ") => {
                EchoStream::send_text(out, &vec![b'l'; str::from_utf8(length).unwrap().parse().unwrap()]);
            }
            b"timer" => out.wake_at(out.now() + Duration::from_millis(10)),
            b"finish" => out.finish(Status::fixed(Code::DataLoss, "finished by the service")),
            message => EchoStream::send_text(out, message),
        }
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>) {
        if self.flood == 0 {
            EchoStream::send_text(out, b"bye");
            out.finish(Status::OK);
        }
    }

    fn answered(&mut self, result: Result<Frame, Status>, out: &mut StreamOut<'_>) {
        match result {
            Ok(frame) => out.send(frame),
            Err(status) => out.finish(status),
        }
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        if self.flood > 0 {
            return self.send_flood(out);
        }
        EchoStream::send_text(out, b"woken");
    }
}

impl Drop for EchoStream {
    fn drop(&mut self) {
        let _ = self.events.send(Event::Dropped);
    }
}

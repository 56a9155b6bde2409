//! The boundary between the front end and the services behind it.

use std::any::Any;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};

use super::frame::Frame;
use super::gateway_codec::GatewayRpc;
use super::http_message::{HttpOutcome, HttpRequest};
use super::inbox::{LoopId, WakeTarget};
use super::metadata::Metadata;
use super::method::Method;
use super::status::Status;
use super::timer::CallTimer;

/// Everything behind the front end. All functions are called on a loop's thread and must not block: a loop that waits
/// holds up every connection it has.
pub trait Services: Send + Sync + 'static {
    /// Whether `method` is served to who came through this listener (`loops::Protocols::tag`). One that is not answers
    /// Unimplemented as if it did not exist.
    fn serves(&self, method: Method, listener: u16) -> bool {
        let _ = (method, listener);
        true
    }

    /// One unary call with its request message (protobuf bytes, size already checked).
    fn unary(&self, call: Call<'_>, request: Bytes) -> Outcome;

    /// The end of a turn in which `unary` was told that a call is alone (`grpc/lone_client.rs`). What it left for another
    /// thread may be done now, on the loop's, if that call is still alone (`here`), else that thread has to hear of it.
    /// Whether it was done: then its answer is in the inbox.
    fn work_alone(&self, here: bool) -> bool {
        let _ = here;
        false
    }

    /// A streaming call was opened. Its messages follow through the `Stream`.
    fn open_stream(&self, call: Call<'_>, waker: StreamWaker) -> Result<Box<dyn Stream>, Status>;

    /// The RPC that a plain HTTP request asks for, if it does; only its head is there. What is `None` goes to `http`.
    fn rpc(&self, head: &HttpRequest) -> Option<GatewayRpc> {
        let _ = head;
        None
    }

    /// One HTTP request.
    fn http(&self, request: HttpRequest) -> HttpOutcome;

    /// Called once on each loop's thread before it takes connections.
    fn on_loop_start(&self, id: LoopId) {
        let _ = id;
    }

    /// A [`PostQueue`](crate::loops::PostQueue) has items for loop `id`: drain it now. Runs before the loop handles
    /// completions and stream wakes that were sent after those items.
    fn drain_posts(&self, id: LoopId) {
        let _ = id;
    }

    /// Receives the untyped items of the deprecated `LoopInbox::post`, and an empty item when a `PostQueue` has items.
    /// New code implements `drain_posts` instead.
    fn on_post(&self, id: LoopId, item: Arc<dyn Any + Send + Sync>) {
        drop(item);
        self.drain_posts(id);
    }
}

/// One RPC as a service sees it.
pub struct Call<'a> {
    /// Which RPC.
    pub method: Method,
    /// Names the call when it is answered later.
    pub id: CallId,
    /// What the client sent along.
    pub metadata: &'a Metadata,
    /// The common name of the client's certificate, where certificates say who somebody is (`tls::ClientAuth::tell_name`).
    pub common_name: Option<&'a str>,
    /// Where the client is; `None` behind a Unix socket.
    pub address: Option<IpAddr>,
    /// The time when this turn of the connection began.
    pub now: Instant,
    /// The loop has served nothing but such calls of this connection for a while, one at a time.
    pub alone: bool,
    /// For timing what is done at once.
    pub laps: &'a CallTimer,
    /// The loop's arena: build answers at its end and split them off (`Frame::encode`, `Frame::build`).
    pub buffer: &'a mut BytesMut,
}

/// Names one call in progress, on any thread. Never names another call later: answers that come too late are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CallId {
    pub(crate) loop_id: LoopId,
    pub(crate) connection: u32,
    pub(crate) slot: u32,
    /// Counts the calls of the loop; two calls of one slot differ in it.
    pub(crate) generation: u32,
}

impl CallId {
    /// The loop that owns the call's connection.
    #[inline]
    pub fn loop_id(self) -> LoopId {
        self.loop_id
    }

    /// An id that names no call, for calls made inside the server and for tests; completing it does nothing.
    pub fn none() -> CallId {
        CallId { loop_id: LoopId(u16::MAX), connection: u32::MAX, slot: u32::MAX, generation: 0 }
    }
}

impl Default for CallId {
    fn default() -> CallId {
        CallId::none()
    }
}

/// What became of a unary call.
#[derive(Debug)]
pub enum Outcome {
    /// The answer.
    Ready(Result<Frame, Status>),
    /// The answer comes through `Completions` under the call's id. One that comes too late is dropped.
    Pending(Timeout),
}

/// How long an answer may take.
#[derive(Clone, Debug)]
pub struct Timeout {
    /// Counted from `Call::now`.
    pub limit: Duration,
    /// What the client is told after that.
    pub late: Status,
}

impl From<Status> for Outcome {
    #[inline]
    fn from(status: Status) -> Outcome {
        Outcome::Ready(Err(status))
    }
}

impl From<Frame> for Outcome {
    #[inline]
    fn from(frame: Frame) -> Outcome {
        Outcome::Ready(Ok(frame))
    }
}

/// A streaming call. Lives on its loop's thread; dropped when the call ends for any reason (finished, client reset,
/// deadline, connection gone, server stopping).
pub trait Stream {
    /// The client sent a message. Called even when `out` is not ready; a bidirectional stream that can not answer now
    /// must keep what it needs, bounded.
    fn message(&mut self, message: Bytes, out: &mut StreamOut<'_>);

    /// The client will send no more. The stream stays open until `out.finish`.
    fn half_closed(&mut self, out: &mut StreamOut<'_>);

    /// An answer came through `Completions` under the stream's id, for a stream that waits for one.
    fn answered(&mut self, answer: Result<Frame, Status>, out: &mut StreamOut<'_>) {
        let _ = (answer, out);
    }

    /// The waker was called, the time set with `wake_at` came, or `out` became ready again after it was not.
    fn wake(&mut self, out: &mut StreamOut<'_>);
}

/// The sending side of a stream during one call into it.
pub struct StreamOut<'a> {
    pub(crate) state: &'a mut StreamState,
    pub(crate) buffer: &'a mut BytesMut,
    pub(crate) now: Instant,
}

/// What a stream asked for and what it still holds; kept by the connection between calls.
#[derive(Debug, Default)]
pub(crate) struct StreamState {
    pub(crate) outbox: Vec<Frame>,
    /// Bytes in `outbox`.
    pub(crate) held: usize,
    /// Bytes in `outbox` and below it that the client has not taken.
    pub(crate) buffered: usize,
    pub(crate) bound: usize,
    /// `ready` said no: call `wake` when the client has taken enough.
    pub(crate) starved: bool,
    pub(crate) finish: Option<Status>,
    pub(crate) wake_at: Option<Instant>,
}

impl StreamOut<'_> {
    /// True while less than the bound (1 MiB unless configured) waits for the client. After it said no, `wake` is
    /// called once the client has taken enough. Whoever sends without asking is not stopped, but owns the memory.
    #[inline]
    pub fn ready(&mut self) -> bool {
        let ready = self.state.buffered < self.state.bound;
        self.state.starved |= !ready;
        ready
    }

    /// Bytes that were sent and that the client has not taken yet.
    #[inline]
    pub fn unsent_bytes(&self) -> usize {
        self.state.buffered
    }

    /// Appends one response message.
    #[inline]
    pub fn send(&mut self, frame: Frame) {
        debug_assert!(self.state.finish.is_none(), "send after finish");
        self.state.buffered += frame.len();
        self.state.held += frame.len();
        self.state.outbox.push(frame);
    }

    /// Ends the call after what was sent. `Status::OK` is success. The stream is dropped after this turn.
    #[inline]
    pub fn finish(&mut self, status: Status) {
        self.state.finish.get_or_insert(status);
    }

    /// Calls `wake` at `at`. One timer a stream: a later call replaces an earlier one.
    #[inline]
    pub fn wake_at(&mut self, at: Instant) {
        self.state.wake_at = Some(at);
    }

    /// The loop's arena to build frames in.
    #[inline]
    pub fn buffer(&mut self) -> &mut BytesMut {
        self.buffer
    }

    /// The time when this turn of the connection began.
    #[inline]
    pub fn now(&self) -> Instant {
        self.now
    }
}

/// Wakes a stream from any thread. Cheap; many wakes before the stream runs are one.
#[derive(Clone)]
pub struct StreamWaker {
    pub(crate) target: Arc<WakeTarget>,
}

impl StreamWaker {
    /// Has `Stream::wake` called soon, on the stream's loop. Does nothing once the stream has ended.
    #[inline]
    pub fn wake(&self) {
        self.target.wake();
    }

    /// The loop the stream lives on.
    #[inline]
    pub fn loop_id(&self) -> LoopId {
        self.target.loop_id()
    }
}

impl std::fmt::Debug for StreamWaker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("StreamWaker").field(&self.target.id).finish()
    }
}

//! The interface between the front end and the services behind it.

use std::cell::Cell;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use server_base::grpc::Status;

use super::browser::{ForeignPage, OwnNames};
use super::frame::Frame;
use super::gateway_codec::GatewayRpc;
use super::http_message::{HttpOutcome, HttpRequest, HttpResponse};
use super::inbox::{LoopId, WakeTarget};
use super::metadata::Metadata;
use super::method::Method;
use super::observer::{ConnectionObserver, NewConnection};

/// The handlers behind the front end. All methods run on a loop's thread and must not block, because that would stall
/// all connections of the loop.
pub trait Services: Send + Sync + 'static {
    /// Whether `method` is served on the listener with this tag (`loops::Protocols::tag`). If not, the call fails with
    /// Unimplemented, as if the method did not exist.
    fn serves(&self, _method: Method, _listener: u16) -> bool {
        true
    }

    /// Looks up a unary method that etcd does not have, and returns its path. Its calls go to `unary` as
    /// `Method::EXTENSION`, with the path in `Metadata::extension`. The metrics and traces of etcd's RPCs omit them.
    fn find_extension(&self, _path: &[u8]) -> Option<&'static str> {
        None
    }

    /// Called once for each connection, before its first call.
    fn observe(&self, _connection: NewConnection<'_>) -> Option<Rc<dyn ConnectionObserver>> {
        None
    }

    /// Called once for each loop.
    fn call_log(&self) -> Option<super::CallLog> {
        None
    }

    /// The value of the response header `graven-staleness-ms` for a call that starts now. The maximum means `unknown`.
    fn staleness_ms(&self) -> Option<NonZeroU64> {
        None
    }

    /// Handles a unary call. `request` is the protobuf message, whose size is already checked.
    fn unary(&self, call: Call<'_>, request: Bytes) -> Outcome;

    /// Loop `id` is about to pass calls to `unary`. The service may collect their work until `end_batch`, which follows
    /// before the loop waits for input. See `call/batch.rs`.
    fn begin_batch(&self, _id: LoopId) {}

    /// The service must start the work that it has collected since `begin_batch`.
    fn end_batch(&self, _id: LoopId) {}

    /// Called at the end of an iteration with a call of a single client (see `call/single_client.rs`). If `here` is
    /// true, it is still the only call and its queued work may run on this thread. Otherwise the service must wake the
    /// thread that does the work. Returns whether the work ran: its completion is then in the inbox.
    fn work_alone(&self, _here: bool) -> bool {
        false
    }

    /// Whether `work_alone` may wait for a disk. Only then does the loop prepare for a new thread (`standby.rs`).
    fn may_block_alone(&self) -> bool {
        true
    }

    /// A unary call that returned `Outcome::Pending` has ended without its completion: it has timed out, or its client
    /// has left. The service must not start a write for it from now on. See `call/cancellation.rs`.
    fn abandoned(&self, _method: Method, _id: CallId) {}

    /// Whether a pending call waits for memory or for long work. If so, its timeout starts again instead of expiring.
    fn is_running(&self, _id: CallId) -> bool {
        false
    }

    /// Opens a streaming call. The returned `Stream` receives its messages.
    fn open_stream(&self, call: Call<'_>, waker: StreamWaker) -> Result<Box<dyn Stream>, Status>;

    /// The response to a browser's request for a page that has no access. Neither `rpc` nor `http` then sees it.
    fn reject_page(&self, head: &HttpRequest) -> Option<HttpResponse> {
        OwnNames::default().check_if_browser(head).err().map(ForeignPage::response)
    }

    /// Maps the head of a plain HTTP request to an RPC of the JSON gateway. With `None` the request goes to `http`.
    fn rpc(&self, _head: &HttpRequest) -> Option<GatewayRpc> {
        None
    }

    /// Handles a plain HTTP request.
    fn http(&self, request: HttpRequest) -> HttpOutcome;

    /// Called once on each loop's thread before it accepts connections.
    fn on_loop_start(&self, _id: LoopId) {}

    /// A [`PostQueue`](crate::front::loops::PostQueue) has items for loop `id`: drain it now. Runs before the loop handles
    /// completions and stream wakes that were sent after those items. Loop 0 does this for a loop that has ended.
    /// Responses may be built in `arena`, which is the loop's.
    fn drain_posts(&self, _id: LoopId, _arena: &mut BytesMut) {}
}

/// One RPC as a service sees it.
pub struct Call<'a> {
    /// The called method.
    pub method: Method,
    /// Identifies the call for a later completion.
    pub id: CallId,
    /// The request headers.
    pub metadata: &'a Metadata,
    /// The common name of the client certificate, if certificates authenticate users (`tls::ClientAuth::tell_name`).
    pub common_name: Option<&'a str>,
    /// The client's IP address. `None` on a Unix socket.
    pub address: Option<IpAddr>,
    /// When the connection's current iteration started.
    pub now: Instant,
    /// The loop has served only this connection for a while, one call at a time: see `Services::work_alone`.
    pub alone: bool,
    /// The timer for work that completes inline.
    pub laps: &'a CallTimer,
    /// The loop's arena, in which `Frame::encode` and `Frame::build` build the response.
    pub buffer: &'a mut BytesMut,
}

/// Identifies a call in flight, on any thread. A later call gets another id, so late completions are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CallId {
    pub(crate) loop_id: LoopId,
    pub(crate) connection: u32,
    pub(crate) stream_index: u32,
    /// Distinguishes calls that reuse an index.
    pub(crate) generation: u32,
}

impl CallId {
    /// The loop of the call's connection.
    #[inline]
    pub fn loop_id(self) -> LoopId {
        self.loop_id
    }

    /// The number of the call's connection among those of all loops. Later connections reuse it.
    #[inline]
    pub fn connection(self) -> u32 {
        self.connection
    }

    /// The id as a number below 2^112. Different ids give different numbers.
    pub fn to_bits(self) -> u128 {
        let parts = [self.loop_id.0.into(), self.connection, self.stream_index, self.generation];
        parts.into_iter().fold(0, |bits, part| bits << 32 | u128::from(part))
    }

    /// An id of no call, for calls made inside the server and for tests. Completing it does nothing.
    pub fn none() -> CallId {
        CallId { loop_id: LoopId(u16::MAX), connection: u32::MAX, stream_index: u32::MAX, generation: 0 }
    }
}

impl Default for CallId {
    fn default() -> CallId {
        CallId::none()
    }
}

/// The result of `Services::unary`.
#[derive(Debug)]
pub enum Outcome {
    /// The response or error.
    Ready(Result<Frame, Status>),
    /// The result follows through `Completions` under the call's id. It is dropped if it arrives after the timeout.
    Pending(Timeout),
}

/// The timeout of a pending call.
#[derive(Clone, Debug)]
pub struct Timeout {
    /// The duration, counted from `Call::now`.
    pub limit: Duration,
    /// The status that the client receives when the timeout expires.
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

/// The handler of a streaming call. It runs on its loop's thread, and is dropped when the call ends for any reason:
/// finish, client reset, deadline, lost connection or shutdown.
pub trait Stream {
    /// Handles a request message. Called even when `out` is not ready: a bidirectional stream that cannot respond now
    /// must buffer what it needs, within a limit.
    fn message(&mut self, message: Bytes, out: &mut StreamOut<'_>);

    /// The client will send no more messages. The stream stays open until `out.finish`.
    fn half_closed(&mut self, out: &mut StreamOut<'_>);

    /// Handles a result that was sent through `Completions` under the stream's id.
    fn answered(&mut self, _result: Result<Frame, Status>, _out: &mut StreamOut<'_>) {}

    /// Called after `StreamWaker::wake`, at the time set with `wake_at`, and when backpressure ends.
    fn wake(&mut self, out: &mut StreamOut<'_>);
}

/// The sending side of a stream, valid during one call of its handler.
pub struct StreamOut<'a> {
    pub(crate) state: &'a mut StreamState,
    pub(crate) buffer: &'a mut BytesMut,
    pub(crate) now: Instant,
}

/// The output and timer of a stream, which the transport keeps between calls of the handler.
#[derive(Debug, Default)]
pub(crate) struct StreamState {
    pub(crate) outbox: Vec<Frame>,
    pub(crate) outbox_bytes: usize,
    /// Bytes that the client has not read, in `outbox` and in the transport.
    pub(crate) buffered: usize,
    pub(crate) buffer_limit: usize,
    /// `ready` returned false, so `wake` must be called when the client has read enough.
    pub(crate) backpressured: bool,
    pub(crate) accepts_pieces: bool,
    pub(crate) finish: Option<Status>,
    pub(crate) wake_at: Option<Instant>,
}

impl StreamOut<'_> {
    /// Whether the unsent bytes are below the limit (1 MiB by default). After it returns false, `wake` is called when
    /// the client has read enough. `send` does not enforce the limit.
    #[inline]
    pub fn ready(&mut self) -> bool {
        let ready = self.state.buffered < self.state.buffer_limit;
        self.state.backpressured |= !ready;
        ready
    }

    /// Response bytes that the client has not read yet.
    #[inline]
    pub fn unsent_bytes(&self) -> usize {
        self.state.buffered
    }

    /// Whether a message may take several frames.
    pub fn accepts_pieces(&self) -> bool {
        self.state.accepts_pieces
    }

    /// Appends one response message.
    #[inline]
    pub fn send(&mut self, frame: Frame) {
        debug_assert!(self.state.finish.is_none(), "send after finish");
        self.state.buffered += frame.len();
        self.state.outbox_bytes += frame.len();
        self.state.outbox.push(frame);
    }

    /// Ends the call after the queued responses. `Status::OK` is success. The stream is dropped in this iteration.
    #[inline]
    pub fn finish(&mut self, status: Status) {
        self.state.finish.get_or_insert(status);
    }

    /// Schedules a call of `wake`. A stream has one timer, so this replaces an earlier time.
    #[inline]
    pub fn wake_at(&mut self, at: Instant) {
        self.state.wake_at = Some(at);
    }

    /// The loop's arena to build frames in.
    #[inline]
    pub fn buffer(&mut self) -> &mut BytesMut {
        self.buffer
    }

    /// When the connection's current iteration started.
    #[inline]
    pub fn now(&self) -> Instant {
        self.now
    }
}

/// Wakes a stream from any thread. Cheap: wakes are coalesced until the stream runs.
#[derive(Clone)]
pub struct StreamWaker {
    pub(crate) target: Arc<WakeTarget>,
}

impl StreamWaker {
    /// Schedules `Stream::wake` on the stream's loop. Does nothing after the stream has ended.
    #[inline]
    pub fn wake(&self) {
        self.target.wake();
    }

    /// The stream's call.
    pub fn call_id(&self) -> CallId {
        self.target.id
    }

    /// The loop that owns the stream.
    #[inline]
    pub fn loop_id(&self) -> LoopId {
        self.target.id.loop_id
    }
}

impl From<StreamWaker> for std::task::Waker {
    fn from(waker: StreamWaker) -> std::task::Waker {
        waker.target.into()
    }
}

impl std::task::Wake for WakeTarget {
    fn wake(self: Arc<Self>) {
        WakeTarget::wake(&self);
    }
}

impl std::fmt::Debug for StreamWaker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("StreamWaker").field(&self.target.id).finish()
    }
}

/// The timer of one call that completes inline. It needs one clock read instead of two.
///
/// Each iteration of a connection reads the clock. The first call starts at that time, and each later call starts at
/// the end of the previous one. An extra read is needed only after untimed work.
#[derive(Debug, Default)]
pub struct CallTimer {
    previous_end: Cell<Option<Instant>>,
    ended: Cell<Option<Instant>>,
}

impl CallTimer {
    pub(crate) fn after(previous_end: Option<Instant>) -> CallTimer {
        CallTimer { previous_end: Cell::new(previous_end), ended: Cell::new(None) }
    }

    /// The start time of the work: the end of the previous timed work, or else the current time.
    #[inline]
    pub fn begin(&self) -> Instant {
        self.previous_end.take().unwrap_or_else(Instant::now)
    }

    /// Returns the end time. The call must do no significant work after this.
    #[inline]
    pub fn end(&self) -> Instant {
        let now = Instant::now();
        self.ended.set(Some(now));
        now
    }

    /// When the call ended, if it was timed.
    pub(crate) fn ended(&self) -> Option<Instant> {
        self.ended.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timed_call_starts_at_the_end_of_the_previous_one() {
        let start = Instant::now();
        let first = CallTimer::after(Some(start));
        assert_eq!(first.begin(), start);
        let end = first.end();
        assert!(end >= start);
        let second = CallTimer::after(first.ended());
        assert_eq!(second.begin(), end);
        // `second` was not timed to its end, so the next timer reads the clock.
        assert_eq!(second.ended(), None);
        let previous_end = Instant::now();
        assert!(CallTimer::after(second.ended()).begin() >= previous_end);
    }
}

//! A member may lag behind the one on which a client just logged in or was granted a permission. So it catches up
//! before it rejects the client. Admission also starts again after a wait for the quota or for the device.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use net::front::grpc::{
    self, Call, CallTimer, Frame, Metadata, Method, Outcome, Status, Stream, StreamOut, StreamWaker, Timeout,
};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::admission::{Admission, Attempt};
use super::router::dispatch;
use crate::Member;
use crate::limits::MAINTENANCE_TIMEOUT;
use crate::member::{ReadLimits, SavedCall};

/// The limit of what a stream may send while the member catches up.
const MAX_BUFFERED_BYTES: usize = 4 << 20;

/// Whether the member may be lagging, and has a leader to catch up with.
pub(super) fn may_lag(member: &Member) -> bool {
    !member.can_read_locally() && member.status.expects_leader()
}

/// Whether a simple token's login is not applied here yet. The token ends with the index before its login entry.
pub(super) fn lags_behind_token(member: &Member, metadata: &Metadata) -> bool {
    let index = || std::str::from_utf8(metadata.token()?).ok()?.rsplit_once('.')?.1.parse::<u64>().ok();
    index().is_some_and(|index| index >= member.status.applied()) && !member.can_read_locally()
}

/// Catches up, then admits the call again.
pub(super) fn retry_after_catch_up(member: &Arc<Member>, call: &Call<'_>, request: Bytes) -> Outcome {
    retry_after(member, call, request, Attempt::Last, async |member| member.catch_up().await)
}

/// Admits the call again once `wait` has succeeded.
pub(super) fn retry_after<F: Future<Output = Result<(), Status>> + Send + 'static>(
    member: &Arc<Member>,
    call: &Call<'_>,
    request: Bytes,
    attempt: Attempt,
    wait: impl FnOnce(Arc<Member>) -> F,
) -> Outcome {
    let (id, retry) = (call.id, retry_of(call, request, attempt));
    let wait = wait(Arc::clone(member));
    let owned = Arc::clone(member);
    let cancellation = member.cancellation(id);
    member.tasks.spawn_for_call(id, async move {
        match wait.await {
            Ok(()) => owned.resume_on_loop(cancellation, move |member| retry(member, None)),
            Err(status) => owned.completions().complete(id, Err(status)),
        }
    });
    pending(member, call.method)
}

/// Admits the call again once a fetch thread has run `fetch`.
#[cold]
pub(super) fn retry_after_fetch(
    member: &Arc<Member>,
    call: &Call<'_>,
    request: Bytes,
    attempt: Attempt,
    fetch: impl FnOnce(&engine::Reader) + Send + 'static,
) -> Outcome {
    let (owned, id, retry) = (Arc::clone(member), call.id, retry_of(call, request, attempt));
    let cancellation = member.cancellation(id);
    member.handles.fetch.run(Some(id), move || {
        fetch(owned.reader());
        owned.resume_on_loop(cancellation, move |member| retry(member, None));
    });
    pending(member, call.method)
}

/// Returns a function that admits the call again, on its event loop.
pub(super) fn retry_of(
    call: &Call<'_>,
    request: Bytes,
    attempt: Attempt,
) -> impl Fn(&Arc<Member>, ReadLimits) + Send + Sync + use<> {
    let saved = SavedCall::of(call);
    move |member: &Arc<Member>, resumed: ReadLimits| {
        // The wait for the device is part of the request's time.
        let now = if matches!(attempt, Attempt::AfterFetch(_)) { saved.now } else { member.now() };
        let (laps, buffer) = (&CallTimer::default(), &mut BytesMut::new());
        let (call, request) = (Call { now, ..saved.resume(laps, buffer) }, request.clone());
        if let Outcome::Ready(response) = dispatch(Admission { member, call, request, attempt, resumed }) {
            member.completions().complete(saved.id, response);
        }
    }
}

fn pending(member: &Member, method: Method) -> Outcome {
    Outcome::Pending(match method {
        Method::Compact | Method::Defragment | Method::Hash | Method::HashKv => {
            Timeout { limit: MAINTENANCE_TIMEOUT, ..member.request_timeout() }
        }
        _ => member.request_timeout(),
    })
}

/// A stream that buffers its client's messages until the member has caught up.
pub(super) struct BufferedStream {
    stream: Box<dyn Stream>,
    result: Option<oneshot::Receiver<Result<(), Status>>>,
    /// `None` is the client's half-close.
    buffered: VecDeque<Option<Bytes>>,
    buffered_bytes: usize,
    waker: StreamWaker,
}

impl BufferedStream {
    pub(super) fn new(member: &Arc<Member>, stream: Box<dyn Stream>, waker: StreamWaker) -> BufferedStream {
        let (behind, woken) = (Arc::clone(member), waker.clone());
        let result = member.tasks.run(async move { behind.catch_up().await }, move || woken.wake());
        BufferedStream { stream, result: Some(result), buffered: VecDeque::new(), buffered_bytes: 0, waker }
    }

    fn receive(&mut self, input: Option<Bytes>, out: &mut StreamOut<'_>) {
        if self.result.is_none() && self.buffered.is_empty() {
            return self.forward(input, out);
        }
        self.buffered_bytes += size_of::<Bytes>() + input.as_ref().map_or(0, Bytes::len);
        self.buffered.push_back(input);
        if self.buffered_bytes > MAX_BUFFERED_BYTES {
            out.finish(grpc::REQUEST_TOO_MANY_REQUESTS);
        }
    }

    fn forward(&mut self, input: Option<Bytes>, out: &mut StreamOut<'_>) {
        match input {
            Some(message) => self.stream.message(message, out),
            None => self.stream.half_closed(out),
        }
    }
}

impl Stream for BufferedStream {
    fn message(&mut self, message: Bytes, out: &mut StreamOut<'_>) {
        self.receive(Some(message), out);
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>) {
        self.receive(None, out);
    }

    fn answered(&mut self, response: Result<Frame, Status>, out: &mut StreamOut<'_>) {
        self.stream.answered(response, out);
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        match self.result.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return,
            Some(Err(TryRecvError::Closed)) => return out.finish(grpc::STOPPED),
            Some(Ok(Err(status))) => return out.finish(status),
            Some(Ok(Ok(()))) | None => self.result = None,
        }
        // Forward one message at a time, because each may close the stream.
        let Some(input) = self.buffered.pop_front() else { return self.stream.wake(out) };
        self.forward(input, out);
        self.waker.wake();
    }
}

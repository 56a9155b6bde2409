//! RangeStream: a range in chunks, all at one revision.
//!
//! Each chunk uses a new view, so a slow client does not pin pages of the store. If the revision is compacted
//! meanwhile, the stream fails with that error. Chunk sizes are etcd's: 10 keys at first, doubled while a chunk is
//! below half of `--max-request-bytes`, and halved above twice that size. The chunks are read on the read threads,
//! each after its memory is reserved, and a chunk ends early if it outgrows the reservation.
//!
//! With a sort target and no order, the result matches Range: ascending by the target. All keys are collected and
//! sorted first, and their records are read chunk by chunk. (etcd sorts each chunk separately, and loses keys.)

use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use api::etcdserverpb::RangeRequest;
use api::etcdserverpb::range_request::SortTarget;
use base::threads;
use bytes::BytesMut;
use engine::{Contents, KeyRange};
use features::limiter::{LimitedRead, Read, Turn};
use net::front::grpc::{
    self, Call, CallId, Frame, Method, Reservation, Status, StreamOut, StreamWaker, Timeout,
};
use net::spans::Span;
use prost::Message;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::admission::Handler;
use super::tracing_spans;
use crate::auth::Caller;
use crate::kv::{
    Failure, HEADER, KVS, LongRange, RangeSummary, SortedKeys, append_key, append_one, append_range,
    effective_revision, limit_of,
};
use crate::member::Start;
use crate::metrics::Operations;
use crate::{Member, wire};

const FIRST_CHUNK_KEYS: usize = 10;
/// A chunk ends at this many times `--max-request-bytes`, or at a quarter of the memory budget.
const MAX_CHUNK_FACTOR: usize = 16;

// Field of RangeStreamResponse.
const RANGE_RESPONSE: u32 = 1;

pub(crate) struct RangeStream {
    member: Arc<Member>,
    id: CallId,
    caller: Caller,
    common_name: Option<Box<str>>,
    deadline: Option<Instant>,
    waker: StreamWaker,
    /// `None` if no limit covers the range, and in the state `Limited`.
    limits: Option<LimitedRead>,
    span: Option<Span>,
    state: State,
}

enum State {
    Idle,
    /// A task waits for the turn of the next chunk. It returns the limits.
    Limited(Box<Cursor>, oneshot::Receiver<Result<LimitedRead, Status>>),
    /// Waiting for the read index, with a deadline and its error.
    Waiting(RangeRequest, Instant, Status),
    /// Waiting for the client to read.
    Sending(Box<Cursor>),
    /// A read thread has the cursor. It returns it with the duration of the read, unless the range is complete.
    Reading(oneshot::Receiver<(Option<Box<Cursor>>, Duration)>),
    Ended,
}

impl RangeStream {
    pub(crate) fn new(
        member: Arc<Member>,
        call: &Call<'_>,
        waker: StreamWaker,
        span: Option<Span>,
    ) -> RangeStream {
        RangeStream {
            member,
            id: call.id,
            caller: Caller::default(),
            common_name: call.common_name.map(Box::from),
            deadline: call.metadata.deadline(),
            waker,
            limits: None,
            span,
            state: State::Idle,
        }
    }

    /// Starts to read the next chunk, if the client is ready for it.
    fn advance(&mut self, out: &mut StreamOut<'_>) {
        let mut cursor = match std::mem::replace(&mut self.state, State::Ended) {
            State::Sending(cursor) if out.ready() => cursor,
            other => return self.state = other,
        };
        // Sorted keys hold their memory, so they do not wait.
        if cursor.sorted.is_none() && !self.has_turn(out) {
            return self.wait_for_turn(cursor);
        }
        let (id, caller, (sender, receiver)) = (self.id, self.caller.clone(), oneshot::channel());
        self.state = State::Reading(receiver);
        let start = if cursor.sorted.is_some() { Start::Now } else { Start::InOrder };
        self.member.spawn_long_read(id, start, move |member| async move {
            let started = member.now();
            let chunk = cursor.next_chunk(&member).await.map_err(|failure| member.status_of(failure));
            let chunk = chunk.and_then(|chunk| member.authorizer().confirm(&caller).map(|()| chunk));
            let next = chunk.as_ref().is_ok_and(|chunk| !chunk.last).then_some(cursor);
            // The stream may have ended.
            let _ = sender.send((next, member.elapsed(started)));
            member.complete_long_read(id, chunk.map(|chunk| chunk.frame));
        });
    }

    /// Ends the stream if its limit rejects it.
    fn has_turn(&mut self, out: &mut StreamOut<'_>) -> bool {
        let turn = self.limits.as_mut().map_or(Turn::Now, |limits| limits.poll(out.now(), Waker::noop()));
        if let Turn::Rejected(status) = turn {
            self.limits = None;
            out.finish(status);
            return false;
        }
        turn == Turn::Now
    }

    fn wait_for_turn(&mut self, cursor: Box<Cursor>) {
        let Some(mut limits) = self.limits.take() else { return };
        let (member, waker) = (Arc::clone(&self.member), self.waker.clone());
        let wait = async move {
            member.wait_for_turn(|now, waker| limits.poll(now, waker)).await?;
            Ok(limits)
        };
        self.state = State::Limited(cursor, self.member.tasks.run(wait, move || waker.wake()));
    }

    /// Continues at `next`, or ends the stream.
    fn continue_at(&mut self, next: Option<Box<Cursor>>, out: &mut StreamOut<'_>) {
        let Some(cursor) = next else { return out.finish(Status::OK) };
        self.state = State::Sending(cursor);
        self.advance(out);
    }
}

impl Drop for RangeStream {
    fn drop(&mut self) {
        self.member.abandon(Method::RangeStream, self.id);
    }
}

impl Handler<RangeRequest> for RangeStream {
    fn admitted(&mut self, caller: &Caller) {
        self.caller = caller.clone();
    }

    fn request(&mut self, request: RangeRequest, out: &mut StreamOut<'_>) {
        if !matches!(self.state, State::Idle) {
            return;
        }
        tracing_spans::begin(self.span.as_ref(), "range_streaming", || tracing_spans::range_stream(&request));
        if self.member.limiter.is_active() {
            let read = Read {
                client: self.member.client_limit(&self.caller, self.common_name.as_deref()),
                reader: self.member.reader(),
                request_bytes: request.encoded_len(),
                now: out.now(),
                deadline: self.deadline,
            };
            self.limits = self.member.limiter.limit_read(&[&request], read).map(LimitedRead::into_stream);
        }
        let timeout = if request.serializable { None } else { self.member.wait_for_read_index(self.id) };
        match timeout {
            None => self.continue_at(Some(Cursor::new(request)), out),
            Some(Timeout { limit, late }) => {
                let due = out.now() + limit;
                out.wake_at(due);
                self.state = State::Waiting(request, due, late);
            }
        }
    }

    fn answered(&mut self, result: Result<Frame, Status>, out: &mut StreamOut<'_>) {
        match (std::mem::replace(&mut self.state, State::Ended), result) {
            (State::Waiting(request, ..), Ok(_)) => self.continue_at(Some(Cursor::new(request)), out),
            (State::Reading(mut receiver), chunk) => {
                let (next, took) = receiver.try_recv().unwrap_or_default();
                self.member.metrics().of_loop(self.waker.loop_id()).range(chunk.is_ok(), took);
                match (&chunk, &mut self.limits) {
                    (Ok(frame), Some(limits)) => limits.count_chunk(frame.len(), out.now()),
                    (Err(status), Some(limits)) if *status == grpc::COMPACTED => {
                        limits.end_by_compaction(out.now())
                    }
                    _ => {}
                }
                match chunk {
                    Ok(frame) => out.send(frame),
                    Err(status) => return out.finish(status),
                }
                self.continue_at(next, out);
            }
            (_, Err(status)) => out.finish(status),
            (other, Ok(_)) => self.state = other,
        }
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>) {
        if matches!(self.state, State::Idle) {
            // The client closed the stream without a request.
            out.finish(Status::new(grpc::Code::Internal, "unexpected EOF"));
        }
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        match std::mem::replace(&mut self.state, State::Ended) {
            State::Waiting(_, due, late) if due <= out.now() => out.finish(late),
            State::Limited(cursor, mut task) => match task.try_recv() {
                Ok(Ok(limits)) => {
                    self.limits = Some(limits);
                    self.continue_at(Some(cursor), out);
                }
                Ok(Err(status)) => out.finish(status),
                Err(TryRecvError::Empty) => self.state = State::Limited(cursor, task),
                Err(TryRecvError::Closed) => out.finish(grpc::STOPPED),
            },
            other => {
                self.state = other;
                self.advance(out);
            }
        }
    }
}

/// The position of the stream between two chunks.
struct Cursor {
    request: RangeRequest,
    /// The keys left of the client's limit.
    wanted: usize,
    chunk: usize,
    sent: i64,
    /// The store's revision and the read revision, fixed by the first chunk.
    pinned: Option<(i64, i64)>,
    /// The remaining keys, if the result is not in key order.
    sorted: Option<(SortedKeys, Reservation)>,
}

struct Chunk {
    frame: Frame,
    last: bool,
}

impl Cursor {
    fn new(request: RangeRequest) -> Box<Cursor> {
        let wanted = limit_of(&request);
        Box::new(Cursor { request, wanted, chunk: FIRST_CHUNK_KEYS, sent: 0, pinned: None, sorted: None })
    }

    /// Waits for memory, and reads.
    async fn next_chunk(&mut self, member: &Member) -> Result<Chunk, Failure> {
        member.metrics().report_operations(Operations { ranges: 1, ..Operations::default() });
        let budget = &member.handles.budget;
        let max_bytes = (MAX_CHUNK_FACTOR * member.limits.max_request_bytes).min(budget.limit() / 4);
        let is_sorted = self.request.sort_target != SortTarget::Key as i32 && !self.request.count_only;
        let mut granted = None;
        while is_sorted && self.sorted.is_none() {
            let view = member.reader().view().for_random_reads();
            // Nothing was sent yet, so the revision may change after a wait.
            self.pinned = None;
            self.pin(view.contents())?;
            let range = LongRange::of_keys(view.contents(), &self.request).await?;
            let bytes = range.sort_bytes + max_bytes;
            let Some(reservation) = budget.try_reserve_with_overdraft(granted.take(), bytes)? else {
                drop(range);
                drop(view);
                granted = Some(budget.reserve_with_overdraft(bytes).await?);
                continue;
            };
            self.sorted = Some((range.into_sorted_keys().await?, reservation));
        }
        // The reservation for sorted keys includes one chunk.
        let reservation = if is_sorted { budget.charge(0) } else { budget.reserve(max_bytes).await? };
        let view = member.reader().view().for_random_reads();
        let Chunk { frame, last } = self.chunk(view.contents(), member, max_bytes)?;
        Ok(Chunk { frame: frame.with_reservation(reservation), last })
    }

    fn pin(&mut self, view: Contents<'_>) -> Result<(i64, i64), Failure> {
        match self.pinned {
            Some(pinned) => Ok(pinned),
            None => {
                Ok(*self.pinned.insert((view.revision(), effective_revision(view, self.request.revision)?)))
            }
        }
    }

    /// Reads keys until the chunk has its number of keys, or `max_bytes`.
    fn chunk(&mut self, view: Contents<'_>, member: &Member, max_bytes: usize) -> Result<Chunk, Failure> {
        let (current, at) = self.pin(view)?;
        let (mut buffer, header) = (BytesMut::new(), member.header(current));
        let mut frame = Frame::build(&mut buffer);
        let out = frame.buffer();
        if self.request.count_only {
            wire::nested(out, RANGE_RESPONSE, |out| append_range(view, &self.request, &header, out))?;
            return Ok(Chunk { frame: frame.finish(), last: true });
        }
        effective_revision(view, at)?;
        let (before, mut last) = (out.len(), false);
        wire::nested::<Failure>(out, RANGE_RESPONSE, |out| {
            let end = match self.request.sort_target == SortTarget::Key as i32 {
                true => self.append(view, at, max_bytes, out)?,
                false => self.append_sorted(view, at, max_bytes, out)?,
            };
            last = end.is_some();
            if let Some(summary) = end {
                wire::message(out, HEADER, &header);
                summary.append(out);
            }
            Ok(())
        })?;
        self.resize(out.len() - before, member.limits.max_request_bytes);
        Ok(Chunk { frame: frame.finish(), last })
    }

    /// Appends the next keys and advances the cursor.
    fn append(
        &mut self,
        view: Contents<'_>,
        at: i64,
        max_bytes: usize,
        out: &mut BytesMut,
    ) -> Result<Option<RangeSummary>, Failure> {
        let range = KeyRange::from_etcd(self.request.key.clone(), self.request.range_end.clone());
        let mut chunk = self.chunk.min(self.wanted);
        let mut sent = 0;
        let mut more = false;
        // The start of the next chunk, or of the keys that remain to be counted.
        let mut next = Vec::new();
        let mut buffer = Vec::new();
        let keys = view.range(&range, at).with_record_limit(chunk);
        let mut keys = if self.request.keys_only { keys.heads_only() } else { keys };
        while let Some(item) = keys.try_next()? {
            if sent == chunk {
                more = true;
                break;
            }
            let before = out.len();
            if self.request.keys_only {
                append_key(out, KVS, item.key, &item.head);
            } else {
                wire::bytes(out, KVS, item.read_record(&mut buffer)?);
            }
            threads::pace_item(out.len() - before);
            sent += 1;
            if sent == chunk || out.len() >= max_bytes {
                chunk = sent;
                next = [item.key, b"\0"].concat();
            }
        }
        self.sent += sent as i64;
        self.wanted -= sent;
        self.request.key = next.into();
        if more && self.wanted > 0 {
            return Ok(None);
        }
        let mut count = self.sent;
        if more {
            let rest = KeyRange::from_etcd(self.request.key.clone(), self.request.range_end.clone());
            count += view.count(&rest, at)?.cast_signed();
        }
        Ok(Some(RangeSummary { more, count }))
    }

    /// Like `append`, for a result that is not in key order.
    fn append_sorted(
        &mut self,
        view: Contents<'_>,
        at: i64,
        max_bytes: usize,
        out: &mut BytesMut,
    ) -> Result<Option<RangeSummary>, Failure> {
        let (sorted, _) = self.sorted.as_mut().expect("the keys are sorted before the first chunk");
        for key in sorted.keys.by_ref().take(self.chunk) {
            let before = out.len();
            append_one(view, &self.request, &key, at, out)?;
            threads::pace_item(out.len() - before);
            if out.len() >= max_bytes {
                break;
            }
        }
        Ok((sorted.keys.len() == 0).then_some(RangeSummary { more: sorted.more, count: sorted.count }))
    }

    /// Adjusts the keys per chunk after a chunk of `size` bytes.
    fn resize(&mut self, size: usize, target_bytes: usize) {
        if size < target_bytes / 2 {
            self.chunk = self.chunk.saturating_mul(2);
        } else if size > target_bytes.saturating_mul(2) {
            self.chunk = (self.chunk / 2).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::{OsFile, Store};
    use net::front::grpc::MemoryBudget;

    use super::*;

    #[test]
    fn chunks_in_any_order_yield_to_requests() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsFile::open(&dir.path().join("db")).unwrap();
        let mut store = Store::open(Arc::new(file), engine::Options::default()).unwrap();
        let mut write = store.begin();
        write.put(b"k", b"v", 0).unwrap();
        write.finish().unwrap();
        let (view, at, mut out) = (store.contents(), store.revision(), BytesMut::new());
        let mut cursor = Cursor::new(RangeRequest { key: "k".into(), ..RangeRequest::default() });
        let keys = SortedKeys { keys: vec![b"k".to_vec()].into_iter(), more: false, count: 1 };
        cursor.sorted = Some((keys, Arc::new(MemoryBudget::default()).charge(0)));
        let calls = threads::PaceCalls::during(|| {
            cursor.append(view, at, usize::MAX, &mut out).unwrap();
            cursor.append_sorted(view, at, usize::MAX, &mut out).unwrap();
        });
        assert_eq!(calls.sites_in(file!()), 2);
    }
}

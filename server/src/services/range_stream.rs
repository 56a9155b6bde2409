//! RangeStream: a range in chunks, all at one revision.
//!
//! Each chunk uses a new view, so a slow client does not pin pages of the store. If the revision is compacted
//! meanwhile, the stream fails with that error. Chunk sizes are etcd's: 10 keys at first, doubled while a chunk is
//! below half of `--max-request-bytes`, and halved above twice that size.
//!
//! With a sort target and no order, the result matches Range: ascending by the target. All keys are collected and
//! sorted first, and their records are read chunk by chunk. (etcd sorts each chunk separately, and loses keys.)

use std::sync::Arc;
use std::time::Instant;

use api::etcdserverpb::RangeRequest;
use api::etcdserverpb::range_request::SortTarget;
use bytes::BytesMut;
use engine::{Contents, KeyRange};
use front::grpc::{self, CallId, Frame, Status, StreamOut, Timeout};
use spans::Span;

use super::admission::Handler;
use super::tracing_spans;
use crate::auth::Caller;
use crate::kv::{
    Failure, SortedKeys, append_key, append_one, append_range, append_record, effective_revision,
};
use crate::member::Member;
use crate::metrics::Operations;
use crate::wire::{self, build};

const FIRST_CHUNK_KEYS: usize = 10;

// Fields of RangeStreamResponse and RangeResponse.
const RANGE_RESPONSE: u32 = 1;
const HEADER: u32 = 1;
const KVS: u32 = 2;
const MORE: u32 = 3;
const COUNT: u32 = 4;

pub(crate) struct RangeStream {
    member: Arc<Member>,
    id: CallId,
    caller: Caller,
    span: Option<Span>,
    state: State,
}

enum State {
    Idle,
    /// Waiting for the read index, with a deadline and its error.
    Waiting(RangeRequest, Instant, Status),
    Sending(Cursor),
    Ended,
}

impl RangeStream {
    pub(crate) fn new(member: Arc<Member>, id: CallId, span: Option<Span>) -> RangeStream {
        RangeStream { member, id, caller: Caller::default(), span, state: State::Idle }
    }

    fn advance(&mut self, out: &mut StreamOut<'_>) {
        let State::Sending(cursor) = &mut self.state else { return };
        while out.ready() {
            let (view, started) = (self.member.reader.view(), Instant::now());
            let chunk = cursor.chunk(view.contents(), &self.member, out.buffer());
            let chunk =
                chunk.and_then(|chunk| Ok(self.member.rights.confirm(&self.caller).map(|()| chunk)?));
            self.member.metrics.of_loop(self.id.loop_id()).range(chunk.is_ok(), started.elapsed());
            match chunk {
                Ok(Chunk { frame, last }) => {
                    out.send(frame);
                    if last {
                        self.state = State::Ended;
                        return out.finish(Status::OK);
                    }
                }
                Err(failure) => {
                    self.state = State::Ended;
                    return out.finish(self.member.status_of(failure));
                }
            }
        }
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
        tracing_spans::begin_stream(self.span.as_ref(), "range_streaming", || {
            tracing_spans::range_stream(&request)
        });
        let timeout = if request.serializable { None } else { self.member.wait_for_read_index(self.id) };
        match timeout {
            None => {
                self.state = State::Sending(Cursor::new(request));
                self.advance(out);
            }
            Some(Timeout { limit, late }) => {
                let due = out.now() + limit;
                out.wake_at(due);
                self.state = State::Waiting(request, due, late);
            }
        }
    }

    fn answered(&mut self, read_index: Result<Frame, Status>, out: &mut StreamOut<'_>) {
        let State::Waiting(request, ..) = std::mem::replace(&mut self.state, State::Ended) else { return };
        match read_index {
            Ok(_) => {
                self.state = State::Sending(Cursor::new(request));
                self.advance(out);
            }
            Err(status) => out.finish(status),
        }
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>) {
        if matches!(self.state, State::Idle) {
            // The client closed the stream without a request.
            out.finish(Status::new(grpc::Code::Internal, "unexpected EOF"));
        }
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        match &self.state {
            State::Waiting(_, due, late) if *due <= out.now() => out.finish(late.clone()),
            _ => self.advance(out),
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
    sorted: Option<SortedKeys>,
}

/// The totals that the last chunk carries.
struct End {
    more: bool,
    count: i64,
}

struct Chunk {
    frame: Frame,
    last: bool,
}

impl Cursor {
    fn new(request: RangeRequest) -> Cursor {
        let wanted = match usize::try_from(request.limit) {
            Ok(limit) if limit > 0 => limit,
            _ => usize::MAX,
        };
        Cursor { request, wanted, chunk: FIRST_CHUNK_KEYS, sent: 0, pinned: None, sorted: None }
    }

    fn chunk(
        &mut self,
        view: Contents<'_>,
        member: &Member,
        buffer: &mut BytesMut,
    ) -> Result<Chunk, Failure> {
        Operations { ranges: 1, ..Operations::default() }.report(&member.metrics);
        let (current, at) = match self.pinned {
            Some(pinned) => pinned,
            None => (view.revision(), effective_revision(view, self.request.revision)?),
        };
        self.pinned = Some((current, at));
        let header = member.header(current);
        if self.request.count_only {
            let frame = build(buffer, |out| {
                wire::nested(out, RANGE_RESPONSE, |out| append_range(view, &self.request, &header, out))
            })?;
            return Ok(Chunk { frame, last: true });
        }
        effective_revision(view, at)?;
        let mut last = false;
        let frame = build::<Failure>(buffer, |out| {
            let before = out.len();
            wire::nested::<Failure>(out, RANGE_RESPONSE, |out| {
                let end = match self.request.sort_target == SortTarget::Key as i32 {
                    true => self.append(view, at, out)?,
                    false => self.append_sorted(view, at, out)?,
                };
                last = end.is_some();
                if let Some(End { more, count }) = end {
                    wire::message(out, HEADER, &header);
                    wire::bool(out, MORE, more);
                    wire::int64(out, COUNT, count);
                }
                Ok(())
            })?;
            self.resize(out.len() - before, member.limits.max_request_bytes);
            Ok(())
        })?;
        Ok(Chunk { frame, last })
    }

    /// Appends the next keys and advances the cursor.
    fn append(&mut self, view: Contents<'_>, at: i64, out: &mut BytesMut) -> Result<Option<End>, Failure> {
        let range = KeyRange::from_etcd(self.request.key.clone(), self.request.range_end.clone());
        let chunk = self.chunk.min(self.wanted);
        let mut sent = 0;
        let mut more = false;
        // The start of the next chunk, or of the keys that remain to be counted.
        let mut next = Vec::new();
        let keys = view.range(&range, at);
        let mut keys = if self.request.keys_only { keys.heads_only() } else { keys };
        while let Some(item) = keys.try_next()? {
            if sent == chunk {
                more = true;
                break;
            }
            if self.request.keys_only {
                append_key(out, KVS, item.key, &item.head);
            } else {
                append_record(out, KVS, item.record()?);
            }
            sent += 1;
            if sent == chunk {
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
        Ok(Some(End { more, count }))
    }

    /// Like `append`, for a result that is not in key order.
    fn append_sorted(
        &mut self,
        view: Contents<'_>,
        at: i64,
        out: &mut BytesMut,
    ) -> Result<Option<End>, Failure> {
        let mut sorted = match self.sorted.take() {
            Some(sorted) => sorted,
            None => SortedKeys::read(view, &self.request, at)?,
        };
        for key in sorted.keys.by_ref().take(self.chunk) {
            append_one(view, &self.request, &key, at, out)?;
        }
        let end = (sorted.keys.len() == 0).then_some(End { more: sorted.more, count: sorted.count });
        self.sorted = Some(sorted);
        Ok(end)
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

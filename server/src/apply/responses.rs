//! Encodes the response to an applied request, in the same pass in which the state machine reports its results.

use std::convert::Infallible;

use api::etcdserverpb::{
    AlarmResponse, AuthRoleGetResponse, AuthStatusResponse, AuthUserListResponse, AuthenticateResponse,
    LeaseGrantResponse, RangeRequest, ResponseHeader,
};
use bytes::{BufMut, Bytes, BytesMut};
use engine::{Contents, Item};
use net::front::grpc::{Code, MemoryBudget, Status};
use prost::encoding::{WireType, encode_key, encode_varint};
use replication::RejectReason;
use server_base::grpc::{self, framing};
use state::apply::{ApplyResult, Reporter};

use crate::kv::{Allowance, Failure, RESPONSE_RANGE, RESPONSES, SUCCEEDED, TXN_HEADER, append_within};
use crate::wire::{self, append_header, max_message_bytes};

// Fields of ResponseOp.
pub(super) const RESPONSE_PUT: u32 = 2;
const RESPONSE_DELETE_RANGE: u32 = 3;
// Field of PutResponse.
const PREV_KV: u32 = 2;
// Fields of DeleteRangeResponse.
const DELETED: u32 = 2;
const PREV_KVS: u32 = 3;

/// What the caller of an applied request gets.
pub(super) enum ApplyResponse {
    /// Applied. If a local caller waits, this is the response with gRPC's prefix.
    Done(Option<Bytes>),
    /// Applied, but the caller waits for the physical compaction to finish.
    AfterCompaction,
    /// Applied, but the response exceeds a limit.
    TooLarge(Status),
}

/// Encodes the response to one request.
///
/// A write must finish once it has begun, so a limit changes only the response, never the store. The response's memory
/// was reserved before the proposal, so the budget's limit matters only if the response has outgrown that estimate.
pub struct ResponseWriter<'a> {
    arena: &'a mut BytesMut,
    header: ResponseHeader,
    budget: &'a MemoryBudget,
    /// For a transaction: whether its compares succeeded, and the responses of its operations.
    txn: Option<(bool, Responses)>,
    /// The records of the current deletion. They wait here, because its response has them after their number.
    deleted_records: BytesMut,
    /// For a value that is stored compressed.
    buffer: Vec<u8>,
    /// Replaces the response.
    too_large: Option<Status>,
}

impl<'a> ResponseWriter<'a> {
    /// The response is built in `arena`, with the ids and the term of `header`.
    pub fn new(arena: &'a mut BytesMut, header: ResponseHeader, budget: &'a MemoryBudget) -> Self {
        let (deleted_records, buffer) = Default::default();
        ResponseWriter { arena, header, budget, txn: None, deleted_records, buffer, too_large: None }
    }

    /// Completes the response. `revision` is the store's, after the request.
    pub(super) fn finish(self, result: ApplyResult, revision: i64) -> ApplyResponse {
        let ResponseWriter { arena, txn, too_large, .. } = self;
        let own_header = ResponseHeader { revision, ..self.header };
        let header = Some(own_header);
        let response = match result {
            ApplyResult::Internal => return ApplyResponse::Done(None),
            ApplyResult::AfterCompaction => return ApplyResponse::AfterCompaction,
            ApplyResult::Keys => {
                if let Some(status) = too_large {
                    return ApplyResponse::TooLarge(status);
                }
                if let Some((succeeded, responses)) = txn {
                    begin(arena, &own_header);
                    wire::bool(arena, SUCCEEDED, succeeded);
                    responses.append_to(arena);
                }
                framing::finish(arena, 0)
            }
            ApplyResult::Done => {
                begin(arena, &own_header);
                framing::finish(arena, 0)
            }
            ApplyResult::Granted { id, ttl } => {
                framing::encode(&LeaseGrantResponse { header, id, ttl, error: String::new() }, arena)
            }
            ApplyResult::Alarms(alarms) => framing::encode(&AlarmResponse { header, alarms }, arena),
            ApplyResult::Token(token) => framing::encode(&AuthenticateResponse { header, token }, arena),
            ApplyResult::AuthStatus { enabled, revision: auth_revision } => {
                framing::encode(&AuthStatusResponse { header, enabled, auth_revision }, arena)
            }
            // The responses that list roles have the same encoding.
            ApplyResult::Names(users) => framing::encode(&AuthUserListResponse { header, users }, arena),
            ApplyResult::Permissions(perm) => framing::encode(&AuthRoleGetResponse { header, perm }, arena),
        };
        ApplyResponse::Done(Some(response))
    }

    /// Writes the response to a put or a deletion, whose fields after the header `body` appends.
    fn operation<E>(
        &mut self,
        field: u32,
        revision: i64,
        body: impl FnOnce(&mut BytesMut) -> Result<(), E>,
    ) -> Result<(), E> {
        match &mut self.txn {
            Some((_, responses)) => responses.response(field, |out| {
                // The header of an operation's response has only a revision.
                append_header(&ResponseHeader { revision, ..ResponseHeader::default() }, out);
                body(out)
            }),
            None => {
                begin(self.arena, &ResponseHeader { revision, ..self.header });
                body(self.arena)
            }
        }
    }

    fn responses(&mut self) -> &mut Responses {
        &mut self.txn.as_mut().expect("the request is a transaction").1
    }
}

fn begin(arena: &mut BytesMut, header: &ResponseHeader) {
    framing::begin(arena);
    append_header(header, arena);
}

impl Reporter for ResponseWriter<'_> {
    fn wants_results(&mut self) -> bool {
        if let (None, Some((_, responses))) = (&self.too_large, &self.txn) {
            if responses.len() > max_message_bytes() {
                let text = format!("grpc: trying to send message larger than max ({})", max_message_bytes());
                self.too_large = Some(Status::new(Code::ResourceExhausted, text));
            } else if responses.len() > self.budget.limit() {
                self.too_large = Some(self.budget.too_large());
            }
        }
        self.too_large.is_none()
    }

    fn txn(&mut self, succeeded: bool) {
        self.txn = Some((succeeded, Responses::default()));
    }

    fn begin_nested(&mut self, succeeded: bool) {
        self.responses().begin(succeeded);
    }

    fn end_nested(&mut self) {
        self.responses().end();
    }

    fn put(&mut self, revision: i64, previous: Option<&Item<'_, '_>>) -> Result<(), engine::Error> {
        self.operation(RESPONSE_PUT, revision, |out| {
            if let Some(previous) = previous {
                wire::bytes(out, PREV_KV, previous.read_record(&mut Vec::new())?);
            }
            Ok(())
        })
    }

    fn deleting(&mut self, previous: &Item<'_, '_>) -> Result<(), engine::Error> {
        // A larger response cannot be sent, so it needs no further values.
        if self.deleted_records.len() <= max_message_bytes().min(self.budget.limit()) {
            wire::bytes(&mut self.deleted_records, PREV_KVS, previous.read_record(&mut self.buffer)?);
        }
        Ok(())
    }

    fn deleted(&mut self, revision: i64, keys: u64) {
        let records = std::mem::take(&mut self.deleted_records);
        if records.len() > self.budget.limit() {
            self.too_large = Some(self.budget.too_large());
            return;
        }
        let Ok(()) = self.operation::<Infallible>(RESPONSE_DELETE_RANGE, revision, |out| {
            wire::int64(out, DELETED, keys.cast_signed());
            out.extend_from_slice(&records);
            Ok(())
        });
    }

    fn range(&mut self, contents: Contents<'_>, request: &RangeRequest) -> Result<(), engine::Error> {
        let header = ResponseHeader { revision: contents.revision(), ..ResponseHeader::default() };
        let mut allowance = Allowance::new(self.budget.limit(), usize::MAX);
        let append = |out: &mut _| append_within(contents, request, &header, &mut allowance, out);
        self.too_large = match self.responses().response(RESPONSE_RANGE, append) {
            Ok(()) => None,
            Err(_) if allowance.is_exceeded() => Some(self.budget.too_large()),
            // The range was validated, so only its size can be rejected.
            Err(Failure::Rejected(status)) => Some(status),
            Err(Failure::Storage(error)) => return Err(error),
        };
        Ok(())
    }
}

/// The error that a client gets for a rejected proposal.
pub(crate) fn rejection(why: RejectReason) -> Status {
    match why {
        RejectReason::NoLeader | RejectReason::NotLeader => grpc::NO_LEADER,
        RejectReason::Unknown => {
            Status::fixed(Code::Internal, "etcdserver: the request is not known to every member")
        }
        RejectReason::TooLarge => grpc::REQUEST_TOO_LARGE,
        RejectReason::TooMany => grpc::REQUEST_TOO_MANY_REQUESTS,
        RejectReason::NoSpace => grpc::NO_SPACE,
        RejectReason::LogDamaged => grpc::LOG_CORRUPT,
        RejectReason::Overwritten | RejectReason::LeaderChanged => grpc::TIMEOUT_DUE_TO_LEADER_FAIL,
        RejectReason::Stopped => grpc::STOPPED,
    }
}

/// The error that a caller gets for corrupt storage, if the member can still respond.
pub(crate) fn corruption_status(error: &engine::Error) -> Status {
    Status::new(Code::Internal, format!("etcdserver: storage is damaged: {error}"))
}

// Field of ResponseOp.
const RESPONSE_TXN: u32 = 4;

/// The size of a nested transaction's header: a key, and a length of zero.
const EMPTY_HEADER_BYTES: usize = 2;

/// Collects the responses of a transaction's operations.
///
/// The response of a nested transaction has a length prefix, and so has each enclosing one. Writing them in place would
/// move the inner bytes once for each level. So the responses of operations are stored back to back, with marks where
/// nested transactions begin and end, and are wrapped at the end with one copy each.
#[derive(Default)]
pub(super) struct Responses {
    bytes: BytesMut,
    marks: Vec<Mark>,
}

/// The beginning or end of a nested transaction's responses.
struct Mark {
    /// The position in [`Responses::bytes`].
    offset: usize,
    kind: MarkKind,
}

#[derive(Clone, Copy)]
enum MarkKind {
    Begin {
        succeeded: bool,
        /// The length of the `TxnResponse`; set by `measure`.
        length: usize,
    },
    End,
}

/// A nested transaction whose end `measure` has not reached.
struct OpenTxn {
    /// The index of the mark at its beginning.
    begin: usize,
    /// The length of its `TxnResponse` so far.
    length: usize,
}

impl Responses {
    /// Bytes so far, without the envelopes of nested transactions.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Wraps the message that `body` appends in a `ResponseOp`.
    pub(super) fn response<E>(
        &mut self,
        field: u32,
        body: impl FnOnce(&mut BytesMut) -> Result<(), E>,
    ) -> Result<(), E> {
        wire::nested(&mut self.bytes, RESPONSES, |out| wire::nested(out, field, body))
    }

    /// Starts a nested transaction, which lasts until its `end`.
    pub(super) fn begin(&mut self, succeeded: bool) {
        self.marks.push(Mark { offset: self.bytes.len(), kind: MarkKind::Begin { succeeded, length: 0 } });
    }

    pub(super) fn end(&mut self) {
        self.marks.push(Mark { offset: self.bytes.len(), kind: MarkKind::End });
    }

    /// Appends the field `responses` of the outermost `TxnResponse`.
    fn append_to(mut self, out: &mut BytesMut) {
        self.measure();

        let mut copied = 0;
        for mark in &self.marks {
            out.extend_from_slice(&self.bytes[copied..mark.offset]);
            copied = mark.offset;
            if let MarkKind::Begin { succeeded, length } = mark.kind {
                // The `ResponseOp`, and the `TxnResponse` within it.
                encode_key(RESPONSES, WireType::LengthDelimited, out);
                encode_varint(api::bytes_len(length) as u64, out);
                encode_key(RESPONSE_TXN, WireType::LengthDelimited, out);
                encode_varint(length as u64, out);
                // An empty header.
                encode_key(TXN_HEADER, WireType::LengthDelimited, out);
                out.put_u8(0);
                wire::bool(out, SUCCEEDED, succeeded);
            }
        }
        out.extend_from_slice(&self.bytes[copied..]);
    }

    /// Computes the length of every nested `TxnResponse`.
    fn measure(&mut self) {
        let mut open: Vec<OpenTxn> = Vec::new();
        let mut measured = 0;
        for index in 0..self.marks.len() {
            let Mark { offset, kind } = self.marks[index];

            // The responses since the previous mark belong to the innermost open transaction.
            if let Some(innermost) = open.last_mut() {
                innermost.length += offset - measured;
            }
            measured = offset;

            match kind {
                MarkKind::Begin { succeeded, .. } => {
                    let length = EMPTY_HEADER_BYTES + wire::int64_len(SUCCEEDED, i64::from(succeeded));
                    open.push(OpenTxn { begin: index, length });
                }
                MarkKind::End => {
                    let ended = open.pop().expect("the operation has begun");
                    if let MarkKind::Begin { length, .. } = &mut self.marks[ended.begin].kind {
                        *length = ended.length;
                    }
                    if let Some(parent) = open.last_mut() {
                        let response_op_bytes = api::bytes_len(ended.length);
                        parent.length += api::bytes_len(response_op_bytes);
                    }
                }
            }
        }
    }
}

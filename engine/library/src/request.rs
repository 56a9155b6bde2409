//! Encodes writes as etcd's requests, and validates them by the server's rules. Their results are a few numbers.

use std::borrow::Cow;
use std::collections::HashMap;

use api::Rejection;
use api::etcdserverpb::Compare;
use bytes::Bytes;
use engine::Contents;
use entries::SpaceEffect;
use prost::encoding::message;
use state::apply::Reporter;
use state::kv::{self, Txn};

use crate::key_range::nan_error;
use crate::last_write::keep_last_writes;
use crate::lease::ttl_seconds;
use crate::member::{Exclusive, Expired, Member, Pending, Routes};
use crate::operation::{COMPARE, Operation};
use crate::{Batch, Condition, Error, MAX_BATCH_OPERATIONS, MAX_WRITE_BYTES, Result, Revision};

const VALID_ENCODING: &str = "the request was just encoded";

/// Makes one variant of [`Request`].
type Kind = fn(&[u8]) -> Request<'_>;

/// An encoded request that a server would accept, apart from its size.
pub(crate) struct ValidRequest<'b> {
    encoded: Cow<'b, [u8]>,
    kind: Kind,
    has_lease: bool,
    /// They are checked before the request is written, so the log does not need them.
    conditions: Vec<Compare>,
    /// Further conditions: the number of keys that each range must have.
    counts: Vec<(engine::KeyRange, u64)>,
}

impl<'b> ValidRequest<'b> {
    /// One put or delete, without conditions.
    pub(crate) fn single(operation: Operation<'_>) -> Result<ValidRequest<'b>> {
        let bytes = operation.request_len();
        check_size(bytes, 1)?;
        let (key, kind): (_, Kind) = match operation {
            Operation::Put { key, .. } => (key, |body| Request::Put(body)),
            Operation::Delete { key, .. } => (key, |body| Request::DeleteRange(body)),
        };
        // An `Operation` cannot break the server's other rules.
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }
        let mut encoded = Vec::with_capacity(bytes);
        operation.encode_request(&mut encoded);
        let has_lease = matches!(operation, Operation::Put { lease, .. } if lease != 0);
        Ok(ValidRequest {
            encoded: encoded.into(),
            kind,
            has_lease,
            conditions: Vec::new(),
            counts: Vec::new(),
        })
    }

    /// A batch with conditions. If it writes a key twice, it is rewritten so that a server accepts it.
    pub(crate) fn txn(conditions: &[Condition], batch: &'b Batch) -> Result<ValidRequest<'b>> {
        let request = ValidRequest::encode_txn(conditions, batch)?;
        if batch.has_distinct_keys() {
            debug_assert_eq!(request.check_txn(), Ok(()));
            return Ok(request);
        }

        let may_write_key_twice = match request.check_txn() {
            // The server's check ignores deletes without an end, as etcd's does.
            Ok(()) => batch.has_unbounded_delete && batch.has_put,
            Err(Rejection::DuplicateKey) => true,
            Err(why) => return Err(Error::rejected(why)),
        };
        if !may_write_key_twice {
            return Ok(request);
        }

        let rewritten = keep_last_writes(Bytes::copy_from_slice(&request.encoded));
        // The operations are limited before a range is split, but the bytes must fit into an entry afterward.
        check_size(rewritten.len(), batch.len())?;
        let request = ValidRequest { encoded: Cow::Owned(rewritten.into()), ..request };
        request.check_txn().map_err(Error::rejected)?;
        Ok(request)
    }

    /// Adds a condition on a key that is not empty.
    pub(crate) fn if_true(mut self, condition: Condition) -> ValidRequest<'b> {
        self.conditions.push(condition.0);
        self
    }

    /// Adds the condition that each range has this number of keys.
    pub(crate) fn if_counts(self, counts: HashMap<engine::KeyRange, u64>) -> ValidRequest<'b> {
        ValidRequest { counts: Vec::from_iter(counts), ..self }
    }

    /// Requests are applied in the order of these calls. A false condition makes the response `None`.
    pub(crate) fn submit(self, member: &Member) -> Result<Pending<'_>> {
        let ValidRequest { encoded, kind, has_lease, conditions, counts } = self;
        let check: Option<Check> = if conditions.is_empty() && counts.is_empty() {
            None
        } else {
            Some(Box::new(move |contents, expired| are_true(contents, expired, &conditions, &counts)))
        };
        let request = kind(&encoded);
        if has_lease { member.submit_with_leases(request, check) } else { member.submit(request, check) }
    }

    /// Ends an exclusive transaction with this request, which must have no conditions.
    pub(crate) fn commit_logged(self, writer: Exclusive) -> Result<Revision> {
        let response = writer.commit_logged((self.kind)(&self.encoded))?;
        Ok(response.revision())
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.encoded.len()
    }

    fn encode_txn(conditions: &[Condition], batch: &'b Batch) -> Result<ValidRequest<'b>> {
        let condition_bytes = conditions.iter().map(|condition| message::encoded_len(COMPARE, &condition.0));
        let bytes = condition_bytes.fold(batch.size_bytes(), usize::saturating_add);
        check_size(bytes, batch.len().max(conditions.len()))?;
        if batch.has_nan || conditions.iter().any(Condition::has_nan) {
            return Err(nan_error());
        }
        if conditions.iter().any(|condition| condition.0.key.is_empty()) {
            return Err(Error::EmptyKey);
        }
        if !batch.longest_ttl.is_zero() {
            ttl_seconds(batch.longest_ttl)?;
        }
        let conditions = conditions.iter().flat_map(Condition::compares).collect();
        let kind: Kind =
            if batch.has_put { |body| Request::Txn(body) } else { |body| Request::TxnWithoutPuts(body) };
        Ok(ValidRequest {
            encoded: Cow::Borrowed(&batch.encoded[..]),
            kind,
            has_lease: batch.has_lease,
            conditions,
            counts: Vec::new(),
        })
    }

    fn check_txn(&self) -> Result<(), Rejection> {
        let txn = Txn::decode_request(Bytes::copy_from_slice(&self.encoded)).expect(VALID_ENCODING);
        // `check_size` has limited the operations, before any range was split.
        kv::check_txn(&txn, usize::MAX)
    }
}

/// The check of a request, which runs on the thread that commits.
fn are_true(
    contents: Contents<'_>,
    expired: &Expired,
    conditions: &[Compare],
    counts: &[(engine::KeyRange, u64)],
) -> Result<bool, engine::Error> {
    for (range, count) in counts {
        if contents.count(range, 0)? - expired.count_keys(contents, range)? != *count {
            return Ok(false);
        }
    }
    for condition in conditions {
        if !expired.is_true(contents, condition)? {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(crate) fn check_size(bytes: usize, operations: usize) -> Result<()> {
    if bytes > MAX_WRITE_BYTES {
        return Err(Error::TooLarge { bytes, limit: MAX_WRITE_BYTES });
    }
    if operations > MAX_BATCH_OPERATIONS {
        return Err(Error::TooManyOperations { operations, limit: MAX_BATCH_OPERATIONS });
    }
    Ok(())
}

/// An encoded request of etcd's API. The caller has validated it.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// A `PutRequest`.
    Put(&'a [u8]),
    /// A `DeleteRangeRequest`.
    DeleteRange(&'a [u8]),
    /// A `TxnRequest` that may put.
    Txn(&'a [u8]),
    /// A `TxnRequest` without puts, which is accepted on a full disk.
    TxnWithoutPuts(&'a [u8]),
}

/// Decides whether a request is written. It sees all earlier requests, also those of the same group. It must ignore
/// the keys of the expired leases.
pub type Check = Box<dyn FnOnce(engine::Contents<'_>, &Expired) -> Result<bool, engine::Error> + Send>;

/// Who proposes a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The program. Its request waits while memory is full.
    Caller,
    /// The member itself. Its request never waits for maintenance, which may need the same thread.
    Task,
    /// Like a task, but accepted while the member is closing.
    Close,
}

/// When an entry must be durable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// Before it is published, if the member syncs its writes. No caller can see its effects until then.
    BeforePublishing,
    /// Before it is applied, if the member syncs its writes.
    BeforeApply,
    /// Before it is applied, in every member.
    Always,
}

/// Any request that the member proposes.
#[derive(Clone, Copy)]
pub(crate) struct EncodedRequest<'a> {
    pub(crate) operation: kv::Operation,
    pub(crate) body: &'a [u8],
    pub(crate) space_effect: SpaceEffect,
    pub(crate) origin: Origin,
    pub(crate) routes: Routes,
    /// It is a request of the library whose puts may have leases, also provisional ones.
    pub(crate) has_leases: bool,
}

impl<'a> EncodedRequest<'a> {
    pub(crate) fn new(operation: kv::Operation, body: &'a [u8]) -> EncodedRequest<'a> {
        let routes = if operation == kv::Operation::LeaseRevoke { Routes::Both } else { Routes::OnlyLog };
        EncodedRequest {
            operation,
            body,
            space_effect: operation.space_effect(),
            origin: Origin::Caller,
            routes,
            has_leases: false,
        }
    }

    /// For a request of the library, which may bypass the log: see [`Member::submit`](crate::member::Member::submit).
    pub(crate) fn of_library(request: Request<'a>) -> EncodedRequest<'a> {
        EncodedRequest { routes: Routes::Both, ..request.into() }
    }

    pub(crate) fn durability(&self) -> Durability {
        match (self.operation, self.space_effect) {
            // Once the lessor has no checkpoint, another renewal of that lease returns without an entry.
            (kv::Operation::LeaseCheckpoint, SpaceEffect::Frees) => Durability::BeforeApply,
            // No caller knows the id of a new lease yet, and `Leases` reports the end of one only once it is published.
            (kv::Operation::LeaseGrant | kv::Operation::LeaseRevoke | kv::Operation::LeaseCheckpoint, _)
            | (kv::Operation::Put | kv::Operation::DeleteRange | kv::Operation::Txn, _) => {
                Durability::BeforePublishing
            }
            _ => Durability::Always,
        }
    }

    pub(crate) fn with_leases(self) -> EncodedRequest<'a> {
        EncodedRequest { has_leases: true, ..self }
    }

    pub(crate) fn with_origin(self, origin: Origin) -> EncodedRequest<'a> {
        EncodedRequest { origin, ..self }
    }
}

impl<'a> From<Request<'a>> for EncodedRequest<'a> {
    fn from(request: Request<'a>) -> EncodedRequest<'a> {
        match request {
            Request::Put(body) => EncodedRequest::new(kv::Operation::Put, body),
            Request::DeleteRange(body) => EncodedRequest::new(kv::Operation::DeleteRange, body),
            Request::Txn(body) => EncodedRequest::new(kv::Operation::Txn, body),
            Request::TxnWithoutPuts(body) => EncodedRequest {
                space_effect: SpaceEffect::Frees,
                ..EncodedRequest::new(kv::Operation::Txn, body)
            },
        }
    }
}

/// The result of a write.
#[derive(Clone, Copy, Debug, Default)]
pub struct Response {
    /// The store's revision after the request.
    pub(crate) revision: i64,
    pub(crate) deleted_keys: u64,
    /// How many of the deleted keys had expired before.
    pub(crate) expired_keys: u64,
}

impl Response {
    /// The store's revision after the request.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The keys that a [`Request::DeleteRange`] has deleted, without those that had expired before.
    pub fn live_deleted_keys(&self) -> u64 {
        self.deleted_keys - self.expired_keys
    }
}

impl Reporter for Response {
    fn deleted(&mut self, _revision: i64, keys: u64) {
        self.deleted_keys = keys;
    }
}

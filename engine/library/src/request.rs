//! Encodes writes as etcd's requests, and validates them by the server's rules.

use std::borrow::Cow;
use std::collections::HashMap;

use api::Rejection;
use api::etcdserverpb::Compare;
use bytes::Bytes;
use engine::Contents;
use prost::encoding::message;
use state::kv::{self, Txn};

use crate::key_range::nan_error;
use crate::last_write::keep_last_writes;
use crate::lease::ttl_seconds;
use crate::member::{Check, Exclusive, Expired, Member, Pending, Request};
use crate::operation::{COMPARE, Operation};
use crate::{Batch, Condition, Error, MAX_BATCH_OPERATIONS, MAX_WRITE_BYTES, Result, Revision};

const VALID_ENCODING: &str = "the request was just encoded";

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

/// The variants of [`Request`].
#[derive(Clone, Copy)]
enum Kind {
    Put,
    DeleteRange,
    Txn,
    TxnWithoutPuts,
}

impl Kind {
    fn request(self, encoded: &[u8]) -> Request<'_> {
        match self {
            Kind::Put => Request::Put(encoded),
            Kind::DeleteRange => Request::DeleteRange(encoded),
            Kind::Txn => Request::Txn(encoded),
            Kind::TxnWithoutPuts => Request::TxnWithoutPuts(encoded),
        }
    }
}

impl<'b> ValidRequest<'b> {
    /// One put or delete, without conditions.
    pub(crate) fn single(operation: Operation<'_>) -> Result<ValidRequest<'b>> {
        let bytes = operation.request_len();
        check_size(bytes, 1)?;
        let (key, kind) = match operation {
            Operation::Put { key, .. } => (key, Kind::Put),
            Operation::Delete { key, .. } => (key, Kind::DeleteRange),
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
        let request = kind.request(&encoded);
        if has_lease { member.submit_with_leases(request, check) } else { member.submit(request, check) }
    }

    /// Ends an exclusive transaction with this request, which must have no conditions.
    pub(crate) fn commit_logged(self, writer: Exclusive) -> Result<Revision> {
        let response = writer.commit_logged(self.kind.request(&self.encoded))?;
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
        let kind = if batch.has_put { Kind::Txn } else { Kind::TxnWithoutPuts };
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

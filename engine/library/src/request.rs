//! Encodes writes as etcd's requests, and validates them by the server's rules.

use std::borrow::Cow;
use std::collections::HashMap;

use api::etcdserverpb::Compare;
use bytes::Bytes;
use prost::encoding::message;
use state::kv::{self, Txn};
use state::local::{Check, LocalMember, Pending, Request};
use state::status::{self, Status};

use crate::last_write::keep_last_writes;
use crate::operation::{COMPARE, Operation};
use crate::{Batch, Condition, Error, MAX_BATCH_OPERATIONS, MAX_WRITE_BYTES, Result};

const VALID_ENCODING: &str = "the request was just encoded";

/// An encoded request that a server would accept, apart from its size.
pub(crate) struct ValidRequest<'b> {
    encoded: Cow<'b, [u8]>,
    kind: fn(&[u8]) -> Request<'_>,
    /// They are checked before the request is written, so the log does not need them.
    conditions: Vec<Compare>,
    /// Further conditions: the number of keys that each range must have.
    counts: Vec<(engine::KeyRange, u64)>,
}

impl<'b> ValidRequest<'b> {
    pub(crate) fn single(operation: Operation<'_>) -> Result<ValidRequest<'b>> {
        let bytes = operation.request_len();
        check_size(bytes, 1)?;
        let (key, kind): (_, fn(&[u8]) -> Request<'_>) = match operation {
            Operation::Put { key, .. } => (key, |bytes| Request::Put(bytes)),
            Operation::Delete { key, .. } => (key, |bytes| Request::DeleteRange(bytes)),
        };
        // An `Operation` cannot break the server's other rules.
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }
        let mut encoded = Vec::with_capacity(bytes);
        operation.encode_request(&mut encoded);
        Ok(ValidRequest { encoded: encoded.into(), kind, conditions: Vec::new(), counts: Vec::new() })
    }

    pub(crate) fn txn(conditions: &[Condition], batch: &'b Batch) -> Result<ValidRequest<'b>> {
        let request = ValidRequest::encode_txn(conditions, batch)?;
        if batch.has_distinct_keys() {
            debug_assert_eq!(request.check_txn(), Ok(()));
            return Ok(request);
        }
        match request.check_txn() {
            Err(status) if status == status::DUPLICATE_KEY => {}
            // The server's check ignores deletes without an end, as etcd's does.
            Ok(()) if batch.has_unbounded_delete && batch.has_put => {}
            checked => return checked.map(|()| request).map_err(rejection),
        }
        let encoded = Vec::from(keep_last_writes(Bytes::copy_from_slice(&request.encoded))).into();
        let request = ValidRequest { encoded, ..request };
        request.check_txn().map_err(rejection)?;
        Ok(request)
    }

    pub(crate) fn if_counts(self, counts: HashMap<engine::KeyRange, u64>) -> ValidRequest<'b> {
        ValidRequest { counts: Vec::from_iter(counts), ..self }
    }

    /// Requests are applied in the order of these calls. A false condition makes the response `None`.
    pub(crate) fn submit(self, member: &LocalMember) -> Result<Pending<'_>> {
        let ValidRequest { encoded, kind, conditions, counts } = self;
        let check = (!conditions.is_empty() || !counts.is_empty()).then(|| -> Check {
            Box::new(move |contents| {
                for (range, count) in &counts {
                    if contents.count(range, 0)? != *count {
                        return Ok(false);
                    }
                }
                kv::all_succeed(contents, &conditions).map(|(all, _)| all)
            })
        });
        member.submit(kind(&encoded), check).map_err(Error::from_member)
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.encoded.len()
    }

    fn encode_txn(conditions: &[Condition], batch: &'b Batch) -> Result<ValidRequest<'b>> {
        let compares = conditions.iter().map(|condition| message::encoded_len(COMPARE, &condition.0));
        let bytes = compares.fold(batch.size_bytes(), usize::saturating_add);
        check_size(bytes, batch.len().max(conditions.len()))?;
        if conditions.iter().any(|condition| condition.0.key.is_empty()) {
            return Err(Error::EmptyKey);
        }
        let conditions = conditions.iter().map(|condition| condition.0.clone()).collect();
        let kind: fn(&[u8]) -> Request<'_> = match batch.has_put {
            true => |bytes| Request::Txn(bytes),
            false => |bytes| Request::TxnWithoutPuts(bytes),
        };
        Ok(ValidRequest { encoded: Cow::Borrowed(&batch.encoded[..]), kind, conditions, counts: Vec::new() })
    }

    fn check_txn(&self) -> Result<(), Status> {
        let txn = Txn::decode_request(Bytes::copy_from_slice(&self.encoded)).expect(VALID_ENCODING);
        // `check_size` has limited the operations, before any range was split.
        kv::check_txn(&txn, usize::MAX)
    }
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

fn rejection(status: Status) -> Error {
    if status == status::EMPTY_KEY {
        Error::EmptyKey
    } else {
        Error::Rejected { reason: status.message.into_owned() }
    }
}

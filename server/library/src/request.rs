//! Encodes writes as etcd's requests, and validates them with the server's functions.

use api::etcdserverpb::{DeleteRangeRequest, PutRequest};
use bytes::Bytes;
use prost::Message as _;
use prost::encoding::message;
use state::kv::{self, Txn};
use state::local::Request;
use state::status::{self, Status};

use crate::last_write::keep_last_writes;
use crate::operation::{COMPARE, Operation};
use crate::{Batch, Condition, Error, MAX_BATCH_OPERATIONS, MAX_WRITE_BYTES, Result};

const VALID_ENCODING: &str = "the request was just encoded";

/// An encoded request that a server would accept, apart from its size.
pub(crate) struct ValidRequest {
    encoded: Bytes,
    kind: fn(&[u8]) -> Request<'_>,
}

impl ValidRequest {
    pub(crate) fn single(operation: Operation<'_>) -> Result<ValidRequest> {
        let bytes = operation.request_len();
        check_size(bytes, 1)?;
        let mut encoded = Vec::with_capacity(bytes);
        operation.encode_request(&mut encoded);
        let encoded = Bytes::from(encoded);
        match operation {
            Operation::Put { .. } => {
                let put = PutRequest::decode(encoded.clone()).expect(VALID_ENCODING);
                kv::check_put(&put).map_err(rejection)?;
                Ok(ValidRequest { encoded, kind: |bytes| Request::Put(bytes) })
            }
            Operation::Delete { .. } => {
                let delete = DeleteRangeRequest::decode(encoded.clone()).expect(VALID_ENCODING);
                kv::check_delete(&delete).map_err(rejection)?;
                Ok(ValidRequest { encoded, kind: |bytes| Request::DeleteRange(bytes) })
            }
        }
    }

    pub(crate) fn txn(conditions: &[Condition], batch: &Batch) -> Result<ValidRequest> {
        let request = ValidRequest::encode_txn(conditions, batch)?;
        match request.check_txn() {
            Err(status) if status == status::DUPLICATE_KEY => {}
            // The server's check ignores deletes without an end, as etcd's does.
            Ok(()) if batch.has_unbounded_delete && batch.has_put => {}
            checked => return checked.map(|()| request).map_err(rejection),
        }
        let request = ValidRequest { encoded: keep_last_writes(request.encoded), ..request };
        request.check_txn().map_err(rejection)?;
        Ok(request)
    }

    pub(crate) fn as_request(&self) -> Request<'_> {
        (self.kind)(&self.encoded)
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.encoded.len()
    }

    fn encode_txn(conditions: &[Condition], batch: &Batch) -> Result<ValidRequest> {
        let compares = conditions.iter().map(|condition| message::encoded_len(COMPARE, &condition.0));
        let bytes = compares.fold(batch.size_bytes(), usize::saturating_add);
        check_size(bytes, batch.len().max(conditions.len()))?;
        let mut encoded = Vec::with_capacity(bytes);
        for condition in conditions {
            message::encode(COMPARE, &condition.0, &mut encoded);
        }
        encoded.extend_from_slice(&batch.encoded);
        let kind: fn(&[u8]) -> Request<'_> = match batch.has_put {
            true => |bytes| Request::Txn(bytes),
            false => |bytes| Request::TxnWithoutPuts(bytes),
        };
        Ok(ValidRequest { encoded: encoded.into(), kind })
    }

    fn check_txn(&self) -> Result<(), Status> {
        let txn = Txn::decode_request(self.encoded.clone()).expect(VALID_ENCODING);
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

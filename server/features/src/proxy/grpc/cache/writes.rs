//! Which cached reads a request may change.

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use api::v3electionpb::{CampaignRequest, LeaderKey, ProclaimRequest, ResignRequest};
use api::v3lockpb::{LockRequest, UnlockRequest};
use bytes::Bytes;
use net::front::grpc::Method;
use prost::{DecodeError, Message};

use crate::proxy::upstream::is_read;

/// A transaction with more writes clears the cache, which is quicker than a search for each.
const MAX_RANGES: usize = 128;

/// The keys from `start` up to `end`, which is not included.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::proxy::grpc) struct KeyRange {
    pub(super) start: Vec<u8>,
    /// `None` for all keys from `start`.
    pub(super) end: Option<Vec<u8>>,
}

impl KeyRange {
    /// From the `key` and `range_end` of a request.
    pub(super) fn new(key: &[u8], range_end: &[u8]) -> KeyRange {
        let end = match range_end {
            b"" => Some([key, b"\0"].concat()),
            b"\0" => None,
            end => Some(end.to_vec()),
        };
        KeyRange { start: key.to_vec(), end }
    }

    pub(super) fn overlaps(&self, other: &KeyRange) -> bool {
        let starts_before =
            |one: &KeyRange, other: &KeyRange| other.end.as_ref().is_none_or(|end| one.start < *end);
        starts_before(self, other) && starts_before(other, self)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(in crate::proxy::grpc) enum Writes {
    Ranges(Vec<KeyRange>),
    /// Unknown keys, the history, or permissions.
    Everything,
}

impl Writes {
    pub(in crate::proxy::grpc) fn of(method: Method, request: Bytes) -> Writes {
        match ranges(method, request) {
            Ok(Some(ranges)) if ranges.len() <= MAX_RANGES => Writes::Ranges(ranges),
            _ => Writes::Everything,
        }
    }
}

fn ranges(method: Method, request: Bytes) -> Result<Option<Vec<KeyRange>>, DecodeError> {
    let single = |key: &[u8]| vec![KeyRange::new(key, b"")];
    let waiters = |name: &[u8]| vec![KeyRange::new(&[name, b"/"].concat(), &[name, b"0"].concat())];
    let leader = |leader: Option<LeaderKey>| single(&leader.unwrap_or_default().key);
    Ok(Some(match method {
        Method::Put => single(&PutRequest::decode(request)?.key),
        Method::DeleteRange => {
            let DeleteRangeRequest { key, range_end, .. } = DeleteRangeRequest::decode(request)?;
            vec![KeyRange::new(&key, &range_end)]
        }
        Method::Txn => txn_ranges(&TxnRequest::decode(request)?),
        Method::Lock => waiters(&LockRequest::decode(request)?.name),
        Method::Campaign => waiters(&CampaignRequest::decode(request)?.name),
        Method::Unlock => single(&UnlockRequest::decode(request)?.key),
        Method::Proclaim => leader(ProclaimRequest::decode(request)?.leader),
        Method::Resign => leader(ResignRequest::decode(request)?.leader),
        Method::LeaseGrant => Vec::new(),
        _ if is_read(method) => Vec::new(),
        _ => return Ok(None),
    }))
}

/// The writes of both branches. The decoder has limited the depth.
fn txn_ranges(txn: &TxnRequest) -> Vec<KeyRange> {
    let of_op = |request: &Request| match request {
        Request::RequestRange(_) => Vec::new(),
        Request::RequestPut(put) => vec![KeyRange::new(&put.key, b"")],
        Request::RequestDeleteRange(delete) => vec![KeyRange::new(&delete.key, &delete.range_end)],
        Request::RequestTxn(nested) => txn_ranges(nested),
    };
    txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()).flat_map(of_op).collect()
}

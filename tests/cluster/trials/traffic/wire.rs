//! Converts recorded requests to RPCs, and RPC responses to recorded ones.

use api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request as OpRequest;
use api::etcdserverpb::response_op::Response as OpResponse;
use api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use api::mvccpb::KeyValue;
use bytes::Bytes;
use cluster_tests::Client;
use tonic::Status;

use crate::history::{Op, Request, Response};

pub(super) async fn send(client: &Client, request: &Request) -> Result<Response, Status> {
    let mut kv = client.kv();
    Ok(decode(match encode(request) {
        OpRequest::RequestRange(range) => OpResponse::ResponseRange(kv.range(range).await?.into_inner()),
        OpRequest::RequestPut(put) => OpResponse::ResponsePut(kv.put(put).await?.into_inner()),
        OpRequest::RequestDeleteRange(delete) => {
            OpResponse::ResponseDeleteRange(kv.delete_range(delete).await?.into_inner())
        }
        OpRequest::RequestTxn(txn) => OpResponse::ResponseTxn(kv.txn(txn).await?.into_inner()),
    }))
}

fn encode(request: &Request) -> OpRequest {
    let one = |op: &Op| match op.clone() {
        Op::Get { keys, revision, limit } => OpRequest::RequestRange(RangeRequest {
            key: keys.start(),
            range_end: keys.end(),
            revision,
            limit: limit as i64,
            serializable: request.serializable,
            ..Default::default()
        }),
        Op::Put { key, value, lease } => {
            OpRequest::RequestPut(PutRequest { key, value, lease, prev_kv: true, ..Default::default() })
        }
        Op::Delete(keys) => OpRequest::RequestDeleteRange(DeleteRangeRequest {
            key: keys.start(),
            range_end: keys.end(),
            prev_kv: true,
        }),
    };
    if let (None, [only]) = (&request.guard, &request.then[..]) {
        return one(only);
    }
    let branch = |ops: &[Op]| ops.iter().map(|op| RequestOp { request: Some(one(op)) }).collect();
    let compare = request.guard.iter().map(|(key, revision)| Compare {
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(*revision)),
        ..Default::default()
    });
    OpRequest::RequestTxn(TxnRequest {
        compare: compare.collect(),
        success: branch(&request.then),
        failure: branch(&request.otherwise),
    })
}

fn decode(response: OpResponse) -> Response {
    let (header, succeeded, found) = match response {
        OpResponse::ResponseRange(range) => (range.header, true, vec![detach(range.kvs)]),
        OpResponse::ResponsePut(put) => (put.header, true, vec![detach(put.prev_kv)]),
        OpResponse::ResponseDeleteRange(delete) => (delete.header, true, vec![detach(delete.prev_kvs)]),
        OpResponse::ResponseTxn(txn) => {
            let found =
                txn.responses.into_iter().filter_map(|op| op.response).flat_map(|op| decode(op).found);
            (txn.header, txn.succeeded, found.collect())
        }
    };
    Response { revision: header.unwrap_or_default().revision, succeeded, found }
}

/// Copies the bytes, so that the history does not retain the receive buffer of every call.
fn detach(kvs: impl IntoIterator<Item = KeyValue>) -> Vec<KeyValue> {
    let copy = Bytes::copy_from_slice;
    kvs.into_iter().map(|kv| KeyValue { key: copy(&kv.key), value: copy(&kv.value), ..kv }).collect()
}

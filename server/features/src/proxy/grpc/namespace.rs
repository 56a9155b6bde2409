//! `--namespace`: adds a prefix to every key in a request, and removes it from every key in a response.

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use api::mvccpb::KeyValue;
use api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ResignRequest,
};
use api::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use bytes::Bytes;
use net::front::grpc::{Method, Status};
use prost::Message;

#[derive(Clone)]
pub(super) struct Namespace {
    prefix: Bytes,
    /// The first key after all keys with the prefix.
    end: Bytes,
}

impl Namespace {
    /// An empty prefix changes nothing.
    pub(super) fn new(prefix: &str) -> Namespace {
        let mut end = prefix.as_bytes().to_vec();
        match end.last_mut() {
            // UTF-8 has no byte 0xff.
            Some(last) => *last += 1,
            None => end.push(0),
        }
        Namespace { prefix: prefix.to_owned().into(), end: end.into() }
    }

    /// A request that cannot be decoded is rejected, because its keys might be outside of the namespace.
    pub(super) fn request(&self, method: Method, message: Bytes) -> Result<Bytes, Status> {
        match method {
            _ if self.prefix.is_empty() => Ok(message),
            Method::Range | Method::RangeStream => rewrite(message, |range: &mut RangeRequest| {
                self.add_to_range(&mut range.key, &mut range.range_end)
            }),
            Method::Put => rewrite(message, |put: &mut PutRequest| self.add_to_key(&mut put.key)),
            Method::DeleteRange => rewrite(message, |delete: &mut DeleteRangeRequest| {
                self.add_to_range(&mut delete.key, &mut delete.range_end)
            }),
            Method::Txn => rewrite(message, |txn| self.add_to_txn(txn)),
            Method::Lock => rewrite(message, |lock: &mut LockRequest| self.add(&mut lock.name)),
            Method::Unlock => rewrite(message, |unlock: &mut UnlockRequest| self.add_to_key(&mut unlock.key)),
            Method::Campaign => {
                rewrite(message, |campaign: &mut CampaignRequest| self.add(&mut campaign.name))
            }
            Method::Leader | Method::Observe => {
                rewrite(message, |leader: &mut LeaderRequest| self.add(&mut leader.name))
            }
            Method::Proclaim => {
                rewrite(message, |proclaim: &mut ProclaimRequest| self.add_to_leader(&mut proclaim.leader))
            }
            Method::Resign => {
                rewrite(message, |resign: &mut ResignRequest| self.add_to_leader(&mut resign.leader))
            }
            _ => Ok(message),
        }
    }

    pub(super) fn response(&self, method: Method, message: Bytes) -> Result<Bytes, Status> {
        match method {
            _ if self.prefix.is_empty() => Ok(message),
            Method::Range => rewrite(message, |range: &mut RangeResponse| self.strip_all(&mut range.kvs)),
            Method::RangeStream => rewrite(message, |part: &mut RangeStreamResponse| {
                self.strip_all(part.range_response.iter_mut().flat_map(|range| &mut range.kvs))
            }),
            Method::Put => rewrite(message, |put: &mut PutResponse| self.strip_all(&mut put.prev_kv)),
            Method::DeleteRange => {
                rewrite(message, |delete: &mut DeleteRangeResponse| self.strip_all(&mut delete.prev_kvs))
            }
            Method::Txn => rewrite(message, |txn| self.strip_txn(txn)),
            Method::LeaseTimeToLive => rewrite(message, |lease: &mut LeaseTimeToLiveResponse| {
                lease.keys.retain(|key| key.len() > self.prefix.len() && key.starts_with(&self.prefix));
                lease.keys.iter_mut().for_each(|key| self.strip(key));
            }),
            Method::Lock => rewrite(message, |lock: &mut LockResponse| self.strip(&mut lock.key)),
            Method::Campaign => rewrite(message, |campaign: &mut CampaignResponse| {
                if let Some(leader) = &mut campaign.leader {
                    self.strip(&mut leader.name);
                    self.strip(&mut leader.key);
                }
            }),
            Method::Leader | Method::Observe => {
                rewrite(message, |leader: &mut LeaderResponse| self.strip_all(&mut leader.kv))
            }
            _ => Ok(message),
        }
    }

    /// Moves a range into the namespace. "All keys from here" ends where the namespace ends.
    pub(super) fn add_to_range(&self, key: &mut Bytes, end: &mut Bytes) {
        match &end[..] {
            b"" => {}
            b"\0" => *end = self.end.clone(),
            _ => self.add(end),
        }
        if key.is_empty() {
            end.clear();
        }
        self.add_to_key(key);
    }

    pub(super) fn strip_all<'a>(&self, kvs: impl IntoIterator<Item = &'a mut KeyValue>) {
        kvs.into_iter().for_each(|kv| self.strip(&mut kv.key));
    }

    fn add(&self, name: &mut Bytes) {
        *name = [&self.prefix[..], name].concat().into();
    }

    /// An empty key stays empty, so that the member rejects it.
    fn add_to_key(&self, key: &mut Bytes) {
        if !key.is_empty() {
            self.add(key);
        }
    }

    fn add_to_leader(&self, leader: &mut Option<LeaderKey>) {
        if let Some(leader) = leader {
            self.add(&mut leader.name);
            self.add_to_key(&mut leader.key);
        }
    }

    /// The decoder has limited the depth.
    fn add_to_txn(&self, txn: &mut TxnRequest) {
        for compare in &mut txn.compare {
            self.add_to_range(&mut compare.key, &mut compare.range_end);
        }
        for request in txn.success.iter_mut().chain(&mut txn.failure).filter_map(|op| op.request.as_mut()) {
            match request {
                Request::RequestRange(range) => self.add_to_range(&mut range.key, &mut range.range_end),
                Request::RequestPut(put) => self.add_to_key(&mut put.key),
                Request::RequestDeleteRange(delete) => {
                    self.add_to_range(&mut delete.key, &mut delete.range_end)
                }
                Request::RequestTxn(nested) => self.add_to_txn(nested),
            }
        }
    }

    fn strip(&self, key: &mut Bytes) {
        if key.starts_with(&self.prefix) {
            *key = key.slice(self.prefix.len()..);
        }
    }

    fn strip_txn(&self, txn: &mut TxnResponse) {
        for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
            match response {
                Response::ResponseRange(range) => self.strip_all(&mut range.kvs),
                Response::ResponsePut(put) => self.strip_all(&mut put.prev_kv),
                Response::ResponseDeleteRange(delete) => self.strip_all(&mut delete.prev_kvs),
                Response::ResponseTxn(nested) => self.strip_txn(nested),
            }
        }
    }
}

fn rewrite<M: Message + Default>(message: Bytes, change: impl FnOnce(&mut M)) -> Result<Bytes, Status> {
    let mut message = M::decode(message).map_err(|error| Status::undecodable(&error))?;
    change(&mut message);
    Ok(message.encode_to_vec().into())
}

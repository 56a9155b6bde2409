//! The model of the keys and leases: every version of every key. It shares no code with the member.
//!
//! It expects valid requests, because validation does not depend on the store, and the twin run compares it with etcd's.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::response_op::Response as OpResponse;
use api::etcdserverpb::*;
use api::mvccpb::KeyValue;
use bytes::Bytes;
use tests::twin::{Request, Response};
use tonic::{Code, Status};

/// One of etcd's errors.
#[derive(Clone, Copy)]
pub(crate) struct Rejection(Code, &'static str);

pub(crate) const COMPACTED: Rejection =
    Rejection(Code::OutOfRange, "mvcc: required revision has been compacted");
pub(crate) const NO_SPACE: Rejection = Rejection(Code::ResourceExhausted, "mvcc: database space exceeded");
const FUTURE: Rejection = Rejection(Code::OutOfRange, "mvcc: required revision is a future revision");
const KEY_NOT_FOUND: Rejection = Rejection(Code::InvalidArgument, "key not found");
const LEASE_NOT_FOUND: Rejection = Rejection(Code::NotFound, "requested lease not found");
const LEASE_EXISTS: Rejection = Rejection(Code::FailedPrecondition, "lease already exists");
const TTL_TOO_LARGE: Rejection = Rejection(Code::OutOfRange, "too large lease TTL");
const MAX_TTL: i64 = 9_000_000_000;

impl Rejection {
    pub(crate) fn response(self) -> Response {
        Status::new(self.0, format!("etcdserver: {}", self.1)).into()
    }
}

pub(crate) struct Model {
    /// The versions of each key, oldest first. A deletion has version 0. Compaction removes nothing here.
    keys: BTreeMap<Bytes, Vec<KeyValue>>,
    /// The TTL of each lease.
    pub(crate) leases: BTreeMap<i64, i64>,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    /// The revision of the last physical compaction.
    pub(crate) freed: i64,
}

/// The index has only this much of a key.
pub(crate) const INDEXED_KEY_BYTES: usize = 1792;
/// A compaction moves smaller records to the base. Of the others the base has only the key.
pub(crate) const KEPT_RECORD_BYTES: usize = 32 << 10;

/// Whether `key` is in the range of a request.
pub(crate) fn contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}

impl Model {
    pub(crate) fn new() -> Model {
        Model { keys: BTreeMap::new(), leases: BTreeMap::new(), revision: 1, compacted: -1, freed: -1 }
    }

    /// Adds a version that is newer than all others of its key.
    pub(crate) fn record(&mut self, version: KeyValue) {
        self.revision = self.revision.max(version.mod_revision);
        self.keys.entry(version.key.clone()).or_default().push(version);
    }

    /// The keys of a range at a revision.
    pub(crate) fn keys_at(&self, start: &[u8], end: &[u8], revision: i64) -> Vec<&KeyValue> {
        let keys = self.keys.range(Bytes::copy_from_slice(start)..);
        keys.take_while(|(key, _)| contains(start, end, key))
            .filter_map(|(_, versions)| versions.iter().rfind(|kv| kv.mod_revision <= revision))
            .filter(|kv| kv.version > 0)
            .collect()
    }

    pub(crate) fn keys(&self, start: &[u8], end: &[u8]) -> Vec<&KeyValue> {
        self.keys_at(start, end, self.revision)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&KeyValue> {
        self.keys.get(key)?.last().filter(|kv| kv.version > 0)
    }

    /// The versions that a compaction at `revision` leaves, by key.
    pub(crate) fn kept(&self, revision: i64) -> impl Iterator<Item = &KeyValue> {
        self.keys.values().flat_map(move |versions| {
            let newer = versions.partition_point(|kv| kv.mod_revision <= revision);
            let keeps_last =
                versions[..newer].last().is_some_and(|kv| kv.version > 0 || kv.mod_revision == revision);
            &versions[newer - usize::from(keeps_last)..]
        })
    }

    /// Applies a request, and returns the right response.
    pub(crate) fn apply(&mut self, request: &Request) -> Response {
        self.try_apply(request).unwrap_or_else(Rejection::response)
    }

    fn try_apply(&mut self, request: &Request) -> Result<Response, Rejection> {
        let header = header(self.revision);
        Ok(match request {
            Request::Range(range) => Response::Range(RangeResponse { header, ..self.range(range)? }),
            Request::RangeStream(range) => {
                Response::RangeStream(RangeResponse { header, ..self.range(range)? }, true)
            }
            Request::Put(put) => {
                self.check_put(put)?;
                let prev_kv = self.put(put, self.revision + 1).prev_kv;
                Response::Put(PutResponse { header: self.header(), prev_kv })
            }
            Request::DeleteRange(delete) => {
                let response = self.delete(delete, self.revision + 1);
                Response::DeleteRange(DeleteRangeResponse { header: self.header(), ..response })
            }
            Request::Txn(txn) => {
                self.check_txn(txn)?;
                let response = self.txn(txn, self.revision);
                Response::Txn(TxnResponse { header: self.header(), ..response })
            }
            Request::Compact(compact) if compact.revision <= self.compacted => return Err(COMPACTED),
            Request::Compact(compact) if compact.revision > self.revision => return Err(FUTURE),
            Request::Compact(compact) => {
                self.compacted = compact.revision;
                if compact.physical {
                    self.freed = compact.revision;
                }
                Response::Compact(CompactionResponse { header })
            }
            Request::LeaseGrant(grant) if grant.ttl > MAX_TTL => return Err(TTL_TOO_LARGE),
            Request::LeaseGrant(grant) if self.leases.contains_key(&grant.id) => return Err(LEASE_EXISTS),
            &Request::LeaseGrant(LeaseGrantRequest { ttl, id }) => {
                self.leases.insert(id, ttl);
                Response::LeaseGrant(LeaseGrantResponse { header, id, ttl, error: String::new() })
            }
            Request::LeaseRevoke(revoke) => {
                self.leases.get(&revoke.id).ok_or(LEASE_NOT_FOUND)?;
                self.end_lease(revoke.id);
                Response::LeaseRevoke(LeaseRevokeResponse { header: self.header() })
            }
            &Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys }) => {
                let ttl = self.leases.get(&id).copied();
                Response::LeaseTimeToLive(LeaseTimeToLiveResponse {
                    header,
                    id,
                    ttl: ttl.unwrap_or(-1),
                    granted_ttl: ttl.unwrap_or(0),
                    keys: if keys && ttl.is_some() { self.lease_keys(id) } else { Vec::new() },
                })
            }
            &Request::LeaseKeepAlive(id) => {
                let ttl = self.leases.get(&id).copied().unwrap_or(0);
                Response::LeaseKeepAlive(Some(LeaseKeepAliveResponse { header, id, ttl }))
            }
            Request::LeaseLeases => {
                let leases = self.leases.keys().map(|id| LeaseStatus { id: *id }).collect();
                Response::LeaseLeases(LeaseLeasesResponse { header, leases })
            }
            _ => unreachable!("the model has no {}", request.name()),
        })
    }

    pub(crate) fn end_lease(&mut self, id: i64) {
        let revision = self.revision + 1;
        for key in self.lease_keys(id) {
            self.record(KeyValue { key, mod_revision: revision, ..KeyValue::default() });
        }
        self.leases.remove(&id);
    }

    fn lease_keys(&self, id: i64) -> Vec<Bytes> {
        self.keys(b"\0", b"\0").into_iter().filter(|kv| kv.lease == id).map(|kv| kv.key.clone()).collect()
    }

    fn header(&self) -> Option<ResponseHeader> {
        header(self.revision)
    }

    /// The header of an operation in a transaction.
    fn inner_header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision, ..ResponseHeader::default() })
    }

    fn check_revision(&self, revision: i64) -> Result<(), Rejection> {
        match revision {
            0 => Ok(()),
            _ if revision > self.revision => Err(FUTURE),
            _ if revision < self.compacted => Err(COMPACTED),
            _ => Ok(()),
        }
    }

    fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Rejection> {
        let revision = if request.revision > 0 { request.revision } else { self.revision };
        self.check_revision(revision)?;
        let mut kvs = self.keys_at(&request.key, &request.range_end, revision);
        let count = kvs.len() as i64;
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        if request.count_only {
            kvs.clear();
        }
        // etcd then sorts only the first keys.
        if request.sort_order() == SortOrder::None && !has_filter(request) {
            kvs.truncate(limit.saturating_add(1));
        }
        let is_within = |number, min, max| (min == 0 || number >= min) && (max == 0 || number <= max);
        kvs.retain(|kv| {
            is_within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
                && is_within(kv.create_revision, request.min_create_revision, request.max_create_revision)
        });
        kvs.sort_by(|a, b| {
            let order = match request.sort_target() {
                SortTarget::Key => a.key.cmp(&b.key),
                SortTarget::Version => a.version.cmp(&b.version),
                SortTarget::Create => a.create_revision.cmp(&b.create_revision),
                SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
                SortTarget::Value => a.value.cmp(&b.value),
            };
            if request.sort_order() == SortOrder::Descend { order.reverse() } else { order }
        });
        let more = kvs.len() > limit;
        let mut kvs: Vec<_> = kvs.into_iter().take(limit).cloned().collect();
        if request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        Ok(RangeResponse { header: self.inner_header(), kvs, more, count })
    }

    fn check_put(&self, put: &PutRequest) -> Result<(), Rejection> {
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return Err(LEASE_NOT_FOUND);
        }
        if (put.ignore_value || put.ignore_lease) && self.get(&put.key).is_none() {
            return Err(KEY_NOT_FOUND);
        }
        Ok(())
    }

    pub(crate) fn put(&mut self, put: &PutRequest, revision: i64) -> PutResponse {
        let previous = self.get(&put.key).cloned();
        let old = previous.clone().unwrap_or(KeyValue { create_revision: revision, ..KeyValue::default() });
        self.record(KeyValue {
            key: put.key.clone(),
            create_revision: old.create_revision,
            mod_revision: revision,
            version: old.version + 1,
            value: if put.ignore_value { old.value } else { put.value.clone() },
            lease: if put.ignore_lease { old.lease } else { put.lease },
        });
        PutResponse { header: self.inner_header(), prev_kv: previous.filter(|_| put.prev_kv) }
    }

    pub(crate) fn delete(&mut self, delete: &DeleteRangeRequest, revision: i64) -> DeleteRangeResponse {
        let found: Vec<_> = self.keys(&delete.key, &delete.range_end).into_iter().cloned().collect();
        for kv in &found {
            self.record(KeyValue { key: kv.key.clone(), mod_revision: revision, ..KeyValue::default() });
        }
        let deleted = found.len() as i64;
        let prev_kvs = if delete.prev_kv { found } else { Vec::new() };
        DeleteRangeResponse { header: self.inner_header(), deleted, prev_kvs }
    }

    /// Whether the compares hold at `revision`, and the operations of that branch.
    fn branch<'t>(
        &self,
        txn: &'t TxnRequest,
        revision: i64,
    ) -> (bool, impl Iterator<Item = &'t Op> + use<'t>) {
        let succeeded = txn.compare.iter().all(|compare| {
            match &self.keys_at(&compare.key, &compare.range_end, revision)[..] {
                [] => compare.target() != CompareTarget::Value && holds(compare, &KeyValue::default()),
                kvs => kvs.iter().all(|kv| holds(compare, kv)),
            }
        });
        (succeeded, if succeeded { &txn.success } else { &txn.failure }.iter().flat_map(|op| &op.request))
    }

    fn check_txn(&self, txn: &TxnRequest) -> Result<(), Rejection> {
        self.branch(txn, self.revision).1.try_for_each(|op| match op {
            Op::RequestRange(range) => self.check_revision(range.revision),
            Op::RequestPut(put) => self.check_put(put),
            Op::RequestDeleteRange(_) => Ok(()),
            Op::RequestTxn(nested) => self.check_txn(nested),
        })
    }

    /// All compares see the revision `start`, and all writes get the next one.
    fn txn(&mut self, txn: &TxnRequest, start: i64) -> TxnResponse {
        let (succeeded, ops) = self.branch(txn, start);
        let responses = ops.map(|op| match op {
            Op::RequestRange(range) => OpResponse::ResponseRange(self.range(range).ok().unwrap()),
            Op::RequestPut(put) => OpResponse::ResponsePut(self.put(put, start + 1)),
            Op::RequestDeleteRange(delete) => OpResponse::ResponseDeleteRange(self.delete(delete, start + 1)),
            Op::RequestTxn(nested) => OpResponse::ResponseTxn(self.txn(nested, start)),
        });
        let responses = responses.map(|response| ResponseOp { response: Some(response) }).collect();
        TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses }
    }
}

/// As the twin run masks it.
fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { cluster_id: 1, member_id: 1, revision, raft_term: 1 })
}

pub(crate) fn has_filter(range: &RangeRequest) -> bool {
    [range.min_mod_revision, range.max_mod_revision, range.min_create_revision, range.max_create_revision]
        != [0; 4]
}

/// An operand for another target counts as zero or empty.
fn holds(compare: &Compare, kv: &KeyValue) -> bool {
    let order = match (compare.target(), &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(number))) => kv.version.cmp(number),
        (CompareTarget::Version, _) => kv.version.cmp(&0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(number))) => kv.create_revision.cmp(number),
        (CompareTarget::Create, _) => kv.create_revision.cmp(&0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(number))) => kv.mod_revision.cmp(number),
        (CompareTarget::Mod, _) => kv.mod_revision.cmp(&0),
        (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => kv.lease.cmp(number),
        (CompareTarget::Lease, _) => kv.lease.cmp(&0),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => kv.value.cmp(value),
        (CompareTarget::Value, _) => kv.value.len().cmp(&0),
    };
    match compare.result() {
        CompareResult::Equal => order == Ordering::Equal,
        CompareResult::NotEqual => order != Ordering::Equal,
        CompareResult::Greater => order == Ordering::Greater,
        CompareResult::Less => order == Ordering::Less,
    }
}

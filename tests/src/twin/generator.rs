//! Generates requests: mostly valid ones on a few keys, so that they interact, and every kind of invalid one.

use std::collections::BTreeSet;

use api::etcdserverpb::compare::TargetUnion;
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{
    AlarmMember, AlarmType, CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest,
};
use bytes::Bytes;

use super::request::{Request, Response};
use crate::SeededRng;

/// The watch streams of each server: the log watcher, arbitrary watchers, and watchers without a future start revision.
pub(super) const LOG: usize = 0;
pub(super) const ANY: usize = 1;
pub(super) const PRESENT: usize = 2;

const MAX_WATCHERS: usize = 40;
pub(super) const LEASES: [i64; 8] = [1, 2, 3, 77, 1000, 0x7fff_ffff, 0x1234_5678_9abc, i64::MAX];

/// What the generator knows about the state of the servers.
#[derive(Debug, Default)]
pub(super) struct KnownState {
    pub(super) revision: i64,
    pub(super) compacted: i64,
    pub(super) compactions: BTreeSet<i64>,
    /// Ids of the open watchers, by stream.
    pub(super) watchers: [Vec<i64>; 3],
}

impl KnownState {
    pub(super) fn update(&mut self, request: &Request, response: &Response) {
        if let Response::Other(summary) = response {
            self.revision = self.revision.max(summary.revision);
        }
        let header = match response {
            Response::Range(a) => &a.header,
            Response::Put(a) => &a.header,
            Response::DeleteRange(a) => &a.header,
            Response::Txn(a) => &a.header,
            Response::LeaseRevoke(a) => &a.header,
            Response::Compact(a) => {
                if let Request::Compact(request) = request {
                    self.compacted = request.revision;
                    self.compactions.insert(request.revision);
                }
                &a.header
            }
            _ => &None,
        };
        if let Some(header) = header {
            self.revision = self.revision.max(header.revision);
        }
    }
}

#[derive(Debug)]
pub(super) struct Generator {
    rng: SeededRng,
    keys: Vec<Bytes>,
    /// The keys that the current txn already writes, to keep most txns valid.
    taken: Vec<Bytes>,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        let mut keys: Vec<Bytes> = [
            &b"a"[..],
            b"b",
            b"c",
            b"aa",
            b"ab",
            b"ab\0",
            b"b\xff",
            b"\0",
            b"\0\0",
            b"\xff",
            b"\xff\xff",
            b"k",
            b"\x80\x81",
            b"key/",
            b"not utf-8 \xc3\x28",
        ]
        .into_iter()
        .map(Bytes::from_static)
        .collect();
        keys.extend((0..8).map(|n| Bytes::from(format!("key/{n}"))));
        // Also keys longer than the engine's tree stores inline, which differ only at the end or are prefixes of each
        // other.
        keys.extend([300, 1792, 1793, 2500, 70_000].map(|length| Bytes::from(vec![b'z'; length])));
        keys.extend([1, 2].map(|end| Bytes::from([&[b'z'; 2499][..], &[end]].concat())));
        Self { rng: SeededRng::new(seed), keys, taken: Vec::new() }
    }

    pub(super) fn add_keys(&mut self, keys: impl IntoIterator<Item = Bytes>) {
        self.keys.extend(keys);
    }

    pub(super) fn next(&mut self, known: &KnownState) -> Request {
        match self.rng.weighted(&[24, 4, 28, 5, 18, 1, 4, 2, 2, 3, 1, 2, 1, 3, 2, 1, 1]) {
            0 => Request::Range(self.range(known)),
            1 => Request::RangeStream(self.range_stream(known)),
            2 => Request::Put(self.put()),
            3 => Request::DeleteRange(self.delete()),
            4 => self.whole_txn(known),
            5 if self.rng.one_in(2) => Request::Compact(self.compact(known)),
            5 => Request::HashKv(HashKvRequest { revision: self.hash_revision(known) }),
            6 => Request::LeaseGrant(self.grant()),
            7 => Request::LeaseRoundTrip(self.brief_grant()),
            8 => Request::LeaseRevoke(LeaseRevokeRequest { id: self.lease() }),
            9 => Request::LeaseTimeToLive(LeaseTimeToLiveRequest {
                id: self.lease(),
                keys: self.rng.one_in(2),
            }),
            10 => Request::LeaseLeases,
            11 => Request::LeaseKeepAlive(self.lease()),
            12 => Request::Progress,
            13 => self.watch(known),
            14 => self.cancel(known),
            15 => Request::HashKv(HashKvRequest { revision: 0 }),
            _ => self.under_alarms(known),
        }
    }

    /// Alarms for this member or for others, of types that do or do not reject requests.
    fn under_alarms(&mut self, known: &KnownState) -> Request {
        let alarms: Vec<_> = (0..=self.rng.below(3))
            .map(|_| AlarmMember {
                member_id: *self.rng.pick(&[0, 5, u64::MAX]),
                alarm: *self.rng.pick(&[0, 1, 1, 2, 7]),
            })
            .collect();
        let is_corrupt = alarms.iter().any(|alarm| alarm.alarm == AlarmType::Corrupt as i32);
        let requests = (0..self.rng.below(8)).map(|_| match self.rng.below(7) {
            0 => Request::Range(self.range(known)),
            1 => Request::Put(self.put()),
            2 => Request::DeleteRange(self.delete()),
            3 => Request::LeaseGrant(self.grant()),
            4 => Request::LeaseRevoke(LeaseRevokeRequest { id: self.lease() }),
            // Only if it will be rejected: a successful compaction needs a barrier first.
            5 if is_corrupt => Request::Compact(self.compact(known)),
            _ => self.whole_txn(known),
        });
        let requests = requests.collect();
        Request::UnderAlarms(alarms, requests)
    }

    fn whole_txn(&mut self, known: &KnownState) -> Request {
        self.taken.clear();
        let mut txn = self.txn(known, 3);
        if deletes_to_the_end(&txn) {
            clear_ignore_flags(&mut txn);
        }
        Request::Txn(txn)
    }

    fn key(&mut self) -> Bytes {
        if self.rng.one_in(150) { Bytes::new() } else { self.rng.pick(&self.keys).clone() }
    }

    fn range_end(&mut self, key: &Bytes) -> Bytes {
        match self.rng.weighted(&[6, 2, 2, 2]) {
            0 => Bytes::new(),
            1 => Bytes::from_static(b"\0"),
            2 => self.key(),
            _ => {
                let mut end = key.to_vec();
                match end.last_mut() {
                    Some(last) if *last < 0xff => *last += 1,
                    _ => end = vec![0],
                }
                end.into()
            }
        }
    }

    fn value(&mut self) -> Bytes {
        let length = match self.rng.weighted(&[20, 150, 25, 1]) {
            0 => 0,
            1 => 1 + self.rng.below(30),
            2 => self.rng.below(2000),
            _ => self.rng.below(100_000),
        };
        // There are few distinct short values, so that comparisons by value can match.
        if length < 4 { vec![b'v'; length].into() } else { self.rng.bytes(length).into() }
    }

    fn lease(&mut self) -> i64 {
        match self.rng.below(40) {
            0 => 0,
            1 => -1,
            2 => 999_999,
            _ => *self.rng.pick(&LEASES),
        }
    }

    /// Mostly the current revision, sometimes an old, compacted, future or invalid one.
    fn revision(&mut self, known: &KnownState) -> i64 {
        match self.rng.weighted(&[40, 6, 25, 3, 3, 2, 1, 1]) {
            0 => 0,
            1 => known.revision,
            2 => self.rng.between(known.compacted.max(1).min(known.revision), known.revision),
            3 => known.compacted,
            4 => known.compacted - 1,
            5 => known.revision + self.rng.between(1, 3),
            6 => -self.rng.between(1, 5),
            _ => i64::MAX,
        }
    }

    /// Avoids compaction revisions: for those etcd returns the hash that it computed during the compaction, once it is
    /// finished.
    fn hash_revision(&mut self, known: &KnownState) -> i64 {
        let revision = self.revision(known);
        if known.compactions.contains(&revision) { 0 } else { revision }
    }

    fn bound(&mut self, known: &KnownState) -> i64 {
        match self.rng.below(12) {
            0 => self.rng.between(1, known.revision.max(1)),
            1 => known.revision - self.rng.between(0, 20),
            2 => -1,
            _ => 0,
        }
    }

    fn range(&mut self, known: &KnownState) -> RangeRequest {
        let key = self.key();
        let sorted = self.rng.one_in(3);
        RangeRequest {
            range_end: if self.rng.one_in(3) { Bytes::new() } else { self.range_end(&key) },
            key,
            limit: match self.rng.below(6) {
                0 => self.rng.between(1, 5),
                1 => self.rng.between(1, 30),
                2 if self.rng.one_in(10) => -1,
                2 if self.rng.one_in(10) => i64::MAX,
                _ => 0,
            },
            revision: self.revision(known),
            sort_order: self.enumeration(sorted, 2),
            sort_target: self.enumeration(sorted, 4),
            serializable: self.rng.one_in(3),
            keys_only: self.rng.one_in(6),
            count_only: self.rng.one_in(10),
            min_mod_revision: self.bound(known),
            max_mod_revision: self.bound(known),
            min_create_revision: self.bound(known),
            max_create_revision: self.bound(known),
        }
    }

    /// 0 to `last` if `wanted`, otherwise 0, and occasionally an invalid value.
    fn enumeration(&mut self, wanted: bool, last: i64) -> i32 {
        let number = match (self.rng.below(200), wanted) {
            (0, _) => *self.rng.pick(&[last + 1, -1, 77, i64::from(i32::MAX)]),
            (_, true) => self.rng.between(0, last),
            _ => 0,
        };
        i32::try_from(number).expect("small")
    }

    fn range_stream(&mut self, known: &KnownState) -> RangeRequest {
        let mut range = self.range(known);
        if !self.rng.one_in(10) {
            // RangeStream rejects sorting and filters, so most requests omit them.
            (range.sort_order, range.sort_target) = (0, 0);
            (range.min_mod_revision, range.max_mod_revision) = (0, 0);
            (range.min_create_revision, range.max_create_revision) = (0, 0);
        }
        if range.sort_order == 0 && (1..=4).contains(&range.sort_target) {
            // etcd accepts this and sorts each chunk separately, so the response would depend on the chunking.
            range.sort_target = 0;
        }
        range
    }

    fn put(&mut self) -> PutRequest {
        let ignore_value = self.rng.one_in(20);
        let ignore_lease = self.rng.one_in(20);
        PutRequest {
            key: self.key(),
            value: if ignore_value && !self.rng.one_in(8) { Bytes::new() } else { self.value() },
            lease: if self.rng.one_in(5) && (!ignore_lease || self.rng.one_in(8)) { self.lease() } else { 0 },
            prev_kv: self.rng.one_in(3),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let key = self.key();
        let range_end = if self.rng.one_in(2) { Bytes::new() } else { self.range_end(&key) };
        DeleteRangeRequest { key, range_end, prev_kv: self.rng.one_in(2) }
    }

    fn txn(&mut self, known: &KnownState, depth: usize) -> TxnRequest {
        let compare = (0..self.rng.below(3)).map(|_| self.compare(known)).collect();
        let before = self.taken.len();
        let mut success = self.branch(known, depth);
        self.taken.truncate(before);
        let failure = self.branch(known, depth);
        if self.rng.one_in(120) {
            // Around the operation limit.
            let count = 127 + self.rng.below(4);
            success = (0..count)
                .map(|n| {
                    let put = PutRequest {
                        key: format!("many/{n:03}").into(),
                        value: self.value(),
                        ..Default::default()
                    };
                    RequestOp {
                        request: Some(if n % 2 == 0 {
                            Op::RequestPut(put)
                        } else {
                            Op::RequestRange(self.range(known))
                        }),
                    }
                })
                .collect();
        }
        TxnRequest { compare, success, failure }
    }

    fn branch(&mut self, known: &KnownState, depth: usize) -> Vec<RequestOp> {
        (0..self.rng.weighted(&[3, 5, 4, 2, 1])).map(|_| self.op(known, depth)).collect()
    }

    fn op(&mut self, known: &KnownState, depth: usize) -> RequestOp {
        let request = match self.rng.weighted(&[60, 100, 25, if depth > 1 { 25 } else { 0 }, 1]) {
            0 => {
                let mut range = self.range(known);
                if !self.rng.one_in(10) {
                    range.revision = 0;
                }
                Some(Op::RequestRange(range))
            }
            1 => {
                let mut put = self.put();
                let mut tries = 0;
                while self.taken.contains(&put.key) && tries < 20 && !self.rng.one_in(30) {
                    put.key = self.key();
                    tries += 1;
                }
                self.taken.push(put.key.clone());
                Some(Op::RequestPut(put))
            }
            2 => {
                let mut delete = self.delete();
                if !self.rng.one_in(4) {
                    delete.range_end = Bytes::new();
                }
                self.taken.push(delete.key.clone());
                Some(Op::RequestDeleteRange(delete))
            }
            3 => Some(Op::RequestTxn(self.txn(known, depth - 1))),
            _ => None,
        };
        RequestOp { request }
    }

    fn compare(&mut self, known: &KnownState) -> Compare {
        let key = self.key();
        let target = self.enumeration(true, 4);
        let number = self.rng.between(0, 3);
        let revision = self.rng.between(0, known.revision);
        // Sometimes the value does not match the target, or is missing.
        let union = if self.rng.one_in(25) { self.enumeration(true, 5) } else { target };
        Compare {
            result: self.enumeration(true, 3),
            target,
            range_end: if self.rng.one_in(3) { self.range_end(&key) } else { Bytes::new() },
            key,
            target_union: match union {
                0 => Some(TargetUnion::Version(number)),
                1 => Some(TargetUnion::CreateRevision(revision)),
                2 => Some(TargetUnion::ModRevision(revision)),
                3 => Some(TargetUnion::Value(self.value())),
                4 => Some(TargetUnion::Lease(self.lease())),
                _ => None,
            },
        }
    }

    fn compact(&mut self, known: &KnownState) -> CompactionRequest {
        let revision = match self.rng.weighted(&[6, 2, 1, 1, 1, 1]) {
            0 => known.revision - self.rng.between(0, 60),
            1 => known.revision,
            2 => known.compacted,
            3 => 0,
            4 => -1,
            _ => known.revision + 1,
        };
        CompactionRequest { revision, physical: self.rng.one_in(2) }
    }

    fn grant(&mut self) -> LeaseGrantRequest {
        let ttl = match self.rng.below(20) {
            0 => 9_000_000_000,
            1 => 9_000_000_001,
            2 => i64::MAX,
            _ => self.rng.between(20_000, 30_000),
        };
        LeaseGrantRequest { ttl, id: *self.rng.pick(&LEASES) }
    }

    /// A lease that is too short for the run, or whose id the server chooses.
    fn brief_grant(&mut self) -> LeaseGrantRequest {
        if self.rng.one_in(2) {
            LeaseGrantRequest { ttl: 5000, id: 0 }
        } else {
            LeaseGrantRequest { ttl: *self.rng.pick(&[0, -1, 1, i64::MIN, 5]), id: 424_242 }
        }
    }

    fn watch(&mut self, known: &KnownState) -> Request {
        let stream = *self.rng.pick(&[ANY, PRESENT]);
        if known.watchers[stream].len() >= MAX_WATCHERS {
            return self.cancel(known);
        }
        let key = if self.rng.one_in(15) { Bytes::new() } else { self.key() };
        let start_revision = match self.rng.weighted(&[8, 8, 1, 1, 1, 1]) {
            0 => 0,
            1 => self.rng.between(known.compacted.max(1).min(known.revision), known.revision),
            // In etcd a watcher that was canceled by compaction stays registered, and its stream never reports progress
            // again.
            2 if stream == ANY => self.rng.between(1, known.compacted.max(1)),
            3 => -1,
            4 if stream == ANY => known.revision + self.rng.between(1, 50),
            _ => known.revision,
        };
        let filters = match self.rng.below(8) {
            0 => vec![0],
            1 => vec![1],
            // This watcher receives no events, so it could not prove that it has caught up.
            2 if start_revision == 0 => vec![0, 1],
            3 => vec![9],
            _ => vec![],
        };
        let request = WatchCreateRequest {
            range_end: self.range_end(&key),
            key,
            start_revision,
            progress_notify: false,
            filters,
            prev_kv: self.rng.one_in(2),
            watch_id: match self.rng.below(4) {
                0 => self.rng.between(1, 60),
                1 => i64::MAX - self.rng.between(0, 9),
                2 if self.rng.one_in(4) => -self.rng.between(2, 9),
                _ => 0,
            },
            fragment: self.rng.one_in(2),
        };
        Request::Watch(stream, request)
    }

    fn cancel(&mut self, known: &KnownState) -> Request {
        let stream = *self.rng.pick(&[ANY, PRESENT]);
        // The first watcher of a stream is never canceled.
        let open = &known.watchers[stream];
        let id = if open.len() > 1 && !self.rng.one_in(8) {
            open[1 + self.rng.below(open.len() - 1)]
        } else {
            123_456
        };
        Request::CancelWatch(stream, id)
    }
}

/// etcd's check for a put in a deleted range misses deletes without an upper bound. Combined with `ignore_value` or
/// `ignore_lease`, etcd 3.7.1 panics (index out of range in txn.put).
fn deletes_to_the_end(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Op::RequestDeleteRange(delete)) => delete.range_end[..] == *b"\0",
        Some(Op::RequestTxn(nested)) => deletes_to_the_end(nested),
        _ => false,
    })
}

fn clear_ignore_flags(txn: &mut TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Op::RequestPut(put)) => (put.ignore_value, put.ignore_lease) = (false, false),
            Some(Op::RequestTxn(nested)) => clear_ignore_flags(nested),
            _ => {}
        }
    }
}

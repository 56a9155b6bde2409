//! The backend quota, and the cost of a request by etcd's formula.
//!
//! etcd compares its quota with the length of its file. Graven's file also holds the index of the keys, and keeps replaced
//! pages until the next checkpoint. So the quota is compared with the size of the data, which is less than etcd's file
//! for the same data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, PutRequest};
use engine::{CheckpointBacklog, Contents, KeyRange};

use super::{Op, StoreSizes, Txn};

/// The overhead of a key, beyond its name and value.
const KEY_BYTES: u64 = 256;

const LEASE_BYTES: u64 = 64;

/// The most keys that the deletions of a transaction count for [`QuotaCost::net_cost`].
const MAX_DELETED_KEYS: usize = 1024;

/// A checkpoint for the sake of the quota must free this fraction of it, and [`MIN_FREED_BYTES`].
const FREED_DIVISOR: u64 = 16;
const MIN_FREED_BYTES: u64 = 1 << 20;

/// The size at which this member rejects requests that add data. It applies only before a request is proposed: a
/// committed entry is applied on every member.
#[derive(Debug)]
pub struct Quota {
    /// A negative value means no limit.
    bytes: i64,
    is_enforced: bool,
    sizes: Arc<StoreSizes>,
    is_exceeded: AtomicBool,
}

impl Quota {
    /// `bytes` is the quota that `Status` reports; negative means no limit.
    pub fn new(bytes: i64, sizes: Arc<StoreSizes>) -> Quota {
        Quota { bytes, is_enforced: bytes >= 0, sizes, is_exceeded: AtomicBool::new(false) }
    }

    /// A quota that is reported but not enforced.
    pub fn unenforced(self) -> Quota {
        Quota { is_enforced: false, ..self }
    }

    /// The configured quota.
    pub fn bytes(&self) -> i64 {
        self.bytes
    }

    /// The quota, or `None` if it is not enforced.
    pub fn enforced_bytes(&self) -> Option<u64> {
        self.is_enforced.then_some(self.bytes.unsigned_abs())
    }

    /// Whether this many more bytes fit.
    pub fn has_capacity(&self, cost: u64) -> bool {
        cost == 0 || !self.is_enforced || self.sizes.data_bytes() + cost < self.bytes.unsigned_abs()
    }

    /// The sizes that the quota is compared with.
    pub fn sizes(&self) -> &StoreSizes {
        &self.sizes
    }

    /// Whether a checkpoint should start now, because it frees pages and the file would otherwise outgrow the quota.
    pub fn wants_checkpoint(&self, backlog: CheckpointBacklog) -> bool {
        let (quota, replaced) = (self.bytes.unsigned_abs(), backlog.replaced_bytes);
        let step = (quota / FREED_DIVISOR).max(MIN_FREED_BYTES);
        self.is_enforced && replaced >= step && self.sizes.in_use_bytes() + replaced + 2 * step >= quota
    }

    /// Records that data was applied, possibly proposed by a member that is under its quota.
    pub fn note_added(&self) {
        if !self.has_capacity(1) {
            self.is_exceeded.store(true, Ordering::Relaxed);
        }
    }

    /// Whether data was added beyond the quota since the last call, and the store still exceeds it.
    pub fn take_exceeded(&self) -> bool {
        self.is_exceeded.swap(false, Ordering::Relaxed) && !self.has_capacity(1)
    }
}

/// A request that may add data.
pub trait QuotaCost {
    /// The approximate bytes added, or 0.
    fn cost(&self) -> u64;

    /// The cost without the values that the request replaces or deletes, which a compaction after it frees.
    #[doc(hidden)]
    fn net_cost(&self, _view: Contents<'_>) -> Result<u64, engine::Error> {
        Ok(self.cost())
    }
}

impl QuotaCost for PutRequest {
    fn cost(&self) -> u64 {
        KEY_BYTES + (self.key.len() + self.value.len()) as u64
    }

    fn net_cost(&self, view: Contents<'_>) -> Result<u64, engine::Error> {
        Ok(self.cost().saturating_sub(replaced_bytes(view, self)?))
    }
}

impl QuotaCost for LeaseGrantRequest {
    fn cost(&self) -> u64 {
        LEASE_BYTES
    }
}

impl QuotaCost for Txn {
    /// The cost of the costlier branch, including nested transactions.
    fn cost(&self) -> u64 {
        costlier_branch(self, |op| if let Op::Put(put) = op { put.cost().cast_signed() } else { 0 })
    }

    /// It evaluates no compare, because the quota is checked before the permissions.
    fn net_cost(&self, view: Contents<'_>) -> Result<u64, engine::Error> {
        let mut keys_left = MAX_DELETED_KEYS;
        let mut of = |op: &Op| match op {
            Op::Put(put) => Ok(put.cost().cast_signed() - replaced_bytes(view, put)?.cast_signed()),
            Op::DeleteRange(delete) => {
                deleted_bytes(view, delete, &mut keys_left).map(|bytes| -bytes.cast_signed())
            }
            Op::Range(_) | Op::Txn(_) | Op::Unknown => Ok(0),
        };
        let mut failure = None;
        let cost = costlier_branch(self, |op| of(op).map_err(|error| failure = Some(error)).unwrap_or(0));
        failure.map_or(Ok(cost), Err)
    }
}

/// The highest sum of `cost` over the operations that can run together, or 0.
fn costlier_branch(txn: &Txn, mut cost: impl FnMut(&Op) -> i64) -> u64 {
    let mut costs = vec![0; txn.parts().len()];
    // Go backward, because a nested transaction comes after its parent.
    for (at, part) in txn.parts().iter().enumerate().rev() {
        let mut of = |op: &Op| if let Op::Txn(nested) = op { costs[*nested] } else { cost(op) };
        let mut branch = |ops: &[Op]| ops.iter().map(&mut of).sum::<i64>();
        costs[at] = branch(&part.success).max(branch(&part.failure));
    }
    costs[0].max(0).unsigned_abs()
}

/// The cost of the put whose record `put` replaces, without a value that it keeps.
fn replaced_bytes(view: Contents<'_>, put: &PutRequest) -> Result<u64, engine::Error> {
    let Some(old) = view.get(&put.key, 0)? else { return Ok(0) };
    let value_bytes = if put.ignore_value { 0 } else { old.value_len()? };
    Ok(KEY_BYTES + (put.key.len() + value_bytes) as u64)
}

fn deleted_bytes(
    view: Contents<'_>,
    delete: &DeleteRangeRequest,
    keys_left: &mut usize,
) -> Result<u64, engine::Error> {
    let mut items = view.range(&KeyRange::from_etcd(delete.key.clone(), delete.range_end.clone()), 0);
    let mut bytes = 0;
    while *keys_left > 0 {
        let Some(item) = items.try_next()? else { break };
        *keys_left -= 1;
        bytes += (item.key.len() + item.value_len()?) as u64;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
    use engine::{Options, OsFile, Store};
    use prost::Message;

    use super::*;

    fn op(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    fn put(bytes: usize) -> RequestOp {
        op(Request::RequestPut(PutRequest {
            key: "k".into(),
            value: vec![0; bytes].into(),
            ..Default::default()
        }))
    }

    fn cost(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> u64 {
        let request = TxnRequest { success, failure, ..Default::default() };
        Txn::decode_request(request.encode_to_vec().into()).unwrap().cost()
    }

    #[test]
    fn rejects_a_cost_that_reaches_the_quota() {
        let quota = |bytes| Quota::new(bytes, Arc::default());
        let accepted = |quota: &Quota| [0, 999, 1000].map(|cost| quota.has_capacity(cost));
        assert_eq!(accepted(&quota(1000)), [true, true, false]);
        assert_eq!(accepted(&quota(0)), [true, false, false]);
        assert_eq!(accepted(&quota(-1)), [true; 3]);
        assert_eq!(accepted(&quota(1000).unenforced()), [true; 3]);

        let full = quota(1);
        assert!(!full.take_exceeded(), "nothing was added");
        full.note_added();
        assert!(full.take_exceeded() && !full.take_exceeded());
    }

    /// A store with a quota, and the sizes that the driver would publish.
    struct Limited {
        store: Store,
        quota: Quota,
    }

    impl Limited {
        fn new(quota: i64) -> Limited {
            let file = Arc::new(OsFile::new(fake_disk::memory_file()));
            let store = Store::open(file, Options { grow_bytes: 64 << 10, ..Options::default() }).unwrap();
            Limited { store, quota: Quota::new(quota, Arc::default()) }
        }

        /// Returns whether the quota admits the put.
        fn put(&mut self, key: &[u8], bytes: usize) -> bool {
            let put =
                PutRequest { key: key.to_vec().into(), value: vec![7; bytes].into(), ..Default::default() };
            let is_admitted = self.quota.has_capacity(put.cost());
            if is_admitted {
                let mut write = self.store.begin();
                write.put(&put.key, &put.value, 0).unwrap();
                write.finish().unwrap();
            }
            self.publish();
            is_admitted
        }

        fn compact(&mut self) {
            self.store.compact(self.store.revision()).unwrap();
            while !self.store.compact_slice(100).unwrap().done {}
            self.publish();
        }

        fn publish(&mut self) {
            self.store.publish();
            self.quota.sizes.set(&self.store);
        }
    }

    #[test]
    fn rewriting_never_reaches_the_quota_and_keeps_the_file_near_it() {
        const QUOTA: u64 = 32 << 20;
        for holds_view in [false, true] {
            let mut limited = Limited::new(QUOTA.cast_signed());
            assert!((0..200).all(|key| limited.put(&[key], 100 << 10)));
            limited.store.checkpoint_now().unwrap();
            let _slow_backup = holds_view.then(|| limited.store.reader().view());
            let mut checkpoints = 0;
            for key in (0..200).cycle().take(400) {
                assert!(limited.put(&[key], 100 << 10), "with a view: {holds_view}");
                limited.compact();
                if limited.quota.wants_checkpoint(limited.store.checkpoint_backlog()) {
                    limited.store.checkpoint_now().unwrap();
                    checkpoints += 1;
                }
            }
            assert!((2..=10).contains(&checkpoints), "{checkpoints} checkpoints");
            assert!(holds_view || limited.quota.sizes.file_bytes() <= QUOTA, "{:?}", limited.quota);
        }
    }

    #[test]
    fn a_quota_of_a_few_pages_has_room_again_after_a_compaction() {
        let mut limited = Limited::new(13 * 4096);
        let puts = (0..).take_while(|_| limited.put(b"key", 4096)).count();
        assert_eq!(puts, 12);
        limited.compact();
        assert!(limited.put(b"key", 4096) && limited.put(b"other", 4096));
    }

    /// etcd's file has a header of 16 bytes and a key of 17 for each record, and no index.
    #[test]
    fn the_index_of_the_keys_does_not_count() {
        let mut limited = Limited::new(1 << 20);
        let key = |number: u32| number.wrapping_mul(0x9e37_79b9).to_be_bytes().repeat(50);
        let puts = (0..).take_while(|number| limited.put(&key(*number), 0)).count();
        assert!(((1 << 20) / (200 + 33)..(1 << 20) / 200).contains(&puts), "{puts}");
    }

    #[test]
    fn the_net_cost_leaves_out_replaced_and_deleted_values() {
        let mut limited = Limited::new(1 << 20);
        assert!(limited.put(b"k", 1000) && limited.put(b"old", 500));
        let view = limited.store.reader().view();
        let net = |success, failure| {
            let request = TxnRequest { success, failure, ..Default::default() };
            Txn::decode_request(request.encode_to_vec().into()).unwrap().net_cost(view.contents()).unwrap()
        };
        let delete =
            op(Request::RequestDeleteRange(DeleteRangeRequest { key: "old".into(), ..Default::default() }));
        assert_eq!(net(vec![put(10)], vec![]), 0);
        assert_eq!(net(vec![put(1200)], vec![put(1300)]), 300);
        assert_eq!(net(vec![delete, put(1600)], vec![]), 97);
        let new = PutRequest { key: "new".into(), value: "value".into(), ..Default::default() };
        assert_eq!(new.net_cost(view.contents()).unwrap(), new.cost());
    }

    #[test]
    fn a_txn_costs_as_much_as_its_costlier_branch() {
        let range = || op(Request::RequestRange(RangeRequest { key: "k".into(), ..Default::default() }));
        assert_eq!(cost(vec![], vec![]), 0);
        assert_eq!(cost(vec![range()], vec![range()]), 0);
        assert_eq!(cost(vec![range(), put(10)], vec![]), 267);
        assert_eq!(cost(vec![put(0)], vec![put(10), put(20)]), 267 + 277);
        let nested =
            TxnRequest { success: vec![put(1)], failure: vec![put(3), put(4)], ..Default::default() };
        let nested = op(Request::RequestTxn(nested));
        assert_eq!(cost(vec![put(0), nested.clone(), nested], vec![put(900)]), 257 + 2 * (260 + 261));
        assert_eq!(LeaseGrantRequest::default().cost(), 64);
    }
}

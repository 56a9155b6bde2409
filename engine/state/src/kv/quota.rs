//! The backend quota, and the cost of a request by etcd's formula.
//!
//! etcd compares its quota with the length of its file. Graven's file also holds the index of the keys, and keeps
//! replaced pages until the next checkpoint. So the quota is compared with the size of the data, which is less than
//! etcd's file for the same data.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use api::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, PutRequest};
use base::thresholds::crossed;
use engine::{CheckpointBacklog, Contents, KeyRange};

use super::flat_txn::Part;
use super::{Op, Txn};
use crate::thresholds::MIN_FREED_BYTES;

/// The overhead of a key, beyond its name and value.
const KEY_BYTES: u64 = 256;

/// The cost of a lease.
const LEASE_BYTES: u64 = 64;

/// The most keys that the deletions of a transaction count for [`QuotaCost::net_cost`].
const MAX_DELETED_KEYS: usize = 1024;

/// A checkpoint for the sake of the quota must free this fraction of it, and [`MIN_FREED_BYTES`].
const FREED_DIVISOR: u64 = 16;

/// From this part of the quota on, each compaction frees its space at once.
const FREEING_PERCENT: u64 = 75;

/// The size at which this member rejects requests that add data. It applies only before a request is proposed: a
/// committed entry is applied on every member.
#[derive(Debug)]
pub struct Quota {
    /// A negative value means no limit.
    bytes: i64,
    is_enforced: bool,
    sizes: Arc<StoreSizes>,
    is_exceeded: AtomicBool,
    /// A write waits for the space of the last compaction.
    is_space_requested: AtomicBool,
}

impl Quota {
    /// `bytes` is the quota that `Status` reports; negative means no limit.
    pub fn new(bytes: i64, sizes: Arc<StoreSizes>) -> Quota {
        let (is_exceeded, is_space_requested) = Default::default();
        Quota { bytes, is_enforced: bytes >= 0, sizes, is_exceeded, is_space_requested }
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
        if cost == 0 || !self.is_enforced {
            return true;
        }
        self.sizes.data_bytes() + cost < self.bytes.unsigned_abs()
    }

    /// The sizes that the quota is compared with.
    pub fn sizes(&self) -> &StoreSizes {
        &self.sizes
    }

    /// Whether a checkpoint should start now, because it frees pages and the file would otherwise outgrow the quota.
    pub fn wants_checkpoint(&self, backlog: CheckpointBacklog) -> bool {
        let quota = self.bytes.unsigned_abs();
        let min_freed_bytes = (quota / FREED_DIVISOR).max(MIN_FREED_BYTES.get());
        if !self.is_enforced || backlog.replaced_bytes < min_freed_bytes {
            return false;
        }
        crossed!(MIN_FREED_BYTES);
        // The replaced pages stay in the file until the checkpoint is complete.
        let needed_bytes = self.sizes.in_use_bytes() + backlog.replaced_bytes;
        let margin = 2 * min_freed_bytes;
        needed_bytes + margin >= quota
    }

    /// Makes the next [`Quota::wants_space`] true.
    pub fn request_space(&self) {
        self.is_space_requested.store(true, Ordering::Relaxed);
    }

    /// Whether the last compaction should [free its space](crate::apply::StateMachine::free_space) now.
    pub fn wants_space(&self) -> bool {
        let is_near = |quota| self.sizes.data_bytes() >= quota / 100 * FREEING_PERCENT;
        self.is_space_requested.swap(false, Ordering::Relaxed) || self.enforced_bytes().is_some_and(is_near)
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
        costlier_branch(self, |_, op| match op {
            Op::Put(put) => put.cost().cast_signed(),
            _ => 0,
        })
    }

    /// It evaluates no compare, because the quota is checked before the permissions.
    fn net_cost(&self, view: Contents<'_>) -> Result<u64, engine::Error> {
        let mut deletions = Deletions::of(self);
        // `costlier_branch` cannot stop early, so an error is kept until it returns.
        let mut failure = None;
        let cost = costlier_branch(self, |side, op| match net_cost_of(op, side, view, &mut deletions) {
            Ok(cost) => cost,
            Err(error) => {
                failure = Some(error);
                0
            }
        });
        match failure {
            Some(error) => Err(error),
            None => Ok(cost),
        }
    }
}

/// The bytes that one operation adds; negative if it frees more.
fn net_cost_of(
    op: &Op,
    side: Side,
    view: Contents<'_>,
    deletions: &mut Deletions,
) -> Result<i64, engine::Error> {
    match op {
        Op::Put(put) => {
            let replaced = replaced_bytes(view, put)?;
            Ok(put.cost().cast_signed() - replaced.cast_signed())
        }
        Op::DeleteRange(delete) => {
            let freed = deletions.freed_bytes(view, side, delete)?;
            Ok(-freed.cast_signed())
        }
        Op::Range(_) | Op::Txn(_) | Op::Unknown => Ok(0),
    }
}

/// The branch of the outermost transaction in which an operation is, at any depth.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Side {
    Success,
    Failure,
}

/// The sides of a part's two branches. They differ only for the outermost transaction.
#[derive(Clone, Copy)]
struct Sides {
    success: Side,
    failure: Side,
}

impl Sides {
    const OUTERMOST: Sides = Sides { success: Side::Success, failure: Side::Failure };

    /// The sides of each part.
    fn of_parts(txn: &Txn) -> Vec<Sides> {
        let mut sides = vec![Sides::OUTERMOST; txn.parts().len()];
        for (index, part) in txn.parts().iter().enumerate() {
            for (side, ops) in sides[index].branches(part) {
                for op in ops {
                    if let Op::Txn(nested) = op {
                        sides[*nested] = Sides { success: side, failure: side };
                    }
                }
            }
        }
        sides
    }

    /// The part's branches, each with its side.
    fn branches(self, part: &Part) -> [(Side, &[Op]); 2] {
        [(self.success, &part.success), (self.failure, &part.failure)]
    }
}

/// The highest sum of `cost` over the operations that can run together, or 0.
fn costlier_branch(txn: &Txn, mut cost: impl FnMut(Side, &Op) -> i64) -> u64 {
    let parts = txn.parts();
    // Without nesting, nothing is allocated.
    let mut part_costs = Vec::new();
    if parts.len() > 1 {
        let sides = Sides::of_parts(txn);
        part_costs = vec![0; parts.len()];
        // Go backward, because a nested transaction comes after its parent.
        for index in (1..parts.len()).rev() {
            part_costs[index] = part_cost(&parts[index], sides[index], &part_costs, &mut cost);
        }
    }

    let total = part_cost(txn.outermost(), Sides::OUTERMOST, &part_costs, &mut cost);
    total.max(0).unsigned_abs()
}

/// The cost of the part's costlier branch. `part_costs` has the costs of its nested transactions.
fn part_cost(part: &Part, sides: Sides, part_costs: &[i64], cost: &mut impl FnMut(Side, &Op) -> i64) -> i64 {
    let mut highest = i64::MIN;
    for (side, ops) in sides.branches(part) {
        let mut sum = 0;
        for op in ops {
            sum += match op {
                Op::Txn(nested) => part_costs[*nested],
                _ => cost(side, op),
            };
        }
        highest = highest.max(sum);
    }
    highest
}

/// The cost of the put whose record `put` replaces, without a value that it keeps.
fn replaced_bytes(view: Contents<'_>, put: &PutRequest) -> Result<u64, engine::Error> {
    let Some(old) = view.get(&put.key, 0)? else { return Ok(0) };
    let value_bytes = if put.ignore_value { 0 } else { old.value_len()? };
    Ok(KEY_BYTES + (put.key.len() + value_bytes) as u64)
}

/// Counts the bytes that the deletions of a transaction free. Deletions may overlap each other, and one without an
/// upper end may overlap a put. So each key counts once on each side.
struct Deletions {
    counted: HashSet<(Side, Vec<u8>)>,
    keys_left: usize,
}

impl Deletions {
    fn of(txn: &Txn) -> Deletions {
        let mut deletions = Deletions { counted: HashSet::new(), keys_left: MAX_DELETED_KEYS };
        if !txn.operations().any(|op| matches!(op, Op::DeleteRange(_))) {
            return deletions;
        }

        // The net cost of a put already subtracts the record that it replaces, so no deletion may count that key again.
        for (part, sides) in txn.parts().iter().zip(Sides::of_parts(txn)) {
            for (side, ops) in sides.branches(part) {
                for op in ops {
                    if let Op::Put(put) = op {
                        deletions.counted.insert((side, put.key.to_vec()));
                    }
                }
            }
        }
        deletions
    }

    fn freed_bytes(
        &mut self,
        view: Contents<'_>,
        side: Side,
        delete: &DeleteRangeRequest,
    ) -> Result<u64, engine::Error> {
        let range = KeyRange::from_etcd(delete.key.clone(), delete.range_end.clone());
        let mut items = view.range(&range, 0);
        let mut bytes = 0;
        while self.keys_left > 0 {
            let Some(item) = items.try_next()? else { break };
            self.keys_left -= 1;
            if self.counted.insert((side, item.key.to_vec())) {
                bytes += (item.key.len() + item.value_len()?) as u64;
            }
        }
        Ok(bytes)
    }
}

/// The sizes of the store as the state machine last published them. They include dirty data in memory, so they follow
/// the writes and not the checkpoints.
#[derive(Debug, Default)]
pub struct StoreSizes {
    data: CachePadded,
    file: AtomicU64,
    in_use: AtomicU64,
    /// The bytes that compression saves.
    saved: AtomicU64,
    /// What the sweep has added to the data. A record exists twice until every partition has passed its extent.
    copied: AtomicU64,
    freed_to: AtomicI64,
    unswept: AtomicU64,
    /// The disk is too full for the sweep.
    is_stuck: AtomicBool,
}

/// Every put reads this value, so it must not share a cache line with values that change more often.
#[derive(Debug, Default)]
#[repr(align(128))]
struct CachePadded(AtomicU64);

impl StoreSizes {
    /// Publishes the store's current sizes.
    pub fn set(&self, store: &engine::Store) {
        let sizes = store.sizes();
        let backlog = store.checkpoint_backlog();
        let in_use = sizes.in_use_bytes + backlog.dirty_bytes as u64;
        // A checkpoint writes new pages beside the ones it replaces, so the file may have to grow.
        let file = sizes.file_bytes.max(in_use + backlog.replaced_bytes);
        self.file.store(file, Ordering::Relaxed);
        self.in_use.store(in_use, Ordering::Relaxed);
        self.saved.store(store.saved_bytes(), Ordering::Relaxed);

        // Storing the same value again would also take the cache line from the threads that read it.
        let copied = if store.compaction_pending() { self.copied.load(Ordering::Relaxed) } else { 0 };
        let data = store.data_bytes().saturating_sub(copied);
        if self.data_bytes() != data {
            self.data.0.store(data, Ordering::Relaxed);
        }
    }

    /// Like [`StoreSizes::set`], but what maintenance has added to the data does not count.
    pub(crate) fn set_after_maintenance(&self, store: &engine::Store, data_bytes_before: u64) {
        self.unswept.store(store.unswept_bytes(), Ordering::Relaxed);
        self.is_stuck.store(store.is_compaction_stuck(), Ordering::Relaxed);
        let before = self.copied.load(Ordering::Relaxed);
        let copied = (before + store.data_bytes()).saturating_sub(data_bytes_before);
        let copied = if store.compaction_pending() { copied } else { 0 };
        if copied != before || store.data_bytes() != data_bytes_before {
            self.copied.store(copied, Ordering::Relaxed);
            self.set(store);
        }
    }

    pub(crate) fn set_after_snapshot(&self, store: &engine::Store) {
        self.copied.store(0, Ordering::Relaxed);
        self.set_freed_to(0);
        self.set(store);
    }

    pub(crate) fn set_freed_to(&self, revision: i64) {
        if self.freed_to.load(Ordering::Relaxed) != revision {
            self.freed_to.store(revision, Ordering::Release);
        }
    }

    /// Whether [`StoreSizes::data_bytes`] may still lose what the last compaction of `view` has made obsolete.
    pub fn may_shrink(&self, view: &engine::View) -> bool {
        let has_work =
            self.freed_to.load(Ordering::Acquire) < view.compact_revision() || !view.is_compacted();
        has_work && !self.is_stuck.load(Ordering::Relaxed)
    }

    /// The bytes that count against the quota: see [`engine::Store::data_bytes`].
    pub fn data_bytes(&self) -> u64 {
        self.data.0.load(Ordering::Relaxed)
    }

    /// What the data of [`StoreSizes::data_bytes`] takes after compression.
    pub fn compressed_bytes(&self) -> u64 {
        self.data_bytes().saturating_sub(self.saved.load(Ordering::Relaxed))
    }

    /// The file's length and its bytes in use, as they would be without compression. etcd's API and metrics report
    /// these, because alerts and scripts compare them with the quota.
    pub fn uncompressed_file_and_in_use_bytes(&self) -> (u64, u64) {
        let saved = self.saved.load(Ordering::Relaxed);
        (self.file_bytes().saturating_add(saved), self.in_use_bytes().saturating_add(saved))
    }

    /// See [`engine::Store::unswept_bytes`].
    pub fn unswept_bytes(&self) -> u64 {
        self.unswept.load(Ordering::Relaxed)
    }

    /// The file's length in bytes after the next checkpoint.
    pub fn file_bytes(&self) -> u64 {
        self.file.load(Ordering::Relaxed)
    }

    /// The bytes of the file that are in use.
    pub fn in_use_bytes(&self) -> u64 {
        self.in_use.load(Ordering::Relaxed)
    }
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
            let file = Arc::new(OsFile::new(harness::fake_disk::memory_file()));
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

    fn delete(key: &'static str, range_end: &'static str) -> RequestOp {
        let key = key.into();
        let range_end = range_end.into();
        op(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
    }

    fn net_cost(limited: &Limited, success: Vec<RequestOp>, failure: Vec<RequestOp>) -> u64 {
        let txn = crate::testing::flat(&TxnRequest { success, failure, ..Default::default() });
        txn.net_cost(limited.store.contents()).unwrap()
    }

    #[test]
    fn a_key_that_a_txn_removes_several_times_counts_once() {
        let mut limited = Limited::new(1 << 20);
        assert!(limited.put(b"k", 1000) && limited.put(b"d", 499));
        let once = vec![delete("d", ""), put(3000)];
        assert_eq!(net_cost(&limited, once.clone(), once.clone()), 1500, "each branch deletes it");
        let nested = op(Request::RequestTxn(TxnRequest {
            success: vec![delete("d", "")],
            failure: vec![delete("c", "e")],
            ..Default::default()
        }));
        for again in [delete("d", ""), delete("a", "e"), delete("a", "\0")] {
            assert_eq!(net_cost(&limited, [vec![again], once.clone()].concat(), vec![]), 1500);
        }
        assert!(net_cost(&limited, vec![], [vec![nested], once].concat()) >= 1500);
    }

    #[test]
    fn the_deletions_of_a_txn_read_a_bounded_number_of_keys() {
        let mut limited = Limited::new(1 << 30);
        for prefix in ["a", "b"] {
            assert!((0..MAX_DELETED_KEYS).all(|key| limited.put(format!("{prefix}{key:04}").as_bytes(), 5)));
        }
        let whole = cost(vec![put(100_000)], vec![]);
        let freed = 10 * MAX_DELETED_KEYS as u64;
        for deletions in [vec![delete("a", "c")], vec![delete("a", "b"), delete("b", "c")]] {
            assert_eq!(net_cost(&limited, [deletions, vec![put(100_000)]].concat(), vec![]), whole - freed);
        }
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

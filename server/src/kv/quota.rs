//! The backend quota, and the cost of a request by etcd's formula.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::etcdserverpb::{LeaseGrantRequest, PutRequest};

use super::{Op, StoreSizes, Txn};

/// The overhead of a key, beyond its name and value.
const KEY_BYTES: u64 = 256;

const LEASE_BYTES: u64 = 64;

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
    /// `bytes` is the quota that `Status` reports; negative means no limit. It is compared with the size that `Status`
    /// reports.
    pub fn new(bytes: i64, sizes: Arc<StoreSizes>) -> Quota {
        Quota { bytes, is_enforced: bytes >= 0, sizes, is_exceeded: AtomicBool::new(false) }
    }

    /// A quota that is reported but not enforced.
    pub(crate) fn unenforced(self) -> Quota {
        Quota { is_enforced: false, ..self }
    }

    pub(crate) fn bytes(&self) -> i64 {
        self.bytes
    }

    pub(crate) fn has_capacity(&self, cost: u64) -> bool {
        cost == 0 || !self.is_enforced || self.sizes.file_bytes() + cost < self.bytes.unsigned_abs()
    }

    /// Records that data was applied, possibly proposed by a member that is under its quota.
    pub(crate) fn note_added(&self) {
        if !self.has_capacity(1) {
            self.is_exceeded.store(true, Ordering::Relaxed);
        }
    }

    /// Whether data was added beyond the quota since the last call, and the store still exceeds it.
    pub(crate) fn take_exceeded(&self) -> bool {
        self.is_exceeded.swap(false, Ordering::Relaxed) && !self.has_capacity(1)
    }
}

/// A request that may add data.
pub(crate) trait QuotaCost {
    /// The approximate bytes added, or 0.
    fn cost(&self) -> u64;
}

impl QuotaCost for PutRequest {
    fn cost(&self) -> u64 {
        KEY_BYTES + (self.key.len() + self.value.len()) as u64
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
        let mut costs = vec![0; self.parts().len()];
        // Go backward, because a nested transaction comes after its parent.
        for (at, part) in self.parts().iter().enumerate().rev() {
            let of = |op: &Op| match op {
                Op::Put(put) => put.cost(),
                Op::Txn(nested) => costs[*nested],
                Op::Range(_) | Op::DeleteRange(_) | Op::Unknown => 0,
            };
            let branch = |ops: &[Op]| ops.iter().map(of).sum::<u64>();
            costs[at] = branch(&part.success).max(branch(&part.failure));
        }
        costs[0]
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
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

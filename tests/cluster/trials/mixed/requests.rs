//! One client of a mixed cluster. Its responses are not checked: the twin run does that.

use api::etcdserverpb::range_request::SortTarget;
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{RangeRequest, TxnRequest};
use cluster_tests::Client;
use tests::SeededRng;
use tests::twin::Request;

use super::users;

/// Filters out requests that crash etcd 3.5 and 3.6, or make them diverge from each other or from 3.7.
pub(super) fn for_old_etcd(mut request: Request) -> Option<Request> {
    match &mut request {
        Request::Range(range) if has_unknown_sort(range) => return None,
        Request::Txn(txn) if has_odd_range(txn) => return None,
        // Only the member that received the txn executes these reads, so only that member rejects it if a read fails.
        Request::Txn(txn) => {
            for branch in [&mut txn.success, &mut txn.failure] {
                branch.retain(|op| !matches!(op.request, Some(Op::RequestRange(_))));
            }
        }
        // These versions lose this lease at every restart.
        Request::LeaseGrant(grant) if grant.id == i64::MAX => return None,
        _ => {}
    }
    Some(request)
}

/// Removes the parts of transactions that an outdated etcd applies without permission or under an alarm.
pub(super) fn for_outdated_etcd(mut request: Request) -> Request {
    if let Request::Txn(txn) = &mut request {
        for branch in [&mut txn.success, &mut txn.failure] {
            branch.retain(|op| match &op.request {
                Some(Op::RequestPut(put)) => !put.prev_kv && put.lease == 0,
                Some(Op::RequestTxn(_)) => false,
                _ => true,
            });
        }
    }
    request
}

/// This crashes etcd 3.5.
fn has_unknown_sort(range: &RangeRequest) -> bool {
    SortTarget::try_from(range.sort_target).is_err()
}

/// An unknown sort target, or a reversed range. The permission check for the latter depends on the shape of etcd's
/// interval tree, which changed in 3.7.
fn has_odd_range(txn: &TxnRequest) -> bool {
    let is_backward = |key: &[u8], end: &[u8]| !matches!(end, [] | [0]) && end <= key;
    txn.compare.iter().any(|compare| is_backward(&compare.key, &compare.range_end))
        || txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
            Some(Op::RequestRange(range)) => {
                has_unknown_sort(range) || is_backward(&range.key, &range.range_end)
            }
            Some(Op::RequestDeleteRange(delete)) => is_backward(&delete.key, &delete.range_end),
            Some(Op::RequestTxn(nested)) => has_odd_range(nested),
            Some(Op::RequestPut(_)) | None => false,
        })
}

/// Sends `count` requests, each as a random one of `callers`, or as `root` to change permissions. Returns how many were
/// accepted.
pub(super) async fn send(
    generated: impl Iterator<Item = Request>,
    count: usize,
    callers: &[Client],
    root: &Client,
    mut rng: SeededRng,
) -> usize {
    let (mut sent, mut accepted) = (0, 0);
    for request in generated {
        if sent == count {
            break;
        }
        let client = rng.pick(callers);
        let is_accepted = match request {
            _ if rng.one_in(40) => users::change(root, &mut rng).await,
            Request::Range(range) => client.kv().range(range).await.is_ok(),
            Request::Put(put) => client.kv().put(put).await.is_ok(),
            Request::DeleteRange(delete) => client.kv().delete_range(delete).await.is_ok(),
            Request::Txn(txn) => client.kv().txn(txn).await.is_ok(),
            Request::LeaseGrant(mut grant) => {
                if rng.one_in(3) {
                    grant.ttl = 1;
                }
                client.lease().lease_grant(grant).await.is_ok()
            }
            Request::LeaseRevoke(revoke) => client.lease().lease_revoke(revoke).await.is_ok(),
            Request::LeaseTimeToLive(request) => client.lease().lease_time_to_live(request).await.is_ok(),
            Request::LeaseKeepAlive(id) => client.keep_alive(id).await.is_ok(),
            _ => continue,
        };
        sent += 1;
        accepted += usize::from(is_accepted);
    }
    accepted
}

//! Masks the fields that may differ between two clusters, and shows where two responses differ.

use std::fmt::{Debug, Write};

use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::request_op::Request as OpRequest;
use api::etcdserverpb::response_op::Response as OpResponse;
use api::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader, ResponseOp, TxnRequest, TxnResponse};
use api::mvccpb::KeyValue;

use super::request::{Request, Response};

/// Above this length etcd's sort is not stable.
const MAX_STABLE_SORT: usize = 12;
/// The seconds that a lease's TTL may have decreased since its grant or keep-alive.
const MAX_LEASE_AGE_SECS: i64 = 3600;

/// Makes the responses of different clusters to `request` comparable.
pub fn mask(request: &Request, response: &mut Response) {
    match response {
        Response::Range(range) => {
            mask_header(&mut range.header);
            if let Request::Range(request) = request {
                normalize_ties(request, range);
            }
        }
        Response::RangeStream(range, _) => mask_header(&mut range.header),
        Response::Put(put) => mask_header(&mut put.header),
        Response::DeleteRange(delete) => mask_header(&mut delete.header),
        Response::Txn(txn) => {
            if let Request::Txn(request) = request {
                mask_txn(request, txn);
            }
        }
        Response::Compact(compact) => mask_header(&mut compact.header),
        Response::LeaseGrant(granted) => mask_header(&mut granted.header),
        Response::LeaseRoundTrip(granted, keep_alive_response, revoked) => {
            mask_header(&mut granted.header);
            mask_header(&mut revoked.header);
            let id = granted.id;
            if let Some(keep_alive_response) = keep_alive_response {
                mask_header(&mut keep_alive_response.header);
                keep_alive_response.id = i64::from(keep_alive_response.id == id);
            }
            if matches!(request, Request::LeaseRoundTrip(request) if request.id == 0) {
                granted.id = i64::from(id > 0);
            }
        }
        Response::LeaseRevoke(revoked) => mask_header(&mut revoked.header),
        Response::LeaseTimeToLive(ttl) => {
            mask_header(&mut ttl.header);
            ttl.keys.sort();
            // The keys are unordered. They are not deduplicated, because a duplicate is an error.
            if ttl.ttl <= ttl.granted_ttl && ttl.ttl > ttl.granted_ttl - MAX_LEASE_AGE_SECS {
                ttl.ttl = ttl.granted_ttl;
            }
        }
        Response::LeaseLeases(list) => {
            mask_header(&mut list.header);
            list.leases.sort_by_key(|lease| lease.id);
        }
        Response::LeaseKeepAlive(keep_alive_response) => {
            if let Some(keep_alive_response) = keep_alive_response {
                mask_header(&mut keep_alive_response.header);
            }
        }
        Response::HashKv(hash) => mask_header(&mut hash.header),
        Response::Alarm(list) => {
            mask_header(&mut list.header);
            list.alarms.sort_by_key(|alarm| (alarm.alarm, alarm.member_id));
        }
        Response::Watch(responses) => {
            responses.iter_mut().for_each(|response| mask_header(&mut response.header))
        }
        Response::Other(_) | Response::Rejected(..) => {}
    }
}

/// Ids and terms are compared only by whether they are zero.
fn mask_header(header: &mut Option<ResponseHeader>) {
    if let Some(header) = header {
        header.cluster_id = u64::from(header.cluster_id != 0);
        header.member_id = u64::from(header.member_id != 0);
        header.raft_term = u64::from(header.raft_term != 0);
    }
}

fn mask_txn(request: &TxnRequest, txn: &mut TxnResponse) {
    mask_header(&mut txn.header);
    let sent = if txn.succeeded { &request.success } else { &request.failure };
    for (at, ResponseOp { response }) in txn.responses.iter_mut().enumerate() {
        let sent = sent.get(at).and_then(|op| op.request.as_ref());
        match response {
            Some(OpResponse::ResponseRange(range)) => {
                mask_header(&mut range.header);
                if let Some(OpRequest::RequestRange(sent)) = sent {
                    normalize_ties(sent, range);
                }
            }
            Some(OpResponse::ResponsePut(put)) => mask_header(&mut put.header),
            Some(OpResponse::ResponseDeleteRange(delete)) => mask_header(&mut delete.header),
            Some(OpResponse::ResponseTxn(nested)) => {
                let none = TxnRequest::default();
                let sent = if let Some(OpRequest::RequestTxn(sent)) = sent { sent } else { &none };
                mask_txn(sent, nested);
            }
            None => {}
        }
    }
}

/// With `keys_only`, etcd 3.7 omits the leases unless it sorts by value. Graven keeps them.
pub(super) fn mask_omitted_leases(request: &Request, response: &mut Response) {
    match (request, response) {
        (Request::Range(request), Response::Range(range))
        | (Request::RangeStream(request), Response::RangeStream(range, _)) => {
            mask_range_leases(request, range)
        }
        (Request::Txn(request), Response::Txn(txn)) => mask_txn_leases(request, txn),
        _ => {}
    }
}

fn mask_range_leases(request: &RangeRequest, range: &mut RangeResponse) {
    if request.keys_only && request.sort_target() != SortTarget::Value {
        range.kvs.iter_mut().for_each(|kv| kv.lease = 0);
    }
}

fn mask_txn_leases(request: &TxnRequest, txn: &mut TxnResponse) {
    let sent = if txn.succeeded { &request.success } else { &request.failure };
    for (sent, op) in sent.iter().zip(&mut txn.responses) {
        match (&sent.request, &mut op.response) {
            (Some(OpRequest::RequestRange(sent)), Some(OpResponse::ResponseRange(range))) => {
                mask_range_leases(sent, range);
            }
            (Some(OpRequest::RequestTxn(sent)), Some(OpResponse::ResponseTxn(nested))) => {
                mask_txn_leases(sent, nested);
            }
            _ => {}
        }
    }
}

/// The sort key of a range, as bytes with the same order.
fn sort_key(target: SortTarget, kv: &KeyValue) -> Vec<u8> {
    match target {
        SortTarget::Key => kv.key.to_vec(),
        SortTarget::Version => kv.version.to_be_bytes().to_vec(),
        SortTarget::Create => kv.create_revision.to_be_bytes().to_vec(),
        SortTarget::Mod => kv.mod_revision.to_be_bytes().to_vec(),
        SortTarget::Value => kv.value.to_vec(),
    }
}

/// In a long sorted response, equal elements may be in any order, and the limit may drop any of the last equal ones.
fn normalize_ties(request: &RangeRequest, range: &mut RangeResponse) {
    let target = request.sort_target();
    let sorted = request.sort_order() != SortOrder::None || target != SortTarget::Key;
    // The sort sees all keys in the range, at most `count`.
    if !sorted || target == SortTarget::Key || range.count <= MAX_STABLE_SORT as i64 {
        return;
    }
    if request.keys_only && target == SortTarget::Value {
        // The sort key is not in the response, so any two elements may be equal.
        if range.more {
            range.kvs.fill(KeyValue::default());
        }
        range.kvs.sort_by(|a, b| a.key.cmp(&b.key));
        return;
    }
    if range.more
        && let Some(last) = range.kvs.last()
    {
        let cut = sort_key(target, last);
        for kv in range.kvs.iter_mut().filter(|kv| sort_key(target, kv) == cut) {
            // Their number and their sort value are still compared.
            *kv = KeyValue {
                value: if target == SortTarget::Value { kv.value.clone() } else { "?".into() },
                ..KeyValue::default()
            };
        }
    }
    let mut at = 0;
    while at < range.kvs.len() {
        let group = sort_key(target, &range.kvs[at]);
        let end = range.kvs[at..]
            .iter()
            .position(|kv| sort_key(target, kv) != group)
            .map_or(range.kvs.len(), |n| at + n);
        range.kvs[at..end].sort_by(|a, b| a.key.cmp(&b.key));
        at = end;
    }
}

/// Describes the first difference between two values, with context. Returns `None` if they are equal.
pub fn difference<T: PartialEq + Debug>(reference: &T, subject: &T) -> Option<String> {
    if reference == subject {
        return None;
    }
    let (a, b) = (format!("{reference:?}"), format!("{subject:?}"));
    let common = a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count();
    let mut out = String::new();
    // The Debug text of bytes is ASCII, so it can be sliced anywhere. `get` handles other text.
    let around = |text: &str| {
        let from = common.saturating_sub(600);
        let to = text.len().min(common + 900);
        let part = text.get(from..to).unwrap_or(text);
        format!("{}{part}{}", if from > 0 { "..." } else { "" }, if to < text.len() { "..." } else { "" })
    };
    _ = write!(
        out,
        "  reference: {}\n  subject:   {}\n  they part at byte {common} of the text",
        around(&a),
        around(&b)
    );
    Some(out)
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{PutResponse, RangeRequest, RangeResponse, ResponseHeader};
    use api::mvccpb::KeyValue;

    use super::{difference, mask, mask_omitted_leases};
    use crate::twin::{Request, Response};

    fn header(cluster: u64, revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader { cluster_id: cluster, member_id: cluster + 1, revision, raft_term: cluster })
    }

    fn kv(key: &'static str, version: i64) -> KeyValue {
        KeyValue { key: key.into(), version, ..KeyValue::default() }
    }

    fn masked(request: &Request, mut response: Response) -> Response {
        mask(request, &mut response);
        response
    }

    #[test]
    fn ids_and_terms_are_masked_and_revisions_are_not() {
        let request = Request::Put(api::etcdserverpb::PutRequest::default());
        let response = |cluster, revision| {
            masked(&request, Response::Put(PutResponse { header: header(cluster, revision), prev_kv: None }))
        };
        assert_eq!(difference(&response(7, 5), &response(9, 5)), None);
        assert!(difference(&response(7, 5), &response(7, 6)).is_some());
        assert!(difference(&response(7, 5), &response(0, 5)).is_some(), "a missing id is a difference");
        let bare = masked(&request, Response::Put(PutResponse::default()));
        assert!(difference(&response(7, 5), &bare).is_some(), "a missing header is a difference");
    }

    #[test]
    fn a_lease_may_differ_only_where_etcd_omits_it() {
        let differs = |keys_only, sort_target| {
            let request = Request::Range(RangeRequest { keys_only, sort_target, ..Default::default() });
            let [without, with] = [0, 7].map(|lease| {
                let kvs = vec![KeyValue { lease, ..kv("a", 1) }];
                let mut response = Response::Range(RangeResponse { kvs, ..Default::default() });
                mask_omitted_leases(&request, &mut response);
                response
            });
            difference(&without, &with).is_some()
        };
        assert_eq!([differs(true, 0), differs(true, 4), differs(false, 0)], [false, true, true]);
    }

    #[test]
    fn only_ties_in_long_sorted_responses_may_be_reordered() {
        let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m"];
        let response = |target: i32, order: i32, swap: (usize, usize), count: usize, more: bool| {
            let request =
                Request::Range(RangeRequest { sort_order: order, sort_target: target, ..Default::default() });
            let mut kvs: Vec<_> =
                names[..count].iter().enumerate().map(|(i, k)| kv(k, i64::from(i > 2))).collect();
            kvs.swap(swap.0, swap.1);
            let count =
                i64::try_from(names.len()).expect("few").min(if more { 99 } else { kvs.len() as i64 });
            masked(&request, Response::Range(RangeResponse { header: None, kvs, more, count }))
        };
        let differs = |a: &Response, b: &Response| difference(a, b).is_some();
        assert!(!differs(&response(1, 1, (0, 0), 13, false), &response(1, 1, (0, 1), 13, false)), "a tie");
        assert!(differs(&response(1, 1, (0, 0), 13, false), &response(1, 1, (2, 3), 13, false)), "not a tie");
        assert!(
            differs(&response(1, 1, (0, 0), 12, false), &response(1, 1, (0, 1), 12, false)),
            "short: stable"
        );
        assert!(differs(&response(0, 1, (0, 0), 13, false), &response(0, 1, (0, 1), 13, false)), "by key");
    }

    #[test]
    fn shows_a_difference_with_its_context() {
        let text = "x".repeat(5000);
        let shown = difference(&format!("{text}a{text}"), &format!("{text}b{text}")).expect("they differ");
        assert!(shown.len() < 5000 && shown.contains("xa") && shown.contains("xb"));
        assert!(shown.contains("at byte 5001"), "{shown}");
    }
}

//! Tests of request validation, and of the overlap rule against a brute-force oracle.

use api::Rejection;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use bytes::Bytes;
use harness::test_size::{sized, variable};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::flat_txn::{Op, Txn};
use super::validate::{check_delete, check_put, check_range, check_range_stream, check_txn};
use crate::testing::{check_message, flat, nest};

fn range(edit: impl FnOnce(&mut RangeRequest)) -> RangeRequest {
    let mut request = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    edit(&mut request);
    request
}

fn put(edit: impl FnOnce(&mut PutRequest)) -> PutRequest {
    let mut request = PutRequest { key: "k".into(), ..PutRequest::default() };
    edit(&mut request);
    request
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn put_op(key: &str) -> RequestOp {
    op(Request::RequestPut(PutRequest { key: key.to_string().into(), ..PutRequest::default() }))
}

fn delete_op(key: &str, end: &str) -> RequestOp {
    let key = key.to_string().into();
    let range_end = end.to_string().into();
    op(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
}

fn txn_op(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
    op(Request::RequestTxn(TxnRequest { compare: vec![], success, failure }))
}

fn success(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

/// (name, actual result, expected error).
type Case<'c> = (&'c str, Result<(), Rejection>, Option<Rejection>);

#[test]
fn every_check_rejects_as_etcd_does() {
    let empty = Some(Rejection::EmptyKey);
    let sort = Some(Rejection::InvalidSortOption);
    let order = Some(Rejection::StreamSortOrder);
    let filters = Some(Rejection::StreamFilters);
    let value = Some(Rejection::ValueProvided);
    let lease = Some(Rejection::LeaseProvided);
    let missing = Some(Rejection::KeyNotFound);
    let many = Some(Rejection::TooManyOps);
    let duplicate = Some(Rejection::DuplicateKey);
    let ops = |count: usize| (0..count).map(|at| put_op(&at.to_string())).collect::<Vec<_>>();
    let no_key = || Compare::default();
    let nested = |outer: usize, inner: usize| {
        let mut list = ops(outer - 1);
        list.push(txn_op((0..inner).map(|_| op(Request::RequestRange(range(|_| {})))).collect(), vec![]));
        success(list)
    };
    let cases: Vec<Case<'_>> = vec![
        ("range", check_range(&range(|_| {})), None),
        ("range without key", check_range(&range(|r| r.key = Bytes::new())), empty),
        (
            "range without key, bad sort",
            check_range(&range(|r| {
                r.key = Bytes::new();
                r.sort_order = 9;
            })),
            empty,
        ),
        ("sort order 3", check_range(&range(|r| r.sort_order = 3)), sort),
        ("sort order -1", check_range(&range(|r| r.sort_order = -1)), sort),
        ("sort target 5", check_range(&range(|r| r.sort_target = 5)), sort),
        ("sort target max", check_range(&range(|r| r.sort_target = i32::MAX)), sort),
        (
            "negative limit and revision",
            check_range(&range(|r| {
                r.limit = -1;
                r.revision = -1;
            })),
            None,
        ),
        ("stream", check_range_stream(&range(|_| {})), None),
        ("stream by key", check_range_stream(&range(|r| r.sort_order = 1)), None),
        ("stream, target without order", check_range_stream(&range(|r| r.sort_target = 3)), None),
        ("stream without key", check_range_stream(&range(|r| r.key = Bytes::new())), empty),
        ("stream, bad sort", check_range_stream(&range(|r| r.sort_order = 7)), sort),
        ("stream, descending", check_range_stream(&range(|r| r.sort_order = 2)), order),
        (
            "stream by value",
            check_range_stream(&range(|r| {
                r.sort_order = 1;
                r.sort_target = 4;
            })),
            order,
        ),
        ("stream, filter 1", check_range_stream(&range(|r| r.min_mod_revision = 1)), filters),
        ("stream, filter 2", check_range_stream(&range(|r| r.max_mod_revision = 1)), filters),
        ("stream, filter 3", check_range_stream(&range(|r| r.min_create_revision = -1)), filters),
        ("stream, filter 4", check_range_stream(&range(|r| r.max_create_revision = 1)), filters),
        ("put", check_put(&put(|_| {})), None),
        ("put without key", check_put(&put(|r| r.key = Bytes::new())), empty),
        ("put of a long key", check_put(&put(|r| r.key = vec![1; 1 << 20].into())), None),
        (
            "ignore value",
            check_put(&put(|r| {
                r.ignore_value = true;
                r.lease = 1;
            })),
            None,
        ),
        (
            "ignore value with one",
            check_put(&put(|r| {
                r.ignore_value = true;
                r.value = "v".into();
            })),
            value,
        ),
        (
            "ignore lease with one",
            check_put(&put(|r| {
                r.ignore_lease = true;
                r.lease = 1;
            })),
            lease,
        ),
        ("delete", check_delete(&DeleteRangeRequest { key: "k".into(), ..Default::default() }), None),
        ("delete without key", check_delete(&DeleteRangeRequest::default()), empty),
        ("empty txn", check_message(&TxnRequest::default(), 128), None),
        ("txn of 128", check_message(&success(ops(128)), 128), None),
        ("txn of 129", check_message(&success(ops(129)), 128), many),
        (
            "129 in the other branch",
            check_message(&TxnRequest { failure: ops(129), ..Default::default() }, 128),
            many,
        ),
        ("nested within budget", check_message(&nested(100, 28), 128), None),
        ("nested above budget", check_message(&nested(100, 29), 128), many),
        (
            "129 compares",
            check_message(&TxnRequest { compare: vec![no_key(); 129], ..Default::default() }, 128),
            many,
        ),
        (
            "compare without key",
            check_message(&TxnRequest { compare: vec![no_key()], ..Default::default() }, 128),
            empty,
        ),
        ("operation without content", check_message(&success(vec![RequestOp::default()]), 128), missing),
        ("put without key in txn", check_message(&success(vec![put_op("")]), 128), empty),
        (
            "nested delete without key",
            check_message(&success(vec![txn_op(vec![], vec![delete_op("", "")])]), 128),
            empty,
        ),
        ("a put twice", check_message(&success(vec![put_op("a"), put_op("a")]), 128), duplicate),
        (
            "put in deleted range",
            check_message(&success(vec![put_op("b"), delete_op("a", "c")]), 128),
            duplicate,
        ),
        ("put at its end", check_message(&success(vec![put_op("c"), delete_op("a", "c")]), 128), None),
        (
            "put after delete of all from it",
            check_message(&success(vec![delete_op("a", "\0"), put_op("b")]), 128),
            None,
        ),
        (
            "overlapping deletes",
            check_message(&success(vec![delete_op("a", "c"), delete_op("b", "d")]), 128),
            None,
        ),
        (
            "one key in both branches of a nested txn",
            check_message(&success(vec![txn_op(vec![put_op("a")], vec![put_op("a")])]), 128),
            None,
        ),
        (
            "one key in siblings",
            check_message(
                &success(vec![txn_op(vec![put_op("a")], vec![]), txn_op(vec![], vec![put_op("a")])]),
                128,
            ),
            duplicate,
        ),
        (
            "parent and child",
            check_message(&success(vec![put_op("a"), txn_op(vec![], vec![put_op("a")])]), 128),
            duplicate,
        ),
        (
            "delete in the elder sibling",
            check_message(
                &success(vec![txn_op(vec![delete_op("a", "")], vec![]), txn_op(vec![put_op("a")], vec![])]),
                128,
            ),
            duplicate,
        ),
        (
            "delete in the younger sibling",
            check_message(
                &success(vec![txn_op(vec![put_op("a")], vec![]), txn_op(vec![delete_op("a", "")], vec![])]),
                128,
            ),
            None,
        ),
    ];
    for (name, result, expected) in cases {
        assert_eq!(result.err(), expected, "{name}");
    }
}

/// The single-letter keys that a delete covers, as etcd's interval tree sees it.
fn deleted(delete: &DeleteRangeRequest) -> Vec<u8> {
    let inside = |key: &u8| match &delete.range_end[..] {
        b"" => *key == delete.key[0],
        end => delete.key[0] <= *key && *key < end[0],
    };
    (b'a'..=b'h').filter(inside).collect()
}

/// The rule of `overlap` on plain lists: (puts, deleted keys) of a branch, or `None` for a conflict.
fn oracle(branch: &[RequestOp]) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut deletes: Vec<u8> = branch
        .iter()
        .filter_map(|op| match &op.request {
            Some(Request::RequestDeleteRange(delete)) => Some(deleted(delete)),
            _ => None,
        })
        .flatten()
        .collect();
    let mut puts: Vec<u8> = Vec::new();
    for op in branch {
        let Some(Request::RequestTxn(txn)) = &op.request else { continue };
        let (puts_then, deletes_then) = oracle(&txn.success)?;
        let (puts_else, deletes_else) = oracle(&txn.failure)?;
        if puts_then.iter().chain(&puts_else).any(|key| puts.contains(key) || deletes.contains(key)) {
            return None;
        }
        puts.extend(puts_then);
        puts.extend(puts_else);
        deletes.extend(deletes_then);
        deletes.extend(deletes_else);
    }
    for op in branch {
        let Some(Request::RequestPut(put)) = &op.request else { continue };
        if puts.contains(&put.key[0]) || deletes.contains(&put.key[0]) {
            return None;
        }
        puts.push(put.key[0]);
    }
    Some((puts, deletes))
}

fn random_branch(random: &mut ChaCha8Rng, depth: u32) -> Vec<RequestOp> {
    let letter = |random: &mut ChaCha8Rng| char::from(b'a' + random.random_range(0..8)).to_string();
    (0..random.random_range(0..5))
        .map(|_| match random.random_range(0..10) {
            0..4 => put_op(&letter(random)),
            4 => delete_op(&letter(random), ""),
            5 | 6 => delete_op(&letter(random), &letter(random)),
            7 if random.random_bool(0.3) => delete_op(&letter(random), "\0"),
            8 | 9 if depth > 0 => txn_op(random_branch(random, depth - 1), random_branch(random, depth - 1)),
            _ => op(Request::RequestRange(range(|_| {}))),
        })
        .collect()
}

#[test]
fn overlap_agrees_with_brute_force() {
    let rounds: u64 = variable("GRAVEN_OVERLAP_ROUNDS").unwrap_or(sized(1000, 20_000));
    let mut random = ChaCha8Rng::seed_from_u64(7);
    let mut conflicts = 0;
    let mut none = 0;
    for round in 0..rounds {
        let branch = random_branch(&mut random, 3);
        let expected = oracle(&branch).is_some();
        assert_eq!(
            super::overlap::check(&flat(&success(branch.clone()))).is_ok(),
            expected,
            "round {round}: {branch:?}"
        );
        if expected { none += 1 } else { conflicts += 1 }
    }
    assert!(conflicts * 5 > none && none * 5 > conflicts, "both results are common: {conflicts} {none}");
}

/// Converts a flat transaction back into its nested message.
fn message(txn: &Txn, part: usize) -> TxnRequest {
    let part = &txn.parts()[part];
    let ops = |ops: &[Op]| {
        let request = |op: &Op| match op {
            Op::Range(range) => Some(Request::RequestRange(range.clone())),
            Op::Put(put) => Some(Request::RequestPut(put.clone())),
            Op::DeleteRange(delete) => Some(Request::RequestDeleteRange(delete.clone())),
            Op::Txn(part) => Some(Request::RequestTxn(message(txn, *part))),
            Op::Unknown => None,
        };
        ops.iter().map(|op| RequestOp { request: request(op) }).collect()
    };
    TxnRequest { compare: part.compare.clone(), success: ops(&part.success), failure: ops(&part.failure) }
}

/// Splits and repeats fields in ways that no encoder produces but a decoder must accept.
fn shuffled(random: &mut ChaCha8Rng, depth: u32) -> Vec<u8> {
    let mut out = Vec::new();
    for _ in 0..random.random_range(0..4) {
        let field = random.random_range(1..5);
        let contents = match field {
            1 => Compare { key: "k".into(), target: 3, ..Compare::default() }.encode_to_vec(),
            2 | 3 => (0..random.random_range(0..4)).flat_map(|_| fragment(random, depth)).collect(),
            _ => b"unknown".to_vec(),
        };
        append(&mut out, field, &contents);
    }
    out
}

/// One field of a `RequestOp`.
fn fragment(random: &mut ChaCha8Rng, depth: u32) -> Vec<u8> {
    let field = if depth > 0 { random.random_range(1..6) } else { random.random_range(1..4) };
    let contents = match field {
        1 => range(|range| range.limit = 7).encode_to_vec(),
        2 => PutRequest { value: "v".into(), ..PutRequest::default() }.encode_to_vec(),
        3 => DeleteRangeRequest { prev_kv: true, ..DeleteRangeRequest::default() }.encode_to_vec(),
        4 => shuffled(random, depth - 1),
        _ => Vec::new(),
    };
    let mut out = Vec::new();
    append(&mut out, field, &contents);
    out
}

fn append(out: &mut Vec<u8>, field: u32, contents: &[u8]) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(contents.len() as u64, out);
    out.extend_from_slice(contents);
}

#[test]
fn a_flat_transaction_is_what_prost_decodes() {
    let mut random = ChaCha8Rng::seed_from_u64(11);
    let mut whole = 0;
    let mut nested = 0;
    let rounds = sized(1000, 20_000);
    for round in 0..rounds {
        let mut bytes = shuffled(&mut random, 4);
        if random.random_bool(0.2) && !bytes.is_empty() {
            bytes.truncate(random.random_range(0..bytes.len()));
        }
        let bytes = Bytes::from(bytes);
        let flat = Txn::decode_request(bytes.clone()).ok();
        whole += usize::from(flat.is_some());
        nested += usize::from(flat.as_ref().is_some_and(|txn| txn.parts().len() > 1));
        assert_eq!(
            flat.map(|txn| message(&txn, 0)),
            TxnRequest::decode(bytes.clone()).ok(),
            "round {round}: {bytes:?}"
        );
    }
    assert!(whole > rounds / 2 && nested > rounds / 10, "{whole} were whole and {nested} nested");
}

/// This depth would overflow the stack if decoding were recursive.
#[test]
fn nesting_is_limited_as_in_go_and_not_by_the_stack() {
    // Each transaction is two levels, and the innermost operation one more.
    let deepest = 4998;
    let work = move || {
        for (others, taken) in [(deepest, true), (deepest + 1, false), (150_000, false)] {
            let txn = Txn::decode_request(nest(others, &put_op("a")));
            assert_eq!(txn.is_ok(), taken, "within {others} others");
            match txn {
                Ok(txn) => {
                    assert_eq!(check_txn(&txn, usize::MAX), Ok(()));
                    assert_eq!(check_txn(&txn, 128), Err(Rejection::TooManyOps));
                }
                Err(why) => assert_eq!(why, Rejection::TooDeep),
            }
            // The log may contain a transaction that another member accepted.
            assert!(Txn::decode_committed(nest(others, &put_op("a"))).is_ok());
        }
    };
    std::thread::Builder::new().stack_size(128 << 10).spawn(work).unwrap().join().unwrap();
}

#[test]
fn finds_duplicate_keys_at_any_depth() {
    // Thousands of keys under thousands of levels, each of which puts one more key.
    let levels = 2000;
    let mut op = txn_op((0..5000).map(|at| put_op(&format!("bottom{at}"))).collect(), vec![]);
    let mut bytes = op.encode_to_vec();
    for level in 0..levels {
        let mut txn = Vec::new();
        append(&mut txn, 2, &bytes);
        append(&mut txn, 2, &put_op(&format!("level{level}")).encode_to_vec());
        bytes.clear();
        append(&mut bytes, 4, &txn);
    }
    for (key, conflicts) in [("top", false), ("bottom77", true), ("level77", true)] {
        op = put_op(key);
        let mut txn = Vec::new();
        append(&mut txn, 2, &bytes);
        append(&mut txn, 2, &op.encode_to_vec());
        let txn = Txn::decode_request(txn.into()).unwrap();
        assert_eq!(super::overlap::check(&txn).is_err(), conflicts, "{key}");
    }
}

#[test]
fn a_txn_that_would_be_too_deep_as_an_entry_is_rejected() {
    let compare = vec![api::etcdserverpb::Compare { key: "k".into(), ..Default::default() }];
    let innermost =
        RequestOp { request: Some(Request::RequestTxn(TxnRequest { compare, ..Default::default() })) };
    let check = |others| check_txn(&Txn::decode_request(nest(others, &innermost)).unwrap(), usize::MAX);
    assert_eq!(check(4997), Ok(()));
    assert_eq!(check(4998), Err(Rejection::TooDeep));
}

#[test]
fn a_put_must_not_keep_what_an_open_ended_delete_may_remove() {
    let op = |request| RequestOp { request: Some(request) };
    let keep = |key: &'static str| {
        op(Request::RequestPut(PutRequest { key: key.into(), ignore_value: true, ..Default::default() }))
    };
    let delete = || {
        let delete = DeleteRangeRequest { key: "m".into(), range_end: "\0".into(), prev_kv: false };
        op(Request::RequestDeleteRange(delete))
    };
    let txn = |success, failure| TxnRequest { success, failure, ..Default::default() };
    let nested = |success, failure| op(Request::RequestTxn(txn(success, failure)));
    for (branch, is_valid) in [
        (vec![delete(), keep("m")], false),
        (vec![nested(vec![], vec![delete()]), nested(vec![keep("z"), keep("a")], vec![])], false),
        (vec![nested(vec![], vec![delete(), keep("z")])], false),
        (vec![delete(), keep("a"), put_op("z")], true),
        (vec![keep("z"), delete()], true),
        (vec![nested(vec![delete()], vec![keep("z")])], true),
    ] {
        let expected = if is_valid { Ok(()) } else { Err(Rejection::KeyNotFound) };
        assert_eq!(super::check_kept_keys(&flat(&txn(vec![], branch.clone()))), expected, "{branch:?}");
    }
}

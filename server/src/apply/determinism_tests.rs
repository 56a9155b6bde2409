//! Random requests give every member the same state and responses.

use api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::*;
use base::mutants::ApplyFault;
use bytes::Bytes;
use engine::Change;
use harness::test_size;
use harness::test_size::sized;
use net::front::grpc::CallId;
use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use replication::{Apply, Entry, Maintain, Progress};
use state::kv::{Header, Operation};
use state::lease::ExpiredLease;

use super::Ticket;
use super::metrics_tests::counts;
use super::test_fixture::{Fixture, ProposalResult};
use super::tests::op;

/// A random request of any kind, valid or not.
pub(super) fn random_request(random: &mut ChaCha8Rng, revision: i64) -> (Operation, Vec<u8>) {
    let key = |random: &mut ChaCha8Rng| Bytes::from(vec![b'a' + random.random_range(0..8)]);
    let end = |random: &mut ChaCha8Rng| match random.random_range(0..4) {
        0 => key(random),
        1 => Bytes::from_static(b"\0"),
        _ => Bytes::new(),
    };
    let put = |random: &mut ChaCha8Rng| PutRequest {
        key: key(random),
        value: vec![random.random(); random.random_range(0..20)].into(),
        lease: if random.random_bool(0.3) { random.random_range(1..5) } else { 0 },
        prev_kv: random.random_bool(0.3),
        ignore_value: random.random_bool(0.05),
        ignore_lease: random.random_bool(0.05),
    };
    fn txn(
        random: &mut ChaCha8Rng,
        depth: u32,
        put: &dyn Fn(&mut ChaCha8Rng) -> PutRequest,
        end: &dyn Fn(&mut ChaCha8Rng) -> Bytes,
    ) -> TxnRequest {
        let branch = |random: &mut ChaCha8Rng| {
            (0..random.random_range(0..3))
                .map(|_| {
                    op(match random.random_range(0..4) {
                        0 => Request::RequestPut(put(random)),
                        1 => Request::RequestRange(RangeRequest {
                            key: put(random).key,
                            range_end: end(random),
                            revision: random.random_range(-1..4),
                            ..RangeRequest::default()
                        }),
                        2 if depth > 0 => Request::RequestTxn(txn(random, depth - 1, put, end)),
                        _ => Request::RequestDeleteRange(DeleteRangeRequest {
                            key: put(random).key,
                            range_end: end(random),
                            prev_kv: random.random(),
                        }),
                    })
                })
                .collect()
        };
        let (success, failure) = (branch(random), branch(random));
        let compare = (0..random.random_range(0..2))
            .map(|_| Compare {
                key: put(random).key,
                range_end: end(random),
                target: random.random_range(0..6),
                result: random.random_range(0..5),
                target_union: Some(TargetUnion::Version(random.random_range(0..3))),
            })
            .collect();
        TxnRequest { compare, success, failure }
    }
    match random.random_range(0..12) {
        0..4 => (Operation::Put, put(random).encode_to_vec()),
        4 => {
            let (key, range_end, prev_kv) = (key(random), end(random), random.random());
            (Operation::DeleteRange, DeleteRangeRequest { key, range_end, prev_kv }.encode_to_vec())
        }
        5..8 => {
            let request = txn(random, 2, &put, &end);
            // A request that fails validation never reaches the log.
            match state::testing::check_message(&request, 128) {
                Ok(()) => (Operation::Txn, request.encode_to_vec()),
                Err(_) => (Operation::Txn, TxnRequest::default().encode_to_vec()),
            }
        }
        8 => {
            let revision = random.random_range(-1..=revision + 1);
            (Operation::Compaction, CompactionRequest { revision, physical: false }.encode_to_vec())
        }
        9 => {
            let (ttl, id) = (random.random_range(-1..100), random.random_range(0..5));
            (Operation::LeaseGrant, LeaseGrantRequest { ttl, id }.encode_to_vec())
        }
        10 => (Operation::LeaseRevoke, LeaseRevokeRequest { id: random.random_range(0..5) }.encode_to_vec()),
        _ => {
            let expired = ExpiredLease { id: random.random_range(1..5), term: random.random_range(1..3) };
            (Operation::LeaseExpire, expired.encode_to_vec())
        }
    }
}

/// Members that get the same entries end in the same state, regardless of batching, waiting clients and the timing of
/// compaction.
#[test]
fn same_entries_give_same_state_and_responses() {
    for seed in test_size::seeds(0..sized(1, 8)) {
        println!("seed {seed}");
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let (mut a, mut b, mut silent) = (Fixture::new(), Fixture::new(), Fixture::new());
        let (mut from_a, mut from_b) = (Vec::new(), Vec::new());
        for _ in 0..600 {
            let (operation, request) = random_request(&mut random, a.machine.store().revision());
            let (call_a, call_b) = (a.call(), b.call());
            a.apply(operation, &request, Some(Ticket::Call(call_a)));
            b.apply(operation, &request, Some(Ticket::Call(call_b)));
            silent.apply(operation, &request, None);
            from_a.extend(a.end_batch());
            if random.random_bool(0.2) {
                from_b.extend(b.end_batch());
                silent.end_batch();
            }
            if random.random_bool(0.3) {
                a.machine.run_maintenance();
            }
        }
        from_b.extend(b.end_batch());
        silent.end_batch();
        assert_eq!(from_a, from_b);
        a.maintain_until(|fixture| !fixture.machine.store().compaction_pending());
        let state = |fixture: &Fixture| {
            let view = fixture.view();
            (view.revision(), view.compact_revision(), view.applied(), view.hash_all().unwrap())
        };
        // The hashes match only after all members have finished compacting.
        b.maintain_until(|fixture| !fixture.machine.store().compaction_pending());
        silent.maintain_until(|fixture| !fixture.machine.store().compaction_pending());
        for fixture in [&mut a, &mut b, &mut silent] {
            fixture.end_batch();
        }
        assert_eq!(state(&a), state(&b));
        assert_eq!(state(&a), state(&silent));
        assert_eq!(a.lessor.list().len(), silent.lessor.list().len());
        assert_eq!(a.events(), b.events());
        assert_eq!(b.view().hash_all().unwrap(), silent.view().hash_all().unwrap());
    }
}

/// A put, or a transaction of single keys. Half of the keys are those of `random_request`.
pub(super) fn random_simple_write(random: &mut ChaCha8Rng, revision: i64) -> (Operation, Vec<u8>) {
    let key = |random: &mut ChaCha8Rng| match random.random_bool(0.5) {
        true => Bytes::from(vec![b'a' + random.random_range(0..8)]),
        false => Bytes::from(format!("{:03}/{:100}", random.random_range(0..400), "")),
    };
    let put = |random: &mut ChaCha8Rng| PutRequest {
        key: key(random),
        value: vec![random.random(); random.random_range(0..200)].into(),
        lease: if random.random_bool(0.1) { random.random_range(1..5) } else { 0 },
        ..PutRequest::default()
    };
    if random.random_bool(0.4) {
        return (Operation::Put, put(random).encode_to_vec());
    }
    let operation = |random: &mut ChaCha8Rng| {
        op(match random.random_range(0..8) {
            0 => Request::RequestRange(RangeRequest { key: key(random), ..Default::default() }),
            1 => Request::RequestDeleteRange(DeleteRangeRequest { key: key(random), ..Default::default() }),
            _ => Request::RequestPut(put(random)),
        })
    };
    let compare = |random: &mut ChaCha8Rng| {
        let (small, recent) = (random.random_range(0..3), revision - random.random_range(0..20));
        let (target, operand) = match random.random_range(0..4) {
            0 => (CompareTarget::Version, TargetUnion::Version(small)),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(recent)),
            2 => (CompareTarget::Mod, TargetUnion::ModRevision(recent)),
            _ => (CompareTarget::Lease, TargetUnion::Lease(small)),
        };
        let (result, target, target_union) = (random.random_range(0..4), target as i32, Some(operand));
        Compare { key: key(random), result, target, target_union, ..Compare::default() }
    };
    let compare = (0..random.random_range(0..3)).map(|_| compare(random)).collect();
    let success = (0..random.random_range(0..4)).map(|_| operation(random)).collect();
    let failure = (0..random.random_range(0..2)).map(|_| operation(random)).collect();
    (Operation::Txn, TxnRequest { compare, success, failure }.encode_to_vec())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// An unknown field makes each write take the general path.
    General,
    WithoutPositions,
    WithPositions,
    /// The cached positions are of other entries, of too few, or of an older view.
    WithWrongPositions,
}

/// The responses, the events, the hash and the counted operations of the same requests.
type Results = (Vec<(CallId, ProposalResult)>, Vec<Change>, u64, [u64; 5]);

/// An odd seed enables authentication, and has some requests of a user who may write only one key.
fn results(seed: u64, mode: Mode) -> Results {
    println!("seed {seed}, {mode:?}");
    let (mut random, has_auth) = (ChaCha8Rng::seed_from_u64(seed), seed % 2 == 1);
    let mut fixture = if has_auth { super::auth_tests::fixture() } else { Fixture::new() };
    let header_of = |id: u64| {
        let username = if id.is_multiple_of(3) { "alice" } else { "root" };
        if has_auth { Header { id, username, auth_revision: 7 } } else { Header::from(id) }
    };
    let work = fixture.machine.concurrent_work().unwrap();
    let mut batches: Vec<Vec<Entry>> = Vec::new();
    for round in 0..40 {
        let request = |_| {
            let make = if random.random_bool(0.9) { random_simple_write } else { random_request };
            let (operation, mut request) = make(&mut random, round * 20);
            if mode == Mode::General && matches!(operation, Operation::Put | Operation::Txn) {
                request.extend_from_slice(b"\x78\x01");
            }
            (operation, request)
        };
        batches.push(fixture.entries_by(header_of, &(0..30).map(request).collect::<Vec<_>>()));
    }
    let mut stale = None;
    for (round, entries) in batches.iter().enumerate() {
        let next = &batches[(round + 1) % batches.len()];
        let positions = match (mode, round % 3) {
            (Mode::General | Mode::WithoutPositions, _) => None,
            (Mode::WithPositions, _) => work.prepare(entries),
            (Mode::WithWrongPositions, 0) => work.prepare(next),
            (Mode::WithWrongPositions, 1) => work.prepare(&entries[..entries.len() / 2]),
            (Mode::WithWrongPositions, _) => stale.take(),
        };
        stale = if mode == Mode::WithWrongPositions { work.prepare(next) } else { None };
        if let Some(positions) = positions {
            fixture.machine.offer_prepared(positions);
        }
        fixture.apply_entries(entries.clone(), |_| ());
        fixture.machine.publish_batch(Progress::default());
        if round % 15 == 13 {
            fixture.machine.log_durable(fixture.at.index);
            fixture.machine.checkpoint_before_stop().unwrap();
        }
    }
    let responses = fixture.end_batch();
    (responses, fixture.events(), fixture.view().hash_kv(0).unwrap().hash.into(), counts(&fixture))
}

#[test]
fn simple_writes_with_any_cached_positions_have_the_results_of_the_general_path() {
    for seed in test_size::seeds(0..sized(2, 3)) {
        let expected = results(seed, Mode::General);
        for mode in [Mode::WithoutPositions, Mode::WithPositions, Mode::WithWrongPositions] {
            assert!(results(seed, mode) == expected, "seed {seed}, {mode:?}");
        }
    }
}

#[test]
fn finds_simple_writes_with_other_results() {
    let expected = results(0, Mode::General);
    for fault in [ApplyFault::ComparesPublishedView, ApplyFault::SkipsLeaseCheck] {
        fault.plant();
        assert!(results(0, Mode::WithPositions) != expected, "{fault:?}");
    }
}

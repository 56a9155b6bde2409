//! Tests that apply counts operations as etcd does, and that maintenance frees memory.

use std::time::{Duration, Instant};

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::*;
use replication::Maintain;
use state::kv::Operation;
use state::maintenance::CheckpointPolicy;

use super::test_fixture::Fixture;
use super::tests::put;
use super::{InternalProposal, Ticket};
use prost::Message;

fn range(key: &str) -> RequestOp {
    let range = RangeRequest { key: key.to_string().into(), ..RangeRequest::default() };
    RequestOp { request: Some(Request::RequestRange(range)) }
}

fn put_op(request: PutRequest) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(request)) }
}

/// Ranges, puts, deletes, transactions and bytes put.
pub(super) fn counts(fixture: &Fixture) -> [u64; 5] {
    let metrics = &fixture.metrics;
    [
        metrics.mvcc_range_total.get(),
        metrics.mvcc_put_total.get(),
        metrics.mvcc_delete_total.get(),
        metrics.mvcc_txn_total.get(),
        metrics.debugging_mvcc_total_put_size_in_bytes.get().cast_unsigned(),
    ]
}

fn added(fixture: &mut Fixture, operation: Operation, request: &impl Message) -> [u64; 5] {
    let before = counts(fixture);
    let _ = fixture.propose(operation, request).expect("a response");
    let after = counts(fixture);
    std::array::from_fn(|at| after[at] - before[at])
}

#[test]
fn operations_are_counted_as_etcds_transactions_do() {
    let mut fixture = Fixture::new();
    let previous = |request: PutRequest| PutRequest { prev_kv: true, ..request };
    assert_eq!(added(&mut fixture, Operation::Put, &put("a", "123")), [0, 1, 0, 0, 4]);
    // Reading the previous value is a second operation.
    assert_eq!(added(&mut fixture, Operation::Put, &previous(put("a", "1"))), [1, 1, 0, 1, 2]);
    let keeps = PutRequest { ignore_value: true, ..put("none", "") };
    assert_eq!(added(&mut fixture, Operation::Put, &keeps), [1, 0, 0, 0, 0], "rejected after the read");
    let unknown_lease = previous(PutRequest { lease: 5, ..put("a", "") });
    assert_eq!(added(&mut fixture, Operation::Put, &unknown_lease), [0; 5], "rejected before the read");
    let delete = DeleteRangeRequest { key: "none".into(), ..DeleteRangeRequest::default() };
    assert_eq!(added(&mut fixture, Operation::DeleteRange, &delete), [0, 0, 1, 0, 0]);
    let delete = DeleteRangeRequest { prev_kv: true, ..delete };
    assert_eq!(added(&mut fixture, Operation::DeleteRange, &delete), [1, 0, 1, 1, 0]);

    let txn = |compare, success| TxnRequest { compare, success, ..TxnRequest::default() };
    let one = txn(Vec::new(), vec![put_op(put("b", "1"))]);
    assert_eq!(added(&mut fixture, Operation::Txn, &one), [0, 1, 0, 0, 2], "one operation is no transaction");
    let two = txn(Vec::new(), vec![put_op(put("b", "1")), range("b")]);
    assert_eq!(added(&mut fixture, Operation::Txn, &two), [1, 1, 0, 1, 2]);
    // The two compares count as a read transaction, the two puts as a write transaction. The third compare is not
    // evaluated.
    let fails = |version| Compare {
        key: "b".into(),
        target: compare::CompareTarget::Version as i32,
        target_union: Some(compare::TargetUnion::Version(version)),
        ..Compare::default()
    };
    let nested = RequestOp { request: Some(Request::RequestTxn(two.clone())) };
    let both = TxnRequest {
        compare: vec![fails(2), fails(9), fails(2)],
        failure: vec![put_op(previous(put("c", "1"))), nested],
        ..TxnRequest::default()
    };
    // Two compares and one read to validate the put; then a read, a put, and the nested transaction.
    assert_eq!(added(&mut fixture, Operation::Txn, &both), [5, 2, 0, 2, 4]);
    let compaction = CompactionRequest { revision: 2, physical: false };
    assert_eq!(added(&mut fixture, Operation::Compaction, &compaction), [1, 0, 0, 0, 0]);

    // Ranges are skipped if no caller waits for the response.
    let before = counts(&fixture);
    fixture.apply(Operation::Txn, &two.encode_to_vec(), None);
    fixture.end_batch();
    assert_eq!(counts(&fixture), [before[0], before[1] + 1, before[2], before[3], before[4] + 2]);
}

#[test]
fn leases_are_counted() {
    let mut fixture = Fixture::new();
    for id in [7, 8, 9] {
        fixture.done::<LeaseGrantResponse>(Operation::LeaseGrant, &LeaseGrantRequest { ttl: 60, id });
    }
    assert!(fixture.propose(Operation::LeaseGrant, &LeaseGrantRequest { ttl: 60, id: 7 }).unwrap().is_err());
    assert_eq!(fixture.metrics.debugging_lease_granted_total.get(), 3);
    let ttls = &fixture.metrics.debugging_lease_ttl_total;
    assert_eq!((ttls.get_sample_count(), ttls.get_sample_sum()), (3, 180.0));
    for key in ["a", "b"] {
        fixture.done::<PutResponse>(Operation::Put, &PutRequest { lease: 7, ..put(key, "") });
    }
    let revoke = LeaseRevokeRequest { id: 7 };
    assert_eq!(added(&mut fixture, Operation::LeaseRevoke, &revoke), [0, 0, 2, 1, 0], "one delete a key");
    assert!(fixture.propose(Operation::LeaseRevoke, &revoke).unwrap().is_err());
    let (revoked, expired) = (
        &fixture.metrics.debugging_lease_revoked_total,
        &fixture.metrics.debugging_server_lease_expired_total,
    );
    assert_eq!((revoked.get(), expired.get()), (1, 0));
    let (revoked, expired) = (revoked.clone(), expired.clone());
    // Only the member that detected the expiry counts it.
    let ticket = Ticket::Internal(InternalProposal::ExpireLease);
    fixture.apply(Operation::LeaseRevoke, &LeaseRevokeRequest { id: 8 }.encode_to_vec(), Some(ticket));
    fixture.apply(Operation::LeaseRevoke, &LeaseRevokeRequest { id: 8 }.encode_to_vec(), Some(ticket));
    fixture.apply(Operation::LeaseRevoke, &LeaseRevokeRequest { id: 9 }.encode_to_vec(), None);
    fixture.end_batch();
    assert_eq!((revoked.get(), expired.get()), (3, 1));

    // Leases loaded at startup do not count as grants.
    let fixture = fixture.reopen();
    assert_eq!(fixture.metrics.debugging_lease_granted_total.get(), 0);
}

/// The records in the newest published view, including compacted ones that are not removed yet.
fn records(fixture: &Fixture) -> usize {
    fixture.view().changes(0).map(Result::unwrap).count()
}

#[test]
fn every_slice_of_a_compaction_is_published_and_counted() {
    let mut fixture = Fixture::new();
    // Each of these values has an extent of its own.
    for round in 0..200 {
        fixture.apply(Operation::Put, &put("a", &format!("{round:<40000}")).encode_to_vec(), None);
    }
    fixture.end_batch();
    let compaction = CompactionRequest { revision: 201, physical: false };
    fixture.done::<CompactionResponse>(Operation::Compaction, &compaction);
    // No record is removed before the hash is computed.
    fixture.maintain_until(|fixture| records(fixture) < 200);
    assert!(fixture.machine.store().compaction_pending(), "there is more than one slice");
    assert_eq!(fixture.metrics.debugging_mvcc_db_compaction_last.get(), 0);
    fixture.maintain_until(|fixture| !fixture.machine.store().compaction_pending());
    assert_eq!(fixture.metrics.debugging_mvcc_db_compaction_keys_total.get(), 199);
    assert!(fixture.metrics.debugging_mvcc_db_compaction_last.get() > 0);
    assert_eq!(
        fixture.metrics.debugging_mvcc_db_compaction_total_duration_milliseconds.get_sample_count(),
        1
    );
    assert!(fixture.metrics.debugging_mvcc_db_compaction_pause_duration_milliseconds.get_sample_count() > 1);
}

#[test]
fn the_time_of_the_last_compaction_advances_while_the_sweep_never_ends() {
    let mut fixture = Fixture::new();
    for revision in [2, 3] {
        assert_eq!(fixture.metrics.debugging_mvcc_db_compaction_last.get(), 0);
        fixture.done::<PutResponse>(Operation::Put, &put("a", ""));
        fixture.done::<CompactionResponse>(
            Operation::Compaction,
            &CompactionRequest { revision, physical: false },
        );
        fixture.maintain_until(|_| true);
    }
    assert!(fixture.metrics.debugging_mvcc_db_compaction_last.get() > 0);
}

#[test]
fn the_sweep_reports_its_backlog_and_never_raises_the_size_for_the_quota() {
    let mut fixture = Fixture::new();
    for key in 0..2000 {
        fixture.apply(Operation::Put, &put(&format!("{key:04}"), &"v".repeat(500)).encode_to_vec(), None);
    }
    fixture.end_batch();
    let before = fixture.machine.store().data_bytes();
    let compaction = CompactionRequest { revision: 2001, physical: false };
    fixture.done::<CompactionResponse>(Operation::Compaction, &compaction);
    let (mut most_stored, mut most_unswept) = (0, 0);
    fixture.maintain_until(|fixture| {
        most_stored = most_stored.max(fixture.machine.store().data_bytes());
        most_unswept = most_unswept.max(fixture.sizes.unswept_bytes());
        assert!(fixture.sizes.data_bytes() < before + before / 20);
        !fixture.machine.store().compaction_pending()
    });
    assert!(most_stored > before + before / 2 && most_unswept > before / 2, "{most_stored}, {most_unswept}");
    assert_eq!(fixture.sizes.unswept_bytes(), 0);
}

#[test]
fn a_checkpoint_is_timed_and_frees_memory() {
    let mut fixture = Fixture::with_policy(CheckpointPolicy {
        spacing: Duration::ZERO,
        entries: u64::MAX,
        dirty_bytes: usize::MAX,
        interval: Duration::from_secs(60),
    });
    // More pages than the engine keeps for reuse.
    let value = "x".repeat(60_000);
    for key in 0..500 {
        fixture.apply(Operation::Put, &put(&format!("k{key}"), &value).encode_to_vec(), None);
    }
    fixture.end_batch();
    assert!(
        !fixture.machine.run_maintenance().again_soon && !fixture.machine.run_maintenance().again_soon,
        "nothing to give yet"
    );
    fixture.pass(Duration::from_secs(61));
    let last = fixture.at.index;
    let started = Instant::now();
    let mut slices = 0;
    loop {
        let more = fixture.machine.run_maintenance().again_soon;
        slices += usize::from(more);
        if !more && fixture.machine.store().durable_applied().index == last {
            break;
        }
        assert!(started.elapsed() < Duration::from_secs(60), "it never ends");
        std::thread::yield_now();
    }
    assert_eq!(fixture.metrics.disk_backend_commit_duration_seconds.get_sample_count(), 1);
    assert!(slices > 0, "nothing was given back");
}

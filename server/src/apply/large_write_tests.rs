//! Tests of batches that outgrow their memory, and spill.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::*;
use bytes::Bytes;
use engine::{Change, ChangeKind, KeyRange, Revision, Store};
use harness::fake_disk::{Disk, Fault, Image, Op};
use prost::Message;
use replication::{Maintain, Snapshot, Snapshots};
use state::apply::Received;
use state::kv::Operation;
use state::maintenance::CheckpointPolicy;
use state::memory::MemoryFollower;

use super::test_fixture::{Events, Fixture, ProposalResult};
use super::tests::{op, put};
use super::{ChangeSink, Ticket};
use crate::watch::ChangedKeys;

/// With this limit for changes, a batch spills after 4 MiB.
const LIMIT_BYTES: usize = 8 << 20;
/// Their deletion changes about 11 MiB.
const KEYS: usize = 3000;
const LEASE: i64 = 7;

type Write = (Operation, Vec<u8>);

struct Member {
    fixture: Fixture,
    disk: Disk,
    /// The last revision for which the watchers were sent to the history.
    history_revision: Arc<AtomicI64>,
}

struct Sink(Events, Arc<AtomicI64>);

impl ChangeSink for Sink {
    fn publish(&self, changes: &mut Vec<Change>) {
        self.0.publish(changes);
    }

    fn installed(&self, revision: i64, keys: ChangedKeys) {
        let single = |key: Bytes| KeyRange::from_etcd(key, Bytes::new());
        assert!([0, KEYS - 1].iter().all(|number| keys.may_overlap(&single(key(*number)))));
        self.1.store(revision, Ordering::Relaxed);
    }
}

/// What must not depend on the memory.
#[derive(Debug, PartialEq)]
struct BatchResult {
    responses: Vec<ProposalResult>,
    revision: i64,
    hash: u32,
}

/// Every third key is too long for the tree. The others are not in the order of their puts.
fn key(number: usize) -> Bytes {
    let padding = if number.is_multiple_of(3) { 2500 } else { 1000 };
    format!("k{:04}{}", number * 7 % KEYS, "-".repeat(padding)).into()
}

fn txn(operations: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest { success: operations.into_iter().map(op).collect(), ..TxnRequest::default() }
}

fn deletion(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false }
}

fn delete_range() -> Vec<Write> {
    vec![(Operation::DeleteRange, deletion("k", "l").encode_to_vec())]
}

fn shapes() -> Vec<(&'static str, Vec<Write>)> {
    let nested = txn([
        Request::RequestDeleteRange(deletion("k", "k1")),
        Request::RequestTxn(txn([Request::RequestDeleteRange(deletion("k1", "l"))])),
        Request::RequestPut(put("m", "new")),
        Request::RequestRange(RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() }),
    ]);
    let update = |number| PutRequest { key: key(number), ..PutRequest::default() };
    let puts = txn((0..KEYS).map(|number| Request::RequestPut(update(number))));
    vec![
        ("a range", delete_range()),
        ("a lease", vec![(Operation::LeaseRevoke, LeaseRevokeRequest { id: LEASE }.encode_to_vec())]),
        ("a nested transaction", vec![(Operation::Txn, nested.encode_to_vec())]),
        ("a simple transaction", vec![(Operation::Txn, puts.encode_to_vec())]),
        ("single puts", (0..KEYS).map(|number| (Operation::Put, update(number).encode_to_vec())).collect()),
    ]
}

/// A database with the keys, which all have the lease.
fn loaded_image() -> Image {
    let mut member = Member::open(Disk::new(Image::default()), usize::MAX);
    let fixture = &mut member.fixture;
    fixture.done::<LeaseGrantResponse>(Operation::LeaseGrant, &LeaseGrantRequest { id: LEASE, ttl: 1000 });
    for number in 0..KEYS {
        let request = PutRequest { key: key(number), value: "v".into(), lease: LEASE, ..Default::default() };
        fixture.apply(Operation::Put, &request.encode_to_vec(), None);
    }
    fixture.end_batch();
    fixture.machine.checkpoint_before_stop().unwrap();
    member.disk.durable_image()
}

impl Member {
    fn open(disk: Disk, limit_bytes: usize) -> Member {
        let history_revision = Arc::<AtomicI64>::default();
        let sink = |_: &_, events| Box::new(Sink(events, Arc::clone(&history_revision))) as _;
        let file = Arc::new(disk.database());
        let mut fixture =
            Fixture::with_sink(file, tempfile::tempdir().unwrap(), CheckpointPolicy::default(), sink);
        fixture.machine.maintainer_mut().full_bytes = limit_bytes;
        // The limit counts from the next batch on.
        fixture.end_batch();
        Member { fixture, disk, history_revision }
    }

    /// Applies the writes, without ending their batch.
    fn apply(&mut self, writes: &[Write]) {
        for (operation, request) in writes {
            let call = self.fixture.call();
            self.fixture.apply(*operation, request, Some(Ticket::Call(call)));
        }
    }

    fn end_batch(&mut self) -> BatchResult {
        let responses = self.fixture.end_batch().into_iter().map(|(_, response)| response).collect();
        let view = self.fixture.view();
        BatchResult { responses, revision: view.revision(), hash: view.contents().hash_all().unwrap() }
    }

    /// Installs the state of `leader`, which must be checkpointed, on a new disk.
    fn install_snapshot_of(&mut self, leader: &Member) {
        let Snapshot { at, conf_state, .. } = leader.fixture.machine.take_snapshot();
        self.disk = Disk::new(leader.disk.durable_image());
        let store = Store::open(Arc::new(self.disk.database()), engine::Options::default()).unwrap();
        let state = Received { store, keep: Box::new(|| Ok(())) };
        self.fixture.machine.install_snapshot(Snapshot { at, conf_state, state });
        self.fixture.at = at;
    }

    fn memory_bytes(&self) -> usize {
        self.fixture.machine.store().memory_bytes() as usize
    }

    /// What a watcher reads from the history.
    fn history(&self, from: i64) -> Vec<(Revision, ChangeKind, Bytes)> {
        let view = self.fixture.view();
        let changes = view.changes(from).map(Result::unwrap);
        changes.map(|change| (change.revision, change.kind, Bytes::copy_from_slice(change.record))).collect()
    }

    /// An ordinary checkpoint stores the state, lets the log be released, and leaks no page.
    fn check_checkpoint(mut self) {
        let released = self.fixture.maintain_until(|fixture| {
            fixture.pass(std::time::Duration::from_secs(1));
            fixture.machine.store().is_checkpointed()
        });
        assert_eq!(released.last(), Some(&(self.fixture.at.index + 1)));
        let stored = Disk::new(self.disk.durable_image());
        assert_eq!(engine::check(&stored.database()).unwrap().findings, []);
        assert_eq!(Member::open(stored, LIMIT_BYTES).end_batch().hash, self.end_batch().hash);
    }
}

fn without_limit(image: &Image, writes: &[Write]) -> (BatchResult, Member) {
    let mut member = Member::open(Disk::new(image.clone()), usize::MAX);
    member.apply(writes);
    assert!(member.memory_bytes() > LIMIT_BYTES, "the write is too small");
    (member.end_batch(), member)
}

#[test]
fn a_large_write_stays_within_the_limit_and_has_the_same_result() {
    let image = loaded_image();
    for (name, writes) in shapes() {
        let (expected, unlimited) = without_limit(&image, &writes);
        let mut member = Member::open(Disk::new(image.clone()), LIMIT_BYTES);
        let before = member.fixture.view().revision();
        member.apply(&writes);
        assert!(member.fixture.machine.apply_steps().load(Ordering::Relaxed) > 0, "{name}");
        assert!(member.memory_bytes() < LIMIT_BYTES * 5 / 8, "{name}: {} bytes", member.memory_bytes());
        let view = member.fixture.view();
        assert_eq!(
            (view.revision(), view.count(&KeyRange::all(), 0).unwrap()),
            (before, KEYS as u64),
            "{name}"
        );
        drop(view);

        assert!(member.end_batch() == expected, "{name}");
        assert_eq!(member.fixture.events(), [], "{name}");
        assert_eq!(member.history_revision.load(Ordering::Relaxed), expected.revision, "{name}");
        let posted = unlimited
            .fixture
            .events()
            .into_iter()
            .map(|change| (change.revision, change.kind, change.record));
        assert!(member.history(before + 1).into_iter().eq(posted), "{name}");

        member.fixture.done::<PutResponse>(Operation::Put, &put("a", ""));
        assert_eq!(member.fixture.events().len(), 1, "{name}: the next batch is posted");
        member.check_checkpoint();
    }
}

#[test]
fn a_large_write_begins_beside_a_checkpoint_that_runs_or_waits_for_the_log() {
    let image = loaded_image();
    for is_log_durable in [true, false] {
        let mut member = Member::open(Disk::new(image.clone()), LIMIT_BYTES);
        let stored_index = member.fixture.machine.store().durable_applied().index;
        member.fixture.done::<PutResponse>(Operation::Put, &put("a", ""));
        let index = member.fixture.at.index;
        member.fixture.machine.log_durable(if is_log_durable { index } else { stored_index });
        member.fixture.pass(CheckpointPolicy::default().interval);
        member.fixture.machine.run_maintenance();
        member.apply(&delete_range());
        assert!(member.memory_bytes() < LIMIT_BYTES * 5 / 8);
        assert_eq!(member.fixture.view().applied().index, index, "nothing is published within the write");
        member.end_batch();

        let durable_index = member.fixture.machine.store().durable_applied().index;
        assert_eq!(durable_index, if is_log_durable { index } else { stored_index });
        member.fixture.machine.log_durable(u64::MAX);
        member.check_checkpoint();
    }
}

#[test]
fn a_snapshot_is_installed_between_two_large_writes() {
    let image = loaded_image();
    let mut leader = Member::open(Disk::new(image.clone()), usize::MAX);
    leader.apply(&delete_range());
    let new_key = |number| PutRequest { key: key(number), ..PutRequest::default() }.encode_to_vec();
    leader.apply(&Vec::from_iter((0..KEYS).map(|number| (Operation::Put, new_key(number)))));
    let installed = leader.end_batch();
    leader.fixture.machine.checkpoint_before_stop().unwrap();
    let mut unlimited = Member::open(Disk::new(image.clone()), usize::MAX);
    unlimited.install_snapshot_of(&leader);
    unlimited.apply(&delete_range());
    let expected = unlimited.end_batch();

    // The replaced store has no checkpoint, one that waits for the log, or one that runs.
    for log_durable in [None, Some(0), Some(u64::MAX)] {
        let mut member = Member::open(Disk::new(image.clone()), LIMIT_BYTES);
        member.apply(&delete_range());
        let spilled = member.end_batch();
        assert_eq!(member.history_revision.load(Ordering::Relaxed), spilled.revision, "{log_durable:?}");
        if let Some(index) = log_durable {
            member.fixture.machine.log_durable(index);
            member.fixture.pass(CheckpointPolicy::default().interval);
            member.fixture.machine.run_maintenance();
        }

        member.install_snapshot_of(&leader);
        member.fixture.machine.log_durable(u64::MAX);
        member.apply(&delete_range());
        assert!(member.memory_bytes() < LIMIT_BYTES, "{log_durable:?}: {} bytes", member.memory_bytes());
        assert_eq!(member.fixture.view().revision(), installed.revision, "{log_durable:?}");

        assert_eq!(member.end_batch(), expected, "{log_durable:?}");
        assert_eq!(member.history_revision.load(Ordering::Relaxed), expected.revision, "{log_durable:?}");
        assert_eq!(member.history(expected.revision).len(), KEYS, "{log_durable:?}");
        let durable_index = member.fixture.machine.store().durable_applied().index;
        assert_eq!(durable_index, leader.fixture.at.index, "{log_durable:?}");
        member.check_checkpoint();
    }
}

#[test]
fn a_kill_or_a_power_cut_within_a_large_write_leaves_the_state_before_it() {
    let image = loaded_image();
    let (expected, _) = without_limit(&image, &delete_range());
    let mut member = Member::open(Disk::new(image), LIMIT_BYTES);
    let before = member.end_batch();
    let length = member.disk.database().len().unwrap();
    member.apply(&delete_range());
    assert!(member.disk.database().len().unwrap() > length, "the write has spilled");

    let cuts = harness::test_size::seeds(0..harness::test_size::sized(1, 20)).map(|seed| {
        println!("seed {seed}");
        member.disk.power_cut(seed)
    });
    for disk in cuts.chain([member.disk.fork()]) {
        let mut restarted = Member::open(disk, LIMIT_BYTES);
        assert_eq!(restarted.end_batch(), before);
        restarted.apply(&delete_range());
        assert_eq!(restarted.end_batch().hash, expected.hash);
        restarted.check_checkpoint();
    }
}

/// Until the flag is cleared, the database can be neither lengthened nor written.
fn fill_disk(disk: &Disk) -> Arc<AtomicBool> {
    let is_full = Arc::new(AtomicBool::new(true));
    let seen = Arc::clone(&is_full);
    disk.set_hook(move |operation| {
        let takes_space = matches!(operation, Op::Write { .. } | Op::SetLen { .. });
        (takes_space && seen.load(Ordering::SeqCst)).then_some(Fault::Enospc)
    });
    is_full
}

#[test]
fn on_a_full_disk_a_large_write_stays_in_memory_or_waits_for_space() {
    let image = loaded_image();
    let (expected, _) = without_limit(&image, &delete_range());
    for (memory_bytes, expected_polls) in [(1 << 30, 0), (12 << 20, 2)] {
        let mut member = Member::open(Disk::new(image.clone()), 1 << 20);
        let is_full = fill_disk(&member.disk);
        let polls = Arc::<AtomicU64>::default();
        let (counted, frees_space) = (Arc::clone(&polls), Arc::clone(&is_full));
        member.fixture.machine.maintainer_mut().follow_memory(MemoryFollower::new(move || memory_bytes));
        member.fixture.machine.end_waits_when(Box::new(move || {
            if counted.fetch_add(1, Ordering::SeqCst) == 1 {
                frees_space.store(false, Ordering::SeqCst);
            }
            false
        }));

        member.apply(&delete_range());
        assert_eq!(polls.load(Ordering::SeqCst), expected_polls);
        assert_eq!(member.memory_bytes() > LIMIT_BYTES, expected_polls == 0);
        assert_eq!(member.end_batch(), expected);
        is_full.store(false, Ordering::SeqCst);
        member.check_checkpoint();
    }
}

#[test]
#[should_panic(expected = "storage failed")]
fn a_stop_ends_the_wait_for_space() {
    let mut member = Member::open(Disk::new(loaded_image()), 1 << 20);
    fill_disk(&member.disk);
    member.fixture.machine.maintainer_mut().follow_memory(MemoryFollower::new(|| 0));
    member.fixture.machine.end_waits_when(Box::new(|| true));
    member.apply(&delete_range());
}

#[test]
fn previous_values_that_have_outgrown_their_estimate_are_not_collected() {
    let request = DeleteRangeRequest { prev_kv: true, ..deletion("k", "l") };
    let in_txn = txn([Request::RequestDeleteRange(request.clone())]);
    for (operation, request) in
        [(Operation::DeleteRange, request.encode_to_vec()), (Operation::Txn, in_txn.encode_to_vec())]
    {
        let mut member = Member::open(Disk::new(Image::default()), LIMIT_BYTES);
        for key in ["k1", "k2", "k3"] {
            member.fixture.done::<PutResponse>(Operation::Put, &put(key, &"v".repeat(1000)));
        }
        member.fixture.budget.set_limit(2000);
        member.apply(&[(operation, request)]);
        assert_eq!(member.end_batch().responses, [Err(member.fixture.budget.too_large())]);
        assert_eq!(member.fixture.view().count(&KeyRange::all(), 0).unwrap(), 0);
    }
}

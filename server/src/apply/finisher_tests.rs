//! Batches are finished in order at any time after they are published, and simple writes share clock reads.

#[path = "finisher.rs"]
#[allow(dead_code, clippy::duplicate_mod, reason = "the product's file, with the scheduler's locks")]
mod scheduled;

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use engine::{Change, DeferredChanges, OsFile, Store};
use front::grpc::Status;
use front::loops::{LoopId, Loops, PostQueue};
use front::testing::{call_on, count_wakes};
use mutants::ApplyFault;
use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use replication::{Apply, Progress};
use shuttle::sync as locks;
use state::kv::Operation;
use tokio::sync::oneshot;

use super::finisher::{Batch, Finisher, MAX_QUEUED_BATCHES, Response};
use super::test_fixture::{CLOCK_READS, Fixture};
use super::tests::put;
use super::{ChangeSink, Handles, Waiter, request_times};

#[derive(Default)]
struct Observations {
    /// The response to the write of each revision.
    responses: HashMap<i64, oneshot::Receiver<Result<(), Status>>>,
    /// Of events and snapshots.
    revisions: Vec<i64>,
    has_early_response: bool,
    has_no_watchers: bool,
}

impl ChangeSink for Arc<Mutex<Observations>> {
    fn publish(&self, changes: &mut Vec<Change>) {
        let mut seen = self.lock().unwrap();
        for revision in changes.iter().map(|change| change.revision.main) {
            let has_response = seen.responses.get_mut(&revision).unwrap().try_recv().is_ok();
            seen.has_early_response |= has_response;
            seen.revisions.push(revision);
        }
    }

    fn wants_changes(&self) -> bool {
        !self.lock().unwrap().has_no_watchers
    }

    fn installed(&self, revision: i64) {
        self.lock().unwrap().revisions.push(revision);
    }
}

/// Each call publishes a put, from revision 2 on.
fn batches_of_one_put() -> impl FnMut() -> Option<DeferredChanges> {
    batches_with_unreadable(None)
}

/// The changes of the revision `unreadable` get a view that lacks them.
fn batches_with_unreadable(unreadable: Option<i64>) -> impl FnMut() -> Option<DeferredChanges> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut store =
        Store::open(Arc::new(OsFile::open(file.path()).unwrap()), engine::Options::default()).unwrap();
    store.defer_changes();
    move || {
        let mut write = store.begin();
        write.put(b"a", b"1", 0).unwrap();
        if Some(write.finish().unwrap().revision) != unreadable {
            store.publish();
        }
        store.take_changes()
    }
}

/// Runs the steps of apply and of other workers in a random order. Each holds the sender's lock, so none can overlap.
fn finishes_in_order(seed: u64) -> bool {
    println!("seed {seed}");
    let (mut random, fixture) = (ChaCha8Rng::seed_from_u64(seed), Fixture::new());
    let mut next_changes = batches_of_one_put();
    let observations = Arc::new(Mutex::new(Observations::default()));
    let finisher = Finisher::new(&fixture.handles, Box::new(Arc::clone(&observations)));
    let mut batch = Batch::default();
    for revision in 2..=500_i64 {
        let changes = next_changes();
        if random.random_bool(0.05) {
            finisher.installed(revision);
            continue;
        }
        let id = revision.cast_unsigned();
        observations.lock().unwrap().responses.insert(revision, fixture.notifier.expect(id));
        batch.changes = changes;
        batch.results.push((id, Ok(())));
        if random.random_bool(0.1) {
            finisher.finish_with(&mut batch)
        } else {
            finisher.push(&mut batch)
        }
        assert!(observations.lock().unwrap().revisions.len() + MAX_QUEUED_BATCHES + 1 >= revision as usize);
        if random.random_bool(0.2) {
            finisher.finish();
        }
    }
    finisher.finish();
    let mut seen = observations.lock().unwrap();
    seen.revisions.iter().copied().eq(2..=500)
        && !seen.has_early_response
        && seen.responses.values_mut().all(|response| response.try_recv().is_ok())
}

#[test]
fn events_and_responses_keep_their_order_whenever_batches_are_finished() {
    assert!((0..4).all(finishes_in_order));
}

#[test]
fn finds_batches_that_are_finished_out_of_order() {
    use ApplyFault::{FinishesNewestFirst, RespondsBeforeEvents, SnapshotOvertakesEvents};
    for fault in [FinishesNewestFirst, RespondsBeforeEvents, SnapshotOvertakesEvents] {
        fault.plant();
        assert!(!finishes_in_order(0), "{fault:?}");
    }
}

/// Apply starts a worker for each batch that it queues. Each worker returns only when its batch is finished.
fn finishes_in_order_with_workers(handles: &Handles) -> bool {
    const LAST: i64 = 21;
    let (mut next_changes, observations) = (batches_of_one_put(), Arc::<Mutex<Observations>>::default());
    let finisher = Arc::new(scheduled::Finisher::new(handles, Box::new(Arc::clone(&observations))));
    let (mut batch, mut workers) = (scheduled::Batch::default(), Vec::new());
    for revision in 2..=LAST {
        let (changes, id) = (next_changes(), revision.cast_unsigned());
        if revision % 10 == 0 {
            finisher.installed(revision);
            continue;
        }
        observations.lock().unwrap().responses.insert(revision, handles.notifier.expect(id));
        batch.changes = changes;
        batch.results.push((id, Ok(())));
        if revision % 10 == 7 {
            finisher.finish_with(&mut batch);
            continue;
        }
        finisher.push(&mut batch);
        let (finisher, seen) = (Arc::clone(&finisher), Arc::clone(&observations));
        workers.push(shuttle::thread::spawn(move || {
            finisher.finish();
            seen.lock().unwrap().revisions.contains(&revision)
        }));
    }
    let finished: Vec<bool> = workers.into_iter().map(|worker| worker.join().unwrap()).collect();
    let mut seen = observations.lock().unwrap();
    finished == [true; 16]
        && seen.revisions.iter().copied().eq(2..=LAST)
        && !seen.has_early_response
        && seen.responses.values_mut().all(|response| response.try_recv().is_ok())
}

#[test]
fn sixteen_workers_finish_batches_in_order_under_every_schedule() {
    use ApplyFault::{FinishesNewestFirst, RespondsBeforeEvents, SnapshotOvertakesEvents};
    const SEED: u64 = 1;
    println!("seed {SEED}");
    let fixture = Fixture::new();
    let failed_schedules = |schedules| {
        let (handles, failures) = (fixture.handles.clone(), Arc::new(AtomicUsize::new(0)));
        let (counted, mut config) = (Arc::clone(&failures), shuttle::Config::new());
        // Pages are copied on the stack.
        config.stack_size = 1 << 20;
        let scheduler = shuttle::scheduler::RandomScheduler::new_from_seed(SEED, schedules);
        shuttle::Runner::new(scheduler, config).run(move || {
            counted.fetch_add(usize::from(!finishes_in_order_with_workers(&handles)), Ordering::Relaxed);
        });
        failures.load(Ordering::Relaxed)
    };
    assert_eq!(failed_schedules(test_size::sized(15, 60)), 0);
    for fault in [FinishesNewestFirst, RespondsBeforeEvents, SnapshotOvertakesEvents] {
        fault.plant();
        assert_ne!(failed_schedules(15), 0, "{fault:?}");
    }
}

#[test]
fn events_are_read_only_if_there_are_watchers_when_the_batch_is_finished() {
    let (fixture, mut next_changes) = (Fixture::new(), batches_of_one_put());
    let observations =
        Arc::new(Mutex::new(Observations { has_no_watchers: true, ..Observations::default() }));
    let finisher = Finisher::new(&fixture.handles, Box::new(Arc::clone(&observations)));
    finisher.finish_with(&mut Batch { changes: next_changes(), ..Batch::default() });
    finisher.push(&mut Batch { changes: next_changes(), ..Batch::default() });
    observations.lock().unwrap().has_no_watchers = false;
    observations.lock().unwrap().responses.insert(3, fixture.notifier.expect(3));
    finisher.finish();
    assert_eq!(observations.lock().unwrap().revisions, [3]);
}

#[test]
fn unreadable_events_stop_the_member_and_no_later_event_is_published() {
    let (fixture, mut next_changes) = (Fixture::new(), batches_with_unreadable(Some(3)));
    let (mut handles, errors) = (fixture.handles.clone(), Arc::new(Mutex::new(Vec::new())));
    let reported = Arc::clone(&errors);
    handles.fail_stop = Arc::new(move |error| reported.lock().unwrap().push(error.to_string()));
    let observations = Arc::new(Mutex::new(Observations::default()));
    let finisher = Finisher::new(&handles, Box::new(Arc::clone(&observations)));
    for revision in 2..=4_i64 {
        let response = fixture.notifier.expect(revision.cast_unsigned());
        observations.lock().unwrap().responses.insert(revision, response);
        finisher.push(&mut Batch { changes: next_changes(), ..Batch::default() });
    }
    finisher.finish();
    assert_eq!(observations.lock().unwrap().revisions, [2]);
    assert_eq!(errors.lock().unwrap().len(), 1);
}

fn puts(count: usize) -> Vec<(Operation, Vec<u8>)> {
    (0..count).map(|key| (Operation::Put, put(&key.to_string(), "v").encode_to_vec())).collect()
}

#[test]
fn an_unfinished_batch_is_visible_but_has_sent_nothing() {
    let mut fixture = Fixture::new();
    let entries = fixture.entries(&puts(20));
    fixture.apply_entries(entries, |_| ());
    fixture.machine.publish_unfinished(Progress::default());
    assert_eq!((fixture.view().revision(), fixture.events().len(), fixture.responses().len()), (21, 0, 0));
    fixture.machine.concurrent_work().unwrap().finish();
    assert_eq!((fixture.events().len(), fixture.responses().len()), (20, 20));
}

#[test]
fn simple_writes_share_clock_reads_until_they_are_slow() {
    let mut fixture = Fixture::new();
    let mut clock_reads = |pause| {
        let (entries, before) = (fixture.entries(&puts(64)), CLOCK_READS.get());
        let stalled = entries[30].index;
        fixture.apply_entries(entries, |fixture| {
            if fixture.at.index == stalled {
                fixture.pass(pause);
            }
        });
        assert_eq!(fixture.end_batch().len(), 64);
        (CLOCK_READS.get() - before, fixture.metrics.server_slow_apply_total.get())
    };
    assert!(matches!(clock_reads(Duration::ZERO), (..8, 0)));
    assert!(matches!(clock_reads(Duration::from_secs(1)), (..8, 1)));
    assert!(matches!(clock_reads(Duration::ZERO), (64.., 1)));
}

/// Every loop watches every key.
impl ChangeSink for PostQueue<()> {
    fn publish(&self, _: &mut Vec<Change>) {
        (0..64).for_each(|id| self.post(LoopId(id), ()));
    }

    fn wants_changes(&self) -> bool {
        true
    }

    fn installed(&self, _: i64) {}
}

#[test]
fn a_batch_for_64_loops_makes_four_wake_ups() {
    let (fixture, loops, mut next_changes) = (Fixture::new(), Loops::prepare(64), batches_of_one_put());
    let handles = Handles { completions: loops.completions(), ..fixture.handles.clone() };
    let finisher = Finisher::new(&handles, Box::new(PostQueue::<()>::new(&loops.inbox())));
    for (changes, responses) in [(None, 64), (next_changes(), 0), (next_changes(), 64)] {
        let response = |id| (call_on(LoopId(id)), Response::Encoded(Err(Status::OK)));
        let mut batch =
            Batch { changes, responses: (0..responses).map(response).collect(), ..Batch::default() };
        assert_eq!(count_wakes(&loops, || finisher.finish_with(&mut batch)), (4, 64));
    }
}

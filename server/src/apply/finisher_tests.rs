//! The events of a batch precede its responses, and simple writes share clock reads.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::mutants::ApplyFault;
use engine::{Change, DeferredChanges, OsFile, Store};
use net::front::grpc::Status;
use net::front::loops::{LoopId, Loops, PostQueue};
use net::front::testing::{call_on, count_wakes};
use prost::Message;
use replication::{Apply, Progress};
use state::kv::Operation;
use tokio::sync::oneshot;

use super::finisher::{Batch, Finisher, Response};
use super::test_fixture::{CLOCK_READS, Fixture};
use super::tests::put;
use super::{ChangeSink, Handles};
use crate::watch::ChangedKeys;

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

    fn installed(&self, revision: i64, _: ChangedKeys) {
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

fn finishes_in_order() -> bool {
    let (fixture, mut next_changes) = (Fixture::new(), batches_of_one_put());
    let observations = Arc::new(Mutex::new(Observations::default()));
    let mut finisher = Finisher::new(&fixture.handles, Box::new(Arc::clone(&observations)));
    let mut batch = Batch::default();
    for revision in 2..=6_i64 {
        let changes = next_changes();
        if revision == 4 {
            finisher.installed(revision, -1);
            continue;
        }
        let id = revision.cast_unsigned();
        observations.lock().unwrap().responses.insert(revision, fixture.notifier.expect(id));
        batch.changes = changes;
        batch.results.push((id, Ok(())));
        finisher.finish(&mut batch, &fixture.handles);
    }
    let mut seen = observations.lock().unwrap();
    seen.revisions.iter().copied().eq(2..=6)
        && !seen.has_early_response
        && seen.responses.values_mut().all(|response| response.try_recv().is_ok())
}

#[test]
fn events_precede_responses() {
    assert!(finishes_in_order());
    ApplyFault::RespondsBeforeEvents.plant();
    assert!(!finishes_in_order());
}

#[test]
fn events_are_read_only_if_there_are_watchers_when_the_batch_is_finished() {
    let (fixture, mut next_changes) = (Fixture::new(), batches_of_one_put());
    let observations =
        Arc::new(Mutex::new(Observations { has_no_watchers: true, ..Observations::default() }));
    let mut finisher = Finisher::new(&fixture.handles, Box::new(Arc::clone(&observations)));
    finisher.finish(&mut Batch { changes: next_changes(), ..Batch::default() }, &fixture.handles);
    let mut batch = Batch { changes: next_changes(), ..Batch::default() };
    observations.lock().unwrap().has_no_watchers = false;
    observations.lock().unwrap().responses.insert(3, fixture.notifier.expect(3));
    finisher.finish(&mut batch, &fixture.handles);
    assert_eq!(observations.lock().unwrap().revisions, [3]);
}

#[test]
fn unreadable_events_stop_the_member_and_no_later_event_is_published() {
    let (fixture, mut next_changes) = (Fixture::new(), batches_with_unreadable(Some(3)));
    let (mut handles, errors) = (fixture.handles.clone(), Arc::new(Mutex::new(Vec::new())));
    let reported = Arc::clone(&errors);
    handles.fail_stop = Arc::new(move |error| reported.lock().unwrap().push(error.to_string()));
    let observations = Arc::new(Mutex::new(Observations::default()));
    let mut finisher = Finisher::new(&handles, Box::new(Arc::clone(&observations)));
    for revision in 2..=4_i64 {
        let response = fixture.notifier.expect(revision.cast_unsigned());
        observations.lock().unwrap().responses.insert(revision, response);
        finisher.finish(&mut Batch { changes: next_changes(), ..Batch::default() }, &handles);
    }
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
    fixture.machine.finish_batch();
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

    fn installed(&self, _: i64, _: ChangedKeys) {}
}

#[test]
fn a_batch_for_64_loops_makes_four_wake_ups() {
    let (fixture, loops, mut next_changes) = (Fixture::new(), Loops::prepare(64), batches_of_one_put());
    let handles = Handles { completions: loops.completions(), ..fixture.handles.clone() };
    let mut finisher = Finisher::new(&handles, Box::new(PostQueue::<()>::new(&loops.inbox())));
    for (changes, responses) in [(None, 64), (next_changes(), 0), (next_changes(), 64)] {
        let response = |id| (call_on(LoopId(id)), Response::Encoded(Err(Status::OK)));
        let mut batch =
            Batch { changes, responses: (0..responses).map(response).collect(), ..Batch::default() };
        assert_eq!(count_wakes(&loops, || finisher.finish(&mut batch, &handles)), (4, 64));
    }
}

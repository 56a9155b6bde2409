//! The time of each stage, while its device hangs.

use std::sync::mpsc::channel;
use std::thread;

use base::threads::{Stage, StageTotals};
use harness::fake_disk::{Hooked, Operation};

use super::faults::with_failing_database;
use super::*;

const TIME: Duration = Duration::from_millis(30);
const STAGES: [Stage; 5] = [Stage::Log, Stage::Apply, Stage::Sweep, Stage::Checkpoint, Stage::ReadBack];

fn totals(member: &Member, stage: Stage) -> StageTotals {
    member.shared.stages.totals(stage)
}

/// Waits until the stage has waited for some more time, in which nothing else of it may advance.
fn assert_only_waits(member: &Member, stage: Stage) {
    let before = totals(member, stage);
    wait_until("the stage waits", || totals(member, stage).waiting >= before.waiting + TIME);
    let after = totals(member, stage);
    assert_eq!((after.busy, after.count), (before.busy, before.count));
}

#[test]
fn a_hanging_sync_counts_as_waiting_of_the_log_before_it_returns() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let hook = Arc::clone(&gate);
    let io = Hooked::new(move |operation| {
        if operation == Operation::WriteDurable && thread::current().name() == Some("caller") {
            hook.pass();
        }
        Ok(())
    });
    let member = try_open(dir.path(), Settings { wal_io: Arc::new(io), polls: false, ..options() }).unwrap();
    // Then the caller runs its own round.
    wait_until("the thread sleeps without a timer", || member.shared.timer.is_asleep());
    let counts = || [Stage::Log, Stage::Apply].map(|stage| totals(&member, stage).count);
    let before = counts();

    gate.set_closed(true);
    thread::scope(|scope| {
        let caller = thread::Builder::new().name("caller".into());
        caller.spawn_scoped(scope, || put(&member, "key", b"value").unwrap()).unwrap();
        wait_until("the sync has begun", || gate.arrived.load(Ordering::SeqCst) > 0);
        let applied = totals(&member, Stage::Apply).busy;
        assert_only_waits(&member, Stage::Log);
        assert_eq!(totals(&member, Stage::Apply).busy, applied);
        gate.set_closed(false);
    });
    assert_eq!(counts(), before.map(|count| count + 1));
    assert_eq!(member.shared.stages.stalled(), Duration::ZERO);
}

#[test]
fn a_hanging_checkpoint_counts_as_its_waiting_and_stalls_the_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (member, file) = with_failing_database(dir.path(), options());
    let (release, released) = channel();
    *file.sync_gate.lock().unwrap() = Some(released);
    thread::scope(|scope| {
        // Its drop ends the sync also after a failure.
        let release = release;
        scope.spawn(|| member.checkpoint().unwrap());
        wait_until("the sync has begun", || file.sync_gate.lock().unwrap().is_none());
        assert_only_waits(&member, Stage::Checkpoint);
        assert_eq!(member.shared.stages.stalled(), Duration::ZERO);

        scope.spawn(|| (0..32).for_each(|_| _ = put(&member, "key", &vec![1; 1 << 20]).unwrap()));
        wait_until("the writes are stalled", || member.shared.stages.stalled() >= TIME);
        release.send(()).unwrap();
    });
}

#[test]
fn every_stage_counts_its_work_and_no_more_than_the_elapsed_time() {
    let dir = tempfile::tempdir().unwrap();
    let began = Instant::now();
    let member = open(dir.path());
    let revision =
        (0..16).map(|key| put(&member, &key.to_string(), &incompressible(8 << 10)).unwrap()).last();
    member.compactor.compact_exactly(revision.unwrap()).unwrap();
    member.wait_for_compaction().unwrap();
    member.checkpoint().unwrap();

    let shared = Arc::clone(&member.shared);
    member.close().unwrap();
    let read = || STAGES.map(|stage| shared.stages.totals(stage));
    let times = read().map(|totals| totals.busy + totals.waiting);
    assert!(read().iter().all(|totals| totals.count > 0 && !totals.busy.is_zero()), "{:?}", read());
    assert!(times.iter().chain([&(times[0] + times[1])]).all(|time| *time <= began.elapsed()), "{times:?}");
    assert_eq!(read().map(|totals| totals.busy + totals.waiting), times, "idle time does not count");
}

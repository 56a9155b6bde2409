//! Tests of when the state machine checkpoints, also on a full disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use api::etcdserverpb::*;
use harness::fake_disk::FailingFile;
use prost::Message;
use replication::Maintain;
use state::kv::Operation;
use state::maintenance::CheckpointPolicy;

use super::test_fixture::Fixture;
use super::tests::{put, read};

/// A compaction changes pages without a log entry and is checkpointed too. After that there is nothing to write.
#[test]
fn an_idle_member_checkpoints_once() {
    let mut fixture = Fixture::new();
    for value in ["1", "2"] {
        fixture.done::<PutResponse>(Operation::Put, &put("a", value));
    }
    let minute = CheckpointPolicy::default().interval;
    let stored = |fixture: &mut Fixture| {
        fixture.pass(minute);
        fixture.machine.store().is_checkpointed()
    };
    fixture.maintain_until(stored);
    let compaction = CompactionRequest { revision: 3, physical: false };
    fixture.propose(Operation::Compaction, &compaction).expect("a response").expect("success");
    fixture.maintain_until(|fixture| !fixture.machine.store().compaction_pending() && stored(fixture));
    for _ in 0..10 {
        fixture.pass(minute);
        fixture.machine.run_maintenance();
        assert!(fixture.machine.store().is_checkpointed(), "nothing has changed, and a checkpoint has begun");
    }
}

#[test]
fn a_stop_checkpoints_everything_unless_the_disk_is_full() {
    for (max_bytes, is_complete) in [(u64::MAX, true), (0, false)] {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let mut fixture = Fixture::over(file.clone(), dir, CheckpointPolicy::default());
        file.max_bytes.store(max_bytes, Ordering::Relaxed);
        fixture.done::<PutResponse>(Operation::Put, &put("a", "1"));
        // Another checkpoint is in progress.
        fixture.pass(CheckpointPolicy::default().interval);
        fixture.machine.run_maintenance();
        fixture.done::<PutResponse>(Operation::Put, &put("b", "2"));
        fixture.machine.checkpoint_before_stop().unwrap();
        assert_eq!(fixture.reopen().view().revision(), if is_complete { 3 } else { 1 });
    }
}

/// The log is notified, so that it releases its reserved space.
#[test]
fn a_checkpoint_reports_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let file = Arc::new(FailingFile::open(&dir.path().join("db")));
    let policy =
        CheckpointPolicy { dirty_bytes: 1 << 20, spacing: Duration::ZERO, ..CheckpointPolicy::default() };
    let mut fixture = Fixture::over(file.clone(), dir, policy);
    file.max_bytes.store(0, Ordering::Relaxed);
    let value = "v".repeat(1 << 20);
    for key in ["a", "b", "c"] {
        fixture.done::<PutResponse>(Operation::Put, &put(key, &value));
    }
    let started = Instant::now();
    loop {
        let maintenance = fixture.machine.run_maintenance();
        assert_eq!(maintenance.release_before, None, "nothing was stored");
        if maintenance.short_of_space {
            break;
        }
        std::thread::yield_now();
        assert!(started.elapsed() < Duration::from_secs(60), "the checkpoint is never reported");
    }
    file.max_bytes.store(u64::MAX, Ordering::Relaxed);
    // Advance to the retry.
    fixture.pass(Duration::from_secs(1));
    fixture.maintain_until(|fixture| fixture.machine.store().durable_applied().index == fixture.at.index);
}

#[test]
fn the_threads_of_maintenance_ask_for_the_next_iteration() {
    let mut fixture = Fixture::new();
    let (wake, woken) = std::sync::mpsc::channel();
    let name = || std::thread::current().name().map(str::to_owned);
    fixture.machine.maintainer_mut().on_done(move || _ = wake.send(name()));
    fixture.done::<PutResponse>(Operation::Put, &put("a", "1"));
    fixture.done::<CompactionResponse>(
        Operation::Compaction,
        &CompactionRequest { revision: 2, physical: false },
    );
    let mut threads = std::collections::BTreeSet::new();
    fixture.maintain_until(|fixture| {
        fixture.pass(Duration::from_secs(1));
        threads.extend(woken.try_iter().flatten().filter(|name| name.starts_with("graven-")));
        threads.len() == 2
    });
    assert_eq!(Vec::from_iter(threads), ["graven-background", "graven-writer"]);
}

#[test]
fn a_compaction_is_hashed_also_in_a_file_that_exceeds_the_memory() {
    for memory_bytes in [1 << 30, 4096] {
        let dir = tempfile::tempdir().unwrap();
        let file = engine::OsFile::open(&dir.path().join("db")).unwrap().with_cache_checks(memory_bytes);
        let mut fixture = Fixture::over(Arc::new(file), dir, CheckpointPolicy::default());
        fixture.done::<PutResponse>(Operation::Put, &put("a", "1"));
        let compaction = CompactionRequest { revision: 2, physical: false };
        fixture.done::<CompactionResponse>(Operation::Compaction, &compaction);
        fixture.maintain_until(|fixture| !fixture.machine.maintainer_mut().is_hashing());
        assert!(fixture.hashes.at(2).is_some());
    }
}

mod long {
    use super::*;

    /// The sweep needs new pages first, and only a checkpoint frees the old ones. With too little free space for
    /// all extents, the compaction proceeds in parts.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_compaction_ends_on_a_disk_that_is_nearly_full() {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let policy = CheckpointPolicy { spacing: Duration::ZERO, ..CheckpointPolicy::default() };
        let mut fixture = Fixture::over(file.clone(), dir, policy);
        let value = "v".repeat(4 << 10);
        for key in 0..32 << 10 {
            fixture.apply(Operation::Put, &put(&format!("{key:05}"), &value).encode_to_vec(), None);
            if key % 256 == 255 {
                fixture.end_batch();
                fixture.machine.run_maintenance();
            }
        }
        // A quarter of each extent stays: 32 of 128 MiB.
        for key in (0..32 << 10).filter(|key| key % 4 != 0) {
            let request = DeleteRangeRequest { key: format!("{key:05}").into(), ..Default::default() };
            fixture.apply(Operation::DeleteRange, &request.encode_to_vec(), None);
        }
        fixture.end_batch();
        let stored = |fixture: &mut Fixture| {
            fixture.pass(Duration::from_millis(100));
            fixture.machine.store().durable_applied().index == fixture.at.index
        };
        fixture.maintain_until(stored);
        let revision = fixture.view().revision();
        file.max_bytes.store(fixture.machine.store().sizes().file_bytes + (24 << 20), Ordering::Relaxed);
        let response =
            fixture.propose(Operation::Compaction, &CompactionRequest { revision, physical: false });
        response.expect("a response").expect("success");
        fixture.maintain_until(|fixture| {
            fixture.pass(Duration::from_millis(10));
            !fixture.machine.store().compaction_pending() && fixture.machine.store().is_checkpointed()
        });
        let sizes = fixture.machine.store().sizes();
        assert!(sizes.in_use_bytes < 48 << 20, "{sizes:?}");
        let all =
            RangeRequest { key: "\0".into(), range_end: "\0".into(), count_only: true, ..Default::default() };
        assert_eq!(read(&fixture, &all).count, 8 << 10);
    }
}

#[test]
fn the_work_for_a_physical_compaction_has_the_priority_of_requests() {
    let mut fixture = Fixture::new();
    let (wake, woken) = std::sync::mpsc::channel();
    fixture.machine.maintainer_mut().on_done(move || _ = wake.send(std::thread::current()));
    fixture.done::<PutResponse>(Operation::Put, &put("a", "1"));
    fixture.propose(Operation::Compaction, &CompactionRequest { revision: 2, physical: true });
    let mut names = woken.iter().filter_map(|thread| thread.name().map(str::to_owned));
    assert_eq!(names.find(|name| name.starts_with("graven-")).unwrap(), "graven-job");
}

#[test]
fn readers_learn_that_a_defragmentation_waits_for_their_views() {
    let mut fixture = Fixture::new();
    let reader = fixture.machine.store().reader();
    fixture.machine.maintainer_mut().defragment();
    fixture.maintain_until(|_| reader.is_erasing());
    fixture.machine.maintainer_mut().stop_defragmenting();
    fixture.maintain_until(|_| !reader.is_erasing());
}

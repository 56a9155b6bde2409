//! Tests of when the state machine checkpoints, also on a full disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use api::etcdserverpb::*;
use fake_disk::FailingFile;
use prost::Message;
use replication::Maintain;

use super::rig::Rig;
use super::tests::{put, read};
use crate::kv::Operation;
use crate::maintenance::CheckpointPolicy;

/// A compaction changes pages without a log entry and is checkpointed too. After that there is nothing to write.
#[test]
fn an_idle_member_checkpoints_once() {
    let mut rig = Rig::new();
    for value in ["1", "2"] {
        rig.done::<PutResponse>(Operation::Put, &put("a", value));
    }
    let minute = CheckpointPolicy::default().interval;
    let stored = |rig: &mut Rig| {
        rig.pass(minute);
        rig.machine.store().is_checkpointed()
    };
    rig.maintain_until(stored);
    let compaction = CompactionRequest { revision: 3, physical: false };
    rig.propose(Operation::Compaction, &compaction).expect("a response").expect("success");
    rig.maintain_until(|rig| !rig.machine.store().compaction_pending() && stored(rig));
    for _ in 0..10 {
        rig.pass(minute);
        rig.machine.run_maintenance();
        assert!(rig.machine.store().is_checkpointed(), "nothing has changed, and a checkpoint has begun");
    }
}

#[test]
fn a_stop_checkpoints_everything_unless_the_disk_is_full() {
    for (max_bytes, is_complete) in [(u64::MAX, true), (0, false)] {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let mut rig = Rig::over(file.clone(), dir, CheckpointPolicy::default());
        file.max_bytes.store(max_bytes, Ordering::Relaxed);
        rig.done::<PutResponse>(Operation::Put, &put("a", "1"));
        // Another checkpoint is in progress.
        rig.pass(CheckpointPolicy::default().interval);
        rig.machine.run_maintenance();
        rig.done::<PutResponse>(Operation::Put, &put("b", "2"));
        rig.machine.checkpoint_before_stop().unwrap();
        assert_eq!(rig.reopen().view().revision(), if is_complete { 3 } else { 1 });
    }
}

/// The log is notified, so that it releases its reserved space.
#[test]
fn a_checkpoint_reports_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let file = Arc::new(FailingFile::open(&dir.path().join("db")));
    let policy =
        CheckpointPolicy { dirty_bytes: 1 << 20, spacing: Duration::ZERO, ..CheckpointPolicy::default() };
    let mut rig = Rig::over(file.clone(), dir, policy);
    file.max_bytes.store(0, Ordering::Relaxed);
    let value = "v".repeat(1 << 20);
    for key in ["a", "b", "c"] {
        rig.done::<PutResponse>(Operation::Put, &put(key, &value));
    }
    let started = Instant::now();
    loop {
        let maintenance = rig.machine.run_maintenance();
        assert_eq!(maintenance.release_before, None, "nothing was stored");
        if maintenance.short_of_space {
            break;
        }
        std::thread::yield_now();
        assert!(started.elapsed() < Duration::from_secs(60), "the checkpoint is never reported");
    }
    file.max_bytes.store(u64::MAX, Ordering::Relaxed);
    // Advance to the retry.
    rig.pass(Duration::from_secs(1));
    rig.maintain_until(|rig| rig.machine.store().durable_applied().index == rig.at.index);
}

/// Repacking extents needs new pages first, and only a checkpoint frees the old ones. With too little free space for
/// all extents, the compaction proceeds in parts.
#[test]
fn a_compaction_ends_on_a_disk_that_is_nearly_full() {
    let dir = tempfile::tempdir().unwrap();
    let file = Arc::new(FailingFile::open(&dir.path().join("db")));
    let policy = CheckpointPolicy { spacing: Duration::ZERO, ..CheckpointPolicy::default() };
    let mut rig = Rig::over(file.clone(), dir, policy);
    let value = "v".repeat(4 << 10);
    for key in 0..32 << 10 {
        rig.apply(Operation::Put, &put(&format!("{key:05}"), &value).encode_to_vec(), None);
        if key % 256 == 255 {
            rig.end_batch();
            rig.machine.run_maintenance();
        }
    }
    // A quarter of each extent stays: 32 of 128 MiB.
    for key in (0..32 << 10).filter(|key| key % 4 != 0) {
        let request = DeleteRangeRequest { key: format!("{key:05}").into(), ..Default::default() };
        rig.apply(Operation::DeleteRange, &request.encode_to_vec(), None);
    }
    rig.end_batch();
    let stored = |rig: &mut Rig| {
        rig.pass(Duration::from_millis(100));
        rig.machine.store().durable_applied().index == rig.at.index
    };
    rig.maintain_until(stored);
    let revision = rig.view().revision();
    file.max_bytes.store(rig.machine.store().sizes().file_bytes + (24 << 20), Ordering::Relaxed);
    let response = rig.propose(Operation::Compaction, &CompactionRequest { revision, physical: false });
    response.expect("a response").expect("success");
    rig.maintain_until(|rig| {
        rig.pass(Duration::from_millis(10));
        !rig.machine.store().compaction_pending() && rig.machine.store().is_checkpointed()
    });
    let sizes = rig.machine.store().sizes();
    assert!(sizes.in_use_bytes < 48 << 20, "{sizes:?}");
    let all =
        RangeRequest { key: "\0".into(), range_end: "\0".into(), count_only: true, ..Default::default() };
    assert_eq!(read(&rig, &all).count, 8 << 10);
}

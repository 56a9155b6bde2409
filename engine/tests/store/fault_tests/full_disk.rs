//! On a nearly full disk, maintenance never uses the last free pages before it has freed others.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use engine::{
    BackgroundWriteOutcome, CheckpointPolicy, Error, Maintainer, MaintenanceInput, Options, READ_AHEAD_BYTES,
    Store,
};

use fake_disk::FailingFile;

const KEYS: usize = 16 << 10;

struct Driver {
    maintainer: Maintainer,
    input: MaintenanceInput,
    now: Instant,
}

impl Driver {
    /// Simulates the slowest possible disk: compaction repacks as much as it may before each write completes. Returns
    /// how often a checkpoint ran out of space.
    fn compact(&mut self, store: &mut Store) -> Result<u32, Error> {
        let Driver { maintainer, input, now } = self;
        let (mut writing, mut no_space) = (None, 0);
        let deadline = *now + Duration::from_secs(3600);
        while no_space < 20 && *now < deadline {
            if !store.compaction_pending() && store.is_checkpointed() {
                return Ok(no_space);
            }
            *now += Duration::from_millis(1);
            let output = maintainer.step(store, std::mem::take(input), &mut || *now)?;
            no_space += u32::from(matches!(output.taken, Some(BackgroundWriteOutcome::NoSpace { .. })));
            writing = writing.or(output.write);
            let read = output.read.map(|ahead| ahead.read(&store.reader().view(), READ_AHEAD_BYTES));
            input.read = read.transpose()?;
            if output.compacted.is_none() && input.read.is_none() {
                input.written = writing.take().map(|writing| writing.run(&mut |_| ()));
                *now += Duration::from_secs(u64::from(input.written.is_none()));
            }
        }
        panic!(
            "compaction does not end: {:?}, {no_space} checkpoints without space",
            store.checkpoint_backlog()
        );
    }
}

/// A quarter of each extent stays live: 16 of 64 MiB.
#[test]
fn a_compaction_leaves_space_for_its_final_checkpoint() {
    for free_bytes in [3 << 20, 12 << 20] {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let mut store = Store::open(file.clone(), Options::default()).unwrap();
        let now = Instant::now();
        let policy = CheckpointPolicy { spacing: Duration::ZERO, ..CheckpointPolicy::default() };
        let mut driver = Driver {
            maintainer: Maintainer::new(policy, None, now),
            input: MaintenanceInput::default(),
            now,
        };
        for key in 0..KEYS {
            let mut write = store.begin();
            write.put(format!("{key:05}").as_bytes(), &[b'v'; 4 << 10], 0).unwrap();
            write.finish().unwrap();
        }
        for key in (0..KEYS).filter(|key| key % 4 != 0) {
            let mut write = store.begin();
            write.delete(format!("{key:05}").as_bytes()).unwrap();
            write.finish().unwrap();
        }
        store.publish();
        driver.compact(&mut store).unwrap();
        file.max_bytes.store(store.sizes().file_bytes + free_bytes, Ordering::Relaxed);
        store.compact(store.revision()).unwrap();
        let no_space = driver.compact(&mut store).unwrap();
        assert_eq!(no_space, 0, "with {free_bytes} bytes left");
        let sizes = store.sizes();
        assert!(sizes.in_use_bytes < 24 << 20, "{sizes:?}");
    }
}

/// The end of such a compaction changes no page, so there are no dirty bytes that make a checkpoint due.
#[test]
fn checkpoints_the_end_of_a_compaction_that_removes_nothing() {
    let mut store = Store::open(Arc::new(crate::campaign::memory_file()), Options::default()).unwrap();
    let mut write = store.begin();
    write.put(b"key", b"value", 0).unwrap();
    write.finish().unwrap();
    store.compact(store.revision()).unwrap();
    store.publish();
    let written = store.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
    store.end_checkpoint(written).unwrap();
    store.publish();
    let now = Instant::now();
    let maintainer = Maintainer::new(CheckpointPolicy::default(), None, now);
    let mut driver = Driver { maintainer, input: MaintenanceInput::default(), now };
    assert_eq!(driver.compact(&mut store).unwrap(), 0);
}

/// The writer thread is busy, so the checkpoint itself must grow the file, or report that it cannot.
#[test]
fn the_file_grows_for_changes_that_arrive_during_a_checkpoint() {
    for is_full in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let mut store = Store::open(file.clone(), Options::default()).unwrap();
        let now = Instant::now();
        let mut maintainer = Maintainer::new(CheckpointPolicy::default(), None, now);
        let mut put_and_step = |store: &mut Store, bytes: usize| {
            let mut write = store.begin();
            write.put(b"key", &vec![1; bytes], 0).unwrap();
            write.finish().unwrap();
            store.publish();
            let input = MaintenanceInput { wants_checkpoint: true, ..MaintenanceInput::default() };
            maintainer.step(store, input, &mut || now).unwrap().write
        };
        let checkpoint = put_and_step(&mut store, 1 << 20).unwrap();
        assert!(put_and_step(&mut store, 8 << 20).is_none());
        file.max_bytes.store(if is_full { 4 << 20 } else { u64::MAX }, Ordering::Relaxed);
        checkpoint.run(&mut |_| ()).unwrap();
        assert_eq!(store.room_on_full_disk(), is_full.then_some(0));
        assert_eq!(store.sizes().file_bytes > 12 << 20, !is_full);
    }
}

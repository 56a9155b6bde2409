//! A memory limit that changes while the member runs.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use engine::{CheckpointPolicy, OsFile, Store};

use crate::kv::StoreSizes;
use crate::maintenance::{LONG_VIEW_THRESHOLD, Maintainer, Options};
use crate::memory::MemoryFollower;

#[test]
fn the_limits_follow_the_memory_at_most_once_a_second() {
    const MIB: u64 = 1 << 20;
    let dir = harness::test_support::memory_dir();
    let start = Instant::now();
    let file = OsFile::open(&dir.path().join("db")).unwrap().with_cache_checks(1 << 40);
    let mut store = Store::open(Arc::new(file), engine::Options::default()).unwrap();
    let millis = Arc::<AtomicU64>::default();
    let memory = Arc::<AtomicU64>::default();
    let read_millis = Arc::clone(&millis);
    let read_memory = Arc::clone(&memory);
    let options = Options {
        checkpoints: CheckpointPolicy::default(),
        auto_defragment: false,
        scrub: None,
        long_view: LONG_VIEW_THRESHOLD,
    };
    let clock = Arc::new(move || start + Duration::from_millis(read_millis.load(SeqCst)));
    let (mut maintainer, _worker) = Maintainer::with_worker(options, clock, || ());
    let mut follower = MemoryFollower::new(move || read_memory.load(SeqCst));
    follower.sets_checkpoints = true;
    maintainer.follow_memory(follower);
    for (at, bytes, limit, exceeds) in [
        (0, 8192 * MIB, 512 * MIB, false),
        (999, 4096, 512 * MIB, false),
        (1000, 4096, 64 * MIB, true),
        (2000, 16384 * MIB, 1536 * MIB, false),
    ] {
        millis.store(at, SeqCst);
        memory.store(bytes, SeqCst);
        maintainer.step(&mut store, &StoreSizes::default(), false).unwrap();
        assert_eq!(
            (maintainer.full_bytes as u64, store.contents().exceeds_memory()),
            (limit, exceeds),
            "{at}"
        );
    }
}

//! The memory available to this process. A cgroup's limit may change at any time, as when Kubernetes resizes a pod.

use std::time::{Duration, Instant};

/// The least time between two readings of the limit.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The memory of the machine in bytes, or the cgroup limit if that is lower.
pub fn bytes() -> u64 {
    engine::process_memory()
}

/// Reads the memory again during steps of maintenance. So it needs no timer, and an idle store stays asleep.
#[doc(hidden)]
pub struct MemoryFollower {
    read: Box<dyn FnMut() -> u64 + Send>,
    next_read: Option<Instant>,
    pub(crate) sets_checkpoints: bool,
}

impl MemoryFollower {
    /// `read` returns the memory in bytes, and may adjust the caller's own limits to it.
    pub fn new(read: impl FnMut() -> u64 + Send + 'static) -> MemoryFollower {
        MemoryFollower { read: Box::new(read), next_read: None, sets_checkpoints: false }
    }

    /// The limit for changes follows the memory too.
    #[must_use]
    pub fn with_checkpoints(self) -> MemoryFollower {
        MemoryFollower { sets_checkpoints: true, ..self }
    }

    /// The memory, if a reading is due.
    pub(crate) fn poll(&mut self, now: Instant) -> Option<u64> {
        self.next_read.is_none_or(|due| now >= due).then(|| {
            self.next_read = Some(now + READ_INTERVAL);
            (self.read)()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

    use engine::{CheckpointPolicy, OsFile, Store};

    use super::*;
    use crate::kv::StoreSizes;
    use crate::maintenance::{LONG_VIEW_THRESHOLD, Maintainer, Observer, Options};

    struct Silent;

    impl Observer for Silent {}

    #[test]
    fn the_limits_follow_the_memory_at_most_once_a_second() {
        const MIB: u64 = 1 << 20;
        let (dir, start) = (test_support::memory_dir(), Instant::now());
        let file = OsFile::open(&dir.path().join("db")).unwrap().with_cache_checks(1 << 40);
        let mut store = Store::open(Arc::new(file), engine::Options::default()).unwrap();
        let [millis, memory] = [(); 2].map(|()| Arc::<AtomicU64>::default());
        let (read_millis, read_memory) = (Arc::clone(&millis), Arc::clone(&memory));
        let options = Options {
            checkpoints: CheckpointPolicy::default(),
            auto_defragment: false,
            scrub: None,
            long_view: LONG_VIEW_THRESHOLD,
        };
        let clock = Arc::new(move || start + Duration::from_millis(read_millis.load(SeqCst)));
        let (mut maintainer, _worker) = Maintainer::with_worker(options, clock, Arc::new(Silent), || ());
        maintainer.follow_memory(MemoryFollower::new(move || read_memory.load(SeqCst)).with_checkpoints());
        for (at, bytes, limit, exceeds) in [
            (0, 8192 * MIB, 512 * MIB, false),
            (999, 4096, 512 * MIB, false),
            (1000, 4096, 64 * MIB, true),
            (2000, 16384 * MIB, 1024 * MIB, false),
        ] {
            millis.store(at, SeqCst);
            memory.store(bytes, SeqCst);
            maintainer.turn(&mut store, &StoreSizes::default(), false).unwrap();
            assert_eq!(
                (maintainer.full_bytes as u64, store.contents().exceeds_memory()),
                (limit, exceeds),
                "{at}"
            );
        }
    }
}

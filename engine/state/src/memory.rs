//! The memory available to this process. A cgroup's limit may change at any time, as when Kubernetes resizes a pod.

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use base::host::Cgroups;
use engine::CheckpointPolicy;

/// The least time between two readings of the limit.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Below this, the least default of [`CheckpointPolicy`] would let changes take more than half of the memory.
const SMALL_MEMORY_BYTES: u64 = 256 << 20;
/// A lower limit for changes would mean a checkpoint for every few writes.
pub const MIN_LIMIT_BYTES: usize = 4 << 20;

/// The library's default limit for changes in a small memory, which is an eighth of it. `None` for a larger one.
pub fn limit_if_small(memory_bytes: u64) -> Option<usize> {
    (memory_bytes < SMALL_MEMORY_BYTES).then(|| ((memory_bytes / 8) as usize).max(MIN_LIMIT_BYTES))
}

/// The memory of the machine in bytes, or the cgroup limit if that is lower.
pub fn bytes() -> u64 {
    engine::process_memory()
}

/// Like [`bytes()`], for a caller that has just read `bytes_now`. A reading takes about 40 system calls, and
/// the start of a store asks several times. So the function repeats its result for a part of `READ_INTERVAL`.
pub fn recent_bytes(bytes_now: u64) -> impl Fn() -> u64 + Send + Sync {
    let last = Mutex::new((Instant::now(), bytes_now));
    move || {
        // In the child of a `fork`, the lock may be held forever.
        let Ok(mut last) = last.try_lock() else { return bytes() };
        if last.0.elapsed() > READ_INTERVAL / 4 {
            *last = (Instant::now(), bytes());
        }
        last.1
    }
}

/// Reads the memory again during steps of maintenance. So it needs no timer, and an idle store stays asleep.
pub struct MemoryFollower {
    read: Box<dyn FnMut() -> u64 + Send>,
    next_read: Option<Instant>,
    /// It is `/`, except in tests.
    root: PathBuf,
    /// See [`Cgroups::hidden_memory_limit`]. Pressure has other causes too, so this only starts checkpoints early.
    hidden_limit: Option<u64>,
    /// The limit for changes follows the memory too.
    pub sets_checkpoints: bool,
    /// That limit has room for the index ([`engine::CheckpointPolicy::max_dirty_bytes_for_index`]), and also follows a
    /// small memory ([`limit_if_small`]).
    pub is_for_library: bool,
}

impl MemoryFollower {
    /// `read` returns the memory in bytes, and may adjust the caller's own limits to it.
    pub fn new(read: impl FnMut() -> u64 + Send + 'static) -> MemoryFollower {
        MemoryFollower {
            read: Box::new(read),
            next_read: None,
            root: PathBuf::from("/"),
            hidden_limit: None,
            sets_checkpoints: false,
            is_for_library: false,
        }
    }

    pub(crate) fn read_now(&mut self) -> u64 {
        (self.read)()
    }

    /// The memory, if a reading is due.
    pub(crate) fn poll(&mut self, now: Instant, dirty_bytes: usize) -> Option<u64> {
        if self.next_read.is_some_and(|due| now < due) {
            return None;
        }
        self.next_read = Some(now + READ_INTERVAL);
        // With few changes, no estimate would start a checkpoint.
        let needs_estimate = self.sets_checkpoints && dirty_bytes >= CheckpointPolicy::dirty_bytes_for(0);
        self.hidden_limit =
            if needs_estimate { Cgroups::below(&self.root).hidden_memory_limit() } else { None };
        Some((self.read)())
    }

    /// Whether a checkpoint would be due under a limit that the cgroup namespace seems to hide.
    pub(crate) fn wants_checkpoint(&self, dirty_bytes: usize) -> bool {
        self.hidden_limit.is_some_and(|limit| dirty_bytes >= CheckpointPolicy::dirty_bytes_for(limit))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn checkpoints_begin_early_at_a_limit_above_the_cgroup_namespace() {
        let root = tempfile::tempdir().unwrap();
        let write = |dir: &str, file: &str, text: &str| {
            fs::create_dir_all(root.path().join(dir)).unwrap();
            fs::write(root.path().join(dir).join(file), text).unwrap();
        };
        write("proc/self", "cgroup", "0::/\n");
        write("sys/fs/cgroup", "memory.max", "max\n");
        write("sys/fs/cgroup", "memory.current", "2147483648\n");
        let mut follower = MemoryFollower::new(|| 64 << 30);
        follower.sets_checkpoints = true;
        follower.root = root.path().to_owned();
        let mut now = Instant::now();
        for (percent, dirty_bytes, is_early) in
            [(0, 32 << 20, false), (5, 31 << 20, false), (5, 32 << 20, true), (0, 32 << 20, false)]
        {
            let means = format!("avg10={percent}.00 avg60=0.00 avg300=0.00 total=1");
            write("sys/fs/cgroup", "memory.pressure", &format!("some {means}\nfull {means}\n"));
            now += READ_INTERVAL;
            assert_eq!(follower.poll(now, dirty_bytes), Some(64 << 30), "no limit follows the estimate");
            assert_eq!(follower.read_now(), 64 << 30);
            assert_eq!(follower.wants_checkpoint(dirty_bytes), is_early, "{percent} %, {dirty_bytes}");
        }
    }
}

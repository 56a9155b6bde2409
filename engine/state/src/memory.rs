//! The memory available to this process. A cgroup's limit may change at any time, as when Kubernetes resizes a pod.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use base::host::Cgroups;

/// The least time between two readings of the limit.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The memory of the machine in bytes, or the cgroup limit if that is lower.
pub fn bytes() -> u64 {
    engine::process_memory()
}

/// The part of `bytes` that a store can use now. It is less while a limit that the cgroup does not show is reached, so
/// that checkpoints begin before the kernel ends the process.
pub fn usable_bytes(bytes: u64, groups: &Cgroups) -> u64 {
    groups.hidden_memory_limit().map_or(bytes, |limit| limit.min(bytes))
}

/// Reads the [`usable_bytes`], for a caller that has just read `bytes_now`. A reading takes about 40 system calls, and
/// the start of a store asks several times. So the function repeats its result for a part of [`READ_INTERVAL`].
pub fn recent_bytes(bytes_now: u64) -> impl Fn() -> u64 + Send + Sync {
    let last = Mutex::new((Instant::now(), bytes_now));
    move || {
        let read = || usable_bytes(bytes(), &Cgroups::own());
        // In the child of a `fork`, the lock may be held forever.
        let Ok(mut last) = last.try_lock() else { return read() };
        if last.0.elapsed() > READ_INTERVAL / 4 {
            *last = (Instant::now(), read());
        }
        last.1
    }
}

/// Reads the memory again during steps of maintenance. So it needs no timer, and an idle store stays asleep.
pub struct MemoryFollower {
    read: Box<dyn FnMut() -> u64 + Send>,
    next_read: Option<Instant>,
    pub(crate) sets_checkpoints: bool,
    pub(crate) keeps_index_dirty: bool,
}

impl MemoryFollower {
    /// `read` returns the memory in bytes, and may adjust the caller's own limits to it.
    pub fn new(read: impl FnMut() -> u64 + Send + 'static) -> MemoryFollower {
        MemoryFollower {
            read: Box::new(read),
            next_read: None,
            sets_checkpoints: false,
            keeps_index_dirty: false,
        }
    }

    /// The limit for changes follows the memory too.
    #[must_use]
    pub fn with_checkpoints(self) -> MemoryFollower {
        MemoryFollower { sets_checkpoints: true, ..self }
    }

    /// That limit also follows the index: see [`engine::CheckpointPolicy::dirty_bytes_for_index`].
    pub fn with_dirty_index(self) -> MemoryFollower {
        MemoryFollower { keeps_index_dirty: true, ..self }
    }

    pub(crate) fn read_now(&mut self) -> u64 {
        (self.read)()
    }

    /// The memory, if a reading is due.
    pub(crate) fn poll(&mut self, now: Instant) -> Option<u64> {
        if self.next_read.is_some_and(|due| now < due) {
            return None;
        }
        self.next_read = Some(now + READ_INTERVAL);
        Some((self.read)())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use engine::CheckpointPolicy;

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
        for (percent, dirty_bytes) in [(0, 1 << 30), (5, 32 << 20)] {
            let means = format!("avg10={percent}.00 avg60=0.00 avg300=0.00 total=1");
            write("sys/fs/cgroup", "memory.pressure", &format!("some {means}\nfull {means}\n"));
            let bytes = usable_bytes(64 << 30, &Cgroups::below(root.path()));
            assert_eq!(CheckpointPolicy::dirty_bytes_for(bytes), dirty_bytes);
        }
    }
}

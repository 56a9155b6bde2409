//! The memory available to this process.

use std::sync::atomic::{AtomicU64, Ordering};

use base::host::Cgroups;

/// For a system that does not report its memory.
const ASSUMED_BYTES: u64 = 1 << 30;

static LAST_BYTES: AtomicU64 = AtomicU64::new(0);

/// The memory of the machine in bytes, or the cgroup limit if that is lower.
pub fn process_memory() -> u64 {
    let machine = crate::mmap::machine_memory().unwrap_or(ASSUMED_BYTES);
    let last = LAST_BYTES.load(Ordering::Relaxed);
    let groups = Cgroups::own();
    let bytes = match groups.memory_limit() {
        Some(limit) => limit.min(machine),
        // After `chroot`, or without a free descriptor, the earlier limit still holds.
        None if 0 < last && last < machine && !groups.are_readable() => last,
        None => machine,
    };
    LAST_BYTES.store(bytes, Ordering::Relaxed);
    bytes
}

/// The last result of [`process_memory`], which reads several files. A busy member calls that every second.
pub(crate) fn last_process_memory() -> u64 {
    match LAST_BYTES.load(Ordering::Relaxed) {
        0 => process_memory(),
        bytes => bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_memory_of_this_machine() {
        assert!(process_memory() > 16 << 20);
    }
}

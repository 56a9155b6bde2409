//! The memory available to this process.

/// The memory of the machine in bytes, or the cgroup limit if that is lower.
pub fn bytes() -> u64 {
    engine::process_memory()
}

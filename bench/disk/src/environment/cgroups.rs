//! Facts about the limits of the process's cgroups.

use base::host::Cgroups;
use bench::measure::disks::DeviceStack;
use bench::measure::units::bytes;

use super::{Fact, Level};

const IO: &str =
    "A limit on writes or operations makes syncs wait when it is reached, which looks like a slow disk.";
const CPU: &str = "A process over its CPU quota is paused for the rest of the period, usually 100 ms, which delays its syncs.";
const MEMORY: &str =
    "At the limit, the kernel evicts database pages from the cache, and reads go to the disk.";

pub(super) fn io(groups: &Cgroups, stack: &DeviceStack) -> Fact {
    let mut all = groups.io_limits();
    all.retain(|limit| stack.disks.is_empty() || stack.disks.iter().any(|disk| disk.number == limit.device));
    let mut limits = Vec::new();
    for of_device in all.chunk_by(|one, next| one.device == next.device) {
        let settings: Vec<_> = of_device.iter().map(ToString::to_string).collect();
        limits.push(format!("{} {}", of_device[0].device, settings.join(" ")));
    }
    limit("cgroup_io", (!limits.is_empty()).then(|| limits.join("; ")), Level::Warning, IO)
}

pub(super) fn cpu(groups: &Cgroups) -> Fact {
    limit("cgroup_cpu", groups.cpu_quota().map(|quota| format!("{:.2} CPUs", quota.cpus)), Level::Note, CPU)
}

pub(super) fn memory(groups: &Cgroups) -> Fact {
    let max_bytes = groups.memory_limit();
    limit("cgroup_memory", max_bytes.map(bytes), Level::Note.when(max_bytes < Some(2 << 30)), MEMORY)
}

/// `level` applies only if there is a limit.
fn limit(name: &str, value: Option<String>, level: Level, why: &str) -> Fact {
    Fact::new(name, value.as_deref().unwrap_or("no limit"), level.when(value.is_some()), why)
}

//! The cgroup limits of this process.

use base::host::Cgroups;
use bench::measure::Root;
use bench::measure::disks::DeviceStack;
use bench::measure::units::bytes;

use super::{Fact, Level};

const IO: &str =
    "A limit on writes or operations makes syncs wait when it is reached, which looks like a slow disk.";
const CPU: &str = "A process over its CPU quota is paused for the rest of the period, usually 100 ms, which delays its syncs.";
const MEMORY: &str =
    "At the limit, the kernel evicts database pages from the cache, and reads go to the disk.";

pub(super) fn facts(root: &Root, stack: &DeviceStack) -> Vec<Fact> {
    let groups = Cgroups::below(&root.0);
    vec![io(&groups, stack), cpu(&groups), memory(&groups)]
}

fn io(groups: &Cgroups, stack: &DeviceStack) -> Fact {
    let mut all = groups.io_limits();
    all.retain(|limit| concerns(stack, &limit.device));
    let mut limits = Vec::new();
    for of_device in all.chunk_by(|one, next| one.device == next.device) {
        let settings: Vec<_> = of_device.iter().map(ToString::to_string).collect();
        limits.push(format!("{} {}", of_device[0].device, settings.join(" ")));
    }
    if limits.is_empty() {
        return Fact::new("cgroup_io", "no limit", Level::Fine, IO);
    }
    Fact::new("cgroup_io", limits.join("; "), Level::Warning, IO)
}

fn concerns(stack: &DeviceStack, device: &str) -> bool {
    stack.disks.is_empty() || stack.disks.iter().any(|disk| disk.number == device)
}

fn cpu(groups: &Cgroups) -> Fact {
    match groups.cpu_quota().map(|quota| quota.cpus) {
        Some(cpus) => Fact::new("cgroup_cpu", format!("{cpus:.2} CPUs"), Level::Note, CPU),
        None => Fact::new("cgroup_cpu", "no limit", Level::Fine, CPU),
    }
}

fn memory(groups: &Cgroups) -> Fact {
    match groups.memory_limit() {
        Some(limit) => {
            let level = if limit < 2 << 30 { Level::Note } else { Level::Fine };
            Fact::new("cgroup_memory", bytes(limit), level, MEMORY)
        }
        None => Fact::new("cgroup_memory", "no limit", Level::Fine, MEMORY),
    }
}

//! Facts about the machine: its virtualization, processors, memory and kernel.

use base::host::{self, CpuInfo, CpuTicks};
use bench::measure::Root;
use bench::measure::units::{bytes, percent};

use super::{Fact, Level};

/// Steal time below this share is negligible.
const STEAL_NOTE: f64 = 0.005;
const STEAL_WARNING: f64 = 0.03;

pub(super) fn machine(virtualized: Option<String>) -> Fact {
    const WHY: &str = "On a virtual machine the host decides what a flush does, and neighbors share the disk: measure \
                       at several times of the day, and see graven-disk honesty.";
    let Some(name) = virtualized else {
        let why = "The measurement runs directly on the hardware.";
        return Fact::new("virtualization", "none found", Level::Fine, why);
    };
    Fact::new("virtualization", name, Level::Note, WHY)
}

pub(super) fn container(root: &Root) -> Fact {
    const WHY: &str = "Containers are limited by cgroups, and are often denied io_uring.";
    let groups = root.read("proc/self/cgroup").unwrap_or_default();
    let by_group = ["docker", "kubepods", "libpod", "lxc", "containerd", "crio"];
    let found = if root.path(".dockerenv").exists() {
        Some("docker")
    } else if root.path("run/.containerenv").exists() {
        Some("podman")
    } else {
        by_group.into_iter().find(|name| groups.contains(name))
    };
    Fact::new("container", found.unwrap_or("none found"), Level::Note.when(found.is_some()), WHY)
}

pub(super) fn processors(root: &Root) -> Fact {
    let info = host::read::<CpuInfo>(root.path("proc/cpuinfo"));
    let count = info.as_ref().map_or(0, CpuInfo::num_cores);
    let model = info.as_ref().and_then(|info| info.model_name(0));
    let value = format!("{count} ({})", model.unwrap_or("unknown"));
    let why = "With one processor, the log and the network compete for CPU.";
    Fact::new("processors", value, Level::Warning.when(count == 1), why)
}

/// The share of CPU time since boot that the hypervisor gave to other machines.
pub(super) fn steal(root: &Root) -> Option<Fact> {
    let ticks = CpuTicks::read(&root.0)?;
    let share = ticks.share_of(ticks.steal);
    let level = match share {
        STEAL_WARNING.. => Level::Warning,
        STEAL_NOTE.. => Level::Note,
        _ => Level::Fine,
    };
    let why = "CPU time that the host gave to other machines. It delays syncs too.";
    Some(Fact::new("steal", format!("{} since boot", percent(share)), level, why))
}

pub(super) fn memory_fact(root: &Root) -> Option<Fact> {
    let total = host::total_memory(&root.0)?;
    let why = "Memory caches the database's pages. Pages that do not fit are read from disk again.";
    Some(Fact::new("memory", bytes(total), Level::Fine, why))
}

pub(super) fn kernel(root: &Root) -> Option<Fact> {
    let release = root.read("proc/sys/kernel/osrelease")?;
    let mut numbers = release.split(['.', '-']).map(|part| part.parse::<u32>().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    let why = "RWF_DSYNC, which makes a write durable in one call, needs Linux 4.7. io_uring needs 5.1.";
    Some(Fact::new("kernel", release, Level::Warning.when(version < (4, 7)), why))
}

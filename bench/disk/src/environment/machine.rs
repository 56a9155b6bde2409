//! Facts about the machine: virtualization, processors, memory and kernel.

use base::host::{self, CpuInfo, CpuTicks};
use bench::measure::Root;
use bench::measure::units::{bytes, percent};

use super::{Fact, Level};

/// Steal time below this share is negligible.
const STEAL_NOTE: f64 = 0.005;
const STEAL_WARNING: f64 = 0.03;

pub(super) fn facts(root: &Root, virtualized: Option<String>) -> Vec<Fact> {
    let mut facts = vec![machine(virtualized), container(root), processors(root)];
    facts.extend(steal(root));
    facts.extend(memory(root));
    facts.extend(kernel(root));
    facts
}

fn machine(virtualized: Option<String>) -> Fact {
    const WHY: &str = "On a virtual machine the host decides what a flush does, and neighbors share the disk: measure \
                       at several times of the day, and see graven-disk honesty.";
    match virtualized {
        Some(name) => Fact::new("virtualization", name, Level::Note, WHY),
        None => Fact::new(
            "virtualization",
            "none found",
            Level::Fine,
            "The measurement runs directly on the hardware.",
        ),
    }
}

fn container(root: &Root) -> Fact {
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
    match found {
        Some(name) => Fact::new("container", name, Level::Note, WHY),
        None => Fact::new("container", "none found", Level::Fine, WHY),
    }
}

fn processors(root: &Root) -> Fact {
    let info = host::read::<CpuInfo>(root.path("proc/cpuinfo"));
    let count = info.as_ref().map_or(0, CpuInfo::num_cores);
    let model = info.as_ref().and_then(|info| info.model_name(0));
    let value = format!("{count} ({})", model.unwrap_or("unknown"));
    let level = if count == 1 { Level::Warning } else { Level::Fine };
    let why = "With one processor, the log and the network compete for CPU.";
    Fact::new("processors", value, level, why)
}

/// The share of CPU time since boot that the hypervisor gave to other machines.
fn steal(root: &Root) -> Option<Fact> {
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

fn memory(root: &Root) -> Option<Fact> {
    let total = host::total_memory(&root.0)?;
    let why = "Memory caches the database's pages. Pages that do not fit are read from disk again.";
    Some(Fact::new("memory", bytes(total), Level::Fine, why))
}

fn kernel(root: &Root) -> Option<Fact> {
    let release = root.read("proc/sys/kernel/osrelease")?;
    let mut numbers = release.split(['.', '-']).map(|part| part.parse::<u32>().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    let level = if version < (4, 7) { Level::Warning } else { Level::Fine };
    let why = "RWF_DSYNC, which makes a write durable in one call, needs Linux 4.7. io_uring needs 5.1.";
    Some(Fact::new("kernel", release, level, why))
}

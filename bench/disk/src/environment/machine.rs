//! Facts about the machine: virtualization, processors, memory and kernel.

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
    let info = root.read("proc/cpuinfo").unwrap_or_default();
    let count = info.lines().filter(|line| line.starts_with("processor")).count();
    let model = info.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        (name.trim() == "model name").then(|| value.trim().to_owned())
    });
    let value = format!("{count} ({})", model.unwrap_or_else(|| "unknown".to_owned()));
    let level = if count == 1 { Level::Warning } else { Level::Fine };
    let why = "With one processor, the log and the network compete for CPU.";
    Fact::new("processors", value, level, why)
}

/// The share of CPU time since boot that the hypervisor gave to other machines.
fn steal(root: &Root) -> Option<Fact> {
    let stat = root.read("proc/stat")?;
    let line = stat.lines().find(|line| line.starts_with("cpu "))?;
    // user nice system idle iowait irq softirq steal, in ticks.
    let ticks: Vec<u64> =
        line.split_whitespace().skip(1).take(8).filter_map(|word| word.parse().ok()).collect();
    let all: u64 = ticks.iter().sum();
    let share = *ticks.get(7)? as f64 / all.max(1) as f64;
    let level = match share {
        STEAL_WARNING.. => Level::Warning,
        STEAL_NOTE.. => Level::Note,
        _ => Level::Fine,
    };
    let why = "CPU time that the host gave to other machines. It delays syncs too.";
    Some(Fact::new("steal", format!("{} since boot", percent(share)), level, why))
}

fn memory(root: &Root) -> Option<Fact> {
    let text = root.read("proc/meminfo")?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = line.split_whitespace().next()?.parse().ok()?;
    let why = "Memory caches the database's pages. Pages that do not fit are read from disk again.";
    Some(Fact::new("memory", bytes(kibibytes << 10), Level::Fine, why))
}

fn kernel(root: &Root) -> Option<Fact> {
    let release = root.read("proc/sys/kernel/osrelease")?;
    let mut numbers = release.split(['.', '-']).map(|part| part.parse::<u32>().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    let level = if version < (4, 7) { Level::Warning } else { Level::Fine };
    let why = "RWF_DSYNC, which makes a write durable in one call, needs Linux 4.7. io_uring needs 5.1.";
    Some(Fact::new("kernel", release, level, why))
}

//! The cgroup limits of this process.

use measure::disks::DeviceStack;
use measure::units::bytes;
use measure::{Cgroups, Root, read_trimmed as read};

use super::{Fact, Level};

const IO: &str =
    "A limit on writes or operations makes syncs wait when it is reached, which looks like a slow disk.";
const CPU: &str = "A process over its CPU quota is paused for the rest of the period, usually 100 ms, which delays its syncs.";
const MEMORY: &str =
    "At the limit, the kernel evicts database pages from the cache, and reads go to the disk.";

/// Version 1 reports "no limit" as a huge page-aligned number.
const NO_LIMIT: u64 = 1 << 60;

pub(super) fn facts(root: &Root, stack: &DeviceStack) -> Vec<Fact> {
    let groups = Cgroups::of(root);
    vec![io(&groups, stack), cpu(&groups), memory(&groups)]
}

fn io(groups: &Cgroups, stack: &DeviceStack) -> Fact {
    let mut limits = Vec::new();
    for dir in &groups.unified {
        for line in read(&dir.join("io.max")).unwrap_or_default().lines() {
            let set: Vec<_> = line.split(' ').filter(|word| !word.ends_with("=max")).collect();
            if let [device, limited @ ..] = set.as_slice()
                && concerns(stack, device)
                && !limited.is_empty()
            {
                limits.push(format!("{device} {}", limited.join(" ")));
            }
        }
    }
    for dir in &groups.io {
        for (file, unit) in [("write_bps_device", "B/s written"), ("write_iops_device", "writes/s")] {
            for line in read(&dir.join(format!("blkio.throttle.{file}"))).unwrap_or_default().lines() {
                if let Some((device, limit)) = line.split_once(' ')
                    && concerns(stack, device)
                {
                    limits.push(format!("{device} {limit} {unit}"));
                }
            }
        }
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
    let mut min_cpus: Option<f64> = None;
    let mut take = |quota: Option<f64>, period: Option<f64>| {
        if let (Some(quota), Some(period)) = (quota, period)
            && quota > 0.0
            && period > 0.0
        {
            let cpus = quota / period;
            min_cpus = Some(min_cpus.map_or(cpus, |known| known.min(cpus)));
        }
    };
    for dir in &groups.unified {
        let text = read(&dir.join("cpu.max")).unwrap_or_default();
        let mut words = text.split(' ').map(|word| word.parse().ok());
        take(words.next().flatten(), words.next().flatten());
    }
    for dir in &groups.cpu {
        let number = |file: &str| read(&dir.join(file))?.parse().ok();
        take(number("cpu.cfs_quota_us"), number("cpu.cfs_period_us"));
    }
    match min_cpus {
        Some(cpus) => Fact::new("cgroup_cpu", format!("{cpus:.2} CPUs"), Level::Note, CPU),
        None => Fact::new("cgroup_cpu", "no limit", Level::Fine, CPU),
    }
}

fn memory(groups: &Cgroups) -> Fact {
    let unified = groups.unified.iter().map(|dir| dir.join("memory.max"));
    let v1 = groups.memory.iter().map(|dir| dir.join("memory.limit_in_bytes"));
    let limits = unified.chain(v1).filter_map(|file| read(&file)?.parse::<u64>().ok());
    match limits.filter(|&limit| limit < NO_LIMIT).min() {
        Some(limit) => {
            let level = if limit < 2 << 30 { Level::Note } else { Level::Fine };
            Fact::new("cgroup_memory", bytes(limit), level, MEMORY)
        }
        None => Fact::new("cgroup_memory", "no limit", Level::Fine, MEMORY),
    }
}

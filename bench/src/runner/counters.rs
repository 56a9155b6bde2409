//! What the callers, the stores, the device, the processors and the cgroups have done, by their own counters.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use base::host::{self, Cgroups, CpuQuota, Io, IoLimit, IoResource};
use rustix::thread::{CpuSet, sched_getaffinity};
use serde::{Deserialize, Serialize};

use crate::measure::disks::{DeviceStack, Disk};
use crate::measure::units::bytes;
use crate::measure::{DeviceCounter, Root, Storage, cpu, machine, read_trimmed};

/// Bounds the descent through the devices, in case sysfs has a cycle.
const MAX_DEPTH: usize = 8;
pub(crate) const LOG: &str = "log";
pub(crate) const APPLY: &str = "apply";
pub(crate) const CHECKPOINT: &str = "checkpoint";

/// The counts of one period: a sample of a time series, or the sum of several.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    /// In seconds since the start of the run.
    pub start: f64,
    /// The length of the period.
    pub seconds: f64,
    /// The calls that have ended.
    pub calls: f64,
    /// Their keys, or blocks.
    pub keys: f64,
    /// What the device has written for all processes. Without its counters, a lower bound from those of this process.
    pub written_bytes: f64,
    /// The same for reads.
    pub read_bytes: f64,
    /// What this process has written.
    pub own_written_bytes: f64,
    /// `None` if the device has no counters.
    pub device: Option<Requests>,
    /// The CPU time of this process.
    pub cpu_seconds: f64,
    /// The clock ticks of the processors that it may use.
    pub ticks: f64,
    /// The idle ones among them.
    pub idle_ticks: f64,
    /// The length of the periods in which the cgroup has used up its CPU quota.
    pub throttled_seconds: f64,
    /// For each I/O limit of the cgroups, the time that the requests need at that limit.
    pub io_limit_seconds: Vec<f64>,
    /// By name. With several stores, the times are their mean.
    pub stages: BTreeMap<String, Stage>,
    /// The time in which commits have waited for a checkpoint or the sweep.
    pub stalled_seconds: f64,
}

/// The requests to a device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    /// To read.
    pub reads: f64,
    /// To write. The kernel counts a request that only flushes as a write too.
    pub writes: f64,
    /// `None` if the kernel does not count them.
    pub flushes: Option<f64>,
    /// The time in which a disk had a request, as the mean of all disks.
    pub busy_seconds: f64,
}

/// One of [`graven::Stages`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stage {
    /// On a processor, or ready for one.
    pub busy_seconds: f64,
    /// For the device.
    pub waiting_seconds: f64,
    /// How often it has finished, in all stores.
    pub count: f64,
}

impl Stage {
    pub(crate) fn seconds(self) -> f64 {
        self.busy_seconds + self.waiting_seconds
    }
}

impl Counters {
    pub(crate) fn sum<'c>(series: impl IntoIterator<Item = &'c Counters>) -> Counters {
        series.into_iter().cloned().reduce(|sum, more| sum.plus(&more)).unwrap_or_default()
    }

    pub(crate) fn plus(&self, later: &Counters) -> Counters {
        self.combine(later, |one, other| one + other)
    }

    /// Both are counts since the start of the run.
    pub(crate) fn since(&self, before: &Counters) -> Counters {
        Counters { start: before.seconds, ..self.combine(before, |now, before| (now - before).max(0.0)) }
    }

    fn combine(&self, other: &Counters, with: fn(f64, f64) -> f64) -> Counters {
        let device = self.device.zip(other.device).map(|(one, other)| Requests {
            reads: with(one.reads, other.reads),
            writes: with(one.writes, other.writes),
            flushes: one.flushes.zip(other.flushes).map(|(one, other)| with(one, other)),
            busy_seconds: with(one.busy_seconds, other.busy_seconds),
        });
        let stage = |(name, one): (&String, &Stage)| {
            let other = other.stage(name);
            let stage = Stage {
                busy_seconds: with(one.busy_seconds, other.busy_seconds),
                waiting_seconds: with(one.waiting_seconds, other.waiting_seconds),
                count: with(one.count, other.count),
            };
            (name.clone(), stage)
        };
        let io_limits = self.io_limit_seconds.iter().zip(&other.io_limit_seconds);
        Counters {
            start: self.start,
            seconds: with(self.seconds, other.seconds),
            calls: with(self.calls, other.calls),
            keys: with(self.keys, other.keys),
            written_bytes: with(self.written_bytes, other.written_bytes),
            read_bytes: with(self.read_bytes, other.read_bytes),
            own_written_bytes: with(self.own_written_bytes, other.own_written_bytes),
            device,
            cpu_seconds: with(self.cpu_seconds, other.cpu_seconds),
            ticks: with(self.ticks, other.ticks),
            idle_ticks: with(self.idle_ticks, other.idle_ticks),
            throttled_seconds: with(self.throttled_seconds, other.throttled_seconds),
            io_limit_seconds: io_limits.map(|(one, other)| with(*one, *other)).collect(),
            stages: self.stages.iter().map(stage).collect(),
            stalled_seconds: with(self.stalled_seconds, other.stalled_seconds),
        }
    }

    pub(crate) fn per_second(&self, count: f64) -> f64 {
        ratio(count, self.seconds)
    }

    pub(crate) fn stage(&self, name: &str) -> Stage {
        self.stages.get(name).copied().unwrap_or_default()
    }

    /// `None` if no stage has worked.
    pub(crate) fn fullest_stage(&self) -> Option<(&str, Stage)> {
        let working = self.stages.iter().filter(|(_, stage)| stage.seconds() > 0.0);
        let fullest = working.max_by(|one, other| one.1.seconds().total_cmp(&other.1.seconds()));
        fullest.map(|(name, stage)| (name.as_str(), *stage))
    }

    /// The share of the time in which the device had a request. Without counters, it may have had one all the time.
    pub(crate) fn device_share(&self) -> f64 {
        self.device.map_or(1.0, |device| self.per_second(device.busy_seconds))
    }

    /// The share of the time in which the processors ran any program.
    pub(crate) fn busy_share(&self) -> f64 {
        ratio(self.ticks - self.idle_ticks, self.ticks)
    }
}

/// 0 if `whole` is, because JSON has no infinite numbers.
pub(crate) fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

/// What this process may use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resources {
    pub(crate) cpus: usize,
    pub(crate) quota_cpus: Option<f64>,
    /// What each I/O limit of the cgroups limits, and its description, in the order of [`Counters::io_limit_seconds`].
    pub(crate) io_limits: Vec<(IoResource, String)>,
}

/// The machine's memory, or the cgroup's limit if that is lower.
pub(crate) fn memory_bytes() -> u64 {
    let of_machine = Some(machine::memory_bytes()).filter(|bytes| *bytes > 0);
    of_machine.into_iter().chain(Cgroups::own().memory_limit()).min().unwrap_or(1 << 30)
}

/// Where the counters are.
pub(crate) struct Machine {
    pub(crate) resources: Resources,
    started: Instant,
    device: DeviceCounter,
    disks: Vec<Disk>,
    /// The numbers of the processors that this process may use.
    cpus: Vec<usize>,
    io_limits: Vec<IoLimit>,
    quota: Option<CpuQuota>,
}

impl Machine {
    pub(super) fn of(dir: &Path) -> Machine {
        let (stack, groups) = (DeviceStack::below(dir), Cgroups::own());
        let mut devices: Vec<_> = Storage::of(dir).disks().into_iter().map(|disk| disk.number).collect();
        if let Some(top) = &stack.top {
            add_numbers_below(top, MAX_DEPTH, &mut devices);
        }
        let mut io_limits = groups.io_limits();
        io_limits.retain(|limit| devices.is_empty() || devices.contains(&limit.device));
        let cpus: Vec<usize> = match sched_getaffinity(None) {
            Ok(allowed) => (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect(),
            Err(_) => (0..std::thread::available_parallelism().map_or(1, usize::from)).collect(),
        };
        let quota = groups.cpu_quota().filter(|quota| quota.cpus < cpus.len() as f64);
        let resources = Resources {
            cpus: cpus.len(),
            quota_cpus: quota.as_ref().map(|quota| quota.cpus),
            io_limits: io_limits.iter().map(|limit| (limit.resource, describe(limit))).collect(),
        };
        let (started, device) = (Instant::now(), DeviceCounter::start(dir));
        Machine { resources, started, device, disks: stack.disks, cpus, io_limits, quota }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// What the busiest disk has got, or else what this process has written. It is cheaper than [`Machine::read`].
    pub(crate) fn written_bytes(&self) -> u64 {
        match self.device.max_written_bytes() {
            0 => own_io().0,
            bytes => bytes,
        }
    }

    /// The current counts, without those of the callers. Only differences between them have a meaning.
    pub(crate) fn read(&self, stores: &[graven::Stages]) -> Counters {
        let (traffic, (own_written_bytes, own_read_bytes)) = (self.device.traffic(), own_io());
        let (ticks, idle_ticks) = ticks_of(&Root::real().read("proc/stat").unwrap_or_default(), &self.cpus);
        // The tenth field of `stat` is the time with requests in flight.
        let busy = |disk: &Disk| disk.read("stat")?.split_whitespace().nth(9)?.parse::<f64>().ok();
        let io_limit_seconds = self.io_limits.iter().map(|limit| {
            let of_device = traffic.map(|traffic| match limit.resource {
                IoResource::ReadBytes => traffic.read_bytes,
                IoResource::WrittenBytes => traffic.written_bytes,
                IoResource::Reads => traffic.reads,
                IoResource::Writes => traffic.writes,
            });
            ratio(limit.used().or(of_device).unwrap_or(0) as f64, limit.per_second as f64)
        });
        let mean = |time: Duration| time.as_secs_f64() / stores.len() as f64;
        let mut stages = BTreeMap::<String, Stage>::new();
        for store in stores {
            let names = [LOG, APPLY, "sweep", CHECKPOINT, "read-back"];
            let times = [store.log, store.apply, store.sweep, store.checkpoint, store.read_back];
            for (name, time) in names.into_iter().zip(times) {
                let stage = stages.entry(name.to_owned()).or_default();
                stage.busy_seconds += mean(time.busy);
                stage.waiting_seconds += mean(time.waiting);
                stage.count += time.count as f64;
            }
        }
        let throttled = self.quota.as_ref().and_then(CpuQuota::exhausted_time);
        Counters {
            seconds: self.elapsed().as_secs_f64(),
            written_bytes: traffic.map_or(own_written_bytes, |it| it.written_bytes) as f64,
            read_bytes: traffic.map_or(own_read_bytes, |it| it.read_bytes) as f64,
            own_written_bytes: own_written_bytes as f64,
            device: traffic.map(|traffic| Requests {
                reads: traffic.reads as f64,
                writes: traffic.writes as f64,
                flushes: traffic.flushes.map(|count| count as f64),
                busy_seconds: self.disks.iter().filter_map(busy).sum::<f64>() / 1e3 / self.disks.len() as f64,
            }),
            cpu_seconds: cpu::of_process().as_secs_f64(),
            ticks,
            idle_ticks,
            throttled_seconds: throttled.unwrap_or_default().as_secs_f64(),
            io_limit_seconds: io_limit_seconds.collect(),
            stages,
            stalled_seconds: stores.iter().map(|store| mean(store.stalled)).fold(0.0, |sum, one| sum + one),
            ..Counters::default()
        }
    }
}

/// The bytes that this process has written and read.
fn own_io() -> (u64, u64) {
    // The first lacks the writes through io_uring, and the second most of those without a block device.
    host::read::<Io>("/proc/self/io").map_or((0, 0), |io| (io.wchar.max(io.write_bytes), io.rchar))
}

fn describe(limit: &IoLimit) -> String {
    let rate = match limit.resource {
        IoResource::ReadBytes => format!("{}/s of reads", bytes(limit.per_second)),
        IoResource::WrittenBytes => format!("{}/s of writes", bytes(limit.per_second)),
        IoResource::Reads => format!("{} reads a second", limit.per_second),
        IoResource::Writes => format!("{} writes a second", limit.per_second),
    };
    format!("{rate} on device {}", limit.device)
}

/// A limit can be on any device of the stack, such as a logical volume.
fn add_numbers_below(device: &Path, depth: usize, numbers: &mut Vec<String>) {
    numbers.extend(read_trimmed(&device.join("dev")));
    for below in fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().filter(|_| depth > 0) {
        add_numbers_below(&below.path(), depth - 1, numbers);
    }
}

/// All ticks and the idle ones. A line of `/proc/stat` is: `cpuN` user nice system idle iowait irq softirq steal.
/// `KernelStats` does not keep N, and an offline processor has no line.
fn ticks_of(stat: &str, cpus: &[usize]) -> (f64, f64) {
    let (mut all, mut idle) = (0.0, 0.0);
    for (name, counts) in stat.lines().filter_map(|line| line.strip_prefix("cpu")?.split_once(' ')) {
        if name.parse().is_ok_and(|cpu| cpus.contains(&cpu)) {
            let counts: Vec<f64> = counts.split(' ').take(8).filter_map(|word| word.parse().ok()).collect();
            all += counts.iter().sum::<f64>();
            idle += counts.iter().skip(3).take(2).sum::<f64>();
        }
    }
    (all, idle)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_only_the_ticks_of_the_allowed_processors() {
        let stat =
            "cpu  9 9 9 9 9 9 9 9 0 0\ncpu0 1 0 0 500 0 0 0 0 0 0\ncpu1 10 1 2 30 4 0 1 2 7 0\nintr 5 1\n";
        assert_eq!(ticks_of(stat, &[1]), (50.0, 34.0));
    }
}

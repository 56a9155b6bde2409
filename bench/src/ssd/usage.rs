//! What the device, the processors and the cgroups have done during a measurement, by the kernel's counters.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use base::host::{self, Cgroups, CpuQuota, Io, IoLimit, IoResource};
use rustix::thread::{CpuSet, sched_getaffinity};

use crate::measure;
use crate::measure::disks::{DeviceStack, Disk};
use crate::measure::units::bytes;
use crate::measure::{DeviceCounter, Root, Storage, cpu, read_trimmed};
use crate::ssd::callers::ratio;
use crate::ssd::report::Traffic;

/// Bounds the descent through the devices, in case sysfs has a cycle.
const MAX_DEPTH: usize = 8;

/// Where the counters are, and the limits that they are compared with.
#[derive(Clone, Debug, Default)]
pub(crate) struct Machine {
    dir: PathBuf,
    disks: Vec<Disk>,
    /// The numbers of the processors that this process may use.
    cpus: Vec<usize>,
    io_limits: Vec<IoLimit>,
    quota: Option<CpuQuota>,
}

/// What this process may use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resources {
    pub(crate) cpus: usize,
    pub(crate) quota_cpus: Option<f64>,
    /// What each I/O limit of the cgroups limits, and its description.
    pub(crate) io_limits: Vec<(IoResource, String)>,
}

/// Counts during a measurement, or their sums over its rounds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage {
    /// The start of the first round and the end of the last, in seconds since the Unix epoch.
    pub(crate) period: Option<(f64, f64)>,
    pub(crate) seconds: f64,
    /// Of all processes. `None` if the device has no counters.
    pub(crate) device: Option<measure::Traffic>,
    /// The time in which the busiest disk had a request.
    pub(crate) device_seconds: f64,
    /// What this process has written and read. These are lower bounds, for a directory without a device.
    pub(crate) own_written_bytes: f64,
    pub(crate) own_read_bytes: f64,
    /// The CPU time of this process.
    pub(crate) cpu_seconds: f64,
    /// The ticks of its processors, and the idle ones among them.
    pub(crate) ticks: f64,
    pub(crate) idle_ticks: f64,
    /// The length of the periods in which the cgroup has used up its CPU quota.
    pub(crate) exhausted_seconds: f64,
    /// For each I/O limit, the time that the requests need at that limit.
    pub(crate) io_limit_seconds: Vec<f64>,
}

/// The counters at the start of a measurement.
pub(crate) struct Meter {
    started: Instant,
    pub(crate) device: DeviceCounter,
    before: Counters,
}

struct Counters {
    busy_milliseconds: Vec<f64>,
    own_written_bytes: f64,
    own_read_bytes: f64,
    cpu_seconds: f64,
    ticks: f64,
    idle_ticks: f64,
    exhausted_seconds: f64,
    io_used: Vec<Option<u64>>,
}

impl Machine {
    pub(crate) fn of(dir: &Path, groups: &Cgroups) -> Machine {
        let stack = DeviceStack::below(dir);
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
        Machine { dir: dir.to_owned(), disks: stack.disks, cpus, io_limits, quota }
    }

    /// The I/O limits are in the order of [`Usage::io_limit_seconds`].
    pub(crate) fn resources(&self) -> Resources {
        let name = |limit: &IoLimit| {
            let rate = match limit.resource {
                IoResource::ReadBytes => format!("{}/s of reads", bytes(limit.per_second)),
                IoResource::WrittenBytes => format!("{}/s of writes", bytes(limit.per_second)),
                IoResource::Reads => format!("{} reads a second", limit.per_second),
                IoResource::Writes => format!("{} writes a second", limit.per_second),
            };
            format!("{rate} on device {}", limit.device)
        };
        Resources {
            cpus: self.cpus.len(),
            quota_cpus: self.quota.as_ref().map(|quota| quota.cpus),
            io_limits: self.io_limits.iter().map(|limit| (limit.resource, name(limit))).collect(),
        }
    }

    pub(crate) fn start_meter(&self) -> Meter {
        Meter { device: DeviceCounter::start(&self.dir), before: self.counters(), started: Instant::now() }
    }

    pub(crate) fn usage_since(&self, meter: &Meter) -> Usage {
        let seconds = meter.started.elapsed().as_secs_f64();
        let (device, now, before) = (meter.device.traffic(), self.counters(), &meter.before);
        let busy =
            now.busy_milliseconds.iter().zip(&before.busy_milliseconds).map(|(now, before)| now - before);
        let io_used = now.io_used.iter().zip(&before.io_used);
        let io_limit_seconds = self.io_limits.iter().zip(io_used).map(|(limit, used)| {
            let used = match used {
                (Some(now), before) => now.saturating_sub(before.unwrap_or(0)),
                (None, _) => device.map_or(0, |traffic| count_of(limit.resource, traffic)),
            };
            ratio(used as f64, limit.per_second as f64)
        });
        let ended = base::text::since_epoch().as_secs_f64();
        Usage {
            period: Some((ended - seconds, ended)),
            seconds,
            device,
            device_seconds: busy.fold(0.0, f64::max) / 1e3,
            own_written_bytes: now.own_written_bytes - before.own_written_bytes,
            own_read_bytes: now.own_read_bytes - before.own_read_bytes,
            cpu_seconds: now.cpu_seconds - before.cpu_seconds,
            ticks: now.ticks - before.ticks,
            idle_ticks: now.idle_ticks - before.idle_ticks,
            exhausted_seconds: now.exhausted_seconds - before.exhausted_seconds,
            io_limit_seconds: io_limit_seconds.collect(),
        }
    }

    fn counters(&self) -> Counters {
        let own = host::read::<Io>("/proc/self/io");
        let (ticks, idle_ticks) = ticks_of(&Root::real().read("proc/stat").unwrap_or_default(), &self.cpus);
        // The tenth field of `stat` is the time with requests in flight.
        let busy = |disk: &Disk| disk.read("stat")?.split_whitespace().nth(9)?.parse().ok();
        let exhausted = self.quota.as_ref().and_then(CpuQuota::exhausted_time);
        Counters {
            busy_milliseconds: self.disks.iter().map(|disk| busy(disk).unwrap_or(0.0)).collect(),
            // The first lacks the writes through io_uring, and the second most of those without a block device.
            own_written_bytes: own.map_or(0, |io| io.wchar.max(io.write_bytes)) as f64,
            own_read_bytes: own.map_or(0, |io| io.rchar) as f64,
            cpu_seconds: cpu::of_process().as_secs_f64(),
            ticks,
            idle_ticks,
            exhausted_seconds: exhausted.unwrap_or_default().as_secs_f64(),
            io_used: self.io_limits.iter().map(IoLimit::used).collect(),
        }
    }
}

/// A limit can be on any device of the stack, such as a logical volume.
fn add_numbers_below(device: &Path, depth: usize, numbers: &mut Vec<String>) {
    numbers.extend(read_trimmed(&device.join("dev")));
    for below in fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().filter(|_| depth > 0) {
        add_numbers_below(&below.path(), depth - 1, numbers);
    }
}

fn count_of(resource: IoResource, traffic: measure::Traffic) -> u64 {
    match resource {
        IoResource::ReadBytes => traffic.read_bytes,
        IoResource::WrittenBytes => traffic.written_bytes,
        IoResource::Reads => traffic.reads,
        IoResource::Writes => traffic.writes,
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

impl Usage {
    pub(crate) fn add(&mut self, other: &Usage) {
        let first = self.period.or(other.period);
        self.period = first.zip(other.period).map(|((started, _), (_, ended))| (started, ended));
        self.seconds += other.seconds;
        self.device = self
            .device
            .into_iter()
            .chain(other.device)
            .reduce(|sum, more| sum.combine(more, u64::saturating_add));
        self.device_seconds += other.device_seconds;
        self.own_written_bytes += other.own_written_bytes;
        self.own_read_bytes += other.own_read_bytes;
        self.cpu_seconds += other.cpu_seconds;
        self.ticks += other.ticks;
        self.idle_ticks += other.idle_ticks;
        self.exhausted_seconds += other.exhausted_seconds;
        self.io_limit_seconds.resize(other.io_limit_seconds.len(), 0.0);
        for (sum, more) in self.io_limit_seconds.iter_mut().zip(&other.io_limit_seconds) {
            *sum += more;
        }
    }

    pub(crate) fn per_second(&self, count: f64) -> f64 {
        ratio(count, self.seconds)
    }

    /// The share of the time in which the device had a request. Without counters, it may have had one all the time.
    pub(crate) fn device_share(&self) -> f64 {
        self.device.map_or(1.0, |_| self.per_second(self.device_seconds))
    }

    /// The share of the time in which the processors ran any program.
    pub(crate) fn busy_share(&self) -> f64 {
        ratio(self.ticks - self.idle_ticks, self.ticks)
    }

    pub(crate) fn written_bytes(&self) -> f64 {
        self.device.map_or(self.own_written_bytes, |device| device.written_bytes as f64)
    }

    pub(crate) fn read_bytes(&self) -> f64 {
        self.device.map_or(self.own_read_bytes, |device| device.read_bytes as f64)
    }

    pub(crate) fn traffic(&self) -> Option<Traffic> {
        let rate = |count: u64| self.per_second(count as f64);
        self.device.map(|device| Traffic {
            written_bytes_per_second: rate(device.written_bytes),
            read_bytes_per_second: rate(device.read_bytes),
            writes_per_second: rate(device.writes),
            reads_per_second: rate(device.reads),
            flushes_per_second: device.flushes.map(rate),
        })
    }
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

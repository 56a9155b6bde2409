//! The `environment` phase: facts about the machine and the disk, each with the reason why it matters.
//!
//! All files are read under a root directory, which is `/` except in tests. They describe the disks, the file system,
//! the cgroups and the machine. The remaining facts are found by experiment.

#[cfg(test)]
mod tests;

use std::fs;
use std::io::IoSlice;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, Instant};

use base::host::{self, Cgroups, CpuInfo, CpuTicks};
use bench::measure::disks::{DeviceStack, Disk};
use bench::measure::report::{self, Section};
use bench::measure::units::{bytes, micros, number, percent};
use bench::measure::{
    AlignedBuffer, BLOCK, DirLocation, DirectIo, Error, Latencies, Mount, Result, Root, Stop, Storage, Tone,
    printable, read_trimmed, virtualization,
};
use rustix::io::ReadWriteFlags;
use serde::{Deserialize, Serialize};
use wal::{RingSync, RingWriter};

use crate::phase::{Context, Cost, Settings};
use crate::terminal::wrapped;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Environment {
    pub(crate) facts: Vec<Fact>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fact {
    /// A stable identifier, such as `scheduler`.
    pub(crate) name: String,
    pub(crate) value: String,
    /// Why it matters, in one sentence.
    pub(crate) why: String,
    pub(crate) level: Level,
}

/// The significance of a fact for a control plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Fine,
    /// Worth knowing.
    Note,
    /// Worth changing.
    Warning,
}

impl Level {
    /// This level if the condition holds, and otherwise [`Level::Fine`].
    fn when(self, holds: bool) -> Level {
        if holds { self } else { Level::Fine }
    }
}

impl Fact {
    fn new(name: &str, value: impl Into<String>, level: Level, why: &str) -> Fact {
        Fact { name: name.to_owned(), value: printable(&value.into()), why: why.to_owned(), level }
    }
}

pub(crate) fn cost(_: &Settings) -> Cost {
    Cost { written: PROBE_BYTES, peak_bytes: PROBE_BYTES, time: Duration::from_secs(2) }
}

pub(crate) fn run(context: &Context) -> Result<Environment> {
    let scratch = context.dir.scratch_dir("environment")?;
    let at = DirLocation::of(scratch.path());
    let mut facts = read_facts(&Root::real(), &at);
    facts.extend(probe_facts(scratch.path(), &context.stop)?);
    Ok(Environment { facts })
}

/// Collects the facts available from /sys and /proc.
fn read_facts(root: &Root, at: &DirLocation) -> Vec<Fact> {
    let storage = Storage::at(&root.0, at);
    let virtualized = virtualization(root);
    let stack = storage.top_devices();
    let mut facts = vec![device_stack_fact(&stack)];
    for disk in &stack.disks {
        // With several disks, each fact names its disk.
        let of = if stack.disks.len() > 1 { format!(" of {}", disk.name) } else { String::new() };
        let own = disk_facts(disk, virtualized.is_some()).into_iter();
        facts.extend(own.map(|fact| Fact { name: fact.name + &of, ..fact }));
    }
    if let Some(mount) = &storage.mount {
        facts.extend([kind_fact(mount), extents_fact(mount), options_fact(mount)]);
    }
    facts.extend(storage.missing_journal.iter().map(|why| Fact::new("journal", "none", Level::Warning, why)));
    facts.extend([machine(virtualized), container(root), processors(root)]);
    facts.extend([steal, memory_fact, kernel].into_iter().filter_map(|fact| fact(root)));
    let groups = Cgroups::below(&root.0);
    facts.extend([io(&groups, &stack), cpu(&groups), memory(&groups)]);
    facts
}

// Renders the facts as a table and as an HTML section.

/// Column widths for a terminal of 80 columns.
const NAME: usize = 22;
const TEXT: usize = 80 - NAME - 2;

/// One line per fact. Notes and warnings are followed by their reason.
pub(crate) fn table(environment: &Environment) -> String {
    let mut out = String::from("Environment (! should be changed, * for information)\n");
    for fact in &environment.facts {
        let mark = match fact.level {
            Level::Fine => ' ',
            Level::Note => '*',
            Level::Warning => '!',
        };
        let mut name = fact.name.as_str();
        for line in wrapped(&spaced(&fact.value), TEXT) {
            out += &format!("{}{name:<NAME$} {line}\n", if name.is_empty() { ' ' } else { mark });
            name = "";
        }
        if fact.level != Level::Fine {
            for line in wrapped(&fact.why, TEXT) {
                out += &format!(" {:<NAME$} {line}\n", "");
            }
        }
    }
    out
}

/// Adds a space after each comma, so that mount options can wrap.
fn spaced(text: &str) -> String {
    text.replace(',', ", ").replace(",  ", ", ")
}

pub(crate) fn section(environment: &Environment) -> Section {
    let facts = &environment.facts;
    let title = match facts.iter().filter(|fact| fact.level == Level::Warning).count() {
        0 => "No problem was found in the environment".to_owned(),
        1 => "One setting of the machine should be changed".to_owned(),
        several => format!("{several} settings of the machine should be changed"),
    };
    let shown: Vec<_> = facts.iter().map(shown).collect();
    Section::new("environment", title).with(shown)
}

fn shown(fact: &Fact) -> report::Fact {
    let tone = match fact.level {
        Level::Fine => Tone::Plain,
        Level::Note => Tone::Faint,
        Level::Warning => Tone::Warn,
    };
    report::Fact::new(fact.name.replace('_', " "), fact.value.clone()).why(fact.why.clone()).tone(tone)
}

const IO: &str =
    "A limit on writes or operations makes syncs wait when it is reached, which looks like a slow disk.";
const CPU: &str = "A process over its CPU quota is paused for the rest of the period, usually 100 ms, which delays its syncs.";
const MEMORY: &str =
    "At the limit, the kernel evicts database pages from the cache, and reads go to the disk.";

fn io(groups: &Cgroups, stack: &DeviceStack) -> Fact {
    let mut all = groups.io_limits();
    all.retain(|limit| stack.disks.is_empty() || stack.disks.iter().any(|disk| disk.number == limit.device));
    let mut limits = Vec::new();
    for of_device in all.chunk_by(|one, next| one.device == next.device) {
        let settings: Vec<_> = of_device.iter().map(ToString::to_string).collect();
        limits.push(format!("{} {}", of_device[0].device, settings.join(" ")));
    }
    limit("cgroup_io", (!limits.is_empty()).then(|| limits.join("; ")), Level::Warning, IO)
}

fn cpu(groups: &Cgroups) -> Fact {
    limit("cgroup_cpu", groups.cpu_quota().map(|quota| format!("{:.2} CPUs", quota.cpus)), Level::Note, CPU)
}

fn memory(groups: &Cgroups) -> Fact {
    let max_bytes = groups.memory_limit();
    limit("cgroup_memory", max_bytes.map(bytes), Level::Note.when(max_bytes < Some(2 << 30)), MEMORY)
}

/// `level` applies only if there is a limit.
fn limit(name: &str, value: Option<String>, level: Level, why: &str) -> Fact {
    Fact::new(name, value.as_deref().unwrap_or("no limit"), level.when(value.is_some()), why)
}

fn options_fact(mount: &Mount) -> Fact {
    let has_any = |options: &str| options.split(' ').any(|option| mount.has(option));
    let (level, why) = if has_any("nobarrier barrier=0") {
        (Level::Warning, "Syncs do not flush the device's cache: a power cut loses acknowledged writes.")
    } else if has_any("volatile fsync=volatile eatmydata") {
        (Level::Warning, "Syncs do nothing: a power cut loses acknowledged writes.")
    } else if mount.has("data=journal") {
        (Level::Note, "Data goes through the journal, so it is written twice.")
    } else if mount.has("discard") {
        let why = "Deleting a file discards its blocks at once, which can delay syncs (about 10 ms for 64 MiB). Prefer a \
             periodic fstrim.";
        (Level::Note, why)
    } else if mount.has("sync") {
        (Level::Note, "Every write is synced, even if it need not be durable.")
    } else {
        (Level::Fine, "Mount options affect the cost of a sync, and whether it makes data durable.")
    };
    Fact::new("mount_options", mount.public_options(), level, why)
}

fn kind_fact(mount: &Mount) -> Fact {
    let (level, why) = match mount.kind.as_str() {
        "ext4" | "xfs" => {
            (Level::Fine, "Overwrites in place without changing metadata: one write, one flush.")
        }
        "btrfs" | "zfs" | "bcachefs" => (
            Level::Warning,
            "Copy-on-write: each sync also writes metadata, which is several times slower than on ext4 or xfs.",
        ),
        "nfs" | "nfs4" | "cifs" | "smb3" | "ceph" | "glusterfs" | "lustre" | "9p" | "virtiofs" => (
            Level::Warning,
            "A sync goes through a network or the host's file system, and is slow when that is busy.",
        ),
        "tmpfs" | "ramfs" => (Level::Warning, "Memory: nothing survives a restart, and syncs cost nothing."),
        "overlay" => (
            Level::Warning,
            "The container's writable layer: its data is lost with the container. Use a volume.",
        ),
        kind if kind.starts_with("fuse") => (
            Level::Warning,
            "Each sync goes through a user-space process, and durability depends on that process.",
        ),
        _ => (Level::Note, "Nothing is known about this file system. Most members run on ext4 or xfs."),
    };
    let text = match mount.public_source() {
        Some(source) => format!("{} on {source}", mount.kind),
        None => mount.kind.clone(),
    };
    Fact::new("file_system", text, level, why)
}

fn extents_fact(mount: &Mount) -> Fact {
    let (states, level, why) = match mount.kind.as_str() {
        "ext4" | "xfs" | "ext3" | "f2fs" => {
            let why =
                "Overwriting written space changes no metadata. The log uses this to make syncs faster.";
            ("written, unwritten, sparse", Level::Fine, why)
        }
        "btrfs" | "zfs" | "bcachefs" => {
            let why = "Preallocating a log segment gains nothing here, so the log skips it.";
            ("each write allocates", Level::Note, why)
        }
        _ => {
            let why = "The matrix shows whether overwriting written space is faster.";
            ("not known for this file system", Level::Fine, why)
        }
    };
    Fact::new("extent_states", states, level, why)
}

/// Steal time below this share is negligible.
const STEAL_NOTE: f64 = 0.005;
const STEAL_WARNING: f64 = 0.03;

fn machine(virtualized: Option<String>) -> Fact {
    const WHY: &str = "On a virtual machine the host decides what a flush does, and neighbors share the disk: measure \
                       at several times of the day, and see graven-disk honesty.";
    let Some(name) = virtualized else {
        let why = "The measurement runs directly on the hardware.";
        return Fact::new("virtualization", "none found", Level::Fine, why);
    };
    Fact::new("virtualization", name, Level::Note, WHY)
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
    Fact::new("container", found.unwrap_or("none found"), Level::Note.when(found.is_some()), WHY)
}

fn processors(root: &Root) -> Fact {
    let info = host::read::<CpuInfo>(root.path("proc/cpuinfo"));
    let count = info.as_ref().map_or(0, CpuInfo::num_cores);
    let model = info.as_ref().and_then(|info| info.model_name(0));
    let value = format!("{count} ({})", model.unwrap_or("unknown"));
    let why = "With one processor, the log and the network compete for CPU.";
    Fact::new("processors", value, Level::Warning.when(count == 1), why)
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

fn memory_fact(root: &Root) -> Option<Fact> {
    let total = host::total_memory(&root.0)?;
    let why = "Memory caches the database's pages. Pages that do not fit are read from disk again.";
    Some(Fact::new("memory", bytes(total), Level::Fine, why))
}

fn kernel(root: &Root) -> Option<Fact> {
    let release = root.read("proc/sys/kernel/osrelease")?;
    let mut numbers = release.split(['.', '-']).map(|part| part.parse::<u32>().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    let why = "RWF_DSYNC, which makes a write durable in one call, needs Linux 4.7. io_uring needs 5.1.";
    Some(Fact::new("kernel", release, Level::Warning.when(version < (4, 7)), why))
}

// Facts about a disk, its request queue and the devices above it, from sysfs.

/// `virtualized` means that a hypervisor hides the real device.
fn disk_facts(disk: &Disk, virtualized: bool) -> Vec<Fact> {
    let file = |name: &str| disk.read(name);
    let queue = |name: &str| file(&format!("queue/{name}"));
    let number = |name: &str| queue(name)?.parse::<u64>().ok();
    let mut facts = Vec::new();
    let mut add = |name: &str, value: Option<String>, level: Level, why: &str| {
        facts.extend(value.map(|value| Fact::new(name, value, level, why)));
    };

    let vendor = file("device/vendor").filter(|vendor| !vendor.starts_with("0x"));
    let model = match (vendor, file("device/model")) {
        (Some(vendor), Some(model)) => Some(format!("{vendor} {model}")),
        (None, model) => model,
        (vendor, None) => vendor.filter(|_| !virtualized),
    };
    let model = model.unwrap_or_else(|| "unknown".to_owned());
    let why =
        "The model shows whether this is a server drive. Consumer drives slow down when their cache is full.";
    add("model", Some(model), Level::Fine, why);

    let rotational = number("rotational").map(|spins| spins == 1);
    let (text, level) = match (rotational, virtualized) {
        (Some(true), false) => ("yes", Level::Warning),
        // Virtual disks often report this regardless of the real device.
        (Some(true), true) => ("yes, as reported by the virtual disk", Level::Note),
        _ => ("no", Level::Fine),
    };
    let why = "On a rotational disk, a sync waits for a rotation: 4 to 15 ms.";
    add("rotational", rotational.map(|_| text.to_owned()), level, why);

    let scheduler = queue("scheduler").map(|all| chosen(&all).to_owned());
    let level = Level::Warning.when(matches!(scheduler.as_deref(), Some("bfq" | "cfq")));
    let why = "Some schedulers (bfq) delay small writes for fairness; none and mq-deadline do not.";
    add("scheduler", scheduler, level, why);

    let cache = queue("write_cache");
    let writes_back = cache.as_deref() == Some("write back");
    let why = if writes_back {
        "The device caches writes until a flush, so each durable write needs one."
    } else {
        "The device reports completed writes as durable, so the kernel sends no flushes."
    };
    add("write_cache", cache, Level::Note.when(writes_back), why);

    let fua = queue("fua");
    let level = Level::Note.when(fua.as_deref() == Some("0") && writes_back);
    let why = "With FUA (1) one durable write is one command; without (0) it is a write and a flush.";
    add("fua", fua, level, why);

    let depth = queue("nr_requests");
    let level = Level::Note.when(number("nr_requests").is_some_and(|depth| depth < 16));
    add("queue_depth", depth, level, "How many requests the kernel queues for the disk. A log needs few.");

    let largest = number("max_sectors_kb").map(|size| format!("{size} KiB"));
    let level = Level::Note.when(number("max_sectors_kb").is_some_and(|size| size < 64));
    let why = "A larger append is split, and is durable only when all of its parts are.";
    add("max_request", largest, level, why);

    let blocks = number("logical_block_size")
        .zip(number("physical_block_size"))
        .map(|(logical, physical)| format!("{logical} B logical, {physical} B physical"));
    let level = Level::Note.when(number("physical_block_size").is_some_and(|size| size > 4096));
    let why =
        "Writes smaller than a physical block make the device read before it writes; the log writes 4 KiB.";
    add("blocks", blocks, level, why);

    let discards = number("discard_max_bytes")
        .map(|max_bytes| if max_bytes > 0 { "supported" } else { "not supported" });
    let why =
        "Without discard, the device does not know which blocks are free, and flash slows down over time.";
    add("discard", discards.map(str::to_owned), Level::Fine, why);

    let weight = number("wbt_lat_usec").filter(|&limit| limit > 0).map(|limit| format!("{limit} us"));
    let why =
        "The kernel throttles background writes when reads take longer than this, which also helps the log.";
    add("writeback_throttle", weight, Level::Fine, why);
    facts
}

/// Extracts the active scheduler from `none [mq-deadline] kyber`.
fn chosen(all: &str) -> &str {
    let inside = all.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    inside.map_or(all, |(chosen, _)| chosen)
}

/// Describes the block device stack under a file system in one line.
fn device_stack_fact(stack: &DeviceStack) -> Fact {
    const WHY: &str = "The measurement covers the whole device stack. Each layer adds latency to a sync.";
    if stack.disks.is_empty() {
        let value = "no block device (a network, a layer in user space, or memory)";
        return Fact::new("device", value, Level::Note, WHY);
    }
    let is_loop = stack.disks.iter().any(|disk| disk.path.join("loop").exists());
    Fact::new("device", stack.text.clone(), Level::Note.when(is_loop), WHY)
}

// Facts found by experiment: whether io_uring is permitted, and the cost of a sync compared with a plain write.

/// Plain and durable writes alternate for this many pairs.
const PAIRS: usize = 200;
const PROBE_BYTES: u64 = (PAIRS * BLOCK * 2) as u64;

/// If a durable write is less than this factor slower than a plain one, it flushes nothing.
const PROTECTED_RATIO: f64 = 1.5;

fn probe_facts(dir: &Path, stop: &Stop) -> Result<Vec<Fact>> {
    Ok(vec![ring(dir)?, protection(dir, stop)?])
}

/// Tries a real write, because container runtimes block io_uring regardless of the sysctl.
fn ring(dir: &Path) -> Result<Fact> {
    const WHY: &str = "The log does not need io_uring: without it, it writes with pwritev2.";
    let path = dir.join("ring");
    let file = fs::File::create(&path).map_err(Error::io("create", &path))?;
    let probes =
        RingWriter::new(OwnedFd::from(file), &[0; BLOCK], 1, RingSync::Dsync).and_then(|mut ring| {
            ring.start(0, 0, BLOCK)?;
            ring.finish().1
        });
    fs::remove_file(&path).map_err(Error::io("remove", &path))?;
    let setting = read_trimmed(Path::new("/proc/sys/kernel/io_uring_disabled"));
    let setting = setting.map_or_else(String::new, |value| format!(" (kernel.io_uring_disabled={value})"));
    Ok(match probes {
        Ok(_) => Fact::new("io_uring", format!("works{setting}"), Level::Fine, WHY),
        Err(error) => Fact::new("io_uring", format!("refused: {error}{setting}"), Level::Note, WHY),
    })
}

/// If a durable write costs about as much as a plain one, there is no volatile cache or it is not flushed.
fn protection(dir: &Path, stop: &Stop) -> Result<Fact> {
    const NAME: &str = "power_loss_protection";
    let path = dir.join("protection");
    let file = fs::File::create(&path).map_err(Error::io("create", &path))?;
    if !DirectIo::probe(dir)?.is_available() || DirectIo::enable(&file).is_err() {
        let why = "The estimate needs direct writes, which this file system rejects or ignores.";
        return Ok(Fact::new(NAME, "unknown", Level::Fine, why));
    }
    let block = AlignedBuffer::new(BLOCK);
    let write = |offset: usize, flags: ReadWriteFlags| {
        rustix::io::pwritev2(&file, &[IoSlice::new(block.as_slice())], offset as u64, flags)
            .map_err(|error| Error::io("write", &path)(error.into()))
    };
    for index in 0..2 * PAIRS {
        write(index * BLOCK, ReadWriteFlags::empty())?;
    }
    file.sync_all().map_err(Error::io("sync", &path))?;
    let (mut plain, mut durable) = (Latencies::new(), Latencies::new());
    for pair in 0..PAIRS {
        stop.check()?;
        let started = Instant::now();
        write(2 * pair * BLOCK, ReadWriteFlags::empty())?;
        let between = Instant::now();
        if write((2 * pair + 1) * BLOCK, ReadWriteFlags::DSYNC).is_err() {
            let why = "The estimate needs writes with RWF_DSYNC, which this file system rejects.";
            return Ok(Fact::new(NAME, "unknown", Level::Fine, why));
        }
        plain.record(between - started);
        durable.record(between.elapsed());
    }
    Ok(guess(plain.micros(0.5), durable.micros(0.5)))
}

fn guess(plain_us: f64, durable_us: f64) -> Fact {
    const NAME: &str = "power_loss_protection";
    let ratio = durable_us / plain_us;
    let figures = format!(
        "a durable write takes {} times as long as a plain one ({} and {})",
        number(ratio),
        micros(durable_us),
        micros(plain_us)
    );
    if ratio < PROTECTED_RATIO {
        let why = "Either the device's cache survives a power cut, as in server drives, or syncs do not reach the device. \
             Use graven-disk honesty to find out which.";
        Fact::new(NAME, format!("likely: {figures}"), Level::Note, why)
    } else {
        let why =
            "The device must flush its cache for each sync. A device with power-loss protection need not.";
        Fact::new(NAME, format!("unlikely: {figures}"), Level::Fine, why)
    }
}

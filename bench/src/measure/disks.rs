//! Finds the disks below a file system, and below its journal, through partitions, device mapper and RAID, and reads
//! their I/O counters.
//!
//! Only the bottom disks show the effect of a sync: the kernel counts flushes only on devices with a queue,
//! and the I/O of other partitions only on the whole disk.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::mount::{Mount, upper_file_system};
use super::public_text::public_path;
use super::root::{DirLocation, entries, named_device, read_trimmed as read};

/// Bounds the descent, in case sysfs has a cycle.
const MAX_DEPTH: usize = 8;
/// The unit of the block layer's counters, on every device.
const SECTOR_BYTES: u64 = 512;

/// The block device of a file system, and the devices below it.
#[derive(Clone, Debug, Default)]
pub struct DeviceStack {
    /// A description from the top down: `vda1 (partition) on vda`.
    pub text: String,
    /// The `/sys` path of the file system's device. `None` for tmpfs, FUSE and the like.
    pub top: Option<PathBuf>,
    /// The devices at the bottom.
    pub disks: Vec<Disk>,
}

/// A disk in `/sys`.
#[derive(Clone, Debug)]
pub struct Disk {
    /// For example `vda`.
    pub name: String,
    /// For example `/sys/devices/.../block/vda`.
    pub path: PathBuf,
    /// The major and minor number as cgroup limits write them: `254:0`.
    pub number: String,
}

/// The I/O of all processes on a device, from `/sys/block/*/stat`: since boot, or in a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Completed reads. The kernel may merge or split those of a program.
    pub reads: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Completed writes, including FUA writes.
    pub writes: u64,
    /// Bytes written.
    pub written_bytes: u64,
    /// Cache flushes. Linux counts them since 5.5.
    pub flushes: Option<u64>,
}

impl Counts {
    /// The increase since `before`.
    #[must_use]
    pub fn since(self, before: Counts) -> Counts {
        self.combine(before, u64::saturating_sub)
    }

    /// Applies `with` to each pair of counters.
    #[must_use]
    pub fn combine(self, other: Counts, with: impl Fn(u64, u64) -> u64) -> Counts {
        Counts {
            reads: with(self.reads, other.reads),
            read_bytes: with(self.read_bytes, other.read_bytes),
            writes: with(self.writes, other.writes),
            written_bytes: with(self.written_bytes, other.written_bytes),
            flushes: self.flushes.zip(other.flushes).map(|(one, other)| with(one, other)),
        }
    }
}

/// The kind of write cache, which determines how a durable write appears in [`Counts`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteCache {
    /// A volatile cache without FUA: every sync ends with a flush.
    Volatile,
    /// A volatile cache with FUA: a sync may be a single write, which is counted like a cached write.
    Forced,
    /// No volatile cache: every completed write is durable.
    Safe,
    /// The kernel does not report the cache mode, or does not count flushes.
    Unknown,
}

impl DeviceStack {
    /// The stack below a directory on this machine. For an overlay, it is that of the upper directory.
    pub fn below(dir: &Path) -> DeviceStack {
        let root = Path::new("/");
        let place = DirLocation::of(dir);
        let upper = Mount::of(root, &place.path).and_then(|mount| upper_file_system(root, &mount, dir));
        let DirLocation { path, device } = upper.map_or(place, |upper| DirLocation::of(&upper));
        DeviceStack::of(root, device, Mount::of(root, &path).as_ref())
    }

    /// `device` comes from `stat`. For a file system with synthetic device numbers (btrfs), the device is taken from
    /// `mount`. `root` is `/` except in tests.
    pub fn of(root: &Path, device: (u32, u32), mount: Option<&Mount>) -> DeviceStack {
        let numbered = root.join(format!("sys/dev/block/{}:{}", device.0, device.1));
        let found = numbered.canonicalize().ok().or_else(|| named_device(root, &mount?.source));
        let mut stack = DeviceStack::default();
        if let Some(path) = found {
            stack.text = stack.descend(&path, MAX_DEPTH);
            for other in mount.map(|mount| other_devices(root, mount, &path)).unwrap_or_default() {
                let text = stack.descend(&other, MAX_DEPTH);
                stack.text += &format!(" and {text}");
            }
            if let Some(Journal::On(journal)) = mount.map(|mount| Journal::of(root, mount, &path)) {
                let text = stack.descend(&journal, MAX_DEPTH);
                stack.text += &format!(" with its journal on {text}");
            }
            stack.top = Some(path);
        }
        stack
    }

    /// Describes a device and those below it, and collects the bottom disks.
    fn descend(&mut self, path: &Path, depth: usize) -> String {
        let name = path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
        if depth == 0 {
            return name;
        }
        if path.join("partition").exists()
            && let Some(whole) = path.parent()
        {
            return format!("{name} (partition) on {}", self.descend(whole, depth - 1));
        }
        let kind = kind(path);
        let below = entries(&path.join("slaves"));
        if below.is_empty() {
            let number = read(&path.join("dev")).unwrap_or_default();
            if !self.disks.iter().any(|disk| disk.name == name) {
                self.disks.push(Disk { name: name.clone(), path: path.to_owned(), number });
            }
            return name + &kind;
        }
        let below: Vec<_> = below.iter().map(|path| self.descend(path, depth - 1)).collect();
        match below.as_slice() {
            [one] => format!("{name}{kind} on {one}"),
            several => format!("{name}{kind} on [{}]", several.join(", ")),
        }
    }

    /// The counters of each disk. `None` if there is no disk, or if one has no counters.
    pub fn counts(&self) -> Option<Vec<Counts>> {
        let counts: Option<Vec<Counts>> = self.disks.iter().map(Disk::counts).collect();
        counts.filter(|counts| !counts.is_empty())
    }

    /// The cache mode that applies to the whole stack: the weakest of its disks.
    pub fn write_cache(&self) -> WriteCache {
        let caches: Vec<WriteCache> = self.disks.iter().map(Disk::write_cache).collect();
        let first = [WriteCache::Unknown, WriteCache::Volatile, WriteCache::Forced, WriteCache::Safe];
        first.into_iter().find(|cache| caches.contains(cache)).unwrap_or(WriteCache::Unknown)
    }
}

impl Disk {
    /// The current counters, if the kernel reports them.
    pub fn counts(&self) -> Option<Counts> {
        // The counters then exist, but never change.
        if self.read("queue/iostats").as_deref() == Some("0") {
            return None;
        }
        parse(&self.read("stat")?)
    }

    /// A multipath NVMe disk is in the directory of its subsystem, beside links to the controllers that have its paths.
    fn nvme_paths(&self) -> Vec<PathBuf> {
        let Some(subsystem) = self.path.parent().filter(|_| self.name.starts_with("nvme")) else {
            return Vec::new();
        };
        let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
        let mut paths: Vec<_> = list(subsystem)
            .filter(|entry| entry.file_name().as_bytes().starts_with(b"nvme"))
            .flat_map(|controller| list(&controller.path()))
            .filter(|entry| is_path_of(&entry.file_name().to_string_lossy(), &self.name))
            .map(|entry| entry.path())
            .collect();
        paths.sort();
        paths
    }

    /// Reads and trims a file in the disk's `/sys` directory. `None` if it is missing or empty.
    ///
    /// A multipath NVMe disk only passes its I/O on. Its paths have the queue of requests, and count the flushes.
    pub fn read(&self, name: &str) -> Option<String> {
        let own = read(&self.path.join(name));
        let of_paths = || self.nvme_paths().into_iter().filter_map(|path| read(&path.join(name)));
        match name {
            "stat" => own.map(|own| with_counters_of_paths(&own, of_paths())),
            "queue/iostats" => of_paths().min().or(own),
            "queue/scheduler" | "queue/nr_requests" | "queue/wbt_lat_usec" => of_paths().next().or(own),
            _ => own,
        }
    }

    pub(crate) fn bytes(&self) -> Option<u64> {
        self.read("size")?.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES)
    }

    pub(crate) fn is_loop(&self) -> bool {
        self.path.join("loop").exists()
    }

    pub(crate) fn backing_file(&self) -> Option<PathBuf> {
        backing_file(&self.path)
    }

    /// The cache mode of this disk.
    pub fn write_cache(&self) -> WriteCache {
        match (self.read("queue/write_cache").as_deref(), self.read("queue/fua").as_deref()) {
            // A driver without a request queue does not count flushes, so its counter stays at zero.
            (Some("write back"), Some("0")) => match self.counts().and_then(|counts| counts.flushes) {
                Some(1..) => WriteCache::Volatile,
                _ => WriteCache::Unknown,
            },
            (Some("write back"), Some(_)) => WriteCache::Forced,
            (Some("write through" | "none"), _) => WriteCache::Safe,
            _ => WriteCache::Unknown,
        }
    }
}

/// The devices for data besides `first`: the rest of a btrfs, or the realtime device of an XFS.
fn other_devices(root: &Path, mount: &Mount, first: &Path) -> Vec<PathBuf> {
    if mount.kind == "btrfs" {
        let mut all =
            entries(&root.join("sys/fs/btrfs")).into_iter().map(|dir| entries(&dir.join("devices")));
        let own = all.find(|devices| devices.iter().any(|device| device == first));
        return own.into_iter().flatten().filter(|device| device != first).collect();
    }
    Vec::from_iter(mount.value("rtdev").and_then(|node| named_device(root, &String::from_utf8_lossy(&node))))
}

/// The path of a loop device's file. The kernel appends ` (deleted)` to that of a deleted file.
fn backing_file(device: &Path) -> Option<PathBuf> {
    let line = fs::read(device.join("loop/backing_file")).ok()?;
    Some(OsStr::from_bytes(line.strip_suffix(b"\n").unwrap_or(&line)).into())
}

/// The type of a virtual device, in parentheses. Empty for other devices.
fn kind(path: &Path) -> String {
    // The name is left out: installers name volume groups after the host, and multipath uses serial numbers.
    if path.join("dm").exists() {
        let uuid = read(&path.join("dm/uuid")).unwrap_or_default();
        let made_by = match uuid.split('-').next() {
            Some("LVM") => "LVM",
            Some("CRYPT") => "encrypted",
            Some("mpath") => "multipath",
            _ => "device mapper",
        };
        return format!(" ({made_by})");
    }
    if let Some(level) = read(&path.join("md/level")) {
        return format!(" ({level})");
    }
    if let Some(file) = backing_file(path) {
        // Its directories can name a user or a customer.
        return format!(" (the file {})", public_path(Path::new(file.file_name().unwrap_or_default())));
    }
    String::new()
}

/// Whether `name` is a multipath path of `disk`, as `nvme0c1n1` is of `nvme0n1`.
fn is_path_of(name: &str, disk: &str) -> bool {
    let numbers = |text: &str| {
        let (controller, namespace) = text.strip_prefix("nvme")?.rsplit_once('n')?;
        Some((controller.to_owned(), namespace.to_owned()))
    };
    let (Some((path, path_space)), Some((head, head_space))) = (numbers(name), numbers(disk)) else {
        return false;
    };
    path_space == head_space && path.split_once('c').is_some_and(|(controller, _)| controller == head)
}

/// Raises each counter of a disk's `stat` to the sum of its paths. Since Linux 6.2 the disk has some counters itself.
fn with_counters_of_paths(own: &str, paths: impl Iterator<Item = String>) -> String {
    /// The time with requests in flight, which passes on all paths at once.
    const BUSY_FIELD: usize = 9;
    let numbers =
        |stat: &str| Vec::from_iter(stat.split_whitespace().map_while(|word| word.parse::<u64>().ok()));
    let paths: Vec<_> = paths.map(|stat| numbers(&stat)).collect();
    let counters = numbers(own).into_iter().enumerate().map(|(field, own)| {
        let of_paths = paths.iter().filter_map(|path| path.get(field).copied());
        let of_paths = if field == BUSY_FIELD { of_paths.max().unwrap_or(0) } else { of_paths.sum() };
        own.max(of_paths).to_string()
    });
    counters.collect::<Vec<_>>().join(" ")
}

/// Reads the counters from a device's `/sys` directory.
pub(crate) fn counts_of(device: &Path) -> Option<Counts> {
    parse(&fs::read_to_string(device.join("stat")).ok()?)
}

/// The fields are: four for reads and four for writes (requests, merges, sectors, time), three for the queue, four for
/// discards, then flushes.
fn parse(stat: &str) -> Option<Counts> {
    let numbers: Vec<Option<u64>> = stat.split_whitespace().map(|word| word.parse().ok()).collect();
    let number = |at: usize| numbers.get(at).copied().flatten();
    let (read_bytes, written_bytes) = (number(2)? * SECTOR_BYTES, number(6)? * SECTOR_BYTES);
    Some(Counts { reads: number(0)?, read_bytes, writes: number(4)?, written_bytes, flushes: number(15) })
}

/// Where a file system keeps its journal. If it is on another device, synced metadata also depends on that device.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Journal {
    /// On no other device. [`base::host::Journaling`] tells whether there is one at all.
    Inside,
    /// The `/sys` path of another device.
    On(PathBuf),
    /// On another device, which this process cannot identify.
    Hidden,
}

impl Journal {
    /// `device` is the `/sys` path of the file system's device.
    pub(crate) fn of(root: &Path, mount: &Mount, device: &Path) -> Journal {
        if let Some(node) = mount.value("logdev") {
            return named_device(root, &String::from_utf8_lossy(&node)).map_or(Journal::Hidden, Journal::On);
        }
        let name = device.file_name().unwrap_or_default().to_string_lossy();
        Journal::of_ext4(root, &name)
    }

    /// No mount option shows the device. jbd2 names an inner journal `sda1-8`, and an outer one after its device.
    fn of_ext4(root: &Path, name: &str) -> Journal {
        let task = read(&root.join(format!("sys/fs/ext4/{name}/journal_task")));
        let Some(task) = task.filter(|task| task != "<none>") else { return Journal::Inside };
        let entries = fs::read_dir(root.join("proc/fs/jbd2")).into_iter().flatten().flatten();
        let journals: Vec<_> =
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        let is_inner = |journal: &String| journal.rsplit_once('-').is_some_and(|(device, _)| device == name);
        // Without `/proc`, nothing suggests an outer journal.
        if journals.is_empty() || journals.iter().any(is_inner) {
            return Journal::Inside;
        }
        // In a container, the thread is not visible. One candidate is enough there.
        let thread = read(&root.join(format!("proc/{task}/comm")));
        let of_thread = thread.as_deref().and_then(|thread| thread.strip_prefix("jbd2/"));
        let own = journals.iter().find(|journal| Some(journal.as_str()) == of_thread);
        let candidates = own.map_or(journals.as_slice(), std::slice::from_ref);
        let mut devices =
            candidates.iter().filter_map(|name| root.join("sys/class/block").join(name).canonicalize().ok());
        match (devices.next(), devices.next()) {
            (Some(device), None) => Journal::On(device),
            _ => Journal::Hidden,
        }
    }
}

/// Counts the I/O that the disks below a directory get during a measurement, from all processes.
#[derive(Clone, Debug)]
pub struct DeviceCounter {
    disks: Vec<(Option<Counts>, Disk)>,
}

impl DeviceCounter {
    /// Starts to count at the disks of [`DeviceStack::below`].
    pub fn start(dir: &Path) -> DeviceCounter {
        let disks = DeviceStack::below(dir).disks.into_iter();
        DeviceCounter { disks: disks.map(|disk| (disk.counts(), disk)).collect() }
    }

    /// The sum of all disks since the start. `None` without a block device, or if one has no counters.
    pub fn traffic(&self) -> Option<Counts> {
        self.of_each_disk()?.into_iter().reduce(|sum, one| sum.combine(one, u64::saturating_add))
    }

    /// The most bytes that were written to one disk since the start. 0 without counters.
    pub fn max_written_bytes(&self) -> u64 {
        self.of_each_disk().into_iter().flatten().map(|one| one.written_bytes).max().unwrap_or(0)
    }

    /// Whether a cache has served reads of `read_bytes` since the start: the disks got less than nine tenths of them.
    /// `None` without counters.
    pub fn were_reads_cached(&self, read_bytes: u64) -> Option<bool> {
        Some(self.traffic()?.read_bytes < read_bytes - read_bytes / 10)
    }

    fn of_each_disk(&self) -> Option<Vec<Counts>> {
        self.disks.iter().map(|(before, disk)| Some(disk.counts()?.since((*before)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn parses_block_statistics() {
        let whole = "1 2 3 4 500 6 7 8 9 10 11 12 13 14 15 1600 17";
        let counts = Counts { reads: 1, read_bytes: 1536, writes: 500, written_bytes: 3584, flushes: None };
        assert_eq!(parse(whole), Some(Counts { flushes: Some(1600), ..counts }));
        let old = "1 2 3 4 500 6 7 8 9 10 11";
        assert_eq!(parse(old), Some(counts));
        assert_eq!(parse("1 2 x"), None);
        assert!(is_path_of("nvme0c1n1", "nvme0n1"));
        for other in ["nvme0n1", "nvme1c1n1", "nvme0c1n2", "sda", "nvme"] {
            assert!(!is_path_of(other, "nvme0n1"), "{other}");
        }
    }

    /// A fake sysfs with a logical volume on partitions of two disks.
    struct Machine(tempfile::TempDir);

    impl Machine {
        fn new() -> Machine {
            let machine = Machine(tempfile::tempdir().unwrap());
            for disk in ["sda", "sdb"] {
                machine.write(&format!("{disk}/dev"), "8:0");
                machine.write(&format!("{disk}/queue/write_cache"), "write back\n");
                machine.write(&format!("{disk}/queue/fua"), "0\n");
                machine.write(&format!("{disk}/{disk}2/partition"), "2");
                machine.stat(&format!("{disk}/{disk}2"), 7, 0);
                machine.stat(disk, 100, 50);
            }
            machine.write("dm-0/dm/name", "vg-data");
            machine.write("dm-0/dm/uuid", "LVM-x");
            machine.write("dm-0/queue/write_cache", "write back\n");
            machine.write("dm-0/queue/fua", "0\n");
            machine.stat("dm-0", 30, 0);
            fs::create_dir_all(machine.block("dm-0/slaves")).unwrap();
            for disk in ["sda", "sdb"] {
                let part = format!("{disk}2");
                symlink(machine.block(disk).join(&part), machine.block("dm-0/slaves").join(&part)).unwrap();
            }
            fs::create_dir_all(machine.0.path().join("sys/dev/block")).unwrap();
            symlink(machine.block("dm-0"), machine.0.path().join("sys/dev/block/253:0")).unwrap();
            symlink(machine.block("sda/sda2"), machine.0.path().join("sys/dev/block/8:2")).unwrap();
            machine
        }

        fn block(&self, name: &str) -> PathBuf {
            self.0.path().join("sys/devices/block").join(name)
        }

        fn write(&self, name: &str, text: &str) {
            let path = self.block(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        fn stat(&self, name: &str, writes: u64, flushes: u64) {
            self.write(
                &format!("{name}/stat"),
                &format!("1 2 3 4 {writes} 6 8 8 9 10 11 12 13 14 15 {flushes} 9"),
            );
        }

        fn stack(&self, device: (u32, u32)) -> DeviceStack {
            DeviceStack::of(self.0.path(), device, None)
        }
    }

    #[test]
    fn a_volume_is_counted_at_the_disks_below_it() {
        let machine = Machine::new();
        let stack = machine.stack((253, 0));
        let names: Vec<_> = stack.disks.iter().map(|disk| disk.name.as_str()).collect();
        assert_eq!(names, ["sda", "sdb"]);
        assert!(stack.text.starts_with("dm-0 (LVM) on [sda2 (partition) on sda"), "{}", stack.text);
        // The volume itself never counts flushes.
        assert_eq!(stack.write_cache(), WriteCache::Volatile);
        let before = stack.counts().unwrap();
        assert_eq!(
            before[0],
            Counts { reads: 1, read_bytes: 1536, writes: 100, written_bytes: 4096, flushes: Some(50) }
        );
        machine.stat("sdb", 103, 52);
        let since: Vec<_> =
            stack.counts().unwrap().into_iter().zip(before).map(|(now, then)| now.since(then)).collect();
        assert_eq!((since[0].writes, since[0].flushes), (0, Some(0)));
        assert_eq!((since[1].writes, since[1].flushes), (3, Some(2)));
        // A partition has no flush counter or cache of its own, and does not count the I/O of other partitions.
        let part = machine.stack((8, 2));
        assert_eq!(part.counts().unwrap()[0].writes, 100);
        assert_eq!(part.write_cache(), WriteCache::Volatile);
    }

    #[test]
    fn a_multipath_nvme_disk_has_the_counters_and_the_queue_of_its_paths() {
        let machine = Machine::new();
        machine.stat("nvme-subsys0/nvme0n1", 0, 0);
        machine.write("nvme-subsys0/nvme0n1/queue/iostats", "0");
        machine.write("nvme-subsys0/nvme0n1/queue/scheduler", "none");
        symlink(machine.block("nvme-subsys0/nvme0n1"), machine.0.path().join("sys/dev/block/259:0")).unwrap();
        for (controller, path) in [("nvme0", "nvme0c0n1"), ("nvme1", "nvme0c1n1")] {
            machine.stat(&format!("{controller}/{path}"), 10, 4);
            for (name, text) in [("iostats", "1"), ("scheduler", "none [bfq]"), ("nr_requests", "1023")] {
                machine.write(&format!("{controller}/{path}/queue/{name}"), text);
            }
            symlink(machine.block(controller), machine.block("nvme-subsys0").join(controller)).unwrap();
        }
        let counts = machine.stack((259, 0)).counts().unwrap();
        assert_eq!((counts[0].writes, counts[0].flushes), (20, Some(8)));
        let disk = machine.stack((259, 0)).disks.remove(0);
        let read = |name| disk.read(name).unwrap();
        assert_eq!(read("stat"), "2 4 6 8 20 12 16 16 18 10 22 24 26 28 30 8 18");
        assert_eq!([read("queue/scheduler"), read("queue/nr_requests")], ["none [bfq]", "1023"]);
    }

    #[test]
    fn classifies_the_write_cache() {
        let machine = Machine::new();
        let cache = || machine.stack((253, 0)).write_cache();
        machine.write("sda/queue/fua", "1");
        assert_eq!(cache(), WriteCache::Volatile, "the other disk still needs flushes");
        machine.write("sdb/queue/fua", "1");
        assert_eq!(cache(), WriteCache::Forced);
        machine.write("sda/queue/write_cache", "write through");
        assert_eq!(cache(), WriteCache::Forced);
        machine.write("sdb/queue/write_cache", "write through");
        assert_eq!(cache(), WriteCache::Safe);
        // A flush counter at zero is treated as unsupported.
        machine.write("sda/queue/write_cache", "write back");
        machine.write("sda/queue/fua", "0");
        machine.stat("sda", 100, 0);
        assert_eq!(cache(), WriteCache::Unknown);
        let none = machine.stack((1, 1));
        assert_eq!((none.write_cache(), none.counts()), (WriteCache::Unknown, None));
        assert!(none.top.is_none() && none.text.is_empty());
    }

    #[test]
    fn holds_reads_to_the_sum_of_the_disks() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk { name: "sda".into(), path: dir.path().to_owned(), number: "8:0".into() };
        let set = |stat: &str| fs::write(dir.path().join("stat"), stat).unwrap();
        set("1 0 8 0 2 0 16 0 0 0 0 0 0 0 0 3 0");
        let counter = DeviceCounter { disks: vec![(disk.counts(), disk.clone()); 2] };
        set("6 0 48 0 3 0 24 0 0 0 0 0 0 0 0 5 0");
        let sum = Counts { reads: 10, read_bytes: 40_960, writes: 2, written_bytes: 8192, flushes: Some(4) };
        assert_eq!((counter.traffic(), counter.max_written_bytes()), (Some(sum), 4096));
        assert_eq!([40_960, 50_000].map(|bytes| counter.were_reads_cached(bytes)), [Some(false), Some(true)]);
        assert_eq!(DeviceCounter { disks: Vec::new() }.were_reads_cached(1), None);
    }
}

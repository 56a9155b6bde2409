//! Tests on fake /sys and /proc trees modeled on real machines, and of the probes.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use bench::measure::{DirLocation, Root, Stop};
use tempfile::TempDir;

use super::experiments::{guess, probe_facts};
use super::{Environment, Fact, Level, read_facts};

impl Environment {
    fn fact(&self, name: &str) -> Option<&Fact> {
        self.facts.iter().find(|fact| fact.name == name)
    }
}

struct Tree(TempDir);

impl Tree {
    fn new() -> Tree {
        Tree(tempfile::tempdir().unwrap())
    }

    fn put(&self, path: &str, text: &str) -> &Tree {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
        self
    }

    fn link(&self, path: &str, target: &str) -> &Tree {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        symlink(target, path).unwrap();
        self
    }

    fn disk(&self, at: &str, number: &str, queue: &[(&str, &str)]) -> &Tree {
        self.put(&format!("{at}/dev"), number);
        for (name, value) in queue {
            self.put(&format!("{at}/queue/{name}"), value);
        }
        self
    }

    fn read_facts(&self, path: &str, device: (u32, u32)) -> Environment {
        let at = DirLocation { path: Path::new(path).to_owned(), device };
        Environment { facts: read_facts(&Root(self.0.path().to_owned()), &at) }
    }
}

fn expect(found: &Environment, name: &str, value: &str, level: Level) {
    let fact = found.fact(name).unwrap_or_else(|| panic!("no {name} in {found:#?}"));
    assert_eq!((fact.value.as_str(), fact.level), (value, level), "{name}");
    assert!(fact.why.ends_with('.'), "{name} says why: {}", fact.why);
}

#[test]
fn describes_a_partition_of_a_server_ssd() {
    let tree = Tree::new();
    let disk = "sys/devices/pci0/nvme/nvme0/nvme0n1";
    tree.disk(
        disk,
        "259:0",
        &[
            ("rotational", "0"),
            ("scheduler", "[none] mq-deadline kyber"),
            ("write_cache", "write through"),
            ("fua", "0"),
            ("nr_requests", "1023"),
            ("max_sectors_kb", "128"),
            ("logical_block_size", "512"),
            ("physical_block_size", "4096"),
            ("discard_max_bytes", "2199023255040"),
        ],
    );
    tree.put(&format!("{disk}/device/model"), "SAMSUNG MZQL2960HCJR-00A07  ")
        .put(&format!("{disk}/nvme0n1p2/dev"), "259:2")
        .put(&format!("{disk}/nvme0n1p2/partition"), "2")
        .link("sys/dev/block/259:2", "../../devices/pci0/nvme/nvme0/nvme0n1/nvme0n1p2")
        .put("proc/self/mountinfo", "25 1 259:1 / / rw - ext4 /dev/nvme0n1p1 rw\n36 25 259:2 / /var/lib/etcd rw,noatime - xfs /dev/nvme0n1p2 rw,attr2\n")
        .put("proc/cpuinfo", "processor\t: 0\nmodel name\t: AMD EPYC 7763\nflags\t: fpu sse2\n\nprocessor\t: 1\n")
        .put("sys/class/dmi/id/sys_vendor", "Microsoft Corporation")
        .put("proc/sys/kernel/osrelease", "6.1.0-18-amd64")
        .put("proc/stat", "cpu  100 0 100 800 0 0 0 0 0 0\nctxt 1\nbtime 1\nprocesses 1\n");
    let found = tree.read_facts("/var/lib/etcd/member", (259, 2));
    expect(&found, "device", "nvme0n1p2 (partition) on nvme0n1", Level::Fine);
    expect(&found, "model", "SAMSUNG MZQL2960HCJR-00A07", Level::Fine);
    expect(&found, "rotational", "no", Level::Fine);
    expect(&found, "scheduler", "none", Level::Fine);
    expect(&found, "write_cache", "write through", Level::Fine);
    expect(&found, "fua", "0", Level::Fine);
    expect(&found, "queue_depth", "1023", Level::Fine);
    expect(&found, "max_request", "128 KiB", Level::Fine);
    expect(&found, "blocks", "512 B logical, 4096 B physical", Level::Fine);
    expect(&found, "discard", "supported", Level::Fine);
    expect(&found, "file_system", "xfs on /dev/nvme0n1p2", Level::Fine);
    expect(&found, "mount_options", "rw,noatime,attr2", Level::Fine);
    expect(&found, "virtualization", "none found", Level::Fine);
    expect(&found, "processors", "2 (AMD EPYC 7763)", Level::Fine);
    expect(&found, "steal", "0 % since boot", Level::Fine);
    expect(&found, "kernel", "6.1.0-18-amd64", Level::Fine);
    expect(&found, "cgroup_io", "no limit", Level::Fine);
}

#[test]
fn describes_an_encrypted_mirror_of_rotational_disks() {
    let tree = Tree::new();
    for (name, number) in [("sda", "8:0"), ("sdb", "8:16")] {
        let at = format!("sys/devices/ata/{name}");
        tree.disk(
            &at,
            number,
            &[
                ("rotational", "1"),
                ("scheduler", "mq-deadline [bfq]"),
                ("write_cache", "write back"),
                ("fua", "0"),
            ],
        );
    }
    tree.put("sys/devices/virtual/block/md0/dev", "9:0")
        .put("sys/devices/virtual/block/md0/md/level", "raid1")
        .link("sys/devices/virtual/block/md0/slaves/sda", "../../../../ata/sda")
        .link("sys/devices/virtual/block/md0/slaves/sdb", "../../../../ata/sdb")
        .put("sys/devices/virtual/block/dm-0/dev", "253:0")
        .put("sys/devices/virtual/block/dm-0/dm/name", "data")
        .put("sys/devices/virtual/block/dm-0/dm/uuid", "CRYPT-LUKS2-1234-data")
        .link("sys/devices/virtual/block/dm-0/slaves/md0", "../../md0")
        .link("sys/dev/block/253:0", "../../devices/virtual/block/dm-0")
        .put("proc/self/mountinfo", "1 0 253:0 / / rw,nobarrier - ext4 /dev/mapper/data rw,nobarrier\n");
    let found = tree.read_facts("/data", (253, 0));
    expect(&found, "device", "dm-0 (encrypted) on md0 (raid1) on [sda, sdb]", Level::Fine);
    expect(&found, "file_system", "ext4", Level::Fine);
    expect(&found, "rotational of sda", "yes", Level::Warning);
    expect(&found, "scheduler of sdb", "bfq", Level::Warning);
    expect(&found, "write_cache of sdb", "write back", Level::Note);
    expect(&found, "fua of sda", "0", Level::Note);
    expect(&found, "mount_options", "rw,nobarrier", Level::Warning);
}

#[test]
fn describes_a_cloud_container_with_limits() {
    let tree = Tree::new();
    tree.disk("sys/devices/virtio/vda", "254:0", &[("rotational", "1")])
        .link("sys/dev/block/254:0", "../../devices/virtio/vda")
        .put("proc/self/mountinfo", "1 0 0:5 / / rw - overlay overlay rw,lowerdir=/a\n2 1 254:0 / /data rw - ext4 /dev/vda rw,discard\n")
        .put("proc/cpuinfo", "processor\t: 0\nflags\t: fpu hypervisor\n")
        .put("sys/class/dmi/id/sys_vendor", "Amazon EC2")
        .put("proc/stat", "cpu  50 0 10 900 0 0 0 40 0 0\nctxt 1\nbtime 1\nprocesses 1\n")
        .put(".dockerenv", "")
        .put("proc/self/cgroup", "0::/kubepods/pod1\n")
        .put("sys/fs/cgroup/kubepods/cpu.max", "max 100000")
        .put("sys/fs/cgroup/kubepods/memory.high", "1073741824")
        .put("sys/fs/cgroup/kubepods/pod1/io.max", "254:0 rbps=max wbps=1048576 riops=max wiops=120\n8:0 wbps=1\n")
        .put("sys/fs/cgroup/kubepods/pod1/cpu.max", "50000 100000")
        .put("sys/fs/cgroup/kubepods/pod1/memory.max", "max");
    let found = tree.read_facts("/data", (254, 0));
    expect(&found, "virtualization", "Amazon EC2", Level::Note);
    expect(&found, "container", "docker", Level::Note);
    expect(&found, "rotational", "yes, as reported by the virtual disk", Level::Note);
    expect(&found, "mount_options", "rw,discard", Level::Note);
    expect(&found, "cgroup_io", "254:0 wbps=1048576 wiops=120", Level::Warning);
    expect(&found, "cgroup_cpu", "0.50 CPUs", Level::Note);
    expect(&found, "cgroup_memory", "1 GiB", Level::Note);
    expect(&found, "steal", "4 % since boot", Level::Warning);
    expect(&found, "processors", "1 (unknown)", Level::Warning);
    assert_eq!(
        tree.read_facts("/etc", (0, 5)).fact("file_system").unwrap().level,
        Level::Warning,
        "the container's own layer"
    );
}

#[test]
fn reads_cgroup_v1_limits() {
    let tree = Tree::new();
    tree.disk("sys/devices/virtual/block/loop0", "7:0", &[])
        .put("sys/devices/virtual/block/loop0/loop/backing_file", "/home/ann/disk.img")
        .link("sys/dev/block/7:0", "../../devices/virtual/block/loop0")
        .put("proc/self/mountinfo", "1 0 7:0 / / rw - ext4 /dev/loop0 rw\n")
        .put("proc/self/cgroup", "4:memory:/a/b\n3:cpu,cpuacct:/a\n2:blkio:/a\n0::/\n")
        .put("sys/fs/cgroup/memory/a/b/memory.limit_in_bytes", "9223372036854771712")
        .put("sys/fs/cgroup/memory/a/memory.limit_in_bytes", "4294967296")
        .put("sys/fs/cgroup/cpu/a/cpu.cfs_quota_us", "-1")
        .put("sys/fs/cgroup/cpu/a/cpu.cfs_period_us", "100000")
        .put("sys/fs/cgroup/blkio/a/blkio.throttle.write_iops_device", "7:0 500\n");
    let found = tree.read_facts("/x", (7, 0));
    expect(&found, "device", "loop0 (the file disk.img)", Level::Note);
    expect(&found, "cgroup_io", "7:0 500 writes/s", Level::Warning);
    expect(&found, "cgroup_cpu", "no limit", Level::Fine);
    expect(&found, "cgroup_memory", "4 GiB", Level::Fine);
}

#[test]
fn an_empty_tree_is_no_error() {
    let found = Tree::new().read_facts("/x", (0, 0));
    let device = found.fact("device").unwrap();
    assert!(device.value.starts_with("no block device"), "{device:?}");
    assert!(found.facts.iter().all(|fact| !fact.value.is_empty() && !fact.why.is_empty()), "{found:?}");
}

#[test]
fn reads_the_facts_of_this_machine() {
    let dir = tempfile::tempdir().unwrap();
    let facts = read_facts(&Root::real(), &DirLocation::of(dir.path()));
    let found = Environment { facts };
    for name in ["device", "file_system", "mount_options", "processors", "kernel", "memory", "cgroup_io"] {
        assert!(found.fact(name).is_some(), "{name} in {found:#?}");
    }
}

#[test]
fn a_free_flush_suggests_power_loss_protection() {
    let (free, paid) = (guess(20.0, 22.0), guess(35.0, 85.0));
    assert!(free.value.starts_with("likely: ") && free.level == Level::Note, "{free:?}");
    assert!(paid.value.starts_with("unlikely: a durable write takes 2.43 times"), "{paid:?}");
}

#[test]
fn each_probe_always_gives_a_fact() {
    let dir = harness::test_support::memory_dir();
    let facts = probe_facts(dir.path(), &Stop::default()).unwrap();
    let names: Vec<_> = facts.iter().map(|fact| fact.name.as_str()).collect();
    assert_eq!(names, ["io_uring", "power_loss_protection"]);
}

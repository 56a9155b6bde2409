//! The memory available to this process.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use base::threads::{Cgroup, CgroupVersion};

/// For a system that does not report its memory.
const ASSUMED_BYTES: u64 = 1 << 30;

static LAST_BYTES: AtomicU64 = AtomicU64::new(0);

/// The memory of the machine in bytes, or the cgroup limit if that is lower.
pub fn process_memory() -> u64 {
    let machine = crate::mmap::machine_memory().unwrap_or(ASSUMED_BYTES);
    let last = LAST_BYTES.load(Ordering::Relaxed);
    let bytes = match limit(Path::new("/")) {
        Some(limit) => limit.min(machine),
        // After `chroot`, or without a free descriptor, the earlier limit still holds.
        None if 0 < last && last < machine && !can_read_limits() => last,
        None => machine,
    };
    LAST_BYTES.store(bytes, Ordering::Relaxed);
    bytes
}

/// The last result of [`process_memory`], which reads several files. A busy member calls that every second.
pub(crate) fn last_process_memory() -> u64 {
    match LAST_BYTES.load(Ordering::Relaxed) {
        0 => process_memory(),
        bytes => bytes,
    }
}

fn can_read_limits() -> bool {
    fs::File::open("/proc/self/cgroup").is_ok() && fs::File::open("/sys/fs/cgroup").is_ok()
}

/// The lowest memory limit of this process's cgroups; `None` if there is none or it is unreadable.
fn limit(root: &Path) -> Option<u64> {
    Cgroup::find(root, "memory").iter().filter_map(limit_of_group).min()
}

fn limit_of_group(group: &Cgroup) -> Option<u64> {
    let limits = match group.version {
        CgroupVersion::V1 => [group.min_limit("memory.limit_in_bytes"), hierarchical_limit(group)],
        // Above `memory.high` the kernel throttles the process, and the member misses its timeouts.
        CgroupVersion::V2 => [group.min_limit("memory.max"), group.min_limit("memory.high")],
    };
    limits.into_iter().flatten().min()
}

/// The lowest limit of a group of version 1 and its ancestors, also of those that a container does not have mounted.
fn hierarchical_limit(group: &Cgroup) -> Option<u64> {
    let stat = group.dirs.iter().find_map(|dir| fs::read_to_string(dir.join("memory.stat")).ok())?;
    let value = stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "))?;
    value.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn uses_the_lowest_cgroup_limit() {
        type Files = &'static [(&'static str, &'static str)];
        let cases: &[(Files, Option<u64>)] = &[
            (&[], None),
            (&[("proc/self/cgroup", "0::/\n")], None),
            (
                &[
                    ("proc/self/cgroup", "0::/pods/one\n"),
                    ("sys/fs/cgroup/pods/memory.max", "1073741824\n"),
                    ("sys/fs/cgroup/pods/one/memory.max", "max\n"),
                ],
                Some(1 << 30),
            ),
            (
                &[
                    ("proc/self/cgroup", "0::/system.slice/graven.service\n"),
                    ("sys/fs/cgroup/system.slice/memory.high", "536870912\n"),
                    ("sys/fs/cgroup/system.slice/graven.service/memory.high", "max\n"),
                    ("sys/fs/cgroup/system.slice/graven.service/memory.max", "1073741824\n"),
                ],
                Some(512 << 20),
            ),
            // A container that sees its own cgroup at the root, under the host's path.
            (
                &[("proc/self/cgroup", "0::/kubepods/pod7\n"), ("sys/fs/cgroup/memory.max", "268435456\n")],
                Some(256 << 20),
            ),
            (
                &[
                    ("proc/self/cgroup", "9:cpu,cpuacct:/a\n4:memory:/a/b\n"),
                    ("sys/fs/cgroup/memory/a/memory.limit_in_bytes", "536870912\n"),
                    ("sys/fs/cgroup/memory/a/b/memory.limit_in_bytes", "9223372036854771712\n"),
                ],
                Some(512 << 20),
            ),
            // The limit is on a parent that is not mounted.
            (
                &[
                    ("proc/self/cgroup", "4:memory:/ecs/task/box\n"),
                    (
                        "proc/self/mountinfo",
                        "1 0 0:1 /ecs/task/box /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n",
                    ),
                    ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
                    ("sys/fs/cgroup/memory/memory.stat", "rss 0\nhierarchical_memory_limit 268435456\n"),
                ],
                Some(256 << 20),
            ),
            // A service inside a container, in both versions.
            (
                &[
                    ("proc/self/cgroup", "4:memory:/docker/box/unit\n"),
                    (
                        "proc/self/mountinfo",
                        "1 0 0:1 /docker/box /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n",
                    ),
                    ("sys/fs/cgroup/memory/memory.limit_in_bytes", "1073741824\n"),
                    ("sys/fs/cgroup/memory/unit/memory.limit_in_bytes", "268435456\n"),
                ],
                Some(256 << 20),
            ),
            (
                &[
                    ("proc/self/cgroup", "0::/docker/box/unit\n"),
                    ("proc/self/mountinfo", "1 0 0:1 /docker/box /cgroup ro - cgroup2 cgroup2 rw\n"),
                    ("cgroup/unit/memory.max", "268435456\n"),
                ],
                Some(256 << 20),
            ),
            (&[("proc/self/cgroup", "nonsense"), ("sys/fs/cgroup/memory.max", "1")], None),
        ];
        for (files, expected) in cases {
            assert_eq!(limit(machine(files).path()), *expected, "{files:?}");
        }
    }

    #[test]
    fn reads_the_memory_of_this_machine() {
        assert!(process_memory() > 16 << 20);
    }
}

//! The memory available to this process.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// For a system that does not report its memory.
const ASSUMED_BYTES: u64 = 1 << 30;

static LAST_BYTES: AtomicU64 = AtomicU64::new(0);

/// The memory of the machine in bytes, or the cgroup limit if that is lower.
#[doc(hidden)]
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
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let mounted = root.join("sys/fs/cgroup");
    groups.lines().filter_map(|line| limit_of_group(&mounted, line)).min()
}

/// The limit of one line of `/proc/self/cgroup`, which has the form `id:controllers:path`.
fn limit_of_group(mounted: &Path, line: &str) -> Option<u64> {
    let (_id, group) = line.split_once(':')?;
    let (controllers, path) = group.split_once(':')?;
    let path = path.trim_start_matches('/');

    // Only version 2 of cgroups names no controllers.
    if controllers.is_empty() {
        let max = min_limit(mounted, path, "memory.max");
        // Above `memory.high` the kernel throttles the process, and the member misses its timeouts.
        let high = min_limit(mounted, path, "memory.high");
        return [max, high].into_iter().flatten().min();
    }
    if !controllers.split(',').any(|controller| controller == "memory") {
        return None;
    }
    min_limit(&mounted.join("memory"), path, "memory.limit_in_bytes")
}

/// The lowest value of `file` in the cgroup `path` and its ancestors. In a container the path may be the host's while
/// only the container's cgroup is mounted. The innermost directory that exists is then the container's.
fn min_limit(mounted: &Path, path: &str, file: &str) -> Option<u64> {
    let group: PathBuf = mounted.join(path);
    group
        .ancestors()
        .take_while(|dir| dir.starts_with(mounted))
        .filter_map(|dir| fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok())
        .min()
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
